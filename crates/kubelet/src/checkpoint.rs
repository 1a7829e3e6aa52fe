//! Checkpoints that let a node restart its pods without an API server: the last known pods, their containers'
//! resolved environments, and the node's pod CIDR.
//!
//! A pod's files are private to this user, live in the pod's directory and are deleted with it. They are
//! replaced atomically; a file that is incomplete, as after a power loss, counts as absent.

use std::fs;
use std::sync::Arc;

use coracle_plan::kubelet::volume::is_local_path;
use k8s_openapi::api::core::v1::Pod;

use crate::config::Config;
use crate::disk;

const POD: &str = "pod.json";
const POD_CIDR: &str = "pod-cidr.json";

/// Checkpoints a pod's JSON as the API server has it.
pub(crate) fn save_pod(config: &Config, uid: &str, json: &str) {
    if config.is_real_node() && is_local_path(uid) {
        disk::save(&config.pod_dir(uid).join(POD), json.as_bytes());
    }
}

/// Loads all checkpointed pods.
pub(crate) fn load_pods(config: &Config) -> Vec<Arc<Pod>> {
    let dirs = fs::read_dir(config.pods_dir()).into_iter().flatten().flatten();
    dirs.filter_map(|dir| disk::load_json(&dir.path().join(POD))).map(Arc::new).collect()
}

/// Checkpoints a container's resolved environment, whose sources may be unavailable later.
pub(crate) fn save_environment(
    config: &Config,
    uid: &str,
    container: &str,
    environment: &[(String, String)],
) {
    // Skip unchanged writes, so that a crash-looping container does not wear out the disk.
    let is_new = || self::load_environment(config, uid, container).is_none_or(|saved| saved != environment);
    if config.is_real_node() && is_local_path(uid) && is_local_path(container) && is_new() {
        disk::save_json(&config.pod_dir(uid).join(environment_file(container)), &environment);
    }
}

/// Loads a container's last checkpointed environment.
pub(crate) fn load_environment(config: &Config, uid: &str, container: &str) -> Option<Vec<(String, String)>> {
    let is_plain = is_local_path(uid) && is_local_path(container);
    is_plain.then(|| disk::load_json(&config.pod_dir(uid).join(environment_file(container))))?
}

/// Checkpoints the node's pod CIDR.
pub(crate) fn save_pod_cidr(config: &Config, cidr: &str) {
    if config.is_real_node() {
        disk::save_json(&config.state_dir.join(POD_CIDR), &cidr);
    }
}

/// Loads the pod CIDR, if this node ever had one.
pub(crate) fn load_pod_cidr(config: &Config) -> Option<String> {
    disk::load_json(&config.state_dir.join(POD_CIDR))
}

fn environment_file(container: &str) -> String {
    format!("environment-{container}.json")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checkpoints_pods_and_their_environment() {
        let temp = tempfile::tempdir().unwrap();
        let config = Config { state_dir: temp.path().to_owned(), ..Config::default() };
        for uid in ["a", "../b"] {
            save_pod(&config, uid, r#"{"kind": "Pod", "metadata": {"name": "web"}}"#);
        }
        let saved = load_pods(&config);
        assert_eq!(saved.len(), 1);
        assert_eq!(saved[0].metadata.name.as_deref(), Some("web"));
        let given = vec![("A".to_owned(), "b".to_owned())];
        save_environment(&config, "a", "web", &given);
        assert_eq!(load_environment(&config, "a", "web"), Some(given));
        assert_eq!(load_environment(&config, "a", "other"), None);
        fs::write(config.pod_dir("a").join(POD), "{").unwrap();
        assert!(load_pods(&config).is_empty(), "a truncated checkpoint is ignored");
        assert_eq!(load_pod_cidr(&config), None);
        save_pod_cidr(&config, "10.0.0.0/24");
        assert_eq!(load_pod_cidr(&config).as_deref(), Some("10.0.0.0/24"));
    }
}
