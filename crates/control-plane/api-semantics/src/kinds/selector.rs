//! Validation of `LabelSelector` objects in specs.

use coracle_api::selector::LabelSelector;
use coracle_api::{FieldError, FieldErrors, FieldPath, names};
use serde_json::Value;

use super::{check, metadata};
use crate::view::{at, list, text};

/// Validates a label selector.
pub(super) fn validate(selector: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    metadata::validate_label_map(at(selector, "matchLabels"), &path.child("matchLabels"), errors);
    let expressions = path.child("matchExpressions");
    for (i, item) in list(selector, "matchExpressions").iter().enumerate() {
        validate_requirement(item, &expressions.index(i), errors);
    }
}

fn validate_requirement(item: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let values = list(item, "values");
    match text(item, "operator") {
        "In" | "NotIn" if values.is_empty() => {
            let detail = "must be specified when `operator` is 'In' or 'NotIn'";
            errors.push(FieldError::required(path.child("values"), detail));
        }
        "In" | "NotIn" => {}
        "Exists" | "DoesNotExist" if !values.is_empty() => {
            let detail = "may not be specified when `operator` is 'Exists' or 'DoesNotExist'";
            errors.push(FieldError::forbidden(path.child("values"), detail));
        }
        "Exists" | "DoesNotExist" => {}
        other => {
            errors.push(FieldError::invalid(path.child("operator"), other, "not a valid selector operator"))
        }
    }
    let key = text(item, "key");
    check::report_invalid(key, names::qualified_name(key), &path.child("key"), errors);
    let at_values = path.child("values");
    for (j, value) in values.iter().enumerate() {
        let value = value.as_str().unwrap_or_default();
        check::report_invalid(value, names::label_value(value), &at_values.index(j), errors);
    }
}

/// Validates a workload's selector: it must be present, non-empty and match the template's labels. `noun`
/// names the workload in errors. A malformed selector is reported with `invalid_message` and returns `false`,
/// so that the caller skips the template.
pub(super) fn validate_for_workload(
    spec: &Value,
    noun: &str,
    invalid_message: &str,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) -> bool {
    let at_selector = path.child("selector");
    let selector = at(spec, "selector");
    if selector.is_null() {
        errors.push(FieldError::required(at_selector, ""));
    } else {
        let before = errors.len();
        validate(selector, &at_selector, errors);
        let is_valid = errors.len() == before;
        not_empty(selector, noun, &at_selector, errors);
        if !is_valid {
            errors.push(FieldError::invalid(at_selector, selector.clone(), invalid_message));
            return false;
        }
    }
    validate_matches_template(spec, path, errors);
    true
}

/// A selector must have at least one requirement.
pub(super) fn not_empty(selector: &Value, noun: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let labels = at(selector, "matchLabels").as_object().is_none_or(serde_json::Map::is_empty);
    if labels && list(selector, "matchExpressions").is_empty() {
        let detail = format!("empty selector is invalid for {noun}");
        errors.push(FieldError::invalid(path, selector.clone(), detail));
    }
}

/// The selector of `spec` must match its template's labels.
pub(super) fn validate_matches_template(spec: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let Ok(parsed) = LabelSelector::from_json(at(spec, "selector")) else { return };
    let labels = at(spec, "template.metadata.labels");
    if !parsed.matches_with(|key| labels.get(key).and_then(Value::as_str)) {
        let template = path.child("template");
        let metadata = template.child("metadata");
        let detail = "`selector` does not match template `labels`";
        errors.push(FieldError::invalid(metadata.child("labels"), labels.clone(), detail));
    }
}
