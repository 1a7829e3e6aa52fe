//! Validation of an autoscaler's `spec.behavior`.

use coracle_api::{FieldError, FieldErrors, FieldPath};
use serde_json::Value;

use super::super::check;
use crate::view::{at, has, int, list, text};

/// The maximum stabilization window, in seconds.
const WINDOW_MAX_S: i64 = 3_600;
/// The longest period of a policy, in seconds.
const PERIOD_MAX_S: i64 = 1_800;
const SELECTIONS: [&str; 3] = ["Disabled", "Max", "Min"];
const POLICIES: [&str; 2] = ["Percent", "Pods"];

/// Validates the scale-up and scale-down rules; `null` is valid.
pub(super) fn validate(behavior: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    for name in ["scaleUp", "scaleDown"] {
        if has(behavior, name) {
            rules(at(behavior, name), &path.child(name), errors);
        }
    }
}

fn rules(rules: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if let Some(window) = int(rules, "stabilizationWindowSeconds") {
        stabilization_window(window, &path.child("stabilizationWindowSeconds"), errors);
    }
    let selection = text(rules, "selectPolicy");
    if has(rules, "selectPolicy") && !SELECTIONS.contains(&selection) {
        errors.push(FieldError::not_supported(path.child("selectPolicy"), selection, &SELECTIONS));
    }
    let at_policies = path.child("policies");
    let policies = list(rules, "policies");
    if policies.is_empty() {
        errors.push(FieldError::required(at_policies, "must specify at least one Policy"));
    }
    for (i, policy) in policies.iter().enumerate() {
        scaling_policy(policy, &at_policies.index(i), errors);
    }
    check::quantity(at(rules, "tolerance"), &path.child("tolerance"), errors);
}

fn stabilization_window(window: i64, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if window < 0 {
        errors.push(FieldError::invalid(path, window, "must be greater than or equal to zero"));
    }
    if window > WINDOW_MAX_S {
        let detail = format!("must be less than or equal to {WINDOW_MAX_S}");
        errors.push(FieldError::invalid(path, window, detail));
    }
}

fn scaling_policy(policy: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let kind = text(policy, "type");
    if !POLICIES.contains(&kind) {
        errors.push(FieldError::not_supported(path.child("type"), kind, &POLICIES));
    }
    for name in ["value", "periodSeconds"] {
        let number = int(policy, name).unwrap_or_default();
        if number <= 0 {
            errors.push(FieldError::invalid(path.child(name), number, "must be greater than zero"));
        }
    }
    if let Some(period) = int(policy, "periodSeconds").filter(|period| *period > PERIOD_MAX_S) {
        let detail = format!("must be less than or equal to {PERIOD_MAX_S}");
        errors.push(FieldError::invalid(path.child("periodSeconds"), period, detail));
    }
}
