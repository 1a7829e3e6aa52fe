//! Validation of `x-kubernetes-validations` entries, short of compiling them.

use coracle_api::{FieldError, FieldErrors, FieldPath};
use serde_json::Value;

use super::fields;
use crate::view::{at, list, text};

pub(super) const NAME: &str = "x-kubernetes-validations";
const REASONS: [&str; 4] =
    ["FieldValueDuplicate", "FieldValueForbidden", "FieldValueInvalid", "FieldValueRequired"];

/// Validates the string fields of a schema's rules.
pub(super) fn validate(schema: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let at_rules = path.child(NAME);
    for (i, rule) in list(schema, NAME).iter().enumerate() {
        let item = at_rules.index(i);
        expressions(rule, &item, errors);
        if let Some(reason) = at(rule, "reason").as_str().filter(|reason| !REASONS.contains(reason)) {
            errors.push(FieldError::not_supported(item.child("reason"), reason, &REASONS));
        }
        let field = text(rule, "fieldPath");
        if field.is_empty() {
            continue;
        }
        let mut wrong =
            |detail: &str| errors.push(FieldError::invalid(item.child("fieldPath"), field, detail));
        if field.trim().is_empty() {
            wrong("must be non-empty if specified");
        }
        if has_line_breaks(field) {
            wrong("must not contain line breaks");
        }
        if fields::resolve_path(field, schema, true).is_err() {
            wrong("must be a valid path");
        }
    }
}

fn expressions(rule: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let source = text(rule, "rule");
    let message = text(rule, "message");
    let at_message = path.child("message");
    if source.trim().is_empty() {
        errors.push(FieldError::required(path.child("rule"), "rule is not specified"));
    } else if !message.is_empty() && message.trim().is_empty() {
        errors.push(FieldError::invalid(at_message, message, "must be non-empty if specified"));
    } else if has_line_breaks(message.trim()) {
        errors.push(FieldError::invalid(at_message, message, "must not contain line breaks"));
    } else if has_line_breaks(source.trim()) && message.is_empty() {
        let detail = "message must be specified if rule contains line breaks";
        errors.push(FieldError::required(at_message, detail));
    }
    let expression = text(rule, "messageExpression");
    if !expression.is_empty() && expression.trim().is_empty() {
        let detail = "messageExpression must be non-empty if specified";
        errors.push(FieldError::required(path.child("messageExpression"), detail));
    }
}

fn has_line_breaks(text: &str) -> bool {
    text.contains(['\n', '\r'])
}
