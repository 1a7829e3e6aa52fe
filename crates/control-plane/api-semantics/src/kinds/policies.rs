//! `admissionregistration.k8s.io` admission policies: validation of their fields and CEL expressions.

use std::collections::HashSet;

use coracle_api::resource::split_api_version;
use coracle_api::{FieldError, FieldErrors, FieldPath, meta, names};
use serde_json::Value;

use super::expressions::{DeclaredVariables, ResultType};
use super::{Kind, ValidationStep, check, counts, lifecycle, match_rules};
use crate::jsonpath::JsonPath;
use crate::view::{at, has, list, text};

/// Maximum number of audit annotations per policy.
const ANNOTATIONS_MAX: usize = 20;
/// Maximum length of an audit annotation's `valueExpression`.
const ANNOTATION_BYTES_MAX: usize = 5 * 1024;
const REASONS: [&str; 3] = ["Forbidden", "Invalid", "RequestEntityTooLarge"];
const MUTATING_OPERATIONS: [&str; 4] = ["*", "CONNECT", "CREATE", "UPDATE"];
/// CEL's reserved words.
const RESERVED: [&str; 21] = [
    "true",
    "false",
    "null",
    "in",
    "as",
    "break",
    "const",
    "continue",
    "else",
    "for",
    "function",
    "if",
    "import",
    "let",
    "loop",
    "package",
    "namespace",
    "return",
    "var",
    "void",
    "while",
];

/// A validating or mutating admission policy.
pub(super) struct Policy {
    mutating: bool,
}

/// `ValidatingAdmissionPolicy`.
pub(super) static VALIDATING: Policy = Policy { mutating: false };
/// `MutatingAdmissionPolicy`.
pub(super) static MUTATING: Policy = Policy { mutating: true };

impl Kind for Policy {
    fn validate(&self, object: &Value, errors: &mut FieldErrors) {
        let spec = at(object, "spec");
        let path = FieldPath::new("spec");
        common(spec, self.mutating, &path, errors);
        let known = DeclaredVariables::policy(spec, variable_name, &path, errors);
        if self.mutating {
            mutations(spec, &known, &path, errors);
        } else {
            validations(meta::name(object), spec, &known, &path, errors);
        }
    }

    fn validate_status(&self, new: &Value, _old: &Value, errors: &mut FieldErrors) {
        let status = at(new, "status");
        let path = FieldPath::new("status");
        let checking = path.child("typeChecking");
        let at_warnings = checking.child("expressionWarnings");
        for (i, warning) in list(status, "typeChecking.expressionWarnings").iter().enumerate() {
            let item = at_warnings.index(i);
            check::required(warning, "warning", &item, errors);
            let reference = text(warning, "fieldRef").trim();
            if reference.is_empty() {
                errors.push(FieldError::required(item.child("fieldRef"), ""));
            } else if JsonPath::parse(reference).is_none() {
                errors.push(FieldError::invalid(item.child("fieldRef"), reference, "invalid JSONPath"));
            }
        }
        counts::validate_conditions(list(status, "conditions"), &path.child("conditions"), errors);
    }

    fn has_status(&self) -> bool {
        !self.mutating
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

/// Validation shared by validating and mutating policies.
fn common(spec: &Value, mutating: bool, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if !has(spec, "failurePolicy") {
        errors.push(FieldError::required(path.child("failurePolicy"), ""));
    }
    check::one_of(spec, "failurePolicy", &match_rules::FAILURE_POLICIES, path, errors);
    if has(spec, "paramKind") {
        parameter_kind(at(spec, "paramKind"), &path.child("paramKind"), errors);
    }
    let constraints = at(spec, "matchConstraints");
    let at_constraints = path.child("matchConstraints");
    if constraints.is_null() {
        errors.push(FieldError::required(at_constraints, ""));
    } else {
        match_rules::validate_match_resources(constraints, &at_constraints, errors);
        if list(constraints, "resourceRules").is_empty() {
            errors.push(FieldError::required(at_constraints.child("resourceRules"), ""));
        }
        if mutating {
            validate_mutating_operations(constraints, &at_constraints, errors);
        }
    }
    let known = DeclaredVariables::request(has(spec, "paramKind"));
    match_rules::validate_conditions(
        list(spec, "matchConditions"),
        &known,
        &path.child("matchConditions"),
        errors,
    );
}

fn variable_name(name: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if name.trim().is_empty() {
        errors.push(FieldError::required(path, "name is not specified"));
    } else if !is_identifier(name) {
        errors.push(FieldError::invalid(path, name, "must be a valid CEL identifier"));
    }
}

fn is_identifier(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
        && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_')
        && !RESERVED.contains(&name)
}

fn parameter_kind(kind: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let api_version = text(kind, "apiVersion");
    let at_version = path.child("apiVersion");
    match split_api_version(api_version) {
        _ if api_version.is_empty() => errors.push(FieldError::required(at_version, "")),
        None => {
            let detail = format!("unexpected GroupVersion string: {api_version}");
            errors.push(FieldError::invalid(at_version, api_version, detail));
        }
        Some((group, version)) => {
            let detail = if group.is_empty() { Vec::new() } else { names::dns1123_subdomain(group) };
            if !detail.is_empty() {
                errors.push(FieldError::invalid(at_version, group, detail.join(",")));
            }
            let detail = names::dns1035_label(version);
            if version.is_empty() {
                errors.push(FieldError::invalid(at_version, api_version, "version must be specified"));
            } else if !detail.is_empty() {
                errors.push(FieldError::invalid(at_version, version, detail.join(",")));
            }
        }
    }
    let name = check::required(kind, "kind", path, errors);
    let detail = names::dns1035_label(&name.to_lowercase());
    if !name.is_empty() && !detail.is_empty() {
        let detail = format!("may have mixed case, but should otherwise match: {}", detail.join(","));
        errors.push(FieldError::invalid(path.child("kind"), name, detail));
    }
}

fn validations(
    name: &str,
    spec: &Value,
    known: &DeclaredVariables<'_>,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    let all = list(spec, "validations");
    let annotations = list(spec, "auditAnnotations");
    let at_all = path.child("validations");
    let at_annotations = path.child("auditAnnotations");
    if all.is_empty() && annotations.is_empty() {
        let detail = "validations or auditAnnotations must contain at least one item";
        errors.push(FieldError::required(at_all, detail));
        errors.push(FieldError::required(at_annotations, detail));
        return;
    }
    let message_variables = known.clone().without_authorizer();
    for (i, one) in all.iter().enumerate() {
        validation(one, known, &message_variables, &at_all.index(i), errors);
    }
    audit_annotations(name, annotations, known, &at_annotations, errors);
}

fn audit_annotations(
    name: &str,
    annotations: &[Value],
    known: &DeclaredVariables<'_>,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    if annotations.len() > ANNOTATIONS_MAX {
        let detail = format!("must not have more than {ANNOTATIONS_MAX} auditAnnotations");
        errors.push(FieldError::invalid(path, annotations.to_vec(), detail));
    }
    let mut seen = HashSet::new();
    for (i, one) in annotations.iter().enumerate() {
        let item = path.index(i);
        let key = text(one, "key");
        annotation(name, key, text(one, "valueExpression").trim(), &item, errors);
        let at_value = item.child("valueExpression");
        known.check(text(one, "valueExpression"), ResultType::StringOrNull, &at_value, errors);
        if !seen.insert(key) {
            errors.push(FieldError::duplicate(item.child("key"), key));
        }
    }
}

fn validation(
    validation: &Value,
    known: &DeclaredVariables<'_>,
    message_variables: &DeclaredVariables<'_>,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    let expression = text(validation, "expression").trim();
    if expression.is_empty() {
        errors.push(FieldError::required(path.child("expression"), "expression is not specified"));
    }
    known.check(expression, ResultType::Bool, &path.child("expression"), errors);
    let computed = text(validation, "messageExpression");
    message_variables.check(computed, ResultType::String, &path.child("messageExpression"), errors);
    if !computed.is_empty() && computed.trim().is_empty() {
        let detail = "must be non-empty if specified";
        errors.push(FieldError::invalid(path.child("messageExpression"), computed, detail));
    }
    let message = text(validation, "message");
    let at_message = path.child("message");
    let has_breaks = |text: &str| text.contains(['\n', '\r']);
    if !message.is_empty() && message.trim().is_empty() {
        errors.push(FieldError::invalid(at_message, message, "must be non-empty if specified"));
    } else if has_breaks(message.trim()) {
        errors.push(FieldError::invalid(at_message, message, "must not contain line breaks"));
    }
    check::one_of(validation, "reason", &REASONS, path, errors);
}

fn annotation(name: &str, key: &str, expression: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let at_key = path.child("key");
    if name.is_empty() {
        errors.push(FieldError::invalid(at_key, key, "requires metadata.name be non-empty"));
    } else {
        let whole = format!("{name}/{key}");
        check::report_invalid(&whole, names::qualified_name(&whole), &at_key, errors);
    }
    let at_expression = path.child("valueExpression");
    if expression.is_empty() {
        errors.push(FieldError::required(at_expression, "valueExpression is not specified"));
    } else if expression.len() > ANNOTATION_BYTES_MAX {
        let detail = format!("must not exceed {ANNOTATION_BYTES_MAX} bytes in length");
        errors.push(FieldError::required(at_expression, detail));
    }
}

fn mutations(spec: &Value, known: &DeclaredVariables<'_>, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let all = list(spec, "mutations");
    let at_all = path.child("mutations");
    if all.is_empty() {
        errors.push(FieldError::required(at_all, "mutations must contain at least one item"));
    }
    for (i, one) in all.iter().enumerate() {
        mutation(one, known, &at_all.index(i), errors);
    }
    check::required_one_of(spec, "reinvocationPolicy", &["IfNeeded", "Never"], path, errors);
}

fn mutation(mutation: &Value, known: &DeclaredVariables<'_>, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let (own, other, expected) = match text(mutation, "patchType") {
        "" => {
            errors.push(FieldError::required(path.child("patchType"), ""));
            return;
        }
        "JSONPatch" => ("jsonPatch", "applyConfiguration", ResultType::Patches),
        "ApplyConfiguration" => ("applyConfiguration", "jsonPatch", ResultType::Object),
        unknown => {
            let known = ["ApplyConfiguration", "JSONPatch"];
            errors.push(FieldError::not_supported(path.child("patchType"), unknown, &known));
            return;
        }
    };
    let kind = text(mutation, "patchType");
    let at_own = path.child(own);
    if !has(mutation, own) {
        errors.push(FieldError::required(at_own, format!("must be specified when patchType is {kind}")));
    } else if text(at(mutation, own), "expression").trim().is_empty() {
        errors.push(FieldError::required(at_own.child("expression"), ""));
    }
    let expression = text(at(mutation, own), "expression");
    known.check(expression, expected, &at_own.child("expression"), errors);
    if has(mutation, other) {
        let detail = format!("must not be specified when patchType is {kind}");
        errors.push(FieldError::invalid(path.child(other), format!("{{{other}}}"), detail));
    }
}

/// Mutating policies and their bindings cannot match `DELETE`.
pub(super) fn validate_mutating_operations(
    constraints: &Value,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    let rules = path.child("resourceRules");
    for rule in list(constraints, "resourceRules") {
        for operation in list(rule, "operations").iter().filter_map(Value::as_str) {
            if !MUTATING_OPERATIONS.contains(&operation) {
                errors.push(FieldError::not_supported(
                    rules.child("operations"),
                    operation,
                    &MUTATING_OPERATIONS,
                ));
            }
        }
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

    fn chosen(operation: &str) -> Value {
        json!({"matchPolicy": "Exact", "namespaceSelector": {}, "objectSelector": {}, "resourceRules": [
            {"operations": [operation], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"]}]})
    }

    #[test]
    fn checks_validating_policy_spec() {
        let spec = json!({"failurePolicy": "Fail", "matchConstraints": chosen("DELETE"),
            "validations": [{"expression": "true"}]});
        assert_eq!(errors_of(&VALIDATING, spec.clone()), [""; 0]);
        let mut other = spec.clone();
        other["validations"] = json!([]);
        assert_eq!(errors_of(&VALIDATING, other.clone()), ["spec.validations", "spec.auditAnnotations"]);
        other["auditAnnotations"] = json!([{"key": "k", "valueExpression": "'x'"}, {"key": "k"}]);
        assert_eq!(
            errors_of(&VALIDATING, other),
            ["spec.auditAnnotations[1].valueExpression", "spec.auditAnnotations[1].key"]
        );
        let mut other = spec.clone();
        other["matchConstraints"]["resourceRules"] = json!([]);
        assert_eq!(errors_of(&VALIDATING, other.clone()), ["spec.matchConstraints.resourceRules"]);
        let mut other = spec;
        other["paramKind"] = json!({"apiVersion": "v1", "kind": ""});
        other["variables"] = json!([{"name": "loop", "expression": "1"}]);
        other["validations"] = json!([{"expression": " ", "message": "a\nb", "reason": "Bored"}]);
        assert_eq!(
            errors_of(&VALIDATING, other),
            [
                "spec.paramKind.kind",
                "spec.variables[0].name",
                "spec.validations[0].expression",
                "spec.validations[0].message",
                "spec.validations[0].reason",
            ]
        );
    }

    #[test]
    fn checks_mutating_policy_spec() {
        let spec = json!({"failurePolicy": "Fail", "matchConstraints": chosen("DELETE"),
            "mutations": [{"patchType": "JSONPatch", "applyConfiguration": {"expression": "x"}}]});
        assert_eq!(
            errors_of(&MUTATING, spec),
            [
                "spec.matchConstraints.resourceRules.operations",
                "spec.mutations[0].jsonPatch",
                "spec.mutations[0].applyConfiguration",
                "spec.reinvocationPolicy",
            ]
        );
    }
}
