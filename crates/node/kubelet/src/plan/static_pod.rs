//! Static pods, which a node runs from local manifests, and the mirror pods that represent them in the API.

use std::collections::BTreeMap;

use coracle_json::FromJson as _;
use coracle_objects::well_known::MIRROR;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use serde_json::Value;
use sha2::{Digest as _, Sha256};

/// Annotation with a pod's configuration source.
const SOURCE: &str = "kubernetes.io/config.source";
/// Annotation with the manifest's hash, on a static pod and its mirror.
const HASH: &str = "kubernetes.io/config.hash";

/// Why a manifest is not a valid static pod.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ManifestError {
    /// It is not a `v1` Pod.
    #[error("expected a v1 Pod, found {0}")]
    Kind(String),
    /// It has no name.
    #[error("the pod has no metadata.name")]
    Name,
    /// It has no containers, or a field is of the wrong type.
    #[error("{0}")]
    Content(String),
}

/// The pod that a manifest describes, as `node` runs it.
///
/// # Errors
/// What is wrong with the manifest.
pub fn from_manifest(manifest: &Value, node: &str) -> Result<Pod, ManifestError> {
    let text = |key: &str| manifest.get(key).and_then(Value::as_str).unwrap_or_default();
    if (text("apiVersion"), text("kind")) != ("v1", "Pod") {
        return Err(ManifestError::Kind(format!("{} {}", text("apiVersion"), text("kind"))));
    }
    let mut pod = Pod::from_value(manifest).map_err(|e| ManifestError::Content(e.to_string()))?;
    let given = pod.metadata.name.take().filter(|name| !name.is_empty()).ok_or(ManifestError::Name)?;
    let Some(spec) = pod.spec.as_mut().filter(|spec| !spec.containers.is_empty()) else {
        return Err(ManifestError::Content("the pod has no containers".to_owned()));
    };
    spec.node_name = Some(node.to_owned());
    let digest = Sha256::digest(format!("{node}\n{manifest}"));
    let hash = hex::encode(&digest[..16]);
    let meta = &mut pod.metadata;
    meta.name = Some(format!("{given}-{node}"));
    meta.namespace = meta.namespace.take().filter(|name| !name.is_empty()).or(Some("default".to_owned()));
    meta.uid = Some(hash.clone());
    let annotations = meta.annotations.get_or_insert_default();
    annotations.insert(SOURCE.to_owned(), "file".to_owned());
    annotations.insert(HASH.to_owned(), hash);
    pod.status = None;
    Ok(pod)
}

/// Whether a pod is a static pod.
#[must_use]
pub fn is_static(pod: &Pod) -> bool {
    annotation(pod, SOURCE) == Some("file") && annotation(pod, MIRROR).is_none()
}

/// Whether a mirror pod matches this static pod's hash and is not being deleted.
#[must_use]
pub fn is_mirror_of(mirror: &Pod, pod: &Pod) -> bool {
    mirror.metadata.deletion_timestamp.is_none() && annotation(mirror, MIRROR) == annotation(pod, HASH)
}

/// The mirror pod of a static pod on the node with this name and uid.
#[must_use]
pub fn mirror_of(pod: &Pod, node: &str, node_uid: &str) -> Pod {
    let meta = &pod.metadata;
    let mut annotations: BTreeMap<String, String> = meta.annotations.clone().unwrap_or_default();
    if let Some(hash) = annotations.get(HASH).cloned() {
        annotations.insert(MIRROR.to_owned(), hash);
    }
    let owner = OwnerReference {
        api_version: "v1".to_owned(),
        kind: "Node".to_owned(),
        name: node.to_owned(),
        uid: node_uid.to_owned(),
        controller: Some(true),
        ..OwnerReference::default()
    };
    Pod {
        metadata: ObjectMeta {
            name: meta.name.clone(),
            namespace: meta.namespace.clone(),
            labels: meta.labels.clone(),
            annotations: Some(annotations),
            owner_references: (!node_uid.is_empty()).then(|| vec![owner]),
            ..ObjectMeta::default()
        },
        spec: pod.spec.clone(),
        status: None,
    }
}

fn annotation<'a>(pod: &'a Pod, key: &str) -> Option<&'a str> {
    pod.metadata.annotations.as_ref()?.get(key).map(String::as_str)
}

#[cfg(test)]
mod tests {
    use coracle_objects::pod::is_mirror;
    use serde_json::json;

    use super::*;

    fn manifest(image: &str) -> Value {
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web", "namespace": "kube-system"},
            "spec": {"containers": [{"name": "c", "image": image}]}})
    }

    #[test]
    fn manifest_yields_static_pod_and_mirror_pod() {
        let pod = from_manifest(&manifest("a"), "n1").unwrap();
        assert_eq!(pod.metadata.name.as_deref(), Some("web-n1"));
        assert!(is_static(&pod) && !is_mirror(&pod));
        let mirror = mirror_of(&pod, "n1", "uid-n1");
        assert!(is_mirror(&mirror) && !is_static(&mirror) && is_mirror_of(&mirror, &pod));
        assert_eq!(mirror.metadata.owner_references.as_ref().unwrap()[0].uid, "uid-n1");
        let changed = from_manifest(&manifest("b"), "n1").unwrap();
        assert_ne!(changed.metadata.uid, pod.metadata.uid);
        assert!(!is_mirror_of(&mirror, &changed));
    }

    #[test]
    fn reports_invalid_manifests() {
        let reported = |value: Value| from_manifest(&value, "n").unwrap_err().to_string();
        assert_eq!(reported(json!({"apiVersion": "v1", "kind": "Node"})), "expected a v1 Pod, found v1 Node");
        assert_eq!(reported(json!({"apiVersion": "v1", "kind": "Pod"})), "the pod has no metadata.name");
        let empty =
            json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "x"}, "spec": {"containers": []}});
        assert_eq!(reported(empty), "the pod has no containers");
    }
}
