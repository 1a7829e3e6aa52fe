//! `flowcontrol.apiserver.k8s.io/v1 FlowSchema`: classifies requests for API Priority and Fairness.

use std::collections::HashSet;

use coracle_api::{FieldError, FieldErrors, FieldPath, meta, names};
use serde_json::Value;

use super::{Kind, ValidationStep, check, flow_fixed, lifecycle};
use crate::view::{at, flag, has, int, list, text};

/// The name of the FlowSchema and priority level that are exempt from limits.
pub(super) const EXEMPT: &str = "exempt";
const PRECEDENCE_MAX: i64 = 10_000;
const VERBS: [&str; 9] =
    ["create", "delete", "deletecollection", "get", "list", "patch", "proxy", "update", "watch"];
/// Subject kinds and their fields, in validation order.
const SUBJECTS: [(&str, &str); 3] =
    [("ServiceAccount", "serviceAccount"), ("User", "user"), ("Group", "group")];

/// `FlowSchema`.
pub(super) struct FlowSchema;

impl Kind for FlowSchema {
    fn validate(&self, object: &Value, errors: &mut FieldErrors) {
        let spec = at(object, "spec");
        let path = FieldPath::new("spec");
        precedence(meta::name(object), spec, &path.child("matchingPrecedence"), errors);
        if has(spec, "distinguisherMethod") {
            let method = text(spec, "distinguisherMethod.type");
            let known = ["ByNamespace", "ByUser"];
            if !known.contains(&method) {
                let at_method = path.child("distinguisherMethod");
                errors.push(FieldError::not_supported(at_method.child("type"), method, &known));
            }
        }
        let level = text(spec, "priorityLevelConfiguration.name");
        let at_level = path.child("priorityLevelConfiguration");
        if level.is_empty() {
            errors.push(FieldError::required(at_level.child("name"), "must reference a priority level"));
        } else {
            check::report_invalid(level, names::dns1123_subdomain(level), &at_level.child("name"), errors);
        }
        let at_rules = path.child("rules");
        for (i, rule) in list(spec, "rules").iter().enumerate() {
            self::rule(rule, &at_rules.index(i), errors);
        }
        flow_fixed::validate("FlowSchema", object, None, errors);
    }

    fn validate_status(&self, new: &Value, _old: &Value, errors: &mut FieldErrors) {
        validate_conditions(new, errors);
    }

    fn has_status(&self) -> bool {
        true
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

fn precedence(name: &str, spec: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let precedence = int(spec, "matchingPrecedence").unwrap_or_default();
    if precedence <= 0 {
        errors.push(FieldError::invalid(path, precedence, "must be a positive value"));
    }
    if precedence > PRECEDENCE_MAX {
        let detail = format!("must not be greater than {PRECEDENCE_MAX}");
        errors.push(FieldError::invalid(path, precedence, detail));
    }
    if precedence == 1 && name != EXEMPT {
        let detail = "only the schema named 'exempt' may have matchingPrecedence 1";
        errors.push(FieldError::invalid(path, precedence, detail));
    }
}

fn rule(rule: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let subjects = list(rule, "subjects");
    let at_subjects = path.child("subjects");
    if subjects.is_empty() {
        errors.push(FieldError::required(at_subjects, "subjects must contain at least one value"));
    }
    for (i, one) in subjects.iter().enumerate() {
        subject(one, &at_subjects.index(i), errors);
    }
    let resources = list(rule, "resourceRules");
    let others = list(rule, "nonResourceRules");
    if resources.is_empty() && others.is_empty() {
        let detail = "at least one of resourceRules and nonResourceRules has to be non-empty";
        errors.push(FieldError::required(path, detail));
    }
    let at_resources = path.child("resourceRules");
    for (i, one) in resources.iter().enumerate() {
        resource_rule(one, &at_resources.index(i), errors);
    }
    let at_others = path.child("nonResourceRules");
    for (i, one) in others.iter().enumerate() {
        let item = at_others.index(i);
        verbs(list(one, "verbs"), &item.child("verbs"), errors);
        urls(list(one, "nonResourceURLs"), &item.child("nonResourceURLs"), errors);
    }
}

fn subject(subject: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let kind = text(subject, "kind");
    let Some((_, own)) = SUBJECTS.iter().find(|(known, _)| *known == kind) else {
        let known = ["Group", "ServiceAccount", "User"];
        errors.push(FieldError::not_supported(path.child("kind"), kind, &known));
        return;
    };
    let who = at(subject, own);
    let at_who = path.child(own);
    if who.is_null() {
        let detail = format!("{own} is required when subject kind is '{kind}'");
        errors.push(FieldError::required(at_who, detail));
    } else {
        let name = check::required(who, "name", &at_who, errors);
        if kind == "ServiceAccount" {
            service_account(name, text(who, "namespace"), &at_who, errors);
        }
    }
    for (other, field) in SUBJECTS.iter().filter(|(other, _)| *other != kind) {
        if has(subject, field) {
            let detail = format!("{field} is forbidden when subject kind is not '{other}'");
            errors.push(FieldError::forbidden(path.child(field), detail));
        }
    }
}

fn service_account(name: &str, namespace: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if !matches!(name, "" | "*") {
        check::report_invalid(name, names::dns1123_subdomain(name), &path.child("name"), errors);
    }
    let at_namespace = path.child("namespace");
    if namespace.is_empty() {
        let detail = "must specify namespace for service account";
        errors.push(FieldError::required(at_namespace, detail));
    } else {
        check::report_invalid(namespace, names::dns1123_label(namespace), &at_namespace, errors);
    }
}

fn has_wildcard(values: &[Value]) -> bool {
    values.iter().any(|value| value.as_str() == Some("*"))
}

/// A list must not be empty, and `*` must be its only entry if present.
fn wildcard_list(
    values: &[Value],
    missing: &str,
    what: &str,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    if values.is_empty() {
        errors.push(FieldError::required(path, missing));
    } else if values.len() > 1 && has_wildcard(values) {
        let detail = format!("if '*' is present, must not specify other {what}");
        errors.push(FieldError::invalid(path, values.to_vec(), detail));
    }
}

fn verbs(verbs: &[Value], path: &FieldPath<'_>, errors: &mut FieldErrors) {
    wildcard_list(verbs, "verbs must contain at least one value", "verbs", path, errors);
    let is_known = |verb: &Value| verb.as_str().is_some_and(|verb| VERBS.contains(&verb));
    if !has_wildcard(verbs) && !verbs.iter().all(is_known) {
        errors.push(FieldError::not_supported(path, verbs.to_vec(), &VERBS));
    }
}

fn urls(urls: &[Value], path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let missing = "nonResourceURLs must contain at least one value";
    wildcard_list(urls, missing, "non-resource URLs", path, errors);
    if has_wildcard(urls) {
        return;
    }
    for (i, url) in urls.iter().enumerate() {
        let url = url.as_str().unwrap_or_default();
        let stars = url.matches('*').count();
        let detail = match url {
            "" => "must not be empty",
            "/" => continue,
            _ if !url.starts_with('/') => "must start with slash",
            _ if url.contains(' ') => "must not contain white-space",
            _ if url.contains("//") => "must not contain double slash",
            _ if stars > 1 || (stars == 1 && !url.ends_with("/*")) => "wildcard can only do suffix matching",
            _ => continue,
        };
        errors.push(FieldError::invalid(path.index(i), url, detail));
    }
}

fn resource_rule(rule: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    verbs(list(rule, "verbs"), &path.child("verbs"), errors);
    let missing = "resource rules must supply at least one api group";
    wildcard_list(list(rule, "apiGroups"), missing, "api groups", &path.child("apiGroups"), errors);
    let missing = "resource rules must supply at least one resource";
    wildcard_list(list(rule, "resources"), missing, "resources", &path.child("resources"), errors);
    let namespaces = list(rule, "namespaces");
    let at_namespaces = path.child("namespaces");
    if namespaces.is_empty() && flag(rule, "clusterScope") {
        return;
    }
    let missing = "resource rules that are not cluster scoped must supply at least one namespace";
    wildcard_list(namespaces, missing, "namespaces", &at_namespaces, errors);
    if has_wildcard(namespaces) {
        return;
    }
    for (i, namespace) in namespaces.iter().enumerate() {
        let namespace = namespace.as_str().unwrap_or_default();
        for detail in names::dns1123_label(namespace) {
            let detail = format!("each member of this list must be '*' or a DNS-1123 label; {detail}");
            errors.push(FieldError::invalid(at_namespaces.index(i), namespace, detail));
        }
    }
}

/// Validates the conditions of a FlowSchema or priority level.
pub(super) fn validate_conditions(object: &Value, errors: &mut FieldErrors) {
    let status = FieldPath::new("status");
    let path = status.child("conditions");
    let mut seen = HashSet::new();
    for (i, condition) in list(object, "status.conditions").iter().enumerate() {
        let item = path.index(i);
        let kind = text(condition, "type");
        if !seen.insert(kind) {
            errors.push(FieldError::duplicate(item.child("type"), kind));
        }
        if kind.is_empty() {
            errors.push(FieldError::required(item.child("type"), ""));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn errors_of(kind: &dyn Kind, name: &str, spec: Value) -> Vec<String> {
        let mut errors = FieldErrors::new();
        kind.validate(&json!({"metadata": {"name": name}, "spec": spec}), &mut errors);
        errors.into_iter().map(|error| error.path).collect()
    }

    #[test]
    fn validates_flow_schema() {
        let good = json!({"matchingPrecedence": 900, "priorityLevelConfiguration": {"name": "p"}, "rules": [{
            "subjects": [{"kind": "User", "user": {"name": "*"}}],
            "resourceRules": [{"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"], "clusterScope": true}]}]});
        assert_eq!(errors_of(&FlowSchema, "s", good), [""; 0]);
        let bad = json!({"matchingPrecedence": 1, "distinguisherMethod": {"type": "X"}, "rules": [{
            "subjects": [{"kind": "ServiceAccount", "serviceAccount": {"name": "A"}, "group": {"name": "g"}}],
            "nonResourceRules": [{"verbs": ["peek"], "nonResourceURLs": ["/a*", "x"]}]}, {"subjects": []}]});
        assert_eq!(
            errors_of(&FlowSchema, "s", bad),
            [
                "spec.matchingPrecedence",
                "spec.distinguisherMethod.type",
                "spec.priorityLevelConfiguration.name",
                "spec.rules[0].subjects[0].serviceAccount.name",
                "spec.rules[0].subjects[0].serviceAccount.namespace",
                "spec.rules[0].subjects[0].group",
                "spec.rules[0].nonResourceRules[0].verbs",
                "spec.rules[0].nonResourceRules[0].nonResourceURLs[0]",
                "spec.rules[0].nonResourceRules[0].nonResourceURLs[1]",
                "spec.rules[1].subjects",
                "spec.rules[1]",
            ]
        );
    }
}
