//! What becomes of a claim.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use serde_json::json;

use super::{ClaimView, resize, status_patch};
use crate::action::{Plan, Severity, Write};
use crate::object;
use crate::reason::Reason;
use crate::storage::claim::{
    class_of, has_chosen_class, is_meant, phase, selected_node, volume_of, waits_for_pod,
};
use crate::storage::matching::{best, check, is_promised, with_claim_ref};
use crate::storage::{
    BIND_COMPLETED, BOUND_BY_CONTROLLER, PROVISIONER, PROVISIONER_BETA, SELECTED_NODE, local_path,
};

pub(super) fn plan(view: &ClaimView, now: Timestamp, plan: &mut Plan) {
    let claim = &*view.claim;
    if object::annotation(&claim.metadata, BIND_COMPLETED).is_some() {
        keep(view, now, plan);
    } else if !object::is_deleting(&claim.metadata) {
        seek(view, plan);
    }
}

/// A claim that has had its volume keeps it, or is told that it is lost.
fn keep(view: &ClaimView, now: Timestamp, plan: &mut Plan) {
    let claim = &*view.claim;
    let name = volume_of(claim);
    if name.is_empty() {
        let message = "Bound claim has lost reference to PersistentVolume. Data on the volume is lost!";
        return lost(claim, "ClaimLost", message, plan);
    }
    let Some(volume) = named(view, name) else {
        let message = "Bound claim has lost its PersistentVolume. Data on the volume is lost!";
        return lost(claim, "ClaimLost", message, plan);
    };
    match volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()) {
        Some(known) if is_meant(known, &claim.metadata) => {
            settle(volume, claim, plan);
            if plan.actions.is_empty() {
                resize::plan(view, volume, now, plan);
            }
        }
        None => {
            plan.write(Write::update(&with_claim_ref(volume, claim)));
            settle(volume, claim, plan);
        }
        Some(_) => {
            let message = "Two claims are bound to the same volume, this one is bound incorrectly";
            lost(claim, "ClaimMisbound", message, plan);
        }
    }
}

fn lost(claim: &PersistentVolumeClaim, reason: &'static str, message: &str, plan: &mut Plan) {
    if phase(claim) == "Lost" {
        return;
    }
    plan.write(status_patch(claim, json!({ "phase": "Lost" })));
    warn(claim, reason, message, plan);
}

/// A claim without a volume looks for one.
fn seek(view: &ClaimView, plan: &mut Plan) {
    let claim = &*view.claim;
    if !volume_of(claim).is_empty() {
        return take_named(view, plan);
    }
    if let (false, Some(class)) = (has_chosen_class(claim), &view.default_class) {
        plan.note(Reason::TakesDefaultClass);
        let mut chosen = claim.clone();
        chosen.spec.get_or_insert_default().storage_class_name = Some(class.clone());
        return plan.write(Write::update(&chosen));
    }
    let waits = view.class.as_ref().is_some_and(|class| waits_for_pod(class));
    let waits = waits && selected_node(claim).is_none();
    if let Some(volume) = best(view.volumes.iter().map(|volume| &**volume), claim, waits) {
        return bind(volume, claim, plan);
    }
    if waits {
        return match &view.waiting_pod {
            Some(pod) => {
                let message = format!("waiting for pod {pod} to be scheduled");
                record_event(claim, "WaitForPodScheduled", message, plan);
            }
            None => {
                let message = "waiting for first consumer to be created before binding";
                record_event(claim, "WaitForFirstConsumer", message, plan);
            }
        };
    }
    match (&view.class, class_of(claim)) {
        (_, "") => {
            let message = "no persistent volumes available for this claim and no storage class is set";
            record_event(claim, "FailedBinding", message, plan);
        }
        (None, name) => {
            let message = format!("storageclass.storage.k8s.io \"{name}\" not found");
            warn(claim, "ProvisioningFailed", message, plan);
        }
        (Some(class), _) if class.provisioner == local_path::PROVISIONER => provision(view, class, plan),
        (Some(class), _) => ask_provisioner(claim, &class.provisioner, plan),
    }
}

/// A user has said which volume it is to be.
fn take_named(view: &ClaimView, plan: &mut Plan) {
    let claim = &*view.claim;
    let name = volume_of(claim);
    let Some(volume) = named(view, name) else {
        return plan.note(Reason::WaitsForVolume(name.to_owned()));
    };
    let is_free = volume.spec.as_ref().is_some_and(|spec| spec.claim_ref.is_none());
    if !is_free && !is_promised(volume, claim) {
        let message = format!("volume \"{name}\" already bound to a different claim.");
        return warn(claim, "FailedBinding", message, plan);
    }
    match check(volume, claim) {
        Ok(()) => bind(volume, claim, plan),
        Err(why) => {
            let message = format!("Cannot bind to requested volume \"{name}\": {why}");
            warn(claim, "VolumeMismatch", message, plan);
        }
    }
}

fn named<'a>(view: &'a ClaimView, name: &str) -> Option<&'a PersistentVolume> {
    view.volumes.iter().map(|volume| &**volume).find(|volume| object::name(&volume.metadata) == name)
}

/// Makes volume and claim each other's.
fn bind(volume: &PersistentVolume, claim: &PersistentVolumeClaim, plan: &mut Plan) {
    let known = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
    if known.is_none_or(|known| known.uid != claim.metadata.uid) {
        plan.write(Write::update(&with_claim_ref(volume, claim)));
    }
    plan.write(Write::update(&bound(claim, volume)));
    settle(volume, claim, plan);
}

fn bound(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> PersistentVolumeClaim {
    let mut bound = claim.clone();
    let annotations = bound.metadata.annotations.get_or_insert_default();
    annotations.insert(BIND_COMPLETED.to_owned(), "yes".to_owned());
    if volume_of(claim).is_empty() {
        annotations.insert(BOUND_BY_CONTROLLER.to_owned(), "yes".to_owned());
    }
    bound.spec.get_or_insert_default().volume_name.clone_from(&volume.metadata.name);
    bound
}

/// Brings the claim's status in line with its volume.
fn settle(volume: &PersistentVolume, claim: &PersistentVolumeClaim, plan: &mut Plan) {
    let spec = volume.spec.clone().unwrap_or_default();
    let known = claim.status.clone().unwrap_or_default();
    let is_told = known.phase.as_deref() == Some("Bound")
        && known.access_modes == spec.access_modes
        && known.capacity.is_some();
    if !is_told {
        let status = json!({
            "phase": "Bound", "accessModes": spec.access_modes, "capacity": spec.capacity,
        });
        plan.write(status_patch(claim, status));
    }
}

/// Makes a directory of a node the claim's volume.
fn provision(view: &ClaimView, class: &StorageClass, plan: &mut Plan) {
    let claim = &*view.claim;
    let volumes = || view.volumes.iter().map(|volume| &**volume);
    let made = match place(view) {
        Some(node) => local_path::provision(claim, class, node, volumes()),
        None => Err(local_path::Refusal::NotOffered(selected_node(claim).unwrap_or_default().to_owned())),
    };
    match made {
        Ok(volume) => {
            plan.write(Write::create(&volume));
            let message = format!("Successfully provisioned volume {}", object::name(&volume.metadata));
            record_event(claim, "ProvisioningSucceeded", message, plan);
            plan.write(Write::update(&bound(claim, &volume)));
            settle(&volume, claim, plan);
        }
        Err(why) => {
            let class = object::name(&class.metadata);
            let message = format!("failed to provision volume with StorageClass \"{class}\": {why}");
            warn(claim, "ProvisioningFailed", message, plan);
            if selected_node(claim).is_some() {
                // So the scheduler looks for another node.
                let patch = json!({ "metadata": {
                    "uid": claim.metadata.uid, "annotations": { SELECTED_NODE: null },
                }});
                plan.write(Write::merge(claim, patch));
            }
        }
    }
}

/// The node that the scheduler has chosen; without one that which has most room.
fn place(view: &ClaimView) -> Option<&Node> {
    let mut nodes = view.nodes.iter().map(|node| &**node);
    match selected_node(&view.claim) {
        Some(name) => nodes.find(|node| object::name(&node.metadata) == name),
        None => nodes
            .filter(|node| local_path::directory(node).is_some())
            .max_by_key(|node| local_path::free_bytes(node, view.volumes.iter().map(|volume| &**volume))),
    }
}

/// Tells the provisioner of somebody else that it is its turn.
fn ask_provisioner(claim: &PersistentVolumeClaim, provisioner: &str, plan: &mut Plan) {
    if object::annotation(&claim.metadata, PROVISIONER) != Some(provisioner) {
        let mut asking = claim.clone();
        let annotations = asking.metadata.annotations.get_or_insert_default();
        for key in [PROVISIONER, PROVISIONER_BETA] {
            annotations.insert(key.to_owned(), provisioner.to_owned());
        }
        plan.write(Write::update(&asking));
    }
    let message = format!(
        "Waiting for a volume to be created either by the external provisioner '{provisioner}' or manually \
         by the system administrator. If volume creation is delayed, please verify that the provisioner is \
         running and correctly registered."
    );
    record_event(claim, "ExternalProvisioning", message, plan);
}

pub(super) fn record_event(
    claim: &PersistentVolumeClaim,
    reason: &'static str,
    message: impl Into<String>,
    plan: &mut Plan,
) {
    plan.event(object::reference(claim), Severity::Normal, reason, message);
}

pub(super) fn warn(
    claim: &PersistentVolumeClaim,
    reason: &'static str,
    message: impl Into<String>,
    plan: &mut Plan,
) {
    plan.event(object::reference(claim), Severity::Warning, reason, message);
}
