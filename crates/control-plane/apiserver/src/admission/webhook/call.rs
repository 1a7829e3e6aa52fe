//! One webhook call: builds the AdmissionReview and validates the response.

use std::fmt::Display;

use coracle_api::encoding::decode_base64;
use coracle_api::meta::text;
use coracle_api::status::{Details, Status};
use coracle_api_semantics::decode;
use coracle_api_semantics::go_json_type;
use serde_json::{Value, json};

use super::{Webhook, mutation};
use crate::admission::policy::PolicyInvocation;
use crate::admission::{Attributes, Handles, Operation, items, review};
use crate::audit;
use crate::outbound::ReviewKind;

/// The status code of a denial that has no valid error code.
const DENIAL_CODE_DEFAULT: u16 = 400;

/// Why a webhook did not admit a request.
pub(super) enum CallError {
    /// The webhook denied the request.
    Denied(Box<Status>),
    /// The call failed or the response was invalid.
    Failed(String),
}

/// Why a response's `patch` or `patchType` is invalid.
#[derive(Debug, thiserror::Error)]
enum ResponsePatchError {
    #[error("validating webhook may not return response.patch")]
    UnexpectedPatch,
    #[error("validating webhook may not return response.patchType")]
    UnexpectedType,
    #[error("webhook returned response.patch but not response.patchType")]
    MissingType,
    #[error("webhook returned response.patchType but not response.patch")]
    MissingPatch,
    #[error("webhook returned invalid response.patchType of \"\"")]
    EmptyType,
}

/// Calls the webhook. If it allows the request, returns its JSON patch, which only a mutating webhook can have.
pub(super) async fn call(
    hook: &Webhook,
    invocation: &PolicyInvocation,
    attributes: &Attributes<'_>,
    object: &Value,
    handles: &Handles,
    is_mutating: bool,
) -> Result<Option<Vec<u8>>, CallError> {
    let failed = |message: &dyn Display| CallError::Failed(format!("failed to call webhook: {message}"));
    let version = hook.review_version().ok_or_else(|| failed(&"no supported AdmissionReview version"))?;
    let uid = uuid::Uuid::new_v4().to_string();
    let mut request = review::request(attributes, &invocation.matched);
    request["uid"] = json!(uid);
    request["object"] = mutation::presented(invocation, attributes, object);
    request["oldObject"] = invocation.old_object(attributes);
    let body = json!({
        "kind": "AdmissionReview",
        "apiVersion": format!("admission.k8s.io/{version}"),
        "request": request,
    });
    let timeout = hook.timeout();
    if let Some(faults) = &handles.faults
        && !faults.wait_for_webhook(&hook.policy.name, timeout).await
    {
        return Err(failed(&"injected fault: context deadline exceeded"));
    }
    let (server, path) = hook.endpoint.as_ref().map_err(|error| failed(error))?;
    let mut reply =
        handles.outbound.post_json(server, path, &body, timeout).await.map_err(|error| failed(&error))?;
    ReviewKind::ADMISSION.check(&reply, version).map_err(|error| failed(&error))?;
    let invalid =
        |message: String| CallError::Failed(format!("received invalid webhook response: {message}"));
    let response = reply["response"].take();
    if response.is_null() {
        return Err(invalid("webhook response was absent".to_owned()));
    }
    if version == "v1" && text(&response, "uid") != uid {
        return Err(invalid(format!("expected response.uid={uid:?}, got {:?}", text(&response, "uid"))));
    }
    if let Some((expected, found)) = ReviewKind::ADMISSION.undeclared_type(&reply, version) {
        return Err(invalid(format!("expected webhook response of {expected}, got {found}")));
    }
    check_patch(&response, version == "v1", is_mutating).map_err(|error| invalid(error.to_string()))?;
    record_warnings_and_annotations(hook, attributes, &response);
    if response.get("allowed") == Some(&Value::Bool(true)) {
        return if is_mutating {
            // A patch of a deletion is an error in any case, which no `failurePolicy` ignores.
            let checks_type = version == "v1" && attributes.operation != Operation::Delete;
            decode_patch(&response, checks_type).map_err(CallError::Failed)
        } else {
            Ok(None)
        };
    }
    Err(CallError::Denied(Box::new(denial_status(hook, response.get("status")))))
}

/// Passes a response's warnings to the client and its annotations to the audit log.
fn record_warnings_and_annotations(hook: &Webhook, attributes: &Attributes<'_>, response: &Value) {
    let is_valid = |warning: &&str| !warning.is_empty() && !warning.contains(char::is_control);
    for warning in items(response, "warnings").iter().filter_map(Value::as_str).filter(is_valid) {
        attributes.output.warn(warning.to_owned());
    }
    for (key, value) in response.get("auditAnnotations").and_then(Value::as_object).into_iter().flatten() {
        let value = value.as_str().unwrap_or_default();
        audit::annotate(format!("{}/{key}", hook.policy.name), || value.to_owned());
    }
}

/// The bytes in a response's `patch`, whose type has been checked.
fn patch_of(response: &Value) -> Vec<u8> {
    match &response["patch"] {
        Value::Array(bytes) => bytes.iter().filter_map(|byte| u8::try_from(byte.as_u64()?).ok()).collect(),
        _ => decode_base64(text(response, "patch")).unwrap_or_default(),
    }
}

/// Returns a response's JSON patch, unless it has no operations.
///
/// # Errors
/// If it is not a list of objects or has another `patchType`. Unlike a failure to apply it, this is a failed call.
fn decode_patch(response: &Value, checks_type: bool) -> Result<Option<Vec<u8>>, String> {
    let bytes = patch_of(response);
    if bytes.is_empty() {
        return Ok(None);
    }
    let undecodable = |cause: String| format!("received undecodable patch in webhook response: {cause}");
    let mismatch = |value: &Value, name: &str| {
        undecodable(format!(
            "json: cannot unmarshal {} into Go value of type jsonpatch.{name}",
            go_json_type(value)
        ))
    };
    let operations = match decode::json(&bytes).map_err(|status| undecodable(status.message))? {
        Value::Null => Vec::new(),
        Value::Array(operations) => operations,
        other => return Err(mismatch(&other, "Patch")),
    };
    if let Some(other) = operations.iter().find(|operation| !operation.is_object() && !operation.is_null()) {
        return Err(mismatch(other, "Operation"));
    }
    match text(response, "patchType") {
        _ if operations.is_empty() => Ok(None),
        other if checks_type && other != "JSONPatch" => Err(format!("unsupported patch type {other:?}")),
        _ => Ok(Some(bytes)),
    }
}

/// Validates a response's `patch` and `patchType`. Most checks do not apply to `v1beta1`.
fn check_patch(response: &Value, is_v1: bool, is_mutating: bool) -> Result<(), ResponsePatchError> {
    let has_patch = !patch_of(response).is_empty();
    let kind = response.get("patchType").filter(|kind| !kind.is_null()).map(|_| text(response, "patchType"));
    match (is_mutating, kind) {
        (false, _) if is_v1 && has_patch => Err(ResponsePatchError::UnexpectedPatch),
        (false, Some(_)) if is_v1 => Err(ResponsePatchError::UnexpectedType),
        (true, None) if is_v1 && has_patch => Err(ResponsePatchError::MissingType),
        (true, Some(_)) if is_v1 && !has_patch => Err(ResponsePatchError::MissingPatch),
        (true, Some("")) if is_v1 => Err(ResponsePatchError::EmptyType),
        _ => Ok(()),
    }
}

/// Builds the client's status for a denial from the valid parts of the webhook's own.
fn denial_status(hook: &Webhook, result: Option<&Value>) -> Status {
    let result = result.unwrap_or(&Value::Null);
    let code = result.get("code").and_then(Value::as_u64).and_then(|code| u16::try_from(code).ok());
    let by = format!("admission webhook {:?} denied the request", hook.policy.name);
    let reason = text(result, "reason");
    let detail = text(result, "message");
    let message = match (detail, reason) {
        ("", "") => format!("{by} without explanation"),
        ("", reason) => format!("{by}: {reason}"),
        (detail, _) => format!("{by}: {detail}"),
    };
    let mut status = Status::failure(
        code.filter(|code| (400..1000).contains(code)).unwrap_or(DENIAL_CODE_DEFAULT),
        reason,
        message,
    );
    let details =
        result.get("details").and_then(|details| serde_json::from_value::<Details>(details.clone()).ok());
    status.details = details.map(Box::new);
    status
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decodes_base64_patches() {
        assert_eq!(patch_of(&json!({"patch": "W10="})), b"[]");
        assert_eq!(patch_of(&json!({})), b"");
    }

    #[test]
    fn only_mutating_webhooks_may_return_patches() {
        let rows = [
            (json!({"patch": "W10=", "patchType": "JSONPatch"}), true, true, true),
            (json!({"patch": "W10=", "patchType": "JSONPatch"}), true, false, false),
            (json!({"patch": "W10=", "patchType": "JSONPatch"}), false, false, true),
            (json!({"patch": "W10="}), true, true, false),
            (json!({"patch": "W10="}), false, true, true),
            (json!({"patchType": "JSONPatch"}), true, true, false),
            (json!({"patchType": null}), true, false, true),
        ];
        for (response, is_v1, is_mutating, is_right) in rows {
            assert_eq!(check_patch(&response, is_v1, is_mutating).is_ok(), is_right, "{response}");
        }
    }
}
