//! Checkpoints that let a node restart its pods without an API server: the last known pods, their containers'
//! resolved environments, their runtime handlers, and the node's pod CIDR.
//!
//! A pod's files are private to this user, live in the pod's directory and are deleted with it. Each has a
//! checksum, and a corrupt one counts as absent.
//!
//! Starting a pod never waits for an fsync. A new file is written immediately and synced in the background;
//! an existing one is replaced in the background.

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use coracle_json::{FromJson as _, ToJson as _};
use coracle_util::corruption;
use coracle_util::{durable, sealed};
use k8s_openapi::api::core::v1::Pod;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::config::Config;
use crate::disk;
use crate::plan::volume::is_local_path;

const POD: &str = "pod.json";
const SOURCES: &str = "sources.json";
const POD_CIDR: &str = "pod-cidr.json";
const RUNTIME_HANDLER: &str = "runtime-handler.json";

/// A checkpoint that is not an object itself, and so cannot carry a checksum.
#[derive(Serialize, Deserialize)]
struct Wrapped<T> {
    value: T,
}

/// A container's resolved variables, and the Service variables that they were built with.
#[derive(Serialize, Deserialize)]
struct Environment<T> {
    value: T,
    #[serde(default)]
    services: T,
}

/// Checkpoints a pod's JSON as the API server has it.
pub(crate) fn save_pod(config: &Config, uid: &str, json: &str) {
    if config.is_real_node() && is_local_path(uid) {
        save(config, config.pod_dir(uid).join(POD), json.as_bytes());
    }
}

/// Replaces a pod's checkpoint, if it has one.
pub(crate) fn update_pod(config: &Config, pod: &Pod) {
    let uid = pod.metadata.uid.as_deref().unwrap_or_default();
    if config.pod_dir(uid).join(POD).exists()
        && let Ok(json) = pod.to_json()
    {
        save_pod(config, uid, &json);
    }
}

/// Loads all checkpointed pods.
pub(crate) fn load_pods(config: &Config) -> Vec<Arc<Pod>> {
    let dirs = fs::read_dir(config.pods_dir()).into_iter().flatten().flatten();
    dirs.filter_map(|dir| load(&dir.path().join(POD), Pod::from_slice)).map(Arc::new).collect()
}

/// Checkpoints a container's resolved environment and Service variables, whose sources may be unavailable later.
pub(crate) fn save_environment(
    config: &Config,
    uid: &str,
    container: &str,
    environment: &[(String, String)],
    services: &[(String, String)],
) {
    if config.is_real_node() && is_local_path(uid) && is_local_path(container) {
        let path = config.pod_dir(uid).join(environment_file(container));
        save_object(config, &path, &Environment { value: environment, services });
    }
}

/// Loads a container's last checkpointed environment.
pub(crate) fn load_environment(config: &Config, uid: &str, container: &str) -> Option<Vec<(String, String)>> {
    read_environment(config, uid, container).map(|saved| saved.value)
}

/// Loads the Service variables of that environment, if it has any.
pub(crate) fn load_service_variables(
    config: &Config,
    uid: &str,
    container: &str,
) -> Option<Vec<(String, String)>> {
    read_environment(config, uid, container)
        .map(|saved| saved.services)
        .filter(|services| !services.is_empty())
}

/// Checkpoints the ConfigMaps and Secrets that a pod runs with.
pub(crate) fn save_sources(config: &Config, uid: &str, sources: &impl Serialize) {
    if config.is_real_node() && is_local_path(uid) {
        save_object(config, &config.pod_dir(uid).join(SOURCES), sources);
    }
}

/// Loads what [`save_sources`] has saved.
pub(crate) fn load_sources<T: DeserializeOwned>(config: &Config, uid: &str) -> Option<T> {
    is_local_path(uid)
        .then(|| load(&config.pod_dir(uid).join(SOURCES), |json| serde_json::from_slice(json)))?
}

/// Checkpoints the handler of a pod's RuntimeClass.
pub(crate) fn save_runtime_handler(config: &Config, uid: &str, handler: &str) {
    if config.is_real_node() && is_local_path(uid) {
        save_value(config, &config.pod_dir(uid).join(RUNTIME_HANDLER), handler);
    }
}

/// Loads the checkpointed handler of a pod's RuntimeClass.
pub(crate) fn load_runtime_handler(config: &Config, uid: &str) -> Option<String> {
    is_local_path(uid).then(|| load_value(&config.pod_dir(uid).join(RUNTIME_HANDLER)))?
}

/// Checkpoints the node's pod CIDR.
pub(crate) fn save_pod_cidr(config: &Config, cidr: &str) {
    if config.is_real_node() {
        save_value(config, &config.checkpoint_dir().join(POD_CIDR), cidr);
    }
}

/// Loads the pod CIDR, if this node ever had one.
pub(crate) fn load_pod_cidr(config: &Config) -> Option<String> {
    load_value(&config.checkpoint_dir().join(POD_CIDR))
}

/// Syncs a new file or directory in the background, along with the directories that lead to it. A node in a
/// server's process skips this, because it rebuilds everything from that server.
pub(crate) fn sync_later(config: &Config, path: &Path) {
    if config.outlives_servers {
        let ancestors = path.ancestors().take_while(|dir| dir.starts_with(config.checkpoint_dir()));
        durable::sync_later(ancestors.map(Path::to_owned));
    }
}

fn read_environment(
    config: &Config,
    uid: &str,
    container: &str,
) -> Option<Environment<Vec<(String, String)>>> {
    if !is_local_path(uid) || !is_local_path(container) {
        return None;
    }
    load(&config.pod_dir(uid).join(environment_file(container)), |json| serde_json::from_slice(json))
}

fn save_value(config: &Config, path: &Path, value: impl Serialize) {
    save_object(config, path, &Wrapped { value });
}

fn save_object(config: &Config, path: &Path, object: &impl Serialize) {
    match serde_json::to_vec(object) {
        Ok(json) => save(config, path.to_owned(), &json),
        Err(error) => tracing::debug!(path = %path.display(), %error, "failed to encode kubelet checkpoint"),
    }
}

/// Failures are only logged: the file matters only after a restart.
fn save(config: &Config, path: PathBuf, json: &[u8]) {
    let content = sealed::seal(json);
    let mut saved = corruption::read(&path);
    if saved.as_ref().is_ok_and(|saved| sealed::verify(saved).is_err()) {
        corruption::report(&path, "replacing it");
    }
    if saved.as_ref().is_ok_and(|saved| *saved == content) {
        // A queued write has older content, and may complete before it is canceled.
        durable::cancel_writes(&path);
        saved = fs::read(&path);
    }
    match saved {
        // Skip unchanged writes, so that a crash-looping container does not wear out the disk.
        Ok(saved) if saved == content => {}
        Ok(_) if config.outlives_servers => durable::write_later(path, content),
        _ => match disk::create(&path, durable::PRIVATE).and_then(|mut file| file.write_all(&content)) {
            Ok(()) => sync_later(config, &path),
            Err(error) => {
                tracing::debug!(path = %path.display(), %error, "failed to save kubelet checkpoint");
                // An incomplete file would be reported as corrupt.
                let _ = fs::remove_file(&path);
            }
        },
    }
}

fn load_value<T: DeserializeOwned>(path: &Path) -> Option<T> {
    load(path, |json| serde_json::from_slice::<Wrapped<T>>(json)).map(|Wrapped { value }| value)
}

fn load<T>(path: &Path, decode: fn(&[u8]) -> serde_json::Result<T>) -> Option<T> {
    disk::load_with(path, corruption::NEEDS_SERVER, decode).unwrap_or_else(|error| {
        tracing::warn!(path = %path.display(), %error, "ignoring checkpoint");
        None
    })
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
        save_environment(&config, "a", "web", &given, &[]);
        assert_eq!(load_environment(&config, "a", "web"), Some(given));
        assert_eq!(load_environment(&config, "a", "other"), None);
        fs::write(config.pod_dir("a").join(POD), "{").unwrap();
        assert!(load_pods(&config).is_empty(), "a truncated checkpoint is ignored");
        assert_eq!(load_pod_cidr(&config), None);
        save_pod_cidr(&config, "10.0.0.0/24");
        assert_eq!(load_pod_cidr(&config).as_deref(), Some("10.0.0.0/24"));
    }

    #[test]
    fn service_variables_are_reused_without_the_old_secret() {
        let temp = tempfile::tempdir().unwrap();
        let config = Config { state_dir: temp.path().to_owned(), ..Config::default() };
        let service = || ("KUBERNETES_SERVICE_HOST".to_owned(), "10.0.0.1".to_owned());
        let environment = |secret: &str| vec![("PASSWORD".to_owned(), secret.to_owned()), service()];
        save_environment(&config, "a", "c", &environment("old"), &[service()]);
        let services = load_service_variables(&config, "a", "c").unwrap();
        assert_eq!(services, [service()]);
        save_environment(&config, "a", "c", &environment("new"), &services);
        durable::flush();
        assert_eq!(load_environment(&config, "a", "c"), Some(environment("new")));
    }

    #[test]
    fn rejects_flipped_bits() {
        let temp = tempfile::tempdir().unwrap();
        let config = Config { state_dir: temp.path().to_owned(), ..Config::default() };
        let path = config.pod_dir("a").join(environment_file("c"));
        let given = [("A".into(), "b".into())];
        save_environment(&config, "a", "c", &given, &[]);
        assert_eq!(load_environment(&config, "a", "c").unwrap(), given);
        fs::write(&path, fs::read_to_string(&path).unwrap().replace(r#""b""#, r#""c""#)).unwrap();
        assert_eq!(load_environment(&config, "a", "c"), None);
    }
}
