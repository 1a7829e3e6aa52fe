//! CRDs in the protected groups `k8s.io` and `kubernetes.io` need an API approval annotation.

use coracle_api::{FieldError, FieldErrors};
use serde_json::Value;

use crate::view::{at, text};

const ANNOTATION: &str = "api-approved.kubernetes.io";
const MORE: &str = "see https://github.com/kubernetes/enhancements/pull/1111";

/// Returns the status, reason and message of a CRD's `KubernetesAPIApprovalPolicyConformant` condition;
/// `None` outside the protected groups.
#[must_use]
pub fn api_approval_condition(definition: &Value) -> Option<(&'static str, &'static str, String)> {
    let group = text(definition, "spec.group");
    let is_in =
        |domain: &str| group.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'));
    if !is_in("k8s.io") && !is_in("kubernetes.io") {
        return None;
    }
    let value = annotation(definition);
    let must = format!("protected groups must have approval annotation {ANNOTATION:?}");
    Some(if value.is_empty() {
        ("False", "MissingAnnotation", format!("{must}, {MORE}"))
    } else if value.starts_with("unapproved") {
        ("False", "UnapprovedAnnotation", format!("not approved: {value:?}"))
    } else if is_url(value) {
        ("True", "ApprovedAnnotation", format!("approved in {value}"))
    } else {
        let detail = format!("{must} with either a URL or a reason starting with \"unapproved\", {MORE}");
        ("False", "InvalidAnnotation", detail)
    })
}

fn annotation(definition: &Value) -> &str {
    at(definition, "metadata.annotations").get(ANNOTATION).and_then(Value::as_str).unwrap_or_default()
}

fn is_url(value: &str) -> bool {
    let Some((scheme, rest)) = value.split_once("://") else { return false };
    scheme.starts_with(|first: char| first.is_ascii_alphabetic())
        && scheme.chars().all(|one| one.is_ascii_alphanumeric() || matches!(one, '+' | '-' | '.'))
        && !rest.is_empty()
        && !rest.starts_with(['/', '?', '#'])
        && !rest.contains(|one: char| one.is_control() || one == ' ')
}

/// Reports a missing or invalid approval annotation, unless `old` had the same problem.
pub(super) fn validate(definition: &Value, old: Option<&Value>, errors: &mut FieldErrors) {
    let Some((_, reason, detail)) = api_approval_condition(definition) else { return };
    if old.and_then(api_approval_condition).is_some_and(|(_, before, _)| before == reason) {
        return;
    }
    let path = format!("metadata.annotations[{ANNOTATION}]");
    match reason {
        "MissingAnnotation" => errors.push(FieldError::required(path, detail)),
        "InvalidAnnotation" => errors.push(FieldError::invalid(path, annotation(definition), detail)),
        _ => {}
    }
}
