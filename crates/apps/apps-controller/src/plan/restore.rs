//! Moves a claim to a restored volume. A claim's volume is immutable, so the claim is deleted and created again.
//!
//! The REST API fills a new PersistentVolume, and then labels it as switching. Each step follows from the current
//! objects, and none involves a node. Pods are deleted without waiting for theirs: one that still runs can write only to
//! the replaced volume, and stops when its node reconnects.
//!
//! # Invariants
//!
//! - The previous volume is marked as retained before its claim is deleted.
//! - The claim's labels and annotations are in the App's status before it is deleted.

use std::sync::Arc;

use coracle_apps_types::names::restore::{
    DISCARDED, FILLING, REPLACED, REPLACED_AT, REQUESTED_BY, STATE, SWITCHING,
};
use coracle_apps_types::{RestorePhase, RestoreStatus, names};
use coracle_objects::action::Write;
use coracle_objects::object;
use coracle_objects::pod::node_name;
use coracle_objects::storage::claim::{pod_claim_names, volume_of};
use coracle_objects::storage::local_path::node_of;
use coracle_objects::storage::matching::{self, is_prebound};
use coracle_objects::storage::{BIND_COMPLETED, BOUND_BY_CONTROLLER, SELECTED_NODE};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::changes::{Changes, delete_now, set_annotation};
use super::context::Context;
use super::storage;

/// Whether the claim is being replaced.
pub(super) fn is_switching(context: &Context<'_>) -> bool {
    oldest_in(context, SWITCHING).is_some()
}

/// Takes the next step of the oldest switch.
pub(super) fn sync(context: &Context<'_>, changes: &mut Changes<'_>) {
    let Some(volume) = oldest_in(context, SWITCHING) else { return };
    if is_abandoned(context, volume) {
        let mut discarded = volume.clone();
        discarded.metadata.labels.get_or_insert_default().insert(STATE.to_owned(), DISCARDED.to_owned());
        discarded.spec.get_or_insert_default().persistent_volume_reclaim_policy = Some("Delete".to_owned());
        changes.write(Write::update(&discarded));
        return changes.write(Write::delete(&discarded));
    }
    let recorded = context.app.status.restore.as_ref().filter(|status| {
        status.phase == RestorePhase::Switching && status.volume == object::name(&volume.metadata)
    });
    let Some(recorded) = recorded else { return };

    let name = claim_name(volume);
    if is_claimed(volume) {
        // The scheduler may have placed a pod by the previous claim.
        delete_pods(context, changes, name, node_of(volume));
        let mut finished = volume.clone();
        if let Some(labels) = &mut finished.metadata.labels {
            labels.retain(|key, _| key != STATE && key != names::APP_LABEL);
        }
        return changes.write(Write::update(&finished));
    }
    match context.claim(name) {
        Some(new) if is_about_to_bind(new, volume) => {}
        Some(old) => {
            if let Some(retained) = retain(context, old) {
                return changes.write(Write::update(&retained));
            }
            // The claim goes first, so that replacement pods are not scheduled.
            if !object::is_deleting(&old.metadata) {
                return changes.write(Write::delete(old));
            }
            delete_pods(context, changes, name, None);
        }
        None => {
            delete_pods(context, changes, name, None);
            changes.write(Write::create(&successor(context, volume, recorded)));
        }
    }
}

/// The progress of the current restore, or else the result of the last one.
pub(super) fn status(context: &Context<'_>) -> Option<RestoreStatus> {
    let recorded = context.app.status.restore.clone();
    let start = |volume: &PersistentVolume, phase| RestoreStatus {
        phase,
        volume: object::name(&volume.metadata).to_owned(),
        node: node_of(volume).unwrap_or_default().to_owned(),
        ..RestoreStatus::default()
    };

    if let Some(volume) = oldest_in(context, SWITCHING) {
        let mut status = start(volume, RestorePhase::Switching);
        if let Some(recorded) =
            recorded.filter(|one| one.phase == status.phase && one.volume == status.volume)
        {
            return Some(recorded);
        }
        if let Some(claim) = context.claim(claim_name(volume)) {
            status.previous_volume = Some(volume_of(claim).to_owned()).filter(|name| !name.is_empty());
            status.claim_labels = claim.metadata.labels.clone().unwrap_or_default();
            status.claim_annotations = claim.metadata.annotations.clone().unwrap_or_default();
            let binding = [BIND_COMPLETED, BOUND_BY_CONTROLLER, SELECTED_NODE];
            status.claim_annotations.retain(|key, _| !binding.contains(&key.as_str()));
        }
        return Some(status);
    }

    if let Some(recorded) = &recorded
        && matches!(recorded.phase, RestorePhase::Switching | RestorePhase::Filling)
    {
        let phase = match find(context, &recorded.volume) {
            Some(volume) if state(volume).is_none() => RestorePhase::Completed,
            Some(volume) if state(volume) == Some(FILLING) => RestorePhase::Filling,
            _ => RestorePhase::Failed,
        };
        if phase != RestorePhase::Filling {
            let RestoreStatus { volume, node, previous_volume, .. } = recorded.clone();
            return Some(RestoreStatus { phase, volume, node, previous_volume, ..RestoreStatus::default() });
        }
    }
    oldest_in(context, FILLING).map(|volume| start(volume, RestorePhase::Filling)).or(recorded)
}

/// Whether a restore was for an earlier App with this name, and has not touched the claim. This App keeps that data.
fn is_abandoned(context: &Context<'_>, volume: &PersistentVolume) -> bool {
    let is_own =
        object::annotation(&volume.metadata, REQUESTED_BY) == Some(object::uid(&context.app.metadata));
    let claim = context.claim(claim_name(volume)).filter(|claim| !object::is_deleting(&claim.metadata));
    !is_own && !is_claimed(volume) && claim.is_some_and(|claim| !is_about_to_bind(claim, volume))
}

fn oldest_in<'a>(context: &Context<'a>, wanted: &str) -> Option<&'a PersistentVolume> {
    let volumes = context.snapshot.volumes.iter().map(Arc::as_ref).filter(|volume| {
        state(volume) == Some(wanted)
            && object::label(&volume.metadata, names::APP_LABEL) == Some(context.name)
            && !object::is_deleting(&volume.metadata)
    });
    // A switch that has begun is finished first, even if an older volume took longer to fill.
    let recorded = context.app.status.restore.as_ref().map(|status| &status.volume);
    volumes
        .min_by_key(|volume| (volume.metadata.name.as_ref() != recorded, &volume.metadata.creation_timestamp))
}

fn find<'a>(context: &Context<'a>, name: &str) -> Option<&'a PersistentVolume> {
    let mut volumes = context.snapshot.volumes.iter().map(Arc::as_ref);
    volumes.find(|volume| object::name(&volume.metadata) == name && !object::is_deleting(&volume.metadata))
}

fn state(volume: &PersistentVolume) -> Option<&str> {
    object::label(&volume.metadata, STATE)
}

fn claim_name(volume: &PersistentVolume) -> &str {
    volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()?.name.as_deref()).unwrap_or_default()
}

fn is_claimed(volume: &PersistentVolume) -> bool {
    volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()?.uid.as_ref()).is_some()
}

fn is_about_to_bind(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> bool {
    ["", object::name(&volume.metadata)].contains(&volume_of(claim)) && matching::check(volume, claim).is_ok()
}

/// Returns a claim's volume, changed so that it outlives the claim; `None` if it does already. One that an
/// administrator retains gets no label, and so is never pruned.
fn retain(context: &Context<'_>, claim: &PersistentVolumeClaim) -> Option<PersistentVolume> {
    // A claim can name any volume, including that of another namespace.
    let mut volume = find(context, volume_of(claim)).filter(|volume| is_prebound(volume, claim))?.clone();
    let policy = &mut volume.spec.as_mut()?.persistent_volume_reclaim_policy;
    if policy.as_deref().is_none_or(|policy| policy == "Retain") {
        return None;
    }
    *policy = Some("Retain".to_owned());
    volume.metadata.labels.get_or_insert_default().insert(STATE.to_owned(), REPLACED.to_owned());
    set_annotation(&mut volume, REPLACED_AT, Some(format!("{:.0}", context.now)));
    Some(volume)
}

/// The claim that binds to a restored volume.
fn successor(
    context: &Context<'_>,
    volume: &PersistentVolume,
    recorded: &RestoreStatus,
) -> PersistentVolumeClaim {
    let name = claim_name(volume);
    let mut labels = recorded.claim_labels.clone();
    if name == names::claim(context.name) {
        labels.extend(names::labels(context.name));
    }
    let metadata = ObjectMeta {
        name: Some(name.to_owned()),
        namespace: context.app.metadata.namespace.clone(),
        labels: Some(labels),
        annotations: Some(recorded.claim_annotations.clone()),
        ..ObjectMeta::default()
    };
    let provided = volume.spec.clone().unwrap_or_default();
    let spec = PersistentVolumeClaimSpec {
        access_modes: provided.access_modes,
        resources: provided
            .capacity
            .and_then(|mut capacity| capacity.remove("storage"))
            .map(storage::requests),
        storage_class_name: provided.storage_class_name,
        volume_name: volume.metadata.name.clone(),
        ..PersistentVolumeClaimSpec::default()
    };
    PersistentVolumeClaim { metadata, spec: Some(spec), status: None }
}

/// Deletes the App's pods that prevent the deletion of a claim.
fn delete_pods(context: &Context<'_>, changes: &mut Changes<'_>, claim: &str, except_on: Option<&str>) {
    for pod in &context.snapshot.pods {
        let node = node_name(pod);
        let is_user =
            node.is_some() && !object::is_finished(pod) && pod_claim_names(pod).any(|name| name == claim);
        if is_user && node != except_on {
            changes.write(delete_now(&**pod));
        }
    }
}
