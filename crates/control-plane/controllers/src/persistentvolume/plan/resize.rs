//! Expands the volume of a claim that requests more than its capacity.
//!
//! Expanding a local-path volume only reserves more of the node's disk. The claim's status goes through the
//! same states as with an external resizer. Other volumes are left to their own resizers.

use coracle_objects::action::{Plan, Write};
use coracle_objects::object;
use coracle_objects::reason::Reason;
use coracle_objects::storage::claim::{capacity_bytes, requested_bytes, status_capacity_bytes};
use coracle_objects::storage::local_path::{self, ProvisionError};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimCondition};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde_json::json;

use super::claim::{record_event, warn};
use super::{ClaimView, status_patch};

/// Delay before retrying an expansion for which the node has no space.
const RETRY_DELAY: SignedDuration = SignedDuration::from_secs(60);
/// The claim conditions that report a resize.
const CONDITIONS: [&str; 4] =
    ["Resizing", "FileSystemResizePending", "ControllerResizeError", "NodeResizeError"];

/// Plans the expansion of a claim that is bound to `volume` and has an up-to-date status.
pub(super) fn plan(view: &ClaimView, volume: &PersistentVolume, now: Timestamp, plan: &mut Plan) {
    let claim = &*view.claim;
    if local_path::node_of(volume).is_none() || object::is_deleting(&claim.metadata) {
        return;
    }
    let desired = requested_bytes(claim);
    let current = capacity_bytes(volume);
    if desired <= current && desired <= status_capacity_bytes(claim) {
        if is_resizing(claim) {
            plan.add_reason(Reason::ResizeIsNotNeeded);
            plan.write(finish_resize(claim));
        }
        return;
    }
    if current < desired {
        let space = local_path::check_expansion(volume, &view.nodes, &view.volumes, desired - current);
        if let Err(error) = space {
            plan.requeue(now.checked_add(RETRY_DELAY).unwrap_or(Timestamp::MAX));
            return mark_infeasible(claim, volume, &error, now, plan);
        }
        start_resize(claim, volume, now, plan);
    }
    plan.write(finish_resize(claim));
    record_event(claim, "VolumeResizeSuccessful", "Resize volume succeeded", plan);
}

/// Marks the resize as in progress and raises the volume's capacity.
fn start_resize(claim: &PersistentVolumeClaim, volume: &PersistentVolume, now: Timestamp, plan: &mut Plan) {
    plan.write(status_patch(
        claim,
        json!({
            "allocatedResources": { "storage": requested(claim) },
            "allocatedResourceStatuses": { "storage": "ControllerResizeInProgress" },
            "conditions": conditions(claim, Some(condition("Resizing", None, now))),
        }),
    ));
    let message = format!("External resizer is resizing volume {}", object::name(&volume.metadata));
    record_event(claim, "Resizing", message, plan);
    let capacity = json!({
        "metadata": { "uid": volume.metadata.uid },
        "spec": { "capacity": { "storage": requested(claim) } },
    });
    plan.write(Write::merge(volume, capacity));
}

/// The patch that raises a claim's capacity to its request and clears the resize status.
fn finish_resize(claim: &PersistentVolumeClaim) -> Write {
    let storage = if requested_bytes(claim) > status_capacity_bytes(claim) {
        requested(claim)
    } else {
        status_capacity(claim)
    };
    let status = json!({
        "capacity": { "storage": storage },
        "allocatedResources": { "storage": storage },
        "allocatedResourceStatuses": null,
        "conditions": conditions(claim, None),
    });
    status_patch(claim, status)
}

fn mark_infeasible(
    claim: &PersistentVolumeClaim,
    volume: &PersistentVolume,
    why: &ProvisionError,
    now: Timestamp,
    plan: &mut Plan,
) {
    let name = object::name(&volume.metadata);
    let message =
        format!("resize volume \"{name}\" by resizer \"{}\" failed: {why}", local_path::PROVISIONER);
    let reported = claim.status.as_ref().and_then(|status| status.conditions.as_ref());
    if reported.into_iter().flatten().any(|existing| existing.message.as_ref() == Some(&message)) {
        return;
    }
    let error = condition("ControllerResizeError", Some(message.clone()), now);
    plan.write(status_patch(
        claim,
        json!({
            "allocatedResources": { "storage": requested(claim) },
            "allocatedResourceStatuses": { "storage": "ControllerResizeInfeasible" },
            "conditions": conditions(claim, Some(error)),
        }),
    ));
    warn(claim, "VolumeResizeFailed", message, plan);
}

fn is_resizing(claim: &PersistentVolumeClaim) -> bool {
    claim.status.as_ref().is_some_and(|status| {
        status.allocated_resource_statuses.as_ref().is_some_and(|all| all.contains_key("storage"))
            || status.conditions.iter().flatten().any(|one| CONDITIONS.contains(&one.type_.as_str()))
    })
}

/// The claim's conditions, with the resize conditions replaced by `resize`.
fn conditions(
    claim: &PersistentVolumeClaim,
    resize: Option<PersistentVolumeClaimCondition>,
) -> Vec<PersistentVolumeClaimCondition> {
    let existing = claim.status.as_ref().and_then(|status| status.conditions.clone()).unwrap_or_default();
    existing.into_iter().filter(|one| !CONDITIONS.contains(&one.type_.as_str())).chain(resize).collect()
}

fn condition(kind: &str, message: Option<String>, now: Timestamp) -> PersistentVolumeClaimCondition {
    PersistentVolumeClaimCondition {
        type_: kind.to_owned(),
        status: "True".to_owned(),
        message,
        last_transition_time: Some(Time(now)),
        ..PersistentVolumeClaimCondition::default()
    }
}

fn requested(claim: &PersistentVolumeClaim) -> Option<&str> {
    let resources = claim.spec.as_ref()?.resources.as_ref()?;
    Some(resources.requests.as_ref()?.get("storage")?.0.as_str())
}

fn status_capacity(claim: &PersistentVolumeClaim) -> Option<&str> {
    Some(claim.status.as_ref()?.capacity.as_ref()?.get("storage")?.0.as_str())
}
