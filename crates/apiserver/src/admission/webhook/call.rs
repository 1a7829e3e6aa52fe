//! One question to a webhook: the AdmissionReview, and what the answer may be.

use std::fmt::Display;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use coracle_api::meta::text;
use coracle_api::status::{Details, Status};
use serde_json::{Value, json};

use super::{Hook, Way, is_review};
use crate::admission::policy::PolicyInvocation;
use crate::admission::{Attributes, Handles, items, review};
use crate::audit;

/// The code of refusals that have none of their own.
const UNSAID: u16 = 400;

/// Why a webhook did not let a write pass.
pub(super) enum Failure {
    /// It said no.
    Refused(Box<Status>),
    /// It could not be asked, or said nothing that can be understood.
    Failed(String),
}

/// Why a component gives no review.
#[derive(Debug, thiserror::Error)]
enum ComponentError {
    #[error("this API server runs no components")]
    NoRuntime,
    /// In the words of the program that runs components.
    #[error("{why}")]
    Run { why: String },
    #[error("the answer is not JSON: {0}")]
    Json(#[from] serde_json::Error),
}

/// Asks; the answer is the review's `response`, which allows. Only who `may_change` the object may have
/// a patch for it.
pub(super) async fn call(
    hook: &Hook,
    case: &PolicyInvocation,
    attributes: &Attributes<'_>,
    object: &Value,
    handles: &Handles,
    may_change: bool,
) -> Result<Value, Failure> {
    let failed = |why: &dyn Display| Failure::Failed(format!("failed to call {}: {why}", hook.told()));
    let version = hook.review_version().ok_or_else(|| failed(&"no known review version"))?;
    let uid = uuid::Uuid::new_v4().to_string();
    let mut request = review::request(attributes, &case.seen);
    request["uid"] = json!(uid);
    request["object"] = case.new_object(attributes, object);
    request["oldObject"] = case.before(attributes);
    let mut body = json!({
        "kind": "AdmissionReview",
        "apiVersion": format!("admission.k8s.io/{version}"),
        "request": request,
    });
    let limit = hook.limit();
    if let Some(faults) = &handles.faults
        && !faults.outlasts_webhook(&hook.policy.name, limit).await
    {
        return Err(failed(&"injected fault: context deadline exceeded"));
    }
    let mut answer = match &hook.way {
        Way::Server(Ok((server, path))) => {
            let answer = handles.outbound.post_json(server, path, &body, limit).await;
            answer.map_err(|error| failed(&error))?
        }
        Way::Server(Err(error)) => return Err(failed(error)),
        Way::Component(image, settings) => {
            body["settings"] = settings.clone();
            let answer = run(image, &body, limit, &hook.policy.spec, handles).await;
            answer.map_err(|error| failed(&error))?
        }
    };
    let invalid = |why: String| Failure::Failed(format!("received invalid {} response: {why}", hook.told()));
    if !is_review(&answer, version) {
        let why = format!("expected a response of admission.k8s.io/{version}, Kind=AdmissionReview");
        return Err(invalid(why));
    }
    let response = answer["response"].take();
    if response.is_null() {
        return Err(invalid("the response was absent".to_owned()));
    }
    if version == "v1" && text(&response, "uid") != uid {
        return Err(invalid(format!("expected response.uid={uid:?}, got {:?}", text(&response, "uid"))));
    }
    check_patch(&response, version == "v1", may_change).map_err(|why| invalid(why.to_owned()))?;
    for warning in items(&response, "warnings").iter().filter_map(Value::as_str) {
        attributes.notes.warn(warning.to_owned());
    }
    for (key, value) in response.get("auditAnnotations").and_then(Value::as_object).into_iter().flatten() {
        let value = value.as_str().unwrap_or_default();
        audit::annotate(format!("{}/{key}", hook.policy.name), || value.to_owned());
    }
    if response.get("allowed") == Some(&Value::Bool(true)) {
        return Ok(response);
    }
    let mut status = refusal(hook, response.get("status"));
    let is_plain = status.reason.is_empty() && response.pointer("/status/code").is_none();
    if is_plain && matches!(hook.way, Way::Component(..)) {
        let forbidden = attributes.forbidden("");
        (status.code, status.reason) = (forbidden.code, forbidden.reason);
        status.details = status.details.or(forbidden.details);
    }
    Err(Failure::Refused(Box::new(status)))
}

/// Has a component judge.
async fn run(
    image: &str,
    review: &Value,
    limit: Duration,
    spec: &Value,
    handles: &Handles,
) -> Result<Value, ComponentError> {
    let runtime = handles.policies.as_deref().ok_or(ComponentError::NoRuntime)?;
    let memory = spec.get("memoryMebibytes").and_then(Value::as_u64).unwrap_or(64);
    let answer = runtime.review(image.to_owned(), review.to_string().into(), limit, memory << 20).await;
    let answer = answer.map_err(|why| ComponentError::Run { why })?;
    Ok(serde_json::from_slice(&answer)?)
}

/// The JSON patch of a response, if it has one.
pub(super) fn patch_of(response: &Value) -> Option<Vec<u8>> {
    STANDARD.decode(text(response, "patch")).ok().filter(|patch| !patch.is_empty())
}

/// Whether the patch of a response, or that there is none, is in order. Of old much was passed over.
fn check_patch(response: &Value, is_v1: bool, may_change: bool) -> Result<(), &'static str> {
    let has_patch = !text(response, "patch").is_empty();
    let kind = response.get("patchType").filter(|kind| !kind.is_null()).map(|_| text(response, "patchType"));
    match (may_change, kind) {
        (false, _) if is_v1 && has_patch => Err("validating webhook may not return response.patch"),
        (false, Some(_)) if is_v1 => Err("validating webhook may not return response.patchType"),
        (true, None) if is_v1 && has_patch => {
            Err("webhook returned response.patch but not response.patchType")
        }
        (true, Some(_)) if is_v1 && !has_patch => {
            Err("webhook returned response.patchType but not response.patch")
        }
        (true, Some(kind)) if is_v1 && kind != "JSONPatch" => Err("unsupported response.patchType"),
        (true, _) if has_patch && patch_of(response).is_none() => Err("response.patch is not in base64"),
        _ => Ok(()),
    }
}

/// What the client is told of a refusal: the webhook's own status, as far as it makes sense.
fn refusal(hook: &Hook, said: Option<&Value>) -> Status {
    let said = said.unwrap_or(&Value::Null);
    let code = said.get("code").and_then(Value::as_u64).and_then(|code| u16::try_from(code).ok());
    let by = format!("admission {} {:?} denied the request", hook.told(), hook.policy.name);
    let (reason, told) = (text(said, "reason"), text(said, "message"));
    let message = match (told, reason) {
        ("", "") => format!("{by} without explanation"),
        ("", reason) => format!("{by}: {reason}"),
        (told, _) => format!("{by}: {told}"),
    };
    let mut status =
        Status::failure(code.filter(|code| (400..600).contains(code)).unwrap_or(UNSAID), reason, message);
    let details =
        said.get("details").and_then(|details| serde_json::from_value::<Details>(details.clone()).ok());
    status.details = details.map(Box::new);
    status
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patches_come_in_base64() {
        assert_eq!(patch_of(&json!({"patch": "W10="})).unwrap(), b"[]");
        assert_eq!(patch_of(&json!({})), None);
    }

    #[test]
    fn patches_are_for_who_may_change() {
        let rows = [
            (json!({"patch": "W10=", "patchType": "JSONPatch"}), true, true, true),
            (json!({"patch": "W10=", "patchType": "JSONPatch"}), true, false, false),
            (json!({"patch": "W10=", "patchType": "JSONPatch"}), false, false, true),
            (json!({"patch": "W10="}), true, true, false),
            (json!({"patch": "W10="}), false, true, true),
            (json!({"patch": "?", "patchType": "JSONPatch"}), true, true, false),
            (json!({"patchType": "JSONPatch"}), true, true, false),
            (json!({"patchType": null}), true, false, true),
        ];
        for (response, is_v1, may_change, is_right) in rows {
            assert_eq!(check_patch(&response, is_v1, may_change).is_ok(), is_right, "{response}");
        }
    }
}
