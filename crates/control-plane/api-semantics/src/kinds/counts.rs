//! Validation of the counts and conditions in statuses.

use std::collections::HashSet;

use coracle_api::{FieldError, FieldErrors, FieldPath, names};
use serde_json::Value;

use super::check;
use crate::view::{at, int, list, text};

/// Maximum length of a condition's reason.
const REASON_BYTES_MAX: usize = 1024;
/// Maximum length of a condition's message.
const MESSAGE_BYTES_MAX: usize = 32_768;
const REASON_RULE: &str = "a condition reason must start with alphabetic character, optionally followed by a string of alphanumeric characters or '_,:', and must end with an alphanumeric character or '_' (e.g. 'my_name',  or 'MY_NAME',  or 'MyName',  or 'ReasonA,ReasonB',  or 'ReasonA:ReasonB', regex used for validation is '[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?')";

/// Returns a status count; zero if absent.
pub(super) fn count(status: &Value, name: &str) -> i64 {
    int(status, name).unwrap_or_default()
}

/// None of these numbers may be negative.
pub(super) fn not_negative(status: &Value, names: &[&str], path: &FieldPath<'_>, errors: &mut FieldErrors) {
    for name in names {
        check::not_negative(status, name, path, errors);
    }
}

/// The number `name` may not be greater than the number `limit`.
pub(super) fn at_most(
    status: &Value,
    name: &str,
    limit: &str,
    detail: &str,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    let value = count(status, name);
    if value > count(status, limit) {
        errors.push(FieldError::invalid(path.child(name), value, detail));
    }
}

/// None of these counts may exceed `status.replicas`.
pub(super) fn within_replicas(
    status: &Value,
    names: &[&str],
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    for name in names {
        at_most(status, name, "replicas", "cannot be greater than status.replicas", path, errors);
    }
}

/// The status count `name`, once set, must not decrease.
pub(super) fn not_decremented(new: &Value, old: &Value, name: &str, errors: &mut FieldErrors) {
    let new = at(new, "status");
    let old = at(old, "status");
    if let Some(before) = int(old, name) {
        let now = int(new, name);
        if now.is_none_or(|now| now < before) {
            let path = FieldPath::new("status");
            let now = now.unwrap_or_default();
            errors.push(FieldError::invalid(path.child(name), now, "cannot be decremented"));
        }
    }
}

/// Validates a list of `metav1.Condition`.
pub(super) fn validate_conditions(conditions: &[Value], path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let mut seen: HashSet<&str> = HashSet::new();
    for (i, condition) in conditions.iter().enumerate() {
        let item = path.index(i);
        let kind = text(condition, "type");
        if !seen.insert(kind) {
            errors.push(FieldError::duplicate(item.child("type"), kind));
        }
        validate_condition(condition, &item, errors);
    }
}

fn validate_condition(condition: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let kind = text(condition, "type");
    check::report_invalid(kind, names::qualified_name(kind), &path.child("type"), errors);
    let status = text(condition, "status");
    if !matches!(status, "True" | "False" | "Unknown") {
        let known = ["False", "True", "Unknown"];
        errors.push(FieldError::not_supported(path.child("status"), status, &known));
    }
    if let Some(seen) = int(condition, "observedGeneration").filter(|seen| *seen < 0) {
        let detail = "must be greater than or equal to zero";
        errors.push(FieldError::invalid(path.child("observedGeneration"), seen, detail));
    }
    if text(condition, "lastTransitionTime").is_empty() {
        errors.push(FieldError::required(path.child("lastTransitionTime"), "must be set"));
    }
    condition_reason(text(condition, "reason"), &path.child("reason"), errors);
    if text(condition, "message").len() > MESSAGE_BYTES_MAX {
        errors.push(FieldError::too_long(path.child("message"), MESSAGE_BYTES_MAX));
    }
}

fn condition_reason(reason: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if reason.is_empty() {
        errors.push(FieldError::required(path, "must be set"));
    } else if !is_reason(reason) {
        errors.push(FieldError::invalid(path, reason, REASON_RULE));
    }
    if reason.len() > REASON_BYTES_MAX {
        errors.push(FieldError::too_long(path, REASON_BYTES_MAX));
    }
}

fn is_reason(text: &str) -> bool {
    let b = text.as_bytes();
    b.first().is_some_and(u8::is_ascii_alphabetic)
        && b.last().is_some_and(|last| last.is_ascii_alphanumeric() || *last == b'_')
        && b.iter().all(|c| c.is_ascii_alphanumeric() || matches!(c, b'_' | b',' | b':'))
}

/// Whether a status has the condition `kind`, and it is true.
pub(super) fn is_condition_true(status: &Value, kind: &str) -> bool {
    has_condition(status, kind, "True")
}

/// Whether a status has the condition `kind`, and it is false.
pub(super) fn is_condition_false(status: &Value, kind: &str) -> bool {
    has_condition(status, kind, "False")
}

fn has_condition(status: &Value, kind: &str, value: &str) -> bool {
    list(status, "conditions").iter().any(|c| text(c, "type") == kind && text(c, "status") == value)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn conditions_must_be_complete_and_unique() {
        let good = json!({"type": "Ready", "status": "True", "reason": "Up_1", "lastTransitionTime": "t"});
        let bad = json!({"type": "Ready", "status": "Maybe", "reason": "-", "observedGeneration": -1});
        let mut errors = FieldErrors::new();
        validate_conditions(&[good, bad], &FieldPath::new("c"), &mut errors);
        let paths: Vec<&str> = errors.iter().map(|e| e.path.as_str()).collect();
        let want = ["type", "status", "observedGeneration", "lastTransitionTime", "reason"];
        assert_eq!(paths, want.map(|name| format!("c[1].{name}")));
    }

    #[test]
    fn existing_count_cannot_decrease() {
        let status = |count: Value| json!({"status": {"collisionCount": count}});
        for (new, old, expected) in
            [(json!(2), json!(1), 0), (json!(1), json!(2), 1), (json!(null), json!(2), 1)]
        {
            let mut errors = FieldErrors::new();
            not_decremented(&status(new), &status(old), "collisionCount", &mut errors);
            assert_eq!(errors.len(), expected);
        }
    }
}
