//! Storage limits that CRI has no field for, passed as container annotations. Coracle's runtime enforces them
//! (`coracle-containers` documents the format); other runtimes leave that to the kubelet.

use std::collections::BTreeMap;

use coracle_cri::{EPHEMERAL_STORAGE, MEMORY_VOLUMES, POD_EPHEMERAL_STORAGE};
use k8s_openapi::api::core::v1::{Container, PodSpec, VolumeMount};
use serde_json::json;

use crate::plan::env::expand_path;
use crate::plan::limits::{container_limit, enforced_bytes, pod_limit};
use crate::plan::quantity;

/// The annotations of a container that has such limits.
pub(crate) fn limit_annotations(
    spec: &PodSpec,
    container: &Container,
    environment: &[(String, String)],
) -> Vec<(String, String)> {
    let mut annotations = Vec::new();
    for (name, limit) in
        [(EPHEMERAL_STORAGE, container_limit(container)), (POD_EPHEMERAL_STORAGE, pod_limit(spec))]
    {
        annotations.extend(limit.map(|bytes| (name.to_owned(), enforced_bytes(bytes).to_string())));
    }
    let mounts = container.volume_mounts.iter().flatten();
    let in_memory: BTreeMap<_, _> = mounts.filter_map(|mount| in_memory(spec, mount, environment)).collect();
    if !in_memory.is_empty() {
        annotations.push((MEMORY_VOLUMES.to_owned(), json!(in_memory).to_string()));
    }
    annotations
}

/// The annotation entry for a mount, if it is an `emptyDir` with medium `Memory`.
fn in_memory<'a>(
    spec: &PodSpec,
    mount: &'a VolumeMount,
    environment: &[(String, String)],
) -> Option<(&'a str, serde_json::Value)> {
    let volume = spec.volumes.iter().flatten().find(|volume| volume.name == mount.name)?;
    let empty = volume.empty_dir.as_ref().filter(|empty| empty.medium.as_deref() == Some("Memory"))?;
    let bytes =
        empty.size_limit.as_ref().and_then(quantity::units).and_then(|bytes| u64::try_from(bytes).ok());
    let path = match (&mount.sub_path_expr, &mount.sub_path) {
        // If the expansion is too long, the mount fails and the container is never created.
        (Some(expr), _) if !expr.is_empty() => expand_path(expr, environment).ok()?,
        (_, path) => path.clone().unwrap_or_default(),
    };
    let bytes = bytes.filter(|bytes| *bytes > 0);
    Some((&mount.mount_path, json!({"volume": volume.name, "bytes": bytes, "path": path})))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn annotates_containers_with_their_storage_limits() {
        let spec: PodSpec = serde_json::from_value(json!({
            "volumes": [
                {"name": "disk", "emptyDir": {}},
                {"name": "cache", "emptyDir": {"medium": "Memory", "sizeLimit": "1Mi"}}
            ],
            "containers": [
                {"name": "plain", "volumeMounts": [{"name": "disk", "mountPath": "/d"}]},
                {"name": "limited", "resources": {"limits": {"ephemeral-storage": "2Ki"}}, "volumeMounts": [
                    {"name": "disk", "mountPath": "/d"},
                    {"name": "cache", "mountPath": "/c", "subPathExpr": "of-$(WHO)"}
                ]}
            ]
        }))
        .unwrap();
        let bytes = enforced_bytes(2048).to_string();
        let of_pod = (POD_EPHEMERAL_STORAGE.to_owned(), bytes.clone());
        assert_eq!(limit_annotations(&spec, &spec.containers[0], &[]), [of_pod]);
        let environment = [("WHO".to_owned(), "me".to_owned())];
        let actual = limit_annotations(&spec, &spec.containers[1], &environment);
        assert_eq!(actual[0], (EPHEMERAL_STORAGE.to_owned(), bytes));
        let volumes: serde_json::Value = serde_json::from_str(&actual[2].1).unwrap();
        assert_eq!(volumes, json!({"/c": {"volume": "cache", "bytes": 1_048_576, "path": "of-me"}}));
    }
}
