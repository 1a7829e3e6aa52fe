//! Validation of a job's `podFailurePolicy`.

use std::collections::HashSet;

use coracle_api::{FieldError, FieldErrors, FieldPath, names};
use serde_json::Value;

use super::super::check;
use crate::view::{at, has, list, text};

/// Rules that a policy may have.
const RULES_MAX: usize = 20;
/// Exit codes that a rule may list.
const EXIT_CODES_MAX: usize = 255;
/// Conditions that a rule may list.
const CONDITIONS_MAX: usize = 20;
const ACTIONS: [&str; 4] = ["Count", "FailIndex", "FailJob", "Ignore"];
const OPERATORS: [&str; 2] = ["In", "NotIn"];
const STATUSES: [&str; 3] = ["False", "True", "Unknown"];

/// Validates the `podFailurePolicy` of a job's spec.
pub(super) fn validate(spec: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let rules = list(spec, "podFailurePolicy.rules");
    let at_rules = path.child("rules");
    if rules.len() > RULES_MAX {
        errors.push(FieldError::too_many(at_rules, rules.len(), RULES_MAX));
    }
    let template = at(spec, "template.spec");
    let containers = list(template, "containers").iter().chain(list(template, "initContainers"));
    let containers: HashSet<&str> = containers.map(|container| text(container, "name")).collect();
    for (i, rule) in rules.iter().enumerate() {
        self::rule(rule, spec, &containers, &at_rules.index(i), errors);
    }
}

fn rule(
    rule: &Value,
    spec: &Value,
    containers: &HashSet<&str>,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    let at_action = path.child("action");
    match text(rule, "action") {
        "" => errors.push(FieldError::required(at_action, valid_values(&ACTIONS))),
        "FailIndex" if !has(spec, "backoffLimitPerIndex") => {
            let detail = "requires the backoffLimitPerIndex to be set";
            errors.push(FieldError::invalid(at_action, "FailIndex", detail));
        }
        action if !ACTIONS.contains(&action) => {
            errors.push(FieldError::not_supported(at_action, action, &ACTIONS));
        }
        _ => {}
    }
    let codes = at(rule, "onExitCodes");
    let conditions = list(rule, "onPodConditions");
    if !codes.is_null() {
        exit_codes(codes, containers, &path.child("onExitCodes"), errors);
    }
    let at_conditions = path.child("onPodConditions");
    if conditions.len() > CONDITIONS_MAX {
        errors.push(FieldError::too_many(at_conditions, conditions.len(), CONDITIONS_MAX));
    }
    for (i, condition) in conditions.iter().enumerate() {
        let item = at_conditions.index(i);
        let kind = text(condition, "type");
        check::report_invalid(kind, names::qualified_name(kind), &item.child("type"), errors);
        match text(condition, "status") {
            "" => {
                let detail = valid_values(&STATUSES);
                errors.push(FieldError::required(item.child("status"), detail));
            }
            status if !STATUSES.contains(&status) => {
                errors.push(FieldError::not_supported(item.child("status"), status, &STATUSES));
            }
            _ => {}
        }
    }
    match (codes.is_null(), conditions.is_empty()) {
        (false, false) => errors.push(FieldError::invalid_without_value(
            path,
            "specifying both OnExitCodes and OnPodConditions is not supported",
        )),
        (true, true) => errors.push(FieldError::invalid_without_value(
            path,
            "specifying one of OnExitCodes and OnPodConditions is required",
        )),
        _ => {}
    }
}

fn exit_codes(codes: &Value, containers: &HashSet<&str>, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let operator = text(codes, "operator");
    let at_operator = path.child("operator");
    if operator.is_empty() {
        errors.push(FieldError::required(at_operator, valid_values(&OPERATORS)));
    } else if !OPERATORS.contains(&operator) {
        errors.push(FieldError::not_supported(at_operator, operator, &OPERATORS));
    }
    let name = text(codes, "containerName");
    if has(codes, "containerName") && !containers.contains(name) {
        let detail = "must be one of the container or initContainer names in the pod template";
        errors.push(FieldError::invalid(path.child("containerName"), name, detail));
    }
    exit_code_values(list(codes, "values"), operator, &path.child("values"), errors);
}

fn exit_code_values(values: &[Value], operator: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if values.is_empty() {
        errors.push(FieldError::invalid(path, values.to_vec(), "at least one value is required"));
    } else if values.len() > EXIT_CODES_MAX {
        errors.push(FieldError::too_many(path, values.len(), EXIT_CODES_MAX));
    }
    let code = |value: &Value| value.as_i64().unwrap_or_default();
    let duplicates = check::duplicate_indices(values);
    for (i, value) in values.iter().enumerate() {
        if operator == "In" && code(value) == 0 {
            let detail = "must not be 0 for the In operator";
            errors.push(FieldError::invalid(path.index(i), value.clone(), detail));
        }
        if duplicates.binary_search(&i).is_ok() {
            errors.push(FieldError::duplicate(path.index(i), value.clone()));
        }
    }
    if !values.is_sorted_by_key(code) {
        errors.push(FieldError::invalid(path, values.to_vec(), "must be ordered"));
    }
}

fn valid_values(values: &[&str]) -> String {
    format!("valid values: [\"{}\"]", values.join("\" \""))
}
