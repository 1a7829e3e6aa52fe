//! Validation of a pod's volumes.

use std::collections::{HashMap, HashSet};

use coracle_api::{FieldError, FieldErrors, FieldPath, meta, names};
use serde_json::Value;

use super::disks::{PORTAL_BYTES_MAX, PORTAL_TOO_LONG};
use super::sources::{VOLUME_SOURCES, validate_volume_source};
use crate::check;
use crate::view::{at, has, list, present_fields, text};

/// Validates the volumes and returns the valid ones by name: a mount of an invalid volume is an error too.
pub(super) fn validate<'a>(
    spec: &'a Value,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) -> HashMap<&'a str, &'a Value> {
    let path = path.child("volumes");
    let mut valid: HashMap<&str, &Value> = HashMap::new();
    for (i, volume) in list(spec, "volumes").iter().enumerate() {
        let item = path.index(i);
        let before = errors.len();
        sources(volume, &item, errors);
        let name = check::required(volume, "name", &item, errors);
        if !name.is_empty() {
            check::report_invalid(name, names::dns1123_label(name), &item.child("name"), errors);
        }
        if valid.contains_key(name) {
            errors.push(FieldError::duplicate(item.child("name"), name));
        }
        if errors.len() == before {
            valid.insert(name, volume);
        }
    }
    valid
}

fn sources(volume: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let mut kinds = present_fields(volume, &VOLUME_SOURCES).into_iter();
    let Some(kind) = kinds.next() else {
        errors.push(FieldError::required(path, "must specify a volume type"));
        return;
    };
    validate_volume_source(kind, volume, path, errors);
    inline_source(kind, volume, path, errors);
    for other in kinds {
        // Two source types are reported under other names, as in kube-apiserver.
        let at_field = path.child(match other {
            "cephfs" => "cephFS",
            "downwardAPI" => "downwarAPI",
            other => other,
        });
        errors.push(FieldError::forbidden(at_field, "may not specify more than 1 volume type"));
    }
}

/// Checks that PersistentVolumes lack, or report differently.
fn inline_source(kind: &str, volume: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    match kind {
        "csi" if has(volume, "csi.nodePublishSecretRef") => {
            let path = path.child("csi");
            let secret = at(volume, "csi.nodePublishSecretRef");
            let name = check::required(secret, "name", &path.child("nodePublishSecretRef"), errors);
            if !name.is_empty() {
                // Reported at `csi.name`, as in kube-apiserver.
                check::report_invalid(name, names::dns1123_subdomain(name), &path.child("name"), errors);
            }
        }
        "iscsi" if has(volume, "iscsi.initiatorName") => {
            let name = text(volume, "name");
            let portal = text(volume, "iscsi.targetPortal");
            if name.len() + 1 + portal.len() > PORTAL_BYTES_MAX {
                errors.push(FieldError::invalid(path.child("name"), name, PORTAL_TOO_LONG));
            }
        }
        _ => {}
    }
}

/// The PVCs generated for ephemeral volumes need valid names, and other volumes must not reference them.
pub(super) fn validate_ephemeral_claims(pod: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let all = list(pod, "spec.volumes");
    let path = path.child("volumes");
    let pod = meta::name(pod);
    let claim_of = |volume: &Value| format!("{pod}-{}", text(volume, "name"));
    let generated: HashSet<String> =
        all.iter().filter(|volume| has(volume, "ephemeral")).map(claim_of).collect();
    if generated.is_empty() {
        return;
    }
    for (i, volume) in all.iter().enumerate() {
        let item = path.index(i);
        let name = text(volume, "name");
        if has(volume, "ephemeral") && !pod.is_empty() && !name.is_empty() {
            let own = claim_of(volume);
            for wrong in names::dns1123_subdomain(&own) {
                let detail = format!("PVC name {own:?}: {wrong}");
                errors.push(FieldError::invalid(item.child("name"), name, detail));
            }
        }
        let claim = text(volume, "persistentVolumeClaim.claimName");
        if generated.contains(claim) {
            let detail = "must not reference a PVC that gets created for an ephemeral volume";
            errors.push(FieldError::invalid(item.child("persistentVolumeClaim.claimName"), claim, detail));
        }
    }
}

/// Projected tokens require a `serviceAccountName`.
pub(super) fn validate_projected_tokens(spec: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if !text(spec, "serviceAccountName").is_empty() {
        return;
    }
    let volumes = path.child("volumes");
    for (i, volume) in list(spec, "volumes").iter().enumerate() {
        let item = volumes.index(i);
        let projected = item.child("projected");
        let at_sources = projected.child("sources");
        for (j, part) in list(volume, "projected.sources").iter().enumerate() {
            if has(part, "serviceAccountToken") {
                let at_field = at_sources.index(j);
                let detail = "must not be specified when serviceAccountName is not set";
                errors.push(FieldError::forbidden(at_field.child("serviceAccountToken"), detail));
            }
        }
    }
}
