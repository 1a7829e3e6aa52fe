//! The directories of node-local key-value stores: `key-value/<namespace>_<namespace UID>[.<generation>]/_<application>`.
//!
//! They belong to an application and not to a pod, so the kubelet deletes them only on request, or when a pod of a later
//! [generation](coracle_objects::data_generation) starts.

use std::path::{Path, PathBuf};
use std::{fs, io};

use coracle_cri::NODE_STORES_PATH;
use coracle_cri::runtime::v1::Mount;
use coracle_objects::keyvalue::{NAMESPACE_UID, application_name, is_node_local};
use coracle_objects::object;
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
/// Twice the runtime's quota for an application, so that all stores together fill at most half of the disk.
const DISK_BYTES_PER_APPLICATION: u64 = 512 << 20;
/// How many applications can have stores on even the smallest disk.
const APPLICATIONS_MIN: u64 = 2;

/// Prevents a pod from mounting stores that a deletion has just found to be unused.
static MOUNTING: Mutex<()> = Mutex::new(());

/// If a pod selects the node-local stores, creates their directory and returns its mount.
pub(crate) fn mount(state_dir: &Path, pod: &ObjectMeta) -> io::Result<Option<Mount>> {
    if !is_node_local(pod).map_err(io::Error::other)? {
        return Ok(None);
    }
    let dir = directory(state_dir, pod)?;
    let disk = rustix::fs::statvfs(state_dir)?;
    create(state_dir, &dir, disk.f_blocks.saturating_mul(disk.f_frsize)).map_err(|error| {
        io::Error::other(format!("failed to create the node-local key-value store: {error}"))
    })?;
    let host_path = dir.to_string_lossy().into_owned();
    Ok(Some(Mount { container_path: NODE_STORES_PATH.to_owned(), host_path, ..Default::default() }))
}

/// Creates an application's directory, unless the node or the namespace has its maximum number. Workers cannot share a
/// counter, so each directory counts as full.
fn create(state_dir: &Path, dir: &Path, disk_bytes: u64) -> io::Result<()> {
    let _mounting = MOUNTING.lock();
    if !dir.try_exists()? {
        let (own_namespace, own_generation) = scope_of(dir);
        let mut node_count = 0_usize;
        let mut namespace_count = 0_usize;
        for (.., other) in find_all(state_dir)? {
            let (namespace, generation) = scope_of(&other);
            let is_in_namespace = namespace == own_namespace;
            if is_in_namespace && other.file_name() == dir.file_name() && generation < own_generation {
                remove_tree(&other)?;
                // This fails while other applications have stores there.
                let _ = fs::remove_dir(durable::parent(&other));
            } else {
                node_count += 1;
                namespace_count += usize::from(is_in_namespace);
            }
        }

        let node_max = APPLICATIONS_MIN.max(disk_bytes / DISK_BYTES_PER_APPLICATION);
        for (scope, count, max) in
            [("node", node_count, node_max), ("namespace", namespace_count, node_max / 2)]
        {
            if count as u64 >= max {
                return Err(io::Error::other(format!(
                    "the {scope} has reached its limit of {max} applications with stores; \
                     delete unused ones with `coracle device delete-stores`"
                )));
            }
        }
    }
    create_directory(dir)
}

/// The namespace with its UID, and the generation, of an application's directory.
fn scope_of(dir: &Path) -> (&str, Option<u64>) {
    let scope = durable::parent(dir).file_name().and_then(|name| name.to_str()).unwrap_or_default();
    match scope.split_once('.') {
        Some((namespace, generation)) => (namespace, generation.parse().ok()),
        None => (scope, None),
    }
}

/// The namespace, name and directory of every application.
fn find_all(state_dir: &Path) -> io::Result<Vec<(String, String, PathBuf)>> {
    let root = state_dir.join(ROOT);
    let mut all = Vec::new();
    for parent in names(&root)? {
        let Some((namespace, _uid)) = parent.split_once('_') else { continue };
        for name in names(&root.join(&parent))? {
            let Some(application) = name.strip_prefix('_') else { continue };
            all.push((namespace.to_owned(), application.to_owned(), root.join(&parent).join(&name)));
        }
    }
    all.sort();
    Ok(all)
}

/// Measures the stores of every application.
pub(crate) fn list(state_dir: &Path) -> io::Result<Vec<StoreUsage>> {
    let all = find_all(state_dir)?.into_iter();
    Ok(all
        .map(|(namespace, application, dir)| StoreUsage {
            namespace,
            application,
            bytes: tree_usage(&dir).bytes,
        })
        .collect())
}

/// Deletes an application's stores in every namespace that has had this name, except those that the node's `pods` use.
/// Fails if that deletes nothing.
pub(crate) fn delete(
    state_dir: &Path,
    namespace: &str,
    application: &str,
    pods: impl Fn() -> Vec<ObjectMeta>,
) -> io::Result<()> {
    finish_deletion(state_dir)?;
    let mut result =
        Err(io::Error::new(io::ErrorKind::NotFound, "the application has no stores on this node"));
    for (.., dir) in
        find_all(state_dir)?.into_iter().filter(|store| store.0 == namespace && store.1 == application)
    {
        let mounting = MOUNTING.lock();
        let user = pods().into_iter().find(|pod| {
            is_node_local(pod) == Ok(true) && directory(state_dir, pod).is_ok_and(|used| used == dir)
        });
        if let Some(pod) = user {
            let message = format!("pod {} still uses the stores", pod.name.unwrap_or_default());
            result = result.map_err(|_| io::Error::new(io::ErrorKind::ResourceBusy, message));
            continue;
        }
        durable::rename(&dir, &state_dir.join(DELETED))?;
        drop(mounting);
        durable::sync_path(durable::parent(&dir))?;
        finish_deletion(state_dir)?;
        result = Ok(());
    }
    result
}

/// Frees the space of deleted stores.
pub(crate) fn finish_deletion(state_dir: &Path) -> io::Result<()> {
    match remove_tree(&state_dir.join(DELETED)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

fn directory(state_dir: &Path, pod: &ObjectMeta) -> io::Result<PathBuf> {
    let uid = object::annotation(pod, NAMESPACE_UID).unwrap_or_default();
    let namespace = format!("{}_{uid}", pod.namespace.as_deref().unwrap_or_default());
    let application = application_name(pod);
    if namespace.contains('/') || application.contains('/') {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "invalid namespace or application name"));
    }
    // The prefix makes `..` an ordinary name.
    Ok(state_dir.join(ROOT).join(namespace).join(format!("_{application}")))
}

fn names(dir: &Path) -> io::Result<Vec<String>> {
    match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries?
            .map(|entry| entry.map(|entry| entry.file_name().to_string_lossy().into_owned()))
            .collect(),
    }
}

#[cfg(test)]
mod tests {
    use coracle_objects::keyvalue::STORE;
    use serde_json::json;

    use super::*;

    #[test]
    fn only_unused_stores_are_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let name = "n".repeat(253);
        let pod = json!({"namespace": "site", "name": name, "annotations": {STORE: "node"}});
        let pod: ObjectMeta = serde_json::from_value(pod).unwrap();
        mount(dir.path(), &pod).unwrap();
        delete(dir.path(), "site", &name, || vec![pod.clone()]).unwrap_err();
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

    #[test]
    fn recreated_namespace_gets_new_stores() {
        let dir = tempfile::tempdir().unwrap();
        let pods = ["1", "2"].map(|uid| {
            let pod =
                json!({"namespace": "a", "name": "web", "annotations": {STORE: "node", NAMESPACE_UID: uid}});
            serde_json::from_value::<ObjectMeta>(pod).unwrap()
        });
        let paths = pods.each_ref().map(|pod| mount(dir.path(), pod).unwrap().unwrap().host_path);
        delete(dir.path(), "a", "web", || vec![pods[1].clone()]).unwrap();
        assert_eq!(paths.map(|path| Path::new(&path).exists()), [false, true]);
    }

    #[test]
    fn a_generation_replaces_only_earlier_stores_of_its_application() {
        let dir = tempfile::tempdir().unwrap();
        let all = ["a_1/_web", "a_1/_other", "a_2/_web", "a_1.9/_web", "a_1.10/_web", "a_1.8/_web"];
        let all = all.map(|name| dir.path().join(ROOT).join(name));
        for stores in &all {
            create(dir.path(), stores, 1 << 40).unwrap();
        }
        assert_eq!(all.map(|stores| stores.exists()), [false, true, true, false, true, true]);
    }

    // Threat model: Applications with node-local stores
    #[test]
    fn new_applications_are_limited_per_namespace_and_node() {
        let dir = tempfile::tempdir().unwrap();
        for (name, fits) in [
            ("a_/_1", true),
            ("a_/_2", false),
            ("a_.1/_2", false),
            ("b_/_1", true),
            ("c_/_1", false),
            ("a_/_1", true),
            ("a_.1/_1", true),
        ] {
            assert_eq!(
                create(dir.path(), &dir.path().join(ROOT).join(name), 1 << 30).is_ok(),
                fits,
                "{name}"
            );
        }
    }
}
