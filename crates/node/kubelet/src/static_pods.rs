//! Static pods: runs the manifests in a directory, with or without an API server, and publishes each as a
//! mirror pod.
//!
//! A mirror pod is never run; it only receives the status. It is recreated if deleted or outdated, and
//! deleted when its manifest is removed.

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use coracle_client::{Api, Delta};
use coracle_json::yaml;
use coracle_objects::object::{annotation, is_deleting};
use coracle_objects::pod::is_mirror;
use k8s_openapi::api::core::v1::Pod;
use kube::Client;
use kube::api::{DeleteParams, PostParams, Preconditions};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::api_call::{ApiError, with_timeout};
use crate::config::Config;
use crate::node_state::NodeState;
use crate::plan::static_pod::{ManifestError, from_manifest, is_mirror_of, is_static, mirror_of};
use crate::pods::PodManager;

/// On a mirror pod: the built-in component that it represents in place of a static pod.
pub const COMPONENT_ANNOTATION: &str = "coracle.dev/component";

/// Poll interval of the directory.
const PERIOD: Duration = Duration::from_secs(2);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum manifests read; any excess is skipped and logged.
const FILES_MAX: usize = 256;
/// Largest manifest that is read.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Manages this node's mirror pods.
pub(crate) struct MirrorPods {
    config: Arc<Config>,
    client: Client,
    node: Arc<NodeState>,
    pods: Arc<PodManager>,
    /// By namespace and name.
    cache: Mutex<HashMap<(String, String), Arc<Pod>>>,
    /// Whether the initial scan of the manifests has finished.
    files_read: watch::Sender<bool>,
}

impl MirrorPods {
    pub(crate) fn new(
        config: Arc<Config>,
        client: Client,
        node: Arc<NodeState>,
        pods: Arc<PodManager>,
    ) -> Self {
        let cache = Mutex::default();
        let files_read = watch::Sender::new(!config.is_real_node());
        Self { config, client, node, pods, cache, files_read }
    }

    /// Waits until every static pod has its entry.
    pub(crate) async fn wait_for_static_pods(&self) {
        // The sender lives as long as `self`.
        let _ = self.files_read.subscribe().wait_for(|read| *read).await;
    }

    /// Handles a pod change if it concerns a mirror pod, and returns whether it did.
    pub(crate) fn handle_change(self: &Arc<Self>, change: &Delta<Pod>) -> bool {
        let pod = change.object();
        if !is_mirror(pod) {
            return false;
        }
        let key = key(pod);
        match change {
            Delta::Deleted(_) => self.cache.lock().remove(&key),
            _ => self.cache.lock().insert(key.clone(), Arc::clone(pod)),
        };
        match self.pods.find(&key.0, &key.1).filter(|entry| is_static(&entry.observed().pod)) {
            Some(entry) => self.pods.wake(&entry.id.uid),
            None if matches!(change, Delta::Deleted(_)) || self.is_component_pod(pod) => {}
            None => {
                let mirrors = Arc::clone(self);
                let pod = Arc::clone(pod);
                tokio::spawn(async move { mirrors.remove_orphan(&pod).await });
            }
        }
        true
    }

    /// The mirror pod of this name, if it represents a built-in component.
    pub(crate) fn component_pod(&self, namespace: &str, name: &str) -> Option<Arc<Pod>> {
        let pod = self.cache.lock().get(&(namespace.to_owned(), name.to_owned())).cloned();
        pod.filter(|pod| self.is_component_pod(pod))
    }

    fn is_component_pod(&self, mirror: &Pod) -> bool {
        self.config.settings.keeps_component_pods
            && annotation(&mirror.metadata, COMPONENT_ANNOTATION).is_some()
            && !is_deleting(&mirror.metadata)
    }

    /// Returns a static pod's mirror pod, creating or replacing it if needed.
    pub(crate) async fn ensure(&self, pod: &Pod) -> Result<Arc<Pod>, ApiError> {
        let key = key(pod);
        let known = self.cache.lock().get(&key).cloned();
        match known {
            Some(known) if is_mirror_of(&known, pod) => return Ok(known),
            Some(old) => self.delete(&old).await?,
            None => {}
        }
        let mirror = mirror_of(pod, &self.config.node_name, &self.node.uid.borrow());
        let api: Api<Pod> = Api::namespaced(self.client.clone(), &key.0);
        let created = with_timeout(REQUEST_TIMEOUT, api.create(&PostParams::default(), &mirror)).await?;
        let created = Arc::new(created);
        self.cache.lock().insert(key, Arc::clone(&created));
        Ok(created)
    }

    /// Deletes the mirror pod of a removed static pod.
    pub(crate) async fn remove(&self, pod: &Pod) {
        let known = self.cache.lock().get(&key(pod)).cloned();
        if let Some(mirror) = known
            && let Err(error) = self.delete(&mirror).await
        {
            // The next start deletes it as an orphan.
            tracing::warn!(name = ?mirror.metadata.name, %error, "failed to delete mirror pod");
        }
    }

    /// Deletes a mirror pod that has no static pod, after allowing time for the manifests to be read.
    async fn remove_orphan(&self, mirror: &Pod) {
        tokio::time::sleep(PERIOD * 2).await;
        let (namespace, name) = key(mirror);
        if self.pods.find(&namespace, &name).is_none()
            && let Err(error) = self.delete(mirror).await
        {
            tracing::warn!(%name, %error, "failed to delete orphaned mirror pod");
        }
    }

    async fn delete(&self, mirror: &Pod) -> Result<(), ApiError> {
        let (namespace, name) = key(mirror);
        let api: Api<Pod> = Api::namespaced(self.client.clone(), &namespace);
        let params = DeleteParams {
            grace_period_seconds: Some(0),
            preconditions: Some(Preconditions { uid: mirror.metadata.uid.clone(), resource_version: None }),
            ..DeleteParams::default()
        };
        match with_timeout(REQUEST_TIMEOUT, api.delete(&name, &params)).await {
            // 404: already deleted. 409: another pod has the name now.
            Err(error) if matches!(error.code(), Some(404 | 409)) => Ok(()),
            result => result,
        }
    }
}

fn key(pod: &Pod) -> (String, String) {
    let meta = &pod.metadata;
    (meta.namespace.clone().unwrap_or_default(), meta.name.clone().unwrap_or_default())
}

/// Polls the static pod directory, if one is configured; never returns.
pub(crate) async fn watch(config: &Config, pods: &PodManager, mirrors: &MirrorPods) {
    let Some(dir) = config.settings.static_pods.clone() else {
        mirrors.files_read.send_replace(true);
        return std::future::pending().await;
    };
    let mut running: BTreeMap<String, Arc<Pod>> = BTreeMap::new();
    let mut logged: BTreeMap<String, String> = BTreeMap::new();
    let mut previous = PodsByPath::new();
    loop {
        let from = dir.clone();
        let node = config.node_name.clone();
        let read = tokio::task::spawn_blocking(move || read(&from, &node, &previous)).await;
        let Ok(Manifests { pods: by_path, problems }) = read else { return };
        let desired: BTreeMap<String, Arc<Pod>> = by_path
            .values()
            .map(|pod| (pod.metadata.uid.clone().unwrap_or_default(), Arc::clone(pod)))
            .collect();
        previous = by_path;
        for (file, problem) in problems.iter().filter(|(file, problem)| logged.get(*file) != Some(*problem)) {
            tracing::warn!(%file, %problem, "failed to load static pod manifest");
        }
        logged = problems;
        for (uid, pod) in running.iter().filter(|(uid, _)| !desired.contains_key(*uid)) {
            tracing::info!(%uid, "static pod manifest was removed");
            pods.handle_change(&Delta::Deleted(Arc::clone(pod)), &mut HashMap::new());
        }
        running.retain(|uid, _| desired.contains_key(uid));
        for (uid, pod) in desired {
            let (namespace, name) = key(&pod);
            // If a manifest changed, the old pod must terminate first.
            if !running.contains_key(&uid) && pods.find(&namespace, &name).is_none() {
                pods.handle_change(&Delta::Added(Arc::clone(&pod)), &mut HashMap::new());
                running.insert(uid, pod);
            }
        }
        mirrors.files_read.send_replace(true);
        tokio::time::sleep(PERIOD).await;
    }
}

/// Pods by the path of their manifest.
type PodsByPath = BTreeMap<PathBuf, Arc<Pod>>;

/// The result of scanning the directory.
struct Manifests {
    pods: PodsByPath,
    /// Errors by file path.
    problems: BTreeMap<String, String>,
}

/// Scans the directory. A manifest that is unreadable keeps its pod from the `previous` scan.
fn read(dir: &Path, node: &str, previous: &PodsByPath) -> Manifests {
    let mut found = Manifests { pods: BTreeMap::new(), problems: BTreeMap::new() };
    let entries = match fs::read_dir(dir).and_then(Iterator::collect::<io::Result<Vec<_>>>) {
        Ok(entries) => entries,
        Err(error) => {
            found.problems.insert(dir.display().to_string(), error.to_string());
            if is_unreadable(&error) {
                found.pods.clone_from(previous);
            }
            return found;
        }
    };
    let names = entries.into_iter().map(|entry| entry.path());
    // Editors leave hidden files behind.
    let mut files: Vec<_> = names
        .filter(|path| fs::metadata(path).map_or_else(|error| is_unreadable(&error), |meta| meta.is_file()))
        .filter(|path| path.file_name().is_some_and(|name| !name.to_string_lossy().starts_with('.')))
        .collect();
    files.sort_unstable();
    if files.len() > FILES_MAX {
        let problem = format!("only the first {FILES_MAX} files are read");
        found.problems.insert(dir.display().to_string(), problem);
    }
    for path in files.into_iter().take(FILES_MAX) {
        match read_pod(&path, node) {
            Ok(pod) => {
                found.pods.insert(path, Arc::new(pod));
            }
            Err(error) => {
                found.problems.insert(path.display().to_string(), error.to_string());
                if matches!(&error, FileError::Io(error) if is_unreadable(error))
                    && let Some(pod) = previous.get(&path)
                {
                    found.pods.insert(path, Arc::clone(pod));
                }
            }
        }
    }
    found
}

/// Whether the error may be transient, as opposed to a missing path or invalid content.
fn is_unreadable(error: &io::Error) -> bool {
    !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::InvalidData)
}

/// A failure to load a static pod manifest.
#[derive(Debug, thiserror::Error)]
enum FileError {
    #[error("file size of {size} bytes exceeds the limit of {FILE_BYTES_MAX}")]
    TooLarge { size: u64 },
    #[error("expected one document, found {0}")]
    Documents(usize),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Yaml(#[from] yaml::Error),
    #[error(transparent)]
    Manifest(#[from] ManifestError),
}

fn read_pod(path: &Path, node: &str) -> Result<Pod, FileError> {
    let size = fs::metadata(path)?.len();
    if size > FILE_BYTES_MAX {
        return Err(FileError::TooLarge { size });
    }
    match &yaml::parse_manifests(&coracle_util::text::read(path)?)?[..] {
        [manifest] => Ok(from_manifest(manifest, node)?),
        documents => Err(FileError::Documents(documents.len())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loads_valid_manifests_and_reports_invalid_ones() {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| fs::write(dir.path().join(name), text).unwrap();
        write(
            "web.yaml",
            "apiVersion: v1\nkind: Pod\nmetadata: {name: web}\nspec: {containers: [{name: c}]}\n",
        );
        write("broken.yaml", "a: [");
        write(".swp", "x");
        let Manifests { pods, problems } = read(dir.path(), "n", &PodsByPath::new());
        let names: Vec<_> = pods.values().map(|pod| pod.metadata.name.clone().unwrap()).collect();
        assert_eq!(names, ["web-n"]);
        assert_eq!(problems.len(), 1, "{problems:?}");
        assert_eq!(read(Path::new("/nonexistent"), "n", &pods).problems.len(), 1);
    }

    #[test]
    fn a_read_error_keeps_a_pod_and_removal_does_not() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("pods");
        let file = root.path().join("pods/web.yaml");
        let text = "apiVersion: v1\nkind: Pod\nmetadata: {name: web}\nspec: {containers: [{name: c}]}\n";
        fs::create_dir(&dir).unwrap();
        fs::write(&file, text).unwrap();
        let previous = read(&dir, "n", &PodsByPath::new()).pods;
        for path in [&file, &dir] {
            fs::remove_file(path).or_else(|_| fs::remove_dir_all(path)).unwrap();
            assert!(read(&dir, "n", &previous).pods.is_empty(), "{path:?}");
            // A symlink loop is unreadable even for root.
            std::os::unix::fs::symlink(path, path).unwrap();
            assert_eq!(read(&dir, "n", &previous).pods.len(), 1, "{path:?}");
        }
    }
}
