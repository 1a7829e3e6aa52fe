//! The directories of node-local key-value stores: `key-value/<namespace>/_<application>`.
//!
//! They belong to an application and not to a pod, so the kubelet deletes them only on request.

use std::path::{Path, PathBuf};
use std::{fs, io};

use coracle_cri::NODE_STORES_PATH;
use coracle_cri::runtime::v1::Mount;
use coracle_objects::keyvalue::{application_name, is_node_local};
use coracle_util::durable;
use coracle_util::fs::remove_tree;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use parking_lot::Mutex;

use super::claimed::create_directory;
use super::usage::tree_usage;
use crate::local_api::StoreUsage;

const ROOT: &str = "key-value";
/// Stores move here first, so that an interrupted deletion does not leave part of their keys.
const DELETED: &str = "key-value.deleted";

/// Prevents a pod from mounting stores that a deletion has just found to be unused.
static MOUNTING: Mutex<()> = Mutex::new(());

/// If a pod selects the node-local stores, creates their directory and returns its mount.
pub(crate) fn mount(state_dir: &Path, pod: &ObjectMeta) -> io::Result<Option<Mount>> {
    if !is_node_local(pod).map_err(io::Error::other)? {
        return Ok(None);
    }
    let dir = directory(state_dir, pod.namespace.as_deref().unwrap_or_default(), &application_name(pod))?;
    let _mounting = MOUNTING.lock();
    create_directory(&dir).map_err(|error| {
        io::Error::other(format!("failed to create the node-local key-value store: {error}"))
    })?;
    let host_path = dir.to_string_lossy().into_owned();
    Ok(Some(Mount { container_path: NODE_STORES_PATH.to_owned(), host_path, ..Default::default() }))
}

/// Measures the stores of every application.
pub(crate) fn list(state_dir: &Path) -> io::Result<Vec<StoreUsage>> {
    let (root, mut all) = (state_dir.join(ROOT), Vec::new());
    for namespace in names(&root)? {
        for application in names(&root.join(&namespace))?.iter().filter_map(|name| name.strip_prefix('_')) {
            let bytes = tree_usage(&directory(state_dir, &namespace, application)?).bytes;
            all.push(StoreUsage { namespace: namespace.clone(), application: application.to_owned(), bytes });
        }
    }
    all.sort();
    Ok(all)
}

/// Deletes an application's stores, unless one of the node's `pods` uses them.
pub(crate) fn delete(
    state_dir: &Path,
    namespace: &str,
    application: &str,
    pods: impl FnOnce() -> Vec<ObjectMeta>,
) -> io::Result<()> {
    let dir = directory(state_dir, namespace, application)?;
    finish_deletion(state_dir)?;
    let mounting = MOUNTING.lock();
    let user = pods().into_iter().find(|pod| {
        pod.namespace.as_deref() == Some(namespace)
            && is_node_local(pod) == Ok(true)
            && application_name(pod) == application
    });
    if let Some(pod) = user {
        let message = format!("pod {} still uses the stores", pod.name.unwrap_or_default());
        return Err(io::Error::new(io::ErrorKind::ResourceBusy, message));
    }
    durable::rename(&dir, &state_dir.join(DELETED))?;
    drop(mounting);
    durable::sync_path(durable::parent(&dir))?;
    finish_deletion(state_dir)
}

/// Frees the space of deleted stores.
pub(crate) fn finish_deletion(state_dir: &Path) -> io::Result<()> {
    match remove_tree(&state_dir.join(DELETED)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

fn directory(state_dir: &Path, namespace: &str, application: &str) -> io::Result<PathBuf> {
    if namespace.is_empty() || namespace.contains(['/', '.']) || application.contains('/') {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "invalid namespace or application name"));
    }
    // The prefix makes `..` an ordinary name.
    Ok(state_dir.join(ROOT).join(namespace).join(format!("_{application}")))
}

fn names(dir: &Path) -> io::Result<Vec<String>> {
    match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        entries => {
            entries?.map(|entry| entry.map(|it| it.file_name().to_string_lossy().into_owned())).collect()
        }
    }
}

#[cfg(test)]
mod tests {
    use coracle_objects::keyvalue::STORE;
    use serde_json::json;

    use super::*;

    #[test]
    fn only_unused_stores_are_deleted() {
        let (dir, name) = (tempfile::tempdir().unwrap(), "n".repeat(253));
        let pod = json!({"namespace": "site", "name": name, "annotations": {STORE: "node"}});
        let pod: ObjectMeta = serde_json::from_value(pod).unwrap();
        mount(dir.path(), &pod).unwrap();
        delete(dir.path(), "site", &name, || vec![pod]).unwrap_err();
        delete(dir.path(), "site/../site", &name, Vec::new).unwrap_err();
        assert_eq!(list(dir.path()).unwrap()[0].application, name);
        delete(dir.path(), "site", &name, Vec::new).unwrap();
        assert!(list(dir.path()).unwrap().is_empty());
    }

    #[test]
    fn stores_are_shared_within_an_application_and_namespace() {
        let dir = tempfile::tempdir().unwrap();
        let of = |namespace: &str, name: &str, store: &str| {
            let pod = json!({"namespace": namespace, "name": name, "labels": {"app": "web"}, "annotations": {STORE: store}});
            mount(dir.path(), &serde_json::from_value(pod).unwrap())
        };
        assert_eq!(of("a", "old", "node").unwrap(), of("a", "new", "node").unwrap());
        assert_ne!(of("a", "old", "node").unwrap(), of("b", "old", "node").unwrap());
        assert_eq!(of("a", "old", "cluster").unwrap(), None);
        of("a", "old", "local").unwrap_err();
    }
}
