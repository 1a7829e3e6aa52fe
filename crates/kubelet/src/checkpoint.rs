//! What a node must know to run its pods again without an API server: the pods as they were last
//! stored, the environments that their containers were given, and the addresses of the node's pods.
//!
//! The files lie in the pods' own directories, closed to others, and go with them. They are replaced
//! as a whole; one that was lost with the machine's power, or was only begun, is as if it had never been.

use std::fs;
use std::sync::Arc;

use coracle_plan::kubelet::volume::is_inside;
use k8s_openapi::api::core::v1::Pod;

use crate::config::Config;
use crate::disk;

const POD: &str = "pod.json";
const POD_CIDR: &str = "pod-cidr.json";

/// Keeps a pod, whose JSON this is, as the API server has it.
pub(crate) fn save_pod(config: &Config, uid: &str, json: &str) {
    if config.has_machine() && is_inside(uid) {
        disk::save(&config.pod_dir(uid).join(POD), json.as_bytes());
    }
}

/// Every pod that was kept.
pub(crate) fn pods(config: &Config) -> Vec<Arc<Pod>> {
    let dirs = fs::read_dir(config.pods_dir()).into_iter().flatten().flatten();
    dirs.filter_map(|dir| disk::load_json(&dir.path().join(POD))).map(Arc::new).collect()
}

/// Keeps what a container was given that others may not be able to tell again.
pub(crate) fn save_environment(
    config: &Config,
    uid: &str,
    container: &str,
    environment: &[(String, String)],
) {
    // A container that restarts again and again must not wear the disk.
    let is_new = || self::environment(config, uid, container).is_none_or(|saved| saved != environment);
    if config.has_machine() && is_inside(uid) && is_inside(container) && is_new() {
        disk::save_json(&config.pod_dir(uid).join(environment_file(container)), &environment);
    }
}

/// What a container was given last.
pub(crate) fn environment(config: &Config, uid: &str, container: &str) -> Option<Vec<(String, String)>> {
    let is_plain = is_inside(uid) && is_inside(container);
    is_plain.then(|| disk::load_json(&config.pod_dir(uid).join(environment_file(container))))?
}

/// Keeps the range of the pods' addresses.
pub(crate) fn save_pod_cidr(config: &Config, cidr: &str) {
    if config.has_machine() {
        disk::save_json(&config.state_dir.join(POD_CIDR), &cidr);
    }
}

/// The range of the pods' addresses, if this node ever had one.
pub(crate) fn pod_cidr(config: &Config) -> Option<String> {
    disk::load_json(&config.state_dir.join(POD_CIDR))
}

fn environment_file(container: &str) -> String {
    format!("environment-{container}.json")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pods_are_kept_with_what_they_were_given() {
        let temp = tempfile::tempdir().unwrap();
        let config = Config { state_dir: temp.path().to_owned(), ..Config::default() };
        for uid in ["a", "../b"] {
            save_pod(&config, uid, r#"{"kind": "Pod", "metadata": {"name": "web"}}"#);
        }
        let saved = pods(&config);
        assert_eq!(saved.len(), 1);
        assert_eq!(saved[0].metadata.name.as_deref(), Some("web"));
        let given = vec![("A".to_owned(), "b".to_owned())];
        save_environment(&config, "a", "web", &given);
        assert_eq!(environment(&config, "a", "web"), Some(given));
        assert_eq!(environment(&config, "a", "other"), None);
        fs::write(config.pod_dir("a").join(POD), "{").unwrap();
        assert!(pods(&config).is_empty(), "half a file is none");
        assert_eq!(pod_cidr(&config), None);
        save_pod_cidr(&config, "10.0.0.0/24");
        assert_eq!(pod_cidr(&config).as_deref(), Some("10.0.0.0/24"));
    }
}
