//! The directories of node-local key-value stores: `key-value/<namespace>_<application>`.
//!
//! They belong to an application and not to a pod, so the kubelet never deletes them.

use std::io;
use std::path::Path;

use coracle_cri::NODE_STORES_PATH;
use coracle_cri::runtime::v1::Mount;
use coracle_objects::keyvalue::{application_name, is_node_local};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::claimed::create_directory;

/// If a pod selects the node-local stores, creates their directory and returns its mount.
pub(crate) fn mount(state_dir: &Path, pod: &ObjectMeta) -> io::Result<Option<Mount>> {
    if !is_node_local(pod).map_err(io::Error::other)? {
        return Ok(None);
    }
    let name = format!("{}_{}", pod.namespace.as_deref().unwrap_or_default(), application_name(pod));
    let dir = state_dir.join("key-value").join(name);
    create_directory(&dir).map_err(|error| {
        io::Error::other(format!("failed to create the node-local key-value store: {error}"))
    })?;
    let host_path = dir.to_string_lossy().into_owned();
    Ok(Some(Mount { container_path: NODE_STORES_PATH.to_owned(), host_path, ..Default::default() }))
}

#[cfg(test)]
mod tests {
    use coracle_objects::keyvalue::STORE;
    use serde_json::json;

    use super::*;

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
