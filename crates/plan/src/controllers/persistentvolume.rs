//! PersistentVolume: gives claims their volumes, and volumes back when their claims are gone.
//!
//! A claim gets the volume that it names, the one that was promised to it, or the smallest that will
//! do; where there is none, one is made by the provisioner of the claim's class. A class that waits
//! for a pod leaves the choice to the scheduler, which promises a volume or names a node. Both
//! sides refer to each other: first the volume, so that a claim is never given one that another
//! took, then the claim, which is settled with that.
//!
//! Volumes of [`crate::storage::local_path`] are made here, and grow here; others' provisioners are told by an
//! annotation and, like the volumes that a user has made, never removed here.

mod claim;
mod resize;
#[cfg(test)]
mod tests;
mod volume;

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use serde_json::{Value, json};

use crate::action::{Patch, Plan, Target, TypedObject, Write, WrittenPart};

/// What a decision depends on.
#[derive(Clone, Debug)]
pub enum Snapshot {
    /// A claim, and what there is for it.
    Claim(ClaimView),
    /// A volume, and the claim that it refers to, if that is still there.
    Volume(Arc<PersistentVolume>, Option<Arc<PersistentVolumeClaim>>),
}

/// A claim, and what there is for it.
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

/// Decides; see the module.
#[must_use]
pub fn plan(snapshot: &Snapshot, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    match snapshot {
        Snapshot::Claim(view) => claim::plan(view, now, &mut plan),
        Snapshot::Volume(volume, claim) => volume::plan(volume, claim.as_deref(), &mut plan),
    }
    plan
}

/// Changes an object's status, whatever version it has, if it still is the one that was seen.
fn status_patch<K: TypedObject>(object: &K, status: Value) -> Write {
    let patch = json!({ "metadata": { "uid": object.metadata().uid }, "status": status });
    Write::Patch { target: Target::of(object), part: WrittenPart::Status, patch: Patch::Merge(patch) }
}
