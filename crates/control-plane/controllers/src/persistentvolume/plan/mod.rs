//! PersistentVolume: binds claims to volumes, and reclaims volumes whose claims are deleted.
//!
//! A claim is bound to the volume it names, a pre-bound volume, or the smallest match. Otherwise its class's
//! provisioner creates one. With `WaitForFirstConsumer`, the scheduler pre-binds a volume or selects a node.
//! The volume's reference is written first, so that a claim never gets a volume that another took; updating
//! the claim completes the binding.
//!
//! Volumes of [`coracle_objects::storage::local_path`] are provisioned and expanded here. External provisioners are
//! triggered by an annotation. Their volumes, like static ones, are never deleted here.

mod claim;
mod resize;
#[cfg(test)]
mod tests;
mod volume;

use std::sync::Arc;

use coracle_objects::action::{Patch, Plan, TargetObject, TypedObject, Write, WrittenPart};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use serde_json::{Value, json};

/// What a decision depends on.
#[derive(Clone, Debug)]
pub enum Snapshot {
    /// A claim and the objects needed to bind it.
    Claim(ClaimView),
    /// A volume, and the claim that it refers to, if that is still there.
    Volume(Arc<PersistentVolume>, Option<Arc<PersistentVolumeClaim>>),
}

/// A claim and the objects needed to bind it.
#[derive(Clone, Debug, Default)]
pub struct ClaimView {
    /// The claim.
    pub claim: Arc<PersistentVolumeClaim>,
    /// Its class, if it has one that exists.
    pub class: Option<Arc<StorageClass>>,
    /// The name of the class for claims that name none.
    pub default_class: Option<String>,
    /// Every volume.
    pub volumes: Vec<Arc<PersistentVolume>>,
    /// Every node.
    pub nodes: Vec<Arc<Node>>,
    /// A pod that waits for the claim.
    pub waiting_pod: Option<String>,
}

/// Plans one reconcile of a claim or a volume.
#[must_use]
pub fn plan(snapshot: &Snapshot, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    match snapshot {
        Snapshot::Claim(view) => claim::plan(view, now, &mut plan),
        Snapshot::Volume(volume, claim) => volume::plan(volume, claim.as_deref(), &mut plan),
    }
    plan
}

/// Merge-patches an object's status, with its uid as the only precondition.
fn status_patch<K: TypedObject>(object: &K, status: Value) -> Write {
    let patch = json!({ "metadata": { "uid": object.metadata().uid }, "status": status });
    Write::Patch { target: TargetObject::of(object), part: WrittenPart::Status, patch: Patch::Merge(patch) }
}
