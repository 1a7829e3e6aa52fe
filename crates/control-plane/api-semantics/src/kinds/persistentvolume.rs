//! `core/v1 PersistentVolume`.

use coracle_api::{FieldError, FieldErrors, FieldPath, meta, names};
use serde_json::Value;

use super::persistentvolumeclaim::{BETA_CLASS_ANNOTATION, validate_access_modes, validate_class_name};
use super::{Kind, ValidationStep, check, pod, resource};
use crate::view::{at, entries, has, list, list_mut, map, object_mut, set_default, text};

mod sources;

/// The legacy annotation that `spec.mountOptions` replaces.
const MOUNT_OPTIONS: &str = "volume.beta.kubernetes.io/mount-options";
/// Beta node labels and their GA names.
const BETA_TO_GA_LABELS: [(&str, &str); 5] = [
    ("failure-domain.beta.kubernetes.io/zone", "topology.kubernetes.io/zone"),
    ("failure-domain.beta.kubernetes.io/region", "topology.kubernetes.io/region"),
    ("beta.kubernetes.io/os", "kubernetes.io/os"),
    ("beta.kubernetes.io/arch", "kubernetes.io/arch"),
    ("beta.kubernetes.io/instance-type", "node.kubernetes.io/instance-type"),
];

/// `core/v1 PersistentVolume`.
pub(super) struct PersistentVolume;

impl Kind for PersistentVolume {
    /// These are not schema defaults, because the same spec in a VolumeAttachment does not get them.
    fn default(&self, object: &mut Value) {
        let Some(spec) = object_mut(object, "spec") else { return };
        set_default(spec, "persistentVolumeReclaimPolicy", || "Retain".into());
        set_default(spec, "volumeMode", || "Filesystem".into());
    }

    fn derive_from_identity(&self, object: &mut Value) {
        let now = meta::creation_timestamp(object).unwrap_or_default().to_owned();
        if let (false, Some(status)) = (now.is_empty(), object_mut(object, "status")) {
            status.insert("lastPhaseTransitionTime".to_owned(), now.into());
        }
    }

    fn validate(&self, object: &Value, errors: &mut FieldErrors) {
        let spec = at(object, "spec");
        let path = FieldPath::new("spec");
        validate_access_modes(spec, &path, errors);
        capacity(spec, &path, errors);
        check::one_of(spec, "persistentVolumeReclaimPolicy", &["Delete", "Recycle", "Retain"], &path, errors);
        if has(spec, "nodeAffinity") {
            let affinity = path.child("nodeAffinity");
            let required = affinity.child("required");
            match at(spec, "nodeAffinity.required") {
                Value::Null => {
                    errors.push(FieldError::required(required, "must specify required node constraints"));
                }
                nodes => pod::validate_node_selector(nodes, &required, errors),
            }
        }
        sources::validate(object, &path, errors);
        if is_root(text(spec, "hostPath.path")) && text(spec, "persistentVolumeReclaimPolicy") == "Recycle" {
            let detail = "may not be 'recycle' for a hostPath mount of '/'";
            errors.push(FieldError::forbidden(path.child("persistentVolumeReclaimPolicy"), detail));
        }
        validate_class_name(spec, "storageClassName", &path, errors);
        check::one_of(spec, "volumeMode", &["Block", "Filesystem"], &path, errors);
        attributes_class(spec, &path, errors);
    }

    fn validate_create(&self, object: &Value, errors: &mut FieldErrors) {
        mount_options(object, errors);
    }

    fn validate_update(&self, new: &Value, old: &Value, errors: &mut FieldErrors) {
        mount_options(new, errors);
        let after = at(new, "spec");
        let before = at(old, "spec");
        if !sources::are_unchanged(after, before) {
            let detail = "spec.persistentvolumesource is immutable after creation";
            let path = "spec.persistentvolumesource";
            errors.push(crate::quote::forbidden_change(path, detail, before.clone(), after.clone()));
        }
        // These two are reported without the `spec` prefix, as in kube-apiserver.
        check::immutable(after, before, "volumeMode", errors);
        if has(before, "nodeAffinity") {
            node_affinity_update(at(after, "nodeAffinity"), at(before, "nodeAffinity"), errors);
        }
        let class = "volumeAttributesClassName";
        if has(before, class) && !has(after, class) {
            let detail = "update from non-nil value to nil is forbidden";
            errors.push(FieldError::forbidden(format!("spec.{class}"), detail));
        }
    }

    fn update_validation_steps(&self) -> &'static [ValidationStep] {
        ValidationStep::AS_CREATE_TWICE
    }

    fn has_status(&self) -> bool {
        true
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        let mut out = Vec::new();
        if meta::annotation(object, BETA_CLASS_ANNOTATION).is_some() {
            out.push(format!(
                "metadata.annotations[{BETA_CLASS_ANNOTATION}]: deprecated since v1.8; use \"storageClassName\" attribute instead"
            ));
        }
        if text(object, "spec.persistentVolumeReclaimPolicy") == "Recycle" {
            out.push(
                "spec.persistentVolumeReclaimPolicy: The Recycle reclaim policy is deprecated. Instead, the recommended approach is to use dynamic provisioning."
                    .to_owned(),
            );
        }
        let terms = FieldPath::new("spec.nodeAffinity.required.nodeSelectorTerms");
        for (i, term) in list(object, "spec.nodeAffinity.required.nodeSelectorTerms").iter().enumerate() {
            pod::node_term_warnings(term, &terms.index(i), &mut out);
        }
        for (source, detail) in pod::DEPRECATED_VOLUMES {
            if has(at(object, "spec"), source) {
                out.push(format!("spec.{source}: {detail}"));
            }
        }
        out
    }
}

fn capacity(spec: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let path = path.child("capacity");
    let count = map(spec, "capacity").map_or(0, serde_json::Map::len);
    if count == 0 {
        errors.push(FieldError::required(path, ""));
    }
    if count > 1 || at(spec, "capacity").get("storage").is_none() {
        errors.push(FieldError::not_supported(path, at(spec, "capacity").clone(), &["storage"]));
    }
    for (name, value) in entries(spec, "capacity") {
        let item = path.key(name);
        resource::not_negative(value, &item, errors);
        resource::positive(value, &item, errors);
    }
}

/// Only some volume types support mount options.
fn mount_options(object: &Value, errors: &mut FieldErrors) {
    if meta::annotation(object, MOUNT_OPTIONS).is_some()
        && !sources::supports_mount_options(at(object, "spec"))
    {
        let detail = "may not specify mount options for this volume type";
        errors.push(FieldError::forbidden(format!("metadata.annotations.{MOUNT_OPTIONS}"), detail));
    }
}

/// Node affinity is immutable, except for replacing beta labels with their GA names.
fn node_affinity_update(after: &Value, before: &Value, errors: &mut FieldErrors) {
    let terms = "required.nodeSelectorTerms";
    let mut renamed = before.clone();
    for (i, term) in list_mut(&mut renamed, terms).iter_mut().enumerate() {
        let now = list(after, terms).get(i).map(|term| list(term, "matchExpressions")).unwrap_or_default();
        for (old, new) in list_mut(term, "matchExpressions").iter_mut().zip(now) {
            if BETA_TO_GA_LABELS.contains(&(text(old, "key"), text(new, "key"))) {
                old["key"] = new["key"].clone();
            }
        }
    }
    if renamed != *after {
        let detail = "field is immutable, except for updating from beta label to GA";
        errors.push(FieldError::invalid("nodeAffinity", after.clone(), detail));
    }
}

fn attributes_class(spec: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if !has(spec, "volumeAttributesClassName") {
        return;
    }
    let class = text(spec, "volumeAttributesClassName");
    let at_field = path.child("volumeAttributesClassName");
    if class.is_empty() {
        errors.push(FieldError::required(at_field, "an empty string is disallowed"));
    } else {
        check::report_invalid(class, names::dns1123_subdomain(class), &at_field, errors);
    }
    if !has(spec, "csi") {
        let detail = "has to be specified when using volumeAttributesClassName";
        errors.push(FieldError::required(path.child("csi"), detail));
    }
}

fn is_root(path: &str) -> bool {
    path.starts_with('/') && path.split('/').all(|part| part.is_empty() || part == ".")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn errors_of(spec: Value) -> Vec<String> {
        let mut errors = FieldErrors::new();
        PersistentVolume.validate(&json!({ "spec": spec }), &mut errors);
        errors.iter().map(|e| e.path.clone()).collect()
    }

    #[test]
    fn volumes_have_a_size_and_one_source() {
        let good = json!({"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"},
            "hostPath": {"path": "/x"}});
        let with = |name: &str, value: Value| {
            let mut spec = good.clone();
            spec[name] = value;
            spec
        };
        let rows = [
            (good.clone(), vec![]),
            (json!({}), vec!["spec.accessModes", "spec.capacity", "spec.capacity", "spec"]),
            (with("capacity", json!({"storage": "1Gi", "cpu": "1"})), vec!["spec.capacity"]),
            (with("capacity", json!({"storage": "0"})), vec!["spec.capacity[storage]"]),
            (with("nfs", json!({"server": "a", "path": "/x"})), vec!["spec.nfs"]),
            (with("hostPath", json!({"path": "/a/../b"})), vec!["spec.hostPath.path"]),
            (with("volumeMode", json!("Tape")), vec!["spec.volumeMode"]),
            (with("nodeAffinity", json!({})), vec!["spec.nodeAffinity.required"]),
            (
                json!({"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}, "local": {"path": "/x"}}),
                vec!["spec.nodeAffinity"],
            ),
        ];
        for (spec, expected) in rows {
            assert_eq!(errors_of(spec.clone()), expected, "{spec}");
        }
        let mut recycled = with("hostPath", json!({"path": "//"}));
        recycled["persistentVolumeReclaimPolicy"] = json!("Recycle");
        assert_eq!(errors_of(recycled), ["spec.persistentVolumeReclaimPolicy"]);
    }

    #[test]
    fn mount_options_require_supporting_volume_type() {
        let reported = |source: &str| {
            let annotations = json!({ MOUNT_OPTIONS: "ro" });
            let mut errors = FieldErrors::new();
            let volume = json!({"metadata": {"annotations": annotations}, "spec": { source: {} }});
            PersistentVolume.validate_create(&volume, &mut errors);
            errors.len()
        };
        assert_eq!((reported("nfs"), reported("hostPath"), reported("csi")), (0, 1, 1));
    }

    #[test]
    fn node_affinity_allows_only_beta_label_migration() {
        let affinity = |key: &str, zone: &str| {
            let term = json!({"matchExpressions": [{"key": key, "operator": "In", "values": [zone]}]});
            json!({"required": {"nodeSelectorTerms": [term]}})
        };
        let old = affinity("failure-domain.beta.kubernetes.io/zone", "a");
        let reported = |new: Value| {
            let mut errors = FieldErrors::new();
            node_affinity_update(&new, &old, &mut errors);
            errors.len()
        };
        let zone = "topology.kubernetes.io/zone";
        assert_eq!(
            (reported(old.clone()), reported(affinity(zone, "a")), reported(affinity(zone, "b"))),
            (0, 0, 1)
        );
    }

    #[test]
    fn volume_source_is_immutable() {
        let old = json!({"spec": {"hostPath": {"path": "/a"}, "volumeMode": "Block"}});
        let new =
            json!({"spec": {"hostPath": {"path": "/b"}, "volumeMode": "Filesystem", "nodeAffinity": {}}});
        let mut errors = FieldErrors::new();
        PersistentVolume.validate_update(&new, &old, &mut errors);
        let paths: Vec<&str> = errors.iter().map(|e| e.path.as_str()).collect();
        assert_eq!(paths, ["spec.persistentvolumesource", "volumeMode"]);
    }
}
