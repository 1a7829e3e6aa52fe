//! Reconciles a volume.

use coracle_objects::action::{Plan, Severity, Write};
use coracle_objects::object;
use coracle_objects::reason::Reason;
use coracle_objects::storage::claim::volume_of;
use coracle_objects::storage::local_path;
use coracle_objects::storage::{BOUND_BY_CONTROLLER, PROVISIONED_BY};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use serde_json::json;

use super::status_patch;

/// Plans for a volume. `claim` is the target of its `claimRef`, if that still exists.
pub(super) fn plan(volume: &PersistentVolume, claim: Option<&PersistentVolumeClaim>, plan: &mut Plan) {
    let reference = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
    let uid = reference.and_then(|reference| reference.uid.as_deref()).filter(|uid| !uid.is_empty());
    let Some(uid) = uid else { return set_phase(volume, "Available", None, plan) };
    match claim.filter(|claim| object::uid(&claim.metadata) == uid) {
        None => reclaim(volume, plan),
        Some(claim) => match volume_of(claim) {
            name if name == object::name(&volume.metadata) => set_phase(volume, "Bound", None, plan),
            "" => plan.add_reason(Reason::ClaimIsAboutToBind),
            _ if object::annotation(&volume.metadata, PROVISIONED_BY).is_some() => {
                plan.add_reason(Reason::ClaimBoundElsewhere);
                reclaim(volume, plan);
            }
            _ => plan.write(unbind(volume)),
        },
    }
}

/// Applies the reclaim policy to a volume that lost its claim.
fn reclaim(volume: &PersistentVolume, plan: &mut Plan) {
    if phase(volume) == "Failed" {
        return;
    }
    let policy = volume.spec.as_ref().and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref());
    let provisioner = object::annotation(&volume.metadata, PROVISIONED_BY);
    match (policy.unwrap_or("Retain"), provisioner) {
        ("Delete", Some(local_path::PROVISIONER)) => {
            set_phase(volume, "Released", None, plan);
            if !object::is_deleting(&volume.metadata) {
                plan.write(Write::delete(volume));
            }
        }
        ("Delete", None) => {
            let message =
                "error getting deleter volume plugin for volume: no deletable volume plugin matched";
            fail(volume, "VolumeFailedDelete", message, plan);
        }
        ("Recycle", _) => {
            let message = "no recyclable volume plugin matched: delete and recreate the volume";
            fail(volume, "VolumeFailedRecycle", message, plan);
        }
        _ => set_phase(volume, "Released", None, plan),
    }
}

fn fail(volume: &PersistentVolume, reason: &'static str, message: &str, plan: &mut Plan) {
    set_phase(volume, "Failed", Some(message), plan);
    plan.event(object::reference(volume), Severity::Warning, reason, message);
}

/// Unbinds a volume. One that a user pre-bound stays reserved for that claim name.
fn unbind(volume: &PersistentVolume) -> Write {
    let mut free = volume.clone();
    let spec = free.spec.get_or_insert_default();
    let by_controller =
        free.metadata.annotations.as_mut().and_then(|all| all.remove(BOUND_BY_CONTROLLER)).is_some();
    match &mut spec.claim_ref {
        Some(reference) if !by_controller => {
            reference.uid = None;
            reference.resource_version = None;
        }
        reference => *reference = None,
    }
    Write::update(&free)
}

fn phase(volume: &PersistentVolume) -> &str {
    volume.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or("Pending")
}

fn set_phase(volume: &PersistentVolume, desired: &str, message: Option<&str>, plan: &mut Plan) {
    if phase(volume) != desired {
        plan.write(status_patch(volume, json!({ "phase": desired, "message": message })));
    }
}
