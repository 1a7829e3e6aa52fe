//! Validation of pod updates.

use std::collections::HashSet;

use coracle_api::{FieldError, FieldErrors, FieldPath};
use serde_json::Value;

use super::MIRROR;
use super::containers::validate_image_trimmed;
use super::profiles::APP_ARMOR;
use super::scheduling;
use crate::check;
use crate::view::{at, entries, get_mut, has, int, list, list_mut, map, object_mut, restore_field, text};

const IMMUTABLE_SPEC: &str = "pod updates may not change fields other than `spec.containers[*].image`,`spec.initContainers[*].image`,`spec.activeDeadlineSeconds`,`spec.tolerations` (only additions to existing tolerations),`spec.terminationGracePeriodSeconds` (allow it to be set to 1 if it was previously negative)";
const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";

/// Rejects changes to immutable fields.
pub(super) fn validate(new: &Value, old: &Value, errors: &mut FieldErrors) {
    validate_annotations(new, old, errors);
    let new = at(new, "spec");
    let old = at(old, "spec");
    let path = FieldPath::new("spec");
    for kind in ["containers", "initContainers"] {
        let at_field = path.child(kind);
        if list(new, kind).len() != list(old, kind).len() {
            let detail = "pod updates may not add or remove containers";
            errors.push(FieldError::forbidden(at_field, detail));
            return;
        }
        for (i, container) in list(new, kind).iter().enumerate() {
            check::required(container, "image", &at_field.index(i), errors);
            validate_image_trimmed(container, &at_field.index(i), errors);
        }
    }
    if !deadline(new, old, &path, errors) {
        return;
    }
    tolerations(new, old, &path, errors);
    gates(new, old, &path, errors);
    if new == old {
        return;
    }
    let mut munged = new.clone();
    if !list(old, "schedulingGates").is_empty() {
        placement(&mut munged, old, &path, errors);
    }
    restore_mutable(&mut munged, old);
    if munged != *old {
        errors.push(crate::quote::forbidden_change("spec", IMMUTABLE_SPEC, old.clone(), munged));
    }
}

/// The AppArmor and mirror pod annotations are immutable. All annotations are then validated a second time,
/// as in kube-apiserver.
pub(super) fn validate_annotations(new: &Value, old: &Value, errors: &mut FieldErrors) {
    let metadata = FieldPath::new("metadata");
    let path = metadata.child("annotations");
    let fixed = |key: &str| match key {
        MIRROR => Some("mirror pod annotation"),
        key if key.starts_with(APP_ARMOR) => Some("AppArmor annotations"),
        _ => None,
    };
    for (key, value) in entries(old, "metadata.annotations") {
        let is_kept = at(new, "metadata.annotations").get(key) == Some(value);
        if let Some(what) = fixed(key).filter(|_| !is_kept) {
            errors.push(FieldError::forbidden(path.key(key), format!("may not remove or update {what}")));
        }
    }
    for (key, _) in entries(new, "metadata.annotations") {
        let is_new = at(old, "metadata.annotations").get(key).is_none();
        if let Some(what) = fixed(key).filter(|_| is_new) {
            errors.push(FieldError::forbidden(path.key(key), format!("may not add {what}")));
        }
    }
    super::validate_annotations(at(new, "metadata"), at(new, "spec"), &path, errors);
}

/// Validates a change of `activeDeadlineSeconds`. Returns whether validation should continue.
fn deadline(new: &Value, old: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) -> bool {
    let path = path.child("activeDeadlineSeconds");
    let after = int(new, "activeDeadlineSeconds");
    let before = int(old, "activeDeadlineSeconds");
    let (value, detail) = match (after, before) {
        (Some(after), _) if !(0..=i64::from(i32::MAX)).contains(&after) => {
            (after, "must be between 0 and 2147483647, inclusive")
        }
        (Some(after), Some(before)) if after > before => {
            (after, "must be less than or equal to previous value")
        }
        (None, Some(_)) => {
            let detail = "must not update from a positive integer to nil value";
            errors.push(FieldError::invalid(path, Value::Null, detail));
            return true;
        }
        _ => return true,
    };
    errors.push(FieldError::invalid(path, value, detail));
    false
}

fn tolerations(new: &Value, old: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let without_seconds = |toleration: &Value| {
        let mut toleration = toleration.clone();
        if let Some(object) = toleration.as_object_mut() {
            object.remove("tolerationSeconds");
        }
        toleration
    };
    let kept: HashSet<Value> = list(new, "tolerations").iter().map(without_seconds).collect();
    for toleration in list(old, "tolerations") {
        if !kept.contains(&without_seconds(toleration)) {
            let detail = "existing toleration can not be modified except its tolerationSeconds";
            errors.push(FieldError::forbidden(path.child("tolerations"), detail));
            return;
        }
    }
    scheduling::validate_tolerations(new, path, errors);
}

fn gates(new: &Value, old: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let stored: HashSet<&str> = list(old, "schedulingGates").iter().map(|gate| text(gate, "name")).collect();
    let path = path.child("schedulingGates");
    for (i, gate) in list(new, "schedulingGates").iter().enumerate() {
        let name = text(gate, "name");
        if !stored.contains(&name) {
            let detail = format!("only deletion is allowed, but found new scheduling gate '{name}'");
            errors.push(FieldError::forbidden(path.index(i).child("name"), detail));
        }
    }
}

/// A gated pod's node selector and node affinity may still be narrowed. Both are then reset in `new`, so that
/// the generic immutability check does not report them.
fn placement(new: &mut Value, old: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let after = at(new, "nodeSelector");
    let before = at(old, "nodeSelector");
    let kept = map(old, "nodeSelector").is_none_or(|old| old.iter().all(|(k, v)| after.get(k) == Some(v)));
    if after != before && !kept {
        let detail = "only additions to spec.nodeSelector are allowed (no mutations or deletions)";
        errors.push(FieldError::invalid(path.child("nodeSelector"), after.clone(), detail));
    }
    restore_field(new, old, "nodeSelector");
    let affinity = path.child("affinity");
    node_affinity(at(new, "affinity.nodeAffinity"), at(old, "affinity.nodeAffinity"), &affinity, errors);
    let stored = at(old, "affinity.nodeAffinity").clone();
    if !stored.is_null() {
        if let Some(affinity) = object_mut(new, "affinity") {
            affinity.insert("nodeAffinity".to_owned(), stored);
        }
        return;
    }
    if let Some(affinity) = get_mut(new, "affinity").and_then(Value::as_object_mut) {
        affinity.remove("nodeAffinity");
        if affinity.is_empty() && !has(old, "affinity") {
            restore_field(new, old, "affinity");
        }
    }
}

fn node_affinity(new: &Value, old: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if new == old || old.is_null() {
        return;
    }
    let terms = |affinity: &Value| list(at(affinity, REQUIRED), "nodeSelectorTerms").to_vec();
    let after = terms(new);
    let before = terms(old);
    let nodes = path.child("nodeAffinity");
    let required = nodes.child(REQUIRED);
    let at_field = required.child("nodeSelectorTerms");
    if !before.is_empty() && before.len() != after.len() {
        let detail = "no additions/deletions to non-empty NodeSelectorTerms list are allowed";
        errors.push(FieldError::invalid(at_field, Value::Array(after), detail));
        return;
    }
    for (i, (old, new)) in before.iter().zip(&after).enumerate() {
        if !only_adds(new, old) {
            let detail = "only additions are allowed (no mutations or deletions)";
            errors.push(FieldError::invalid(at_field.index(i), new.clone(), detail));
        }
    }
}

/// Whether a term of a node selector only became narrower.
fn only_adds(new: &Value, old: &Value) -> bool {
    const PARTS: [&str; 2] = ["matchExpressions", "matchFields"];
    if PARTS.iter().all(|part| list(old, part).is_empty()) {
        // A term that matches nothing would come to match something.
        return PARTS.iter().all(|part| list(new, part).is_empty());
    }
    PARTS.iter().all(|part| list(new, part).starts_with(list(old, part)))
}

/// Resets the fields that an update may change to their old values.
fn restore_mutable(spec: &mut Value, old: &Value) {
    for kind in ["containers", "initContainers"] {
        for (container, old) in list_mut(spec, kind).iter_mut().zip(list(old, kind)) {
            restore_field(container, old, "image");
        }
    }
    for name in ["activeDeadlineSeconds", "tolerations", "schedulingGates"] {
        restore_field(spec, old, name);
    }
    let was_negative = int(old, "terminationGracePeriodSeconds").is_some_and(|grace| grace < 0);
    if was_negative && int(spec, "terminationGracePeriodSeconds") == Some(1) {
        restore_field(spec, old, "terminationGracePeriodSeconds");
    }
}
