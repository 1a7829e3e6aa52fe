//! `core/v1 ResourceQuota`: limits on a namespace's resource usage, overall or by scope.

use coracle_api::quantity::Quantity;
use coracle_api::{FieldError, FieldErrors, FieldPath};
use serde_json::{Value, json};

use super::{Kind, check, resource};
use crate::view::{at, entries, list, text};

const SCOPES: [&str; 7] = [
    "BestEffort",
    "CrossNamespacePodAffinity",
    "NotBestEffort",
    "NotTerminating",
    "PriorityClass",
    "Terminating",
    "VolumeAttributesClass",
];
/// Pairs of mutually exclusive scopes.
const CONFLICTING_SCOPES: [[&str; 2]; 2] =
    [["BestEffort", "NotBestEffort"], ["NotTerminating", "Terminating"]];
const POD_RESOURCES: [&str; 7] =
    ["cpu", "limits.cpu", "limits.memory", "memory", "pods", "requests.cpu", "requests.memory"];
const NO_SCOPE: &str = "unsupported scope";
const WRONG_RESOURCE: &str = "unsupported scope applied to resource";
const CONFLICT: &str = "conflicting scopes";

/// `core/v1 ResourceQuota`.
pub(super) struct ResourceQuota;

impl Kind for ResourceQuota {
    fn validate(&self, object: &Value, errors: &mut FieldErrors) {
        let path = FieldPath::new("spec");
        amounts(at(object, "spec"), "hard", &path, errors);
        scopes(at(object, "spec"), &path, errors);
        selector(at(object, "spec"), &path, errors);
    }

    fn validate_update(&self, new: &Value, old: &Value, errors: &mut FieldErrors) {
        let set = |object: &Value| {
            let mut scopes: Vec<String> =
                list(object, "spec.scopes").iter().filter_map(Value::as_str).map(str::to_owned).collect();
            scopes.sort();
            scopes.dedup();
            scopes
        };
        if set(new) != set(old) {
            let scopes = at(new, "spec.scopes").clone();
            errors.push(FieldError::invalid("spec.scopes", scopes, check::IMMUTABLE));
        }
    }

    fn validate_status(&self, new: &Value, _old: &Value, errors: &mut FieldErrors) {
        let path = FieldPath::new("status");
        for name in ["hard", "used"] {
            amounts(at(new, "status"), name, &path, errors);
        }
    }

    fn has_status(&self) -> bool {
        true
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        let hard = at(object, "spec.hard");
        let amount = |name: &str| Quantity::from_value(hard.get(name)?).ok();
        let mut out = Vec::new();
        for name in ["cpu", "memory", "storage", "ephemeral-storage"] {
            let requests = format!("requests.{name}");
            let limits = format!("limits.{name}");
            let request_name = if hard.get(&requests).is_some() { &*requests } else { name };
            if let (Some(request), Some(limit)) = (amount(request_name), amount(&limits))
                && request > limit
            {
                out.push(format!(
                    "ResourceQuota {request_name} ({request}) should be less than {limits} ({limit})"
                ));
            }
        }
        out
    }

    fn warnings_on_update(&self, _new: &Value, _old: &Value) -> Vec<String> {
        Vec::new()
    }
}

fn amounts(object: &Value, name: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let path = path.child(name);
    for (key, value) in entries(object, name) {
        let at_field = path.key(key);
        resource::validate_quota_name(key, &at_field, errors);
        resource::validate_quantity(key, value, &at_field, errors);
    }
}

/// The resources in `spec.hard` that `scope` does not support.
fn unsupported_resources<'a>(spec: &'a Value, scope: &'a str) -> impl Iterator<Item = &'a String> {
    entries(spec, "hard")
        .map(|(name, _)| name)
        .filter(move |name| resource::is_quota(name) && !scope_supports(scope, name))
}

fn scope_supports(scope: &str, resource: &str) -> bool {
    match scope {
        "BestEffort" => resource == "pods",
        "Terminating"
        | "NotTerminating"
        | "NotBestEffort"
        | "PriorityClass"
        | "CrossNamespacePodAffinity" => POD_RESOURCES.contains(&resource),
        "VolumeAttributesClass" => matches!(resource, "persistentvolumeclaims" | "requests.storage"),
        _ => true,
    }
}

fn count_conflicts(scopes: &[&str]) -> usize {
    CONFLICTING_SCOPES.iter().filter(|pair| pair.iter().all(|scope| scopes.contains(scope))).count()
}

fn scopes(spec: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let path = path.child("scopes");
    let given: Vec<&str> = list(spec, "scopes").iter().filter_map(Value::as_str).collect();
    let messages = given.iter().flat_map(|scope| {
        let unknown = (!SCOPES.contains(scope)).then_some(NO_SCOPE);
        unknown.into_iter().chain(unsupported_resources(spec, scope).map(|_| WRONG_RESOURCE))
    });
    let conflicts = (0..count_conflicts(&given)).map(|_| CONFLICT);
    for detail in messages.chain(conflicts).take(check::LARGE_ERRORS_MAX) {
        errors.push(FieldError::invalid(path, json!(given), detail));
    }
}

fn selector(spec: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let at_selector = path.child("scopeSelector");
    let path = at_selector.child("matchExpressions");
    let whole = at(spec, "scopeSelector");
    let mut given: Vec<&str> = Vec::new();
    let errors_before: usize = errors.len();
    for expression in list(spec, "scopeSelector.matchExpressions") {
        if errors.len() - errors_before > check::LARGE_ERRORS_MAX {
            return;
        }
        let scope = text(expression, "scopeName");
        let operator = text(expression, "operator");
        given.push(scope);
        if !SCOPES.contains(&scope) {
            errors.push(FieldError::invalid(path.child("scopeName"), scope, NO_SCOPE));
        }
        for _ in unsupported_resources(spec, scope).take(check::LARGE_ERRORS_MAX) {
            errors.push(FieldError::invalid(path, whole.clone(), WRONG_RESOURCE));
        }
        let is_set = !matches!(scope, "PriorityClass" | "VolumeAttributesClass") && SCOPES.contains(&scope);
        if is_set && operator != "Exists" {
            let detail = "must be 'Exists' when scope is any of ResourceQuotaScopeTerminating, ResourceQuotaScopeNotTerminating, ResourceQuotaScopeBestEffort, ResourceQuotaScopeNotBestEffort or ResourceQuotaScopeCrossNamespacePodAffinity";
            errors.push(FieldError::invalid(path.child("operator"), operator, detail));
        }
        let values = list(expression, "values");
        match operator {
            "In" | "NotIn" if values.is_empty() => {
                let detail =
                    "must be at least one value when `operator` is 'In' or 'NotIn' for scope selector";
                errors.push(FieldError::required(path.child("values"), detail));
            }
            "Exists" | "DoesNotExist" if !values.is_empty() => {
                let detail =
                    "must be no value when `operator` is 'Exist' or 'DoesNotExist' for scope selector";
                errors.push(FieldError::invalid(path.child("values"), json!(values), detail));
            }
            "In" | "NotIn" | "Exists" | "DoesNotExist" => {}
            other => {
                let detail = "not a valid selector operator";
                errors.push(FieldError::invalid(path.child("operator"), other, detail));
            }
        }
    }
    for _ in 0..count_conflicts(&given) {
        errors.push(FieldError::invalid(path, at(spec, "scopes").clone(), CONFLICT));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn paths(spec: Value) -> Vec<String> {
        let mut errors = FieldErrors::new();
        ResourceQuota.validate(&json!({ "spec": spec }), &mut errors);
        errors.into_iter().map(|e| e.path).collect()
    }

    #[test]
    fn validates_names_quantities_and_scopes() {
        let rows = [
            (json!({"hard": {"pods": "10", "requests.cpu": "4", "count/deployments.apps": "3"}}), vec![]),
            (json!({"hard": {"pods": "-1"}}), vec!["spec.hard[pods]"]),
            (json!({"hard": {"bananas": "2"}}), vec!["spec.hard[bananas]", "spec.hard[bananas]"]),
            (json!({"hard": {"pods": "2"}, "scopes": ["Nope"]}), vec!["spec.scopes"]),
            (json!({"hard": {"services": "2"}, "scopes": ["BestEffort"]}), vec!["spec.scopes"]),
            (
                json!({"hard": {"pods": "2"}, "scopes": ["Terminating", "NotTerminating"]}),
                vec!["spec.scopes"],
            ),
            (
                json!({"hard": {"pods": "2"}, "scopeSelector": {"matchExpressions": [
                    {"scopeName": "PriorityClass", "operator": "In"}, {"scopeName": "BestEffort", "operator": "In", "values": ["x"]}]}}),
                vec![
                    "spec.scopeSelector.matchExpressions.values",
                    "spec.scopeSelector.matchExpressions.operator",
                ],
            ),
        ];
        for (spec, expected) in rows {
            assert_eq!(paths(spec.clone()), expected, "{spec}");
        }
    }

    #[test]
    fn warns_about_requests_above_limits() {
        let rows = [
            (json!({"requests.cpu": "6", "limits.cpu": "6500m"}), vec![]),
            (
                json!({"requests.cpu": "4100m", "cpu": "4", "limits.cpu": "4", "memory": "1Ti", "limits.memory": "900Gi"}),
                vec![
                    "ResourceQuota requests.cpu (4100m) should be less than limits.cpu (4)",
                    "ResourceQuota memory (1Ti) should be less than limits.memory (900Gi)",
                ],
            ),
        ];
        for (hard, expected) in rows {
            assert_eq!(ResourceQuota.warnings(&json!({"spec": {"hard": hard}})), expected);
        }
    }

    #[test]
    fn scopes_are_immutable() {
        let quota = |scopes: Value| json!({"spec": {"scopes": scopes}});
        let errors_before = |new: Value, old: Value| {
            let mut errors = FieldErrors::new();
            ResourceQuota.validate_update(&quota(new), &quota(old), &mut errors);
            errors.len()
        };
        assert_eq!(errors_before(json!(["Terminating"]), json!(["NotTerminating"])), 1);
        assert_eq!(
            errors_before(json!(["Terminating", "PriorityClass"]), json!(["PriorityClass", "Terminating"])),
            0
        );
    }
}
