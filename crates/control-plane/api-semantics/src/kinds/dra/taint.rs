//! Validation of device taints and tolerations.

use coracle_api::{FieldError, FieldErrors, FieldPath, names};
use serde_json::Value;

use super::super::check;
use super::limit_items;
use crate::view::{list, text};

/// Maximum number of taints per device.
const TAINTS_MAX: usize = 16;
const EFFECTS: [&str; 3] = ["NoExecute", "NoSchedule", "None"];
/// The effects before Kubernetes 1.35, which added `None`.
const EARLIER_EFFECTS: [&str; 2] = ["NoExecute", "NoSchedule"];

/// Validates a device's taints.
pub(super) fn validate_taints(device: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let path = path.child("taints");
    for (i, taint) in limit_items(list(device, "taints"), TAINTS_MAX, &path, errors).iter().enumerate() {
        validate(taint, &path.index(i), errors);
    }
}

/// Validates one taint.
pub(super) fn validate(taint: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let key = text(taint, "key");
    let value = text(taint, "value");
    check::report_invalid(key, names::qualified_name(key), &path.child("key"), errors);
    check::report_invalid(value, names::label_value(value), &path.child("value"), errors);
    check::required(taint, "effect", path, errors);
    validate_effect(taint, path, errors);
}

/// Validates the tolerations of a request or an allocation result.
pub(super) fn validate_tolerations(request: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let path = path.child("tolerations");
    for (i, one) in list(request, "tolerations").iter().enumerate() {
        let item = path.index(i);
        let key = text(one, "key");
        let value = text(one, "value");
        let at_value = item.child("value");
        if !key.is_empty() {
            check::report_invalid(key, names::qualified_name(key), &item.child("key"), errors);
        }
        match text(one, "operator") {
            "Exists" if !value.is_empty() => {
                errors.push(FieldError::invalid(at_value, value, "must be empty for operator `Exists`"));
            }
            "Exists" => {}
            "Equal" => check::report_invalid(value, names::label_value(value), &at_value, errors),
            _ => check::required_one_of(one, "operator", &["Equal", "Exists"], &item, errors),
        }
        validate_effect(one, &item, errors);
    }
}

/// Validates the effect of a taint or a toleration, if it has one.
fn validate_effect(object: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let effect = text(object, "effect");
    if effect.is_empty() {
        return;
    }
    if !EARLIER_EFFECTS.contains(&effect) {
        errors.push(FieldError::not_supported(path.child("effect"), effect, &EARLIER_EFFECTS).before(35));
    }
    if !EFFECTS.contains(&effect) {
        errors.push(FieldError::not_supported(path.child("effect"), effect, &EFFECTS).since(35));
    }
}
