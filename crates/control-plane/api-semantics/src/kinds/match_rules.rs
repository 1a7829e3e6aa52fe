//! Validation of how webhooks and admission policies match requests: rules, selectors and conditions.

use std::collections::HashSet;

use coracle_api::{FieldError, FieldErrors, FieldPath, names};
use serde_json::Value;

use super::expressions::{DeclaredVariables, ResultType};
use super::{check, selector};
use crate::view::{at, has, list, text};

/// Conditions that one webhook or policy may have.
const CONDITIONS_MAX: usize = 64;
const OPERATIONS: [&str; 5] = ["*", "CONNECT", "CREATE", "DELETE", "UPDATE"];
const SCOPES: [&str; 3] = ["*", "Cluster", "Namespaced"];

/// The values of `failurePolicy`.
pub(super) const FAILURE_POLICIES: [&str; 2] = ["Fail", "Ignore"];
/// The values of `matchPolicy`.
pub(super) const MATCH_POLICIES: [&str; 2] = ["Equivalent", "Exact"];

/// Validates a rule: operations, groups, versions, resources and scope.
pub(super) fn validate_rule(rule: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let operations = list(rule, "operations");
    let at_operations = path.child("operations");
    wildcard_list(operations, "operations", &at_operations, errors);
    for (i, operation) in operations.iter().enumerate() {
        let operation = operation.as_str().unwrap_or_default();
        if !OPERATIONS.contains(&operation) {
            errors.push(FieldError::not_supported(at_operations.index(i), operation, &OPERATIONS));
        }
    }
    wildcard_list(list(rule, "apiGroups"), "API groups", &path.child("apiGroups"), errors);
    let versions = list(rule, "apiVersions");
    let at_versions = path.child("apiVersions");
    wildcard_list(versions, "API versions", &at_versions, errors);
    for (i, _) in versions.iter().enumerate().filter(|(_, version)| version.as_str() == Some("")) {
        errors.push(FieldError::required(at_versions.index(i), ""));
    }
    resources(list(rule, "resources"), &path.child("resources"), errors);
    if has(rule, "scope") {
        let scope = text(rule, "scope");
        if !SCOPES.contains(&scope) {
            errors.push(FieldError::not_supported(path.child("scope"), scope, &SCOPES));
        }
    }
}

/// Validates a rule that may have `resourceNames`.
pub(super) fn validate_named_rule(rule: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let at_names = path.child("resourceNames");
    let mut seen = HashSet::new();
    for (i, name) in list(rule, "resourceNames").iter().enumerate() {
        let name = name.as_str().unwrap_or_default();
        check::report_invalid(name, names::path_segment(name), &at_names.index(i), errors);
        if !seen.insert(name) {
            errors.push(FieldError::duplicate(at_names.index(i), name));
        }
    }
    self::validate_rule(rule, path, errors);
}

fn wildcard_list(values: &[Value], what: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if values.is_empty() {
        errors.push(FieldError::required(path, ""));
    }
    if values.len() > 1 && values.iter().any(|value| value.as_str() == Some("*")) {
        let detail = format!("if '*' is present, must not specify other {what}");
        errors.push(FieldError::invalid(path, values.to_vec(), detail));
    }
}

fn resources(resources: &[Value], path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if resources.is_empty() {
        errors.push(FieldError::required(path, ""));
    }
    let mut any_subresource_of: HashSet<&str> = HashSet::new();
    let mut of_any_resource: HashSet<&str> = HashSet::new();
    let mut has_double_wildcard = false;
    let mut has_wildcard = false;
    let mut has_plain = false;
    for (i, resource) in resources.iter().enumerate() {
        let resource = resource.as_str().unwrap_or_default();
        if resource.is_empty() {
            errors.push(FieldError::required(path.index(i), ""));
            continue;
        }
        has_double_wildcard |= resource == "*/*";
        has_wildcard |= resource == "*";
        let Some((plural, subresource)) = resource.split_once('/') else {
            has_plain = resource != "*";
            continue;
        };
        if any_subresource_of.contains(plural) {
            let detail = format!("if '{plural}/*' is present, must not specify {resource}");
            errors.push(FieldError::invalid(path.index(i), resource, detail));
        }
        if of_any_resource.contains(subresource) {
            let detail = format!("if '*/{subresource}' is present, must not specify {resource}");
            errors.push(FieldError::invalid(path.index(i), resource, detail));
        }
        if subresource == "*" {
            any_subresource_of.insert(plural);
        }
        if plural == "*" {
            of_any_resource.insert(subresource);
        }
    }
    if resources.len() > 1 && has_double_wildcard {
        let detail = "if '*/*' is present, must not specify other resources";
        errors.push(FieldError::invalid(path, resources.to_vec(), detail));
    }
    if has_wildcard && has_plain {
        let detail = "if '*' is present, must not specify other resources without subresources";
        errors.push(FieldError::invalid(path, resources.to_vec(), detail));
    }
}

/// Validates the `MatchResources` of a policy or binding.
pub(super) fn validate_match_resources(constraints: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if !has(constraints, "matchPolicy") {
        errors.push(FieldError::required(path.child("matchPolicy"), ""));
    }
    check::one_of(constraints, "matchPolicy", &MATCH_POLICIES, path, errors);
    for name in ["namespaceSelector", "objectSelector"] {
        if has(constraints, name) {
            selector::validate(at(constraints, name), &path.child(name), errors);
        } else {
            errors.push(FieldError::required(path.child(name), ""));
        }
    }
    for name in ["resourceRules", "excludeResourceRules"] {
        let at_rules = path.child(name);
        for (i, rule) in list(constraints, name).iter().enumerate() {
            validate_named_rule(rule, &at_rules.index(i), errors);
        }
    }
}

/// Validates the `matchConditions` of a webhook or policy.
pub(super) fn validate_conditions(
    conditions: &[Value],
    variables: &DeclaredVariables<'_>,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    if conditions.len() > CONDITIONS_MAX {
        errors.push(FieldError::too_many(path, conditions.len(), CONDITIONS_MAX));
    }
    let mut seen = HashSet::new();
    for (i, condition) in conditions.iter().enumerate() {
        let item = path.index(i);
        if text(condition, "expression").trim().is_empty() {
            errors.push(FieldError::required(item.child("expression"), ""));
        }
        variables.check(text(condition, "expression"), ResultType::Bool, &item.child("expression"), errors);
        let name = text(condition, "name");
        if name.is_empty() {
            errors.push(FieldError::required(item.child("name"), ""));
            continue;
        }
        check::report_invalid(name, names::qualified_name(name), &item.child("name"), errors);
        if !seen.insert(name) {
            errors.push(FieldError::duplicate(item.child("name"), name));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn fields(errors: &FieldErrors) -> Vec<&str> {
        errors.iter().map(|error| error.path.as_str()).collect()
    }

    #[test]
    fn wildcard_must_be_only_entry() {
        let rows = [
            (
                json!({"operations": ["PEEK"], "apiGroups": ["*", "apps"], "resources": ["*", "pods"],
                "scope": "Galaxy"}),
                vec!["r.operations[0]", "r.apiGroups", "r.apiVersions", "r.resources", "r.scope"],
            ),
            (
                json!({"operations": ["*", "CREATE"], "apiGroups": [""], "apiVersions": ["v1"],
                "resources": ["*/*", "pods/status"]}),
                vec!["r.operations", "r.resources"],
            ),
            (
                json!({"operations": ["*"], "apiGroups": [""], "apiVersions": [""],
                "resources": ["pods/*", "pods/log", "", "*/scale", "x/scale"]}),
                vec!["r.apiVersions[0]", "r.resources[1]", "r.resources[2]", "r.resources[4]"],
            ),
        ];
        for (value, expected) in rows {
            let mut errors = FieldErrors::new();
            validate_rule(&value, &FieldPath::new("r"), &mut errors);
            assert_eq!(fields(&errors), expected, "{value}");
        }
    }

    #[test]
    fn match_condition_names_must_be_unique() {
        let value =
            json!([{"name": "a", "expression": "true"}, {"name": "a", "expression": " "}, {"name": "a b"}]);
        let mut errors = FieldErrors::new();
        validate_conditions(
            value.as_array().unwrap(),
            &DeclaredVariables::request(false),
            &FieldPath::new("c"),
            &mut errors,
        );
        assert_eq!(fields(&errors), ["c[1].expression", "c[1].name", "c[2].expression", "c[2].name"]);
    }
}
