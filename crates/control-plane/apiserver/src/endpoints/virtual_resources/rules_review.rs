//! SelfSubjectRulesReview: lists the caller's permissions in a namespace. For display, not for decisions.

use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use serde_json::{Value, json};

use crate::authorization::Authorizer;

/// Returns the caller's rules. The response does not echo the spec.
///
/// # Errors
/// 400 without a namespace.
pub(super) fn create(authorizer: &Authorizer, user: &UserInfo, review: &Value) -> Result<Value, Status> {
    let namespace = review.pointer("/spec/namespace").and_then(Value::as_str).unwrap_or_default();
    if namespace.is_empty() {
        return Err(Status::bad_request("no namespace on request"));
    }
    let mut resources = Vec::new();
    let mut paths = Vec::new();
    for rule in authorizer.rules(user, Some(namespace)) {
        if !rule.non_resource_urls.is_empty() {
            paths.push(json!({ "verbs": rule.verbs, "nonResourceURLs": rule.non_resource_urls }));
        }
        if !rule.resources.is_empty() {
            let mut one =
                json!({ "verbs": rule.verbs, "apiGroups": rule.api_groups, "resources": rule.resources });
            if !rule.resource_names.is_empty() {
                one["resourceNames"] = json!(rule.resource_names);
            }
            resources.push(one);
        }
    }
    let mut status = json!({ "resourceRules": resources, "nonResourceRules": paths, "incomplete": false });
    let missing = authorizer.missing_roles_message(user, Some(namespace));
    if !missing.is_empty() {
        status["evaluationError"] = json!(missing);
    }
    Ok(json!({
        "kind": "SelfSubjectRulesReview",
        "apiVersion": "authorization.k8s.io/v1",
        "metadata": {},
        "spec": {},
        "status": status,
    }))
}
