//! `core/v1 PersistentVolumeClaim`, and the claim templates of ephemeral volumes.

use std::fmt::Display;

use coracle_api::quantity::Quantity;
use coracle_api::{FieldError, FieldErrors, FieldPath, meta, names};
use serde_json::Value;

use super::{Kind, ValidationStep, check, metadata, resource, selector};
use crate::view::{at, entries, get_mut, has, list, restore_field, text};

/// The legacy annotation that `spec.storageClassName` replaces.
pub(super) const BETA_CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";
const MODES: [&str; 4] = ["ReadOnlyMany", "ReadWriteMany", "ReadWriteOnce", "ReadWriteOncePod"];
/// The values of `status.allocatedResourceStatuses`.
const RESIZE_STATUSES: [&str; 5] = [
    "ControllerResizeInProgress",
    "ControllerResizeInfeasible",
    "NodeResizeInProgress",
    "NodeResizeInfeasible",
    "NodeResizePending",
];

/// `core/v1 PersistentVolumeClaim`.
pub(super) struct PersistentVolumeClaim;

impl Kind for PersistentVolumeClaim {
    fn prepare_create(&self, object: &mut Value) {
        if let Some(spec) = object.get_mut("spec") {
            sync_data_sources(spec, &Value::Null);
        }
    }

    fn prepare_update(&self, new: &mut Value, old: &Value) {
        if let Some(spec) = new.get_mut("spec") {
            sync_data_sources(spec, at(old, "spec"));
        }
    }

    fn validate(&self, object: &Value, errors: &mut FieldErrors) {
        validate_spec(at(object, "spec"), &FieldPath::new("spec"), errors);
    }

    fn validate_update(&self, new: &Value, old: &Value, errors: &mut FieldErrors) {
        let before = meta::annotation(old, BETA_CLASS_ANNOTATION);
        let after = meta::annotation(new, BETA_CLASS_ANNOTATION);
        if before != after && !(after.is_none() && migrates_class_annotation(new, old)) {
            let at_field = format!("metadata.annotations.{BETA_CLASS_ANNOTATION}");
            errors.push(FieldError::invalid(at_field, after.unwrap_or_default(), check::IMMUTABLE));
        }
        let masked = mask_mutable_fields(new, old);
        if masked != *at(old, "spec") {
            let detail = "spec is immutable after creation except resources.requests and volumeAttributesClassName for bound claims";
            errors.push(crate::quote::forbidden_change("spec", detail, at(old, "spec").clone(), masked));
        }
        if is_too_small(new, old) {
            let detail = "field can not be less than status.capacity";
            errors.push(FieldError::forbidden("spec.resources.requests.storage", detail));
        }
        // Reported without the `spec` prefix, as in kube-apiserver.
        check::immutable(at(new, "spec"), at(old, "spec"), "volumeMode", errors);
        let class = "spec.volumeAttributesClassName";
        if has(old, "status.currentVolumeAttributesClassName")
            && text(new, class).is_empty()
            && at(new, class) != at(old, class)
        {
            let empty = if has(new, class) { "empty string" } else { "nil" };
            let detail = format!(
                "update to {empty} is forbidden when status.currentVolumeAttributesClassName is not nil"
            );
            errors.push(FieldError::forbidden(class, detail));
        }
    }

    fn validate_status(&self, new: &Value, _old: &Value, errors: &mut FieldErrors) {
        validate_status(at(new, "status"), errors);
    }

    fn update_validation_steps(&self) -> &'static [ValidationStep] {
        ValidationStep::AS_CREATE_THEN_CHANGES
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
        out.extend(fractional_byte_warnings(at(object, "spec"), "spec"));
        out
    }
}

/// Returns warnings about fractional byte values in the claim spec at `at_field`.
pub(super) fn fractional_byte_warnings(spec: &Value, at_field: impl Display) -> Vec<String> {
    let resources = at(spec, "resources");
    let reported = ["requests", "limits"].into_iter().filter_map(|kind| {
        let amount = size(resources, kind).filter(|size| !size.is_integer())?;
        Some(format!(
            "{at_field}.resources.{kind}[storage]: fractional byte value \"{amount}\" is invalid, must be an integer"
        ))
    });
    reported.collect()
}

/// Validates the claim template of an ephemeral volume.
pub(super) fn validate_template(source: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let path = path.child("volumeClaimTemplate");
    let template = at(source, "volumeClaimTemplate");
    if template.is_null() {
        errors.push(FieldError::required(path, ""));
        return;
    }
    metadata::validate_template(at(template, "metadata"), &path.child("metadata"), errors);
    validate_spec(at(template, "spec"), &path.child("spec"), errors);
}

/// Validates a claim's spec.
pub(super) fn validate_spec(spec: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if list(spec, "accessModes").is_empty() {
        let detail = "at least 1 access mode is required";
        errors.push(FieldError::required(path.child("accessModes"), detail));
    }
    selector::validate(at(spec, "selector"), &path.child("selector"), errors);
    known_modes(spec, path, errors);
    let resources = path.child("resources");
    match at(spec, "resources.requests").get("storage") {
        None => errors.push(FieldError::required(resources.key("storage"), "")),
        Some(size) => resource::positive(size, &resources.key("storage"), errors),
    }
    validate_class_name(spec, "storageClassName", path, errors);
    check::one_of(spec, "volumeMode", &["Block", "Filesystem"], path, errors);
    for name in ["dataSource", "dataSourceRef"].into_iter().filter(|name| has(spec, name)) {
        data_source(at(spec, name), &path.child(name), errors);
    }
    if !text(spec, "dataSourceRef.namespace").is_empty() && has(spec, "dataSource") {
        let at_field = path.child("dataSource").to_string();
        let detail = "may not be specified when dataSourceRef.namespace is specified";
        errors.push(FieldError::invalid(path, at_field, detail));
    } else if !is_same_source(at(spec, "dataSource"), at(spec, "dataSourceRef")) {
        let at_field = path.child("dataSource").to_string();
        errors.push(FieldError::invalid(path, at_field, "must match dataSourceRef"));
    }
    validate_class_name(spec, "volumeAttributesClassName", path, errors);
}

/// Validates an optional field that names a class.
pub(super) fn validate_class_name(spec: &Value, field: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let class = text(spec, field);
    if !class.is_empty() {
        check::report_invalid(class, names::dns1123_subdomain(class), &path.child(field), errors);
    }
}

fn validate_status(status: &Value, errors: &mut FieldErrors) {
    let path = FieldPath::new("status");
    let capacity = path.child("capacity");
    for (name, size) in entries(status, "capacity") {
        resource::not_negative(size, &capacity.key(name), errors);
    }
    let at_field = path.child("allocatedResourceStatuses");
    for (name, reported) in entries(status, "allocatedResourceStatuses") {
        resource_name(name, &at_field, errors);
        if !reported.as_str().is_some_and(|reported| RESIZE_STATUSES.contains(&reported)) {
            errors.push(FieldError::not_supported(at_field, name.as_str(), &RESIZE_STATUSES));
        }
    }
    let at_field = path.child("allocatedResources");
    for (name, size) in entries(status, "allocatedResources") {
        if resource_name(name, &at_field, errors) {
            resource::not_negative(size, &at_field.key(name), errors);
        }
    }
}

/// Validates a resource name: the only native one allowed is `storage`. Returns whether it is valid.
fn resource_name(name: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) -> bool {
    let messages = names::qualified_name(name);
    let before = errors.len();
    if messages.is_empty() && resource::is_native(name) && name != "storage" {
        errors.push(FieldError::not_supported(path, name, &["storage"]));
    }
    check::report_invalid(name, messages, path, errors);
    errors.len() == before
}

/// Validates `accessModes`.
pub(super) fn validate_access_modes(spec: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if list(spec, "accessModes").is_empty() {
        errors.push(FieldError::required(path.child("accessModes"), ""));
    }
    known_modes(spec, path, errors);
}

fn known_modes(spec: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let path = path.child("accessModes");
    let modes = list(spec, "accessModes");
    for mode in modes.iter().filter_map(Value::as_str).filter(|m| !MODES.contains(m)) {
        errors.push(FieldError::not_supported(path, mode, &MODES));
    }
    let alone = modes.iter().filter(|mode| *mode == "ReadWriteOncePod").count();
    let known = modes.iter().filter_map(Value::as_str).filter(|mode| MODES.contains(mode)).count();
    if alone > 0 && alone < known {
        errors.push(FieldError::forbidden(path, "may not use ReadWriteOncePod with other access modes"));
    }
}

fn data_source(source: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    check::required(source, "name", path, errors);
    let kind = check::required(source, "kind", path, errors);
    let group = text(source, "apiGroup");
    if group.is_empty() && kind != "PersistentVolumeClaim" {
        let detail = "must be 'PersistentVolumeClaim' when referencing the default apiGroup";
        errors.push(FieldError::invalid(path, kind, detail));
    }
    if !group.is_empty() {
        check::report_invalid(group, names::dns1123_subdomain(group), &path.child("apiGroup"), errors);
    }
    let namespace = text(source, "namespace");
    if !namespace.is_empty() {
        check::report_invalid(namespace, names::dns1123_label(namespace), &path.child("namespace"), errors);
    }
}

/// Whether `dataSource` and `dataSourceRef` agree, or one of them is unset.
fn is_same_source(one: &Value, other: &Value) -> bool {
    let fields = ["apiGroup", "kind", "name"];
    one.is_null() || other.is_null() || fields.iter().all(|name| text(one, name) == text(other, name))
}

/// Keeps `dataSource` and `dataSourceRef` in sync. The former supports only claims and snapshots.
fn sync_data_sources(spec: &mut Value, old: &Value) {
    let Some(spec) = spec.as_object_mut() else { return };
    // Cross-namespace data sources are not supported.
    let is_cross_namespace =
        spec.get("dataSourceRef").is_some_and(|source| !text(source, "namespace").is_empty());
    if is_cross_namespace && !has(old, "dataSourceRef") {
        spec.remove("dataSourceRef");
    }
    let is_classic = |source: &Value| {
        matches!(
            (text(source, "apiGroup"), text(source, "kind")),
            ("", "PersistentVolumeClaim") | ("snapshot.storage.k8s.io", "VolumeSnapshot")
        )
    };
    // Only a client that does not know `dataSourceRef` expects other kinds to be ignored.
    let uses_reference = has(old, "dataSourceRef") || spec.contains_key("dataSourceRef");
    if !uses_reference
        && !has(old, "dataSource")
        && spec.get("dataSource").is_some_and(|source| !is_classic(source))
    {
        spec.remove("dataSource");
    }
    let given = |name: &str| spec.get(name).filter(|source| !source.is_null()).cloned();
    match (given("dataSource"), given("dataSourceRef")) {
        (Some(source), None) => spec.insert("dataSourceRef".to_owned(), source),
        (None, Some(source)) => spec.insert("dataSource".to_owned(), source),
        _ => None,
    };
}

/// Returns the new spec with its mutable fields reset to their old values.
fn mask_mutable_fields(new: &Value, old: &Value) -> Value {
    let mut spec = at(new, "spec").clone();
    let before = at(old, "spec");
    if text(before, "volumeName").is_empty() {
        restore_field(&mut spec, before, "volumeName");
    }
    let had_class = has(before, "storageClassName") || meta::annotation(old, BETA_CLASS_ANNOTATION).is_some();
    if !had_class || migrates_class_annotation(new, old) {
        restore_field(&mut spec, before, "storageClassName");
    }
    if text(old, "status.phase") == "Bound" {
        restore_field(&mut spec, before, "volumeAttributesClassName");
        if let Some(requests) = get_mut(&mut spec, "resources.requests") {
            restore_field(requests, at(before, "resources.requests"), "storage");
        }
    }
    spec
}

/// Whether the update moves the storage class from the annotation to the field.
fn migrates_class_annotation(new: &Value, old: &Value) -> bool {
    let class = "spec.storageClassName";
    !has(old, class)
        && has(new, class)
        && meta::annotation(old, BETA_CLASS_ANNOTATION) == Some(text(new, class))
}

fn size(object: &Value, path: &str) -> Option<Quantity> {
    Quantity::from_value(at(object, path).get("storage")?).ok()
}

/// Whether the storage request shrinks to `status.capacity` or below.
fn is_too_small(new: &Value, old: &Value) -> bool {
    let of = |object: &Value, at_field: &str| size(object, at_field).unwrap_or(Quantity::ZERO);
    let after = of(new, "spec.resources.requests");
    let before = of(old, "spec.resources.requests");
    after < before && after <= of(old, "status.capacity")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn claim(extra: Value) -> Value {
        let mut spec = json!({"accessModes": ["ReadWriteOnce"], "volumeMode": "Filesystem",
            "resources": {"requests": {"storage": "1Gi"}}});
        spec.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
        json!({ "spec": spec })
    }

    #[test]
    fn validates_size_and_access_modes() {
        let reported = |object: Value| {
            let mut errors = FieldErrors::new();
            PersistentVolumeClaim.validate(&object, &mut errors);
            errors.iter().map(|e| e.path.clone()).collect::<Vec<_>>()
        };
        let rows = [
            (claim(json!({})), vec![]),
            (json!({"spec": {}}), vec!["spec.accessModes", "spec.resources[storage]"]),
            (claim(json!({"accessModes": ["ReadWriteOnce", "Sometimes"]})), vec!["spec.accessModes"]),
            (claim(json!({"accessModes": ["ReadWriteOnce", "ReadWriteOncePod"]})), vec!["spec.accessModes"]),
            (claim(json!({"resources": {"requests": {"storage": "0"}}})), vec!["spec.resources[storage]"]),
            (claim(json!({"dataSourceRef": {"kind": "Tape", "name": "x"}})), vec!["spec.dataSourceRef"]),
        ];
        for (object, expected) in rows {
            assert_eq!(reported(object.clone()), expected, "{object}");
        }
    }

    #[test]
    fn only_bound_claims_can_expand() {
        let reported = |new: &Value, old: &Value| {
            let mut errors = FieldErrors::new();
            PersistentVolumeClaim.validate_update(new, old, &mut errors);
            errors.iter().map(|e| e.path.clone()).collect::<Vec<_>>()
        };
        let old = claim(json!({}));
        let mut bound = old.clone();
        bound["status"] = json!({"phase": "Bound", "capacity": {"storage": "1Gi"}});
        let grown = claim(json!({"resources": {"requests": {"storage": "2Gi"}}}));
        let less = claim(json!({"resources": {"requests": {"storage": "512Mi"}}}));
        assert_eq!(reported(&grown, &old), ["spec"]);
        assert!(reported(&grown, &bound).is_empty());
        assert_eq!(reported(&less, &bound), ["spec.resources.requests.storage"]);
        assert!(reported(&claim(json!({"volumeName": "v", "storageClassName": "c"})), &old).is_empty());
        assert_eq!(reported(&claim(json!({"volumeMode": "Block"})), &old), ["spec", "volumeMode"]);
    }

    #[test]
    fn class_is_immutable_once_set() {
        let reported = |new: Value, old: Value| {
            let mut errors = FieldErrors::new();
            PersistentVolumeClaim.validate_update(&new, &old, &mut errors);
            errors.iter().map(|e| e.path.clone()).collect::<Vec<_>>()
        };
        let mut annotated = claim(json!({}));
        annotated["metadata"] = json!({"annotations": { BETA_CLASS_ANNOTATION: "a" }});
        assert!(reported(claim(json!({"storageClassName": "a"})), annotated.clone()).is_empty());
        let at_field = format!("metadata.annotations.{BETA_CLASS_ANNOTATION}");
        assert_eq!(reported(claim(json!({"storageClassName": "b"})), annotated), [&at_field, "spec"]);
        let mut bound = claim(json!({"volumeAttributesClassName": "gold"}));
        bound["status"] = json!({"phase": "Bound"});
        assert!(reported(claim(json!({})), bound.clone()).is_empty(), "it never had the class");
        bound["status"]["currentVolumeAttributesClassName"] = json!("gold");
        assert_eq!(reported(claim(json!({})), bound), ["spec.volumeAttributesClassName"]);
    }

    #[test]
    fn validates_status_resources() {
        let rows = [
            (
                json!({"capacity": {"storage": "1Gi"}, "allocatedResources": {"storage": "1Gi", "example.com/iops": "5"},
                "allocatedResourceStatuses": {"storage": "NodeResizePending"}}),
                vec![],
            ),
            (json!({"capacity": {"storage": "-1"}}), vec!["status.capacity[storage]"]),
            (json!({"allocatedResources": {"cpu": "1"}}), vec!["status.allocatedResources"]),
            (
                json!({"allocatedResourceStatuses": {"storage": "Foo"}}),
                vec!["status.allocatedResourceStatuses"],
            ),
        ];
        for (status, expected) in rows {
            let mut errors = FieldErrors::new();
            validate_status(&status, &mut errors);
            assert_eq!(errors.iter().map(|e| e.path.as_str()).collect::<Vec<_>>(), expected, "{status}");
        }
    }

    #[test]
    fn data_source_must_match_data_source_ref() {
        let mut object = claim(json!({"dataSource": {"kind": "PersistentVolumeClaim", "name": "other"}}));
        PersistentVolumeClaim.prepare_create(&mut object);
        assert_eq!(object["spec"]["dataSourceRef"], object["spec"]["dataSource"]);
        let mut foreign =
            claim(json!({"dataSource": {"apiGroup": "tapes.example.org", "kind": "Tape", "name": "t"}}));
        PersistentVolumeClaim.prepare_create(&mut foreign);
        assert!(foreign["spec"].get("dataSource").is_none());
        let elsewhere = json!({"kind": "PersistentVolumeClaim", "name": "other", "namespace": "n"});
        let mut elsewhere = claim(json!({"dataSourceRef": elsewhere}));
        PersistentVolumeClaim.prepare_create(&mut elsewhere);
        assert_eq!(elsewhere["spec"], claim(json!({}))["spec"]);
    }
}
