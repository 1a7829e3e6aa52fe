//! `admissionregistration.k8s.io` bindings: where admission policies apply, and with which
//! parameters.

use std::collections::HashSet;

use coracle_api::{FieldError, FieldErrors, FieldPath, names};
use serde_json::Value;

use super::{Kind, ValidationStep, check, lifecycle, match_rules, policies, selector};
use crate::view::{at, has, list, text};

const ACTIONS: [&str; 3] = ["Audit", "Deny", "Warn"];

/// The binding of a validating or mutating admission policy.
pub(super) struct Binding {
    mutating: bool,
}

/// `ValidatingAdmissionPolicyBinding`.
pub(super) static VALIDATING: Binding = Binding { mutating: false };
/// `MutatingAdmissionPolicyBinding`.
pub(super) static MUTATING: Binding = Binding { mutating: true };

impl Kind for Binding {
    fn validate(&self, object: &Value, errors: &mut FieldErrors) {
        let spec = at(object, "spec");
        let path = FieldPath::new("spec");
        let policy = check::required(spec, "policyName", &path, errors);
        if !policy.is_empty() {
            check::report_invalid(
                policy,
                names::dns1123_subdomain(policy),
                &path.child("policyName"),
                errors,
            );
        }
        if has(spec, "paramRef") {
            param_ref(at(spec, "paramRef"), &path.child("paramRef"), errors);
        }
        let selection = at(spec, "matchResources");
        let at_selection = path.child("matchResources");
        if !selection.is_null() {
            match_rules::validate_match_resources(selection, &at_selection, errors);
        }
        if self.mutating {
            policies::validate_mutating_operations(selection, &at_selection, errors);
        } else {
            actions(list(spec, "validationActions"), &path.child("validationActions"), errors);
        }
    }

    fn has_generation(&self) -> bool {
        true
    }

    fn bumps_generation(&self, new: &Value, old: &Value) -> bool {
        lifecycle::content_differs(new, old)
    }

    fn update_validation_steps(&self) -> &'static [ValidationStep] {
        ValidationStep::AS_CREATE
    }
}

fn param_ref(reference: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    const BOTH: &str = "name and selector are mutually exclusive";
    let name = text(reference, "name");
    let selection = at(reference, "selector");
    if !name.is_empty() {
        check::report_invalid(name, names::path_segment(name), &path.child("name"), errors);
        if !selection.is_null() {
            errors.push(FieldError::forbidden(path.child("name"), BOTH));
        }
    }
    if !selection.is_null() {
        selector::validate(selection, &path.child("selector"), errors);
        if !name.is_empty() {
            errors.push(FieldError::forbidden(path.child("selector"), BOTH));
        }
    } else if name.is_empty() {
        errors.push(FieldError::required(path, "one of name or selector must be specified"));
    }
    check::required(reference, "parameterNotFoundAction", path, errors);
    check::one_of(reference, "parameterNotFoundAction", &["Deny", "Allow"], path, errors);
}

fn actions(actions: &[Value], path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if actions.is_empty() {
        errors.push(FieldError::required(path, "at least one validation action is required"));
    }
    let mut seen = HashSet::new();
    for (i, action) in actions.iter().enumerate() {
        let action = action.as_str().unwrap_or_default();
        if !ACTIONS.contains(&action) {
            errors.push(FieldError::not_supported(path.index(i), action, &ACTIONS));
        }
        if !seen.insert(action) {
            errors.push(FieldError::duplicate(path.index(i), action));
        }
    }
    if seen.contains("Deny") && seen.contains("Warn") {
        let detail = "must not contain both Deny and Warn (repeating the same validation failure information in the API \
                   response and headers serves no purpose)";
        errors.push(FieldError::invalid(path, actions.to_vec(), detail));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn errors_of(kind: &dyn Kind, spec: Value) -> Vec<String> {
        let mut errors = FieldErrors::new();
        kind.validate(&json!({"metadata": {"name": "p"}, "spec": spec}), &mut errors);
        errors.into_iter().map(|error| error.path).collect()
    }

    #[test]
    fn binding_requires_policy_and_actions() {
        let spec = json!({"policyName": "P", "paramRef": {"name": "a", "selector": {}},
            "validationActions": ["Deny", "Warn", "Deny", "Cry"]});
        assert_eq!(
            errors_of(&VALIDATING, spec.clone()),
            [
                "spec.policyName",
                "spec.paramRef.name",
                "spec.paramRef.selector",
                "spec.paramRef.parameterNotFoundAction",
                "spec.validationActions[2]",
                "spec.validationActions[3]",
                "spec.validationActions",
            ]
        );
        assert_eq!(errors_of(&MUTATING, spec).len(), 4);
        let selection = json!({"matchPolicy": "Exact", "namespaceSelector": {}, "objectSelector": {}, "resourceRules": [
            {"operations": ["DELETE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"]}]});
        assert_eq!(
            errors_of(&MUTATING, json!({"policyName": "p", "matchResources": selection})),
            ["spec.matchResources.resourceRules.operations"]
        );
    }
}
