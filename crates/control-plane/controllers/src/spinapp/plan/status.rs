//! A SpinApp's status: spin-operator's fields and conditions, and the condition `Supported`.

use coracle_api::time::format_seconds;
use coracle_objects::action::{Patch, TargetObject, Write, WrittenPart};
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::Deployment;
use serde_json::{Value, json};

use super::resources::{Problem, SpinApp};

/// Longer messages are truncated to this many bytes. The CRD allows 32 KiB.
const MESSAGE_BYTES_MAX: usize = 4096;

/// What the status reports.
pub(super) struct Observed<'a> {
    pub(super) deployment: Option<&'a Deployment>,
    pub(super) has_service: bool,
    /// Whether the objects need no writes.
    pub(super) is_applied: bool,
    pub(super) problem: Option<Problem>,
    pub(super) unsupported: Vec<String>,
}

/// A condition's status, reason and message.
type Verdict = (String, String, String);

/// Returns the write that updates the status, unless it is up to date.
pub(super) fn patch(app: &SpinApp, observed: &Observed<'_>, now: Timestamp) -> Option<Write> {
    let verdicts = [
        ("Available", mirrored(observed.deployment, "Available")),
        ("Progressing", progressing(observed)),
        ("Supported", supported(&observed.unsupported)),
    ];
    let mut conditions = app.status["conditions"].as_array().cloned().unwrap_or_default();
    for (kind, (status, reason, message)) in verdicts {
        let at = conditions.iter().position(|condition| condition["type"] == kind);
        let unchanged = at.map(|at| &conditions[at]).filter(|condition| condition["status"] == *status);
        let condition = json!({
            "type": kind,
            "status": status,
            "reason": reason,
            "message": message[..message.floor_char_boundary(MESSAGE_BYTES_MAX)],
            "lastTransitionTime": unchanged.map_or_else(|| format_seconds(now).into(), |condition| condition["lastTransitionTime"].clone()),
        });
        match at {
            Some(at) => conditions[at] = condition,
            None => conditions.push(condition),
        }
    }
    let ready = observed.deployment.and_then(|deployment| deployment.status.as_ref()?.ready_replicas);
    let status = json!({
        "conditions": conditions,
        "readyReplicas": ready.unwrap_or(0),
        "activeScheduler": Some(app.executor()).filter(|name| !name.is_empty()),
        "deploymentName": observed.deployment.and(app.metadata.name.as_ref()),
        "serviceName": app.metadata.name.as_ref().filter(|_| observed.has_service),
    });
    let is_stale =
        status.as_object().into_iter().flatten().any(|(name, value): (_, &Value)| app.status[name] != *value);
    is_stale.then(|| Write::Patch {
        target: TargetObject::of(app),
        part: WrittenPart::Status,
        patch: Patch::Merge(json!({"status": status})),
    })
}

fn progressing(observed: &Observed<'_>) -> Verdict {
    if let Some(problem) = &observed.problem {
        return verdict("False", problem.reason, &problem.message);
    }
    if observed.deployment.is_some() && !observed.is_applied {
        return verdict("True", "Updating", "Applying the changed spec");
    }
    match mirrored(observed.deployment, "ReplicaFailure") {
        (status, reason, message) if status == "True" => verdict("False", &reason, &message),
        _ => mirrored(observed.deployment, "Progressing"),
    }
}

/// Copies a condition of the Deployment.
fn mirrored(deployment: Option<&Deployment>, kind: &str) -> Verdict {
    let Some(deployment) = deployment else {
        return verdict("Unknown", "DeploymentNotFound", "Deployment not found");
    };
    let mut conditions = deployment.status.iter().flat_map(|status| status.conditions.iter().flatten());
    match conditions.find(|condition| condition.type_.as_deref() == Some(kind)) {
        Some(condition) => verdict(
            condition.status.as_deref().unwrap_or("Unknown"),
            condition.reason.as_deref().unwrap_or("Unknown"),
            condition.message.as_deref().unwrap_or_default(),
        ),
        None => verdict("Unknown", "DeploymentPending", "The Deployment has no status yet"),
    }
}

fn supported(unsupported: &[String]) -> Verdict {
    match unsupported {
        [] => verdict("True", "AllFieldsSupported", ""),
        fields => {
            verdict("False", "UnsupportedFields", &format!("Coracle does not support {}", fields.join(", ")))
        }
    }
}

fn verdict(status: &str, reason: &str, message: &str) -> Verdict {
    (status.to_owned(), reason.to_owned(), message.to_owned())
}
