//! Reconciles a claim.

use coracle_objects::action::{Plan, Severity, Write};
use coracle_objects::object;
use coracle_objects::reason::Reason;
use coracle_objects::storage::claim::{
    class_of, has_explicit_class, phase, refers_to, selected_node, volume_of, waits_for_consumer,
};
use coracle_objects::storage::local_path;
use coracle_objects::storage::matching::{best_match, check, is_prebound, with_claim_ref};
use coracle_objects::storage::{
    BIND_COMPLETED, BOUND_BY_CONTROLLER, PROVISIONER, PROVISIONER_BETA, SELECTED_NODE,
};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use serde_json::json;

use super::{ClaimView, resize, status_patch};

pub(super) fn plan(view: &ClaimView, now: Timestamp, plan: &mut Plan) {
    let claim = &*view.claim;
    if object::annotation(&claim.metadata, BIND_COMPLETED).is_some() {
        sync_bound(view, now, plan);
    } else if !object::is_deleting(&claim.metadata) {
        sync_unbound(view, plan);
    }
}

/// Verifies a bound claim's volume, or marks the claim `Lost`.
fn sync_bound(view: &ClaimView, now: Timestamp, plan: &mut Plan) {
    let claim = &*view.claim;
    let name = volume_of(claim);
    if name.is_empty() {
        let message = "Bound claim has lost reference to PersistentVolume. Data on the volume is lost!";
        return mark_lost(claim, "ClaimLost", message, plan);
    }
    let Some(volume) = find_volume(view, name) else {
        let message = "Bound claim has lost its PersistentVolume. Data on the volume is lost!";
        return mark_lost(claim, "ClaimLost", message, plan);
    };
    match volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()) {
        Some(existing) if refers_to(existing, &claim.metadata) => {
            sync_status(volume, claim, plan);
            if plan.actions.is_empty() {
                resize::plan(view, volume, now, plan);
            }
        }
        None => {
            plan.write(Write::update(&with_claim_ref(volume, claim)));
            sync_status(volume, claim, plan);
        }
        Some(_) => {
            let message = "Two claims are bound to the same volume, this one is bound incorrectly";
            mark_lost(claim, "ClaimMisbound", message, plan);
        }
    }
}

fn mark_lost(claim: &PersistentVolumeClaim, reason: &'static str, message: &str, plan: &mut Plan) {
    if phase(claim) == "Lost" {
        return;
    }
    plan.write(status_patch(claim, json!({ "phase": "Lost" })));
    warn(claim, reason, message, plan);
}

/// Finds or provisions a volume for an unbound claim.
fn sync_unbound(view: &ClaimView, plan: &mut Plan) {
    let claim = &*view.claim;
    if !volume_of(claim).is_empty() {
        return bind_named(view, plan);
    }
    if let (false, Some(class)) = (has_explicit_class(claim), &view.default_class) {
        plan.add_reason(Reason::AssignsDefaultClass);
        let mut chosen = claim.clone();
        chosen.spec.get_or_insert_default().storage_class_name = Some(class.clone());
        return plan.write(Write::update(&chosen));
    }
    let waits = view.class.as_ref().is_some_and(|class| waits_for_consumer(class));
    let waits = waits && selected_node(claim).is_none();
    if let Some(volume) = best_match(view.volumes.iter().map(|volume| &**volume), claim, waits) {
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
        (Some(class), _) => provision_external(claim, &class.provisioner, plan),
    }
}

/// Binds a claim that names its volume in `spec.volumeName`.
fn bind_named(view: &ClaimView, plan: &mut Plan) {
    let claim = &*view.claim;
    let name = volume_of(claim);
    let Some(volume) = find_volume(view, name) else {
        return plan.add_wait(object::reference(claim), Reason::WaitsForVolume(name.to_owned()));
    };
    let is_free = volume.spec.as_ref().is_some_and(|spec| spec.claim_ref.is_none());
    if !is_free && !is_prebound(volume, claim) {
        let message = format!("volume \"{name}\" already bound to a different claim.");
        return warn(claim, "FailedBinding", message, plan);
    }
    match check(volume, claim) {
        Ok(()) => bind(volume, claim, plan),
        Err(error) => {
            let message = format!("Cannot bind to requested volume \"{name}\": {error}");
            warn(claim, "VolumeMismatch", message, plan);
        }
    }
}

fn find_volume<'a>(view: &'a ClaimView, name: &str) -> Option<&'a PersistentVolume> {
    view.volumes.iter().map(|volume| &**volume).find(|volume| object::name(&volume.metadata) == name)
}

/// Binds a volume and a claim to each other.
fn bind(volume: &PersistentVolume, claim: &PersistentVolumeClaim, plan: &mut Plan) {
    let existing = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
    if existing.is_none_or(|existing| existing.uid != claim.metadata.uid) {
        plan.write(Write::update(&with_claim_ref(volume, claim)));
    }
    plan.write(Write::update(&bound(claim, volume)));
    sync_status(volume, claim, plan);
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
fn sync_status(volume: &PersistentVolume, claim: &PersistentVolumeClaim, plan: &mut Plan) {
    let spec = volume.spec.clone().unwrap_or_default();
    let existing = claim.status.clone().unwrap_or_default();
    let is_current = existing.phase.as_deref() == Some("Bound")
        && existing.access_modes == spec.access_modes
        && existing.capacity.is_some();
    if !is_current {
        let mut status = json!({
            "phase": "Bound", "accessModes": spec.access_modes, "capacity": spec.capacity,
        });
        // After binding, this field belongs to the CSI resizer.
        if let ("Pending", Some(class)) = (phase(claim), spec.volume_attributes_class_name) {
            status["currentVolumeAttributesClassName"] = class.into();
        }
        plan.write(status_patch(claim, status));
    }
}

/// Provisions a local-path volume and binds the claim to it.
fn provision(view: &ClaimView, class: &StorageClass, plan: &mut Plan) {
    let claim = &*view.claim;
    let volumes = || view.volumes.iter().map(|volume| &**volume);
    let provisioned = match target_node(view) {
        Some(node) => local_path::provision(claim, class, node, volumes()),
        None => Err(local_path::ProvisionError::NoLocalStorage(
            selected_node(claim).unwrap_or_default().to_owned(),
        )),
    };
    match provisioned {
        Ok(volume) => {
            plan.write(Write::create(&volume));
            let message = format!("Successfully provisioned volume {}", object::name(&volume.metadata));
            record_event(claim, "ProvisioningSucceeded", message, plan);
            plan.write(Write::update(&bound(claim, &volume)));
            sync_status(&volume, claim, plan);
        }
        Err(error) => {
            let class = object::name(&class.metadata);
            let message = format!("failed to provision volume with StorageClass \"{class}\": {error}");
            warn(claim, "ProvisioningFailed", message, plan);
            if selected_node(claim).is_some() {
                // Removing the annotation makes the scheduler select another node.
                let patch = json!({ "metadata": {
                    "uid": claim.metadata.uid, "annotations": { SELECTED_NODE: null },
                }});
                plan.write(Write::merge(claim, patch));
            }
        }
    }
}

/// The node that the scheduler selected, or else the one with the most free storage.
fn target_node(view: &ClaimView) -> Option<&Node> {
    let mut nodes = view.nodes.iter().map(|node| &**node);
    match selected_node(&view.claim) {
        Some(name) => nodes.find(|node| object::name(&node.metadata) == name),
        None => nodes
            .filter(|node| local_path::directory(node).is_some())
            .max_by_key(|node| local_path::free_bytes(node, view.volumes.iter().map(|volume| &**volume))),
    }
}

/// Annotates the claim for an external provisioner.
fn provision_external(claim: &PersistentVolumeClaim, provisioner: &str, plan: &mut Plan) {
    if object::annotation(&claim.metadata, PROVISIONER) != Some(provisioner) {
        let mut annotated = claim.clone();
        let annotations = annotated.metadata.annotations.get_or_insert_default();
        for key in [PROVISIONER, PROVISIONER_BETA] {
            annotations.insert(key.to_owned(), provisioner.to_owned());
        }
        plan.write(Write::update(&annotated));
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
