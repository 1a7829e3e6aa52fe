//! Validation of a PersistentVolume's source. Most rules are those of pod volumes, but secret references need
//! a namespace here.

use coracle_api::{FieldError, FieldErrors, FieldPath, meta, names};
use serde_json::Value;

use crate::check;
use crate::kinds::pod;
use crate::view::{at, has, text};

/// The source types, in the order that decides which is reported as a second source.
const SOURCES: [&str; 22] = [
    "hostPath",
    "gcePersistentDisk",
    "awsElasticBlockStore",
    "glusterfs",
    "flocker",
    "nfs",
    "rbd",
    "quobyte",
    "cephfs",
    "iscsi",
    "cinder",
    "fc",
    "flexVolume",
    "azureFile",
    "vsphereVolume",
    "photonPersistentDisk",
    "portworxVolume",
    "azureDisk",
    "scaleIO",
    "local",
    "storageos",
    "csi",
];
/// The source types that support mount options.
const WITH_OPTIONS: [&str; 13] = [
    "gcePersistentDisk",
    "awsElasticBlockStore",
    "glusterfs",
    "nfs",
    "rbd",
    "quobyte",
    "iscsi",
    "cinder",
    "cephfs",
    "azureFile",
    "azureDisk",
    "vsphereVolume",
    "photonPersistentDisk",
];
/// The CSI secret references that need both a name and a namespace.
const CSI_SECRETS: [&str; 4] = [
    "controllerPublishSecretRef",
    "controllerExpandSecretRef",
    "nodePublishSecretRef",
    "nodeExpandSecretRef",
];

/// Whether the volume can be mounted with options.
pub(super) fn supports_mount_options(spec: &Value) -> bool {
    WITH_OPTIONS.iter().any(|kind| has(spec, kind))
}

/// Whether the source is unchanged. Adding `controllerExpandSecretRef` is allowed.
pub(super) fn are_unchanged(after: &Value, before: &Value) -> bool {
    let secret = "controllerExpandSecretRef";
    let mut csi = at(after, "csi").clone();
    if let (false, Some(csi)) = (has(before, &format!("csi.{secret}")), csi.as_object_mut()) {
        csi.remove(secret);
    }
    SOURCES.iter().all(|kind| match *kind {
        "csi" => csi == *at(before, kind),
        kind => after.get(kind) == before.get(kind),
    })
}

/// Validates that a volume has exactly one valid source.
pub(super) fn validate(object: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let spec = at(object, "spec");
    let mut count = 0;
    for kind in SOURCES.into_iter().filter(|kind| has(spec, kind)) {
        count += 1;
        // As in kube-apiserver, `cephfs` is reported as `cephFS`, and a surplus `flexVolume` not at all.
        if count > 1 && kind != "flexVolume" {
            let at_field = path.child(if kind == "cephfs" { "cephFS" } else { kind });
            errors.push(FieldError::forbidden(at_field, "may not specify more than 1 volume type"));
            continue;
        }
        pod::validate_volume_source(kind, spec, path, errors);
        persistent_source(kind, at(spec, kind), meta::name(object), &path.child(kind), errors);
        if kind == "local" && !has(spec, "nodeAffinity") {
            let detail = "Local volume requires node affinity";
            errors.push(FieldError::required(path.child("nodeAffinity"), detail));
        }
    }
    if count == 0 {
        errors.push(FieldError::required(path, "must specify a volume type"));
    }
}

/// The checks that pod volumes do not have.
fn persistent_source(
    kind: &str,
    source: &Value,
    volume: &str,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    match kind {
        "csi" => {
            check::required(source, "volumeHandle", path, errors);
            for name in CSI_SECRETS.into_iter().filter(|name| has(source, name)) {
                secret(at(source, name), &path.child(name), errors);
            }
        }
        "cinder" | "storageos" if has(source, "secretRef") => {
            check::required(at(source, "secretRef"), "namespace", &path.child("secretRef"), errors);
        }
        "azureFile" if has(source, "secretNamespace") => {
            check::required(source, "secretNamespace", path, errors);
        }
        "glusterfs" if has(source, "endpointsNamespace") => {
            let namespace = text(source, "endpointsNamespace");
            let at_field = path.child("endpointsNamespace");
            if namespace.is_empty() {
                let detail = "if the endpointnamespace is set, it must be a valid namespace name";
                errors.push(FieldError::invalid(at_field, "", detail));
            } else {
                check::report_invalid(namespace, names::dns1123_label(namespace), &at_field, errors);
            }
        }
        "iscsi" => {
            if has(source, "secretRef") {
                check::required(at(source, "secretRef"), "name", &path.child("secretRef"), errors);
            }
            let portal = text(source, "targetPortal");
            if has(source, "initiatorName") && volume.len() + 1 + portal.len() > pod::PORTAL_BYTES_MAX {
                errors.push(FieldError::invalid(path.child("targetportal"), portal, pod::PORTAL_TOO_LONG));
            }
        }
        _ => {}
    }
}

/// Validates a secret reference's name and namespace.
fn secret(secret: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let name = check::required(secret, "name", path, errors);
    if !name.is_empty() {
        check::report_invalid(name, names::dns1123_subdomain(name), &path.child("name"), errors);
    }
    let namespace = check::required(secret, "namespace", path, errors);
    if !namespace.is_empty() {
        check::report_invalid(namespace, names::dns1123_label(namespace), &path.child("namespace"), errors);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn errors_of(spec: Value) -> Vec<String> {
        let mut errors = FieldErrors::new();
        validate(&json!({ "spec": spec }), &FieldPath::new("spec"), &mut errors);
        errors.into_iter().map(|e| e.path).collect()
    }

    #[test]
    fn source_error_paths_match_upstream() {
        let nfs = json!({"server": "a", "path": "/x"});
        let csi = |extra: Value| {
            let mut csi = json!({"driver": "a.b", "volumeHandle": "h"});
            csi.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
            json!({ "csi": csi })
        };
        let rows = [
            (json!({"gcePersistentDisk": {}}), vec!["spec.persistentDisk.pdName"]),
            (json!({"nfs": nfs, "cephfs": {}}), vec!["spec.cephFS"]),
            (json!({"nfs": nfs, "flexVolume": {"driver": "a/b"}}), vec![]),
            (csi(json!({})), vec![]),
            (
                csi(json!({"driver": "a_b", "volumeHandle": ""})),
                vec!["spec.csi.driver", "spec.csi.volumeHandle"],
            ),
            (csi(json!({"nodeStageSecretRef": {}})), vec![]),
            (
                csi(json!({"nodePublishSecretRef": {"name": "A"}})),
                vec!["spec.csi.nodePublishSecretRef.name", "spec.csi.nodePublishSecretRef.namespace"],
            ),
            (
                json!({"azureFile": {"secretName": "a", "shareName": "b", "secretNamespace": ""}}),
                vec!["spec.azureFile.secretNamespace"],
            ),
            (
                json!({"cinder": {"volumeID": "a", "secretRef": {"name": "b"}}}),
                vec!["spec.cinder.secretRef.namespace"],
            ),
            (
                json!({"glusterfs": {"endpoints": "a", "path": "b", "endpointsNamespace": ""}}),
                vec!["spec.glusterfs.endpointsNamespace"],
            ),
        ];
        for (spec, expected) in rows {
            assert_eq!(errors_of(spec.clone()), expected, "{spec}");
        }
    }

    #[test]
    fn expand_secret_can_be_added_later() {
        let csi = |secret: Value| json!({"csi": {"driver": "a", "controllerExpandSecretRef": secret}});
        let bare = json!({"csi": {"driver": "a"}});
        assert!(are_unchanged(&csi(json!({"name": "a"})), &bare));
        assert!(!are_unchanged(&csi(json!({"name": "a"})), &csi(json!({"name": "b"}))));
        assert!(!are_unchanged(&json!({"csi": {"driver": "b"}}), &bare));
    }
}
