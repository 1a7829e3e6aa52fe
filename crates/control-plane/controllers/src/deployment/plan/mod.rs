//! Deployment: rolls out a pod template through ReplicaSets, one per revision.
//!
//! The new ReplicaSet has the Deployment's template; the others are history. A rolling update scales the new
//! up and the old down within maxSurge and maxUnavailable; `Recreate` scales the old to zero first. Scaling
//! during a rollout is proportional. Revisions are numbered in annotations for `kubectl rollout undo`, and
//! history beyond the limit is deleted once a rollout is complete. Conditions report progress, availability
//! and rejected pods as in kube-controller-manager.
//!
//! It must never create or delete pods: those are the ReplicaSets'.

mod history;
mod revision;
mod rollout;
mod status;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;

use coracle_api::Version;
use coracle_objects::action::{Plan, Severity, Write};
use coracle_objects::object;
use coracle_objects::object::Claim;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{Deployment, DeploymentSpec, ReplicaSet};
use k8s_openapi::api::core::v1::{ObjectReference, Pod};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

pub use self::revision::name_prefix;

/// The Deployment's replica count when the ReplicaSet was last scaled.
pub const DESIRED_REPLICAS: &str = "deployment.kubernetes.io/desired-replicas";
/// That count plus `maxSurge`.
pub const MAX_REPLICAS: &str = "deployment.kubernetes.io/max-replicas";

/// What a Deployment's decision depends on.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    /// The Deployment.
    pub deployment: Arc<Deployment>,
    /// The ReplicaSets in its namespace that it controls or that are orphans; others are ignored.
    pub replica_sets: Vec<Arc<ReplicaSet>>,
    /// The names of all ReplicaSets in the namespace that begin with its [`name_prefix`].
    pub taken_names: BTreeSet<String>,
    /// The pods of its ReplicaSets, if it [`stops_first`].
    pub pods: Vec<Arc<Pod>>,
    /// The autonomous nodes of those pods.
    pub devices: BTreeSet<String>,
    /// Why the last plan failed to create a ReplicaSet, if it did.
    pub creation_error: Option<String>,
    /// The emulated release.
    pub version: Version,
}

/// Whether a Deployment stops old pods before it creates new ones.
#[must_use]
pub fn stops_first(spec: &DeploymentSpec) -> bool {
    Limits::of(spec).surge == 0
}

/// Plans one reconcile of a Deployment.
#[must_use]
pub fn plan(snapshot: &Snapshot, now: Timestamp) -> Plan {
    let deployment = &*snapshot.deployment;
    let spec = &deployment.spec;
    let mut plan = Plan::default();
    if object::is_empty_selector(&spec.selector) {
        let message = "This deployment is selecting all pods. A non-empty selector is required.";
        plan.event(object::reference(deployment), Severity::Warning, "SelectingAll", message);
        return plan;
    }
    let Claimed { sets, adopts } = claim(snapshot, &mut plan);
    if adopts {
        // An adopted ReplicaSet may already have the template. Wait until the adoptions are observed.
        return plan;
    }
    let mut rollout = rollout::Rollout::new(snapshot, spec, sets, now);
    if !object::is_deleting(&deployment.metadata) {
        rollout.plan_next_step(&mut plan);
    }
    rollout.into_plan(plan)
}

/// The ReplicaSets that the Deployment controls.
#[derive(Default)]
struct Claimed {
    sets: Vec<Arc<ReplicaSet>>,
    /// Whether this plan adopts others.
    adopts: bool,
}

fn claim(snapshot: &Snapshot, plan: &mut Plan) -> Claimed {
    let deployment = &*snapshot.deployment;
    let mut claimed = Claimed::default();
    let spec = &deployment.spec;
    for set in &snapshot.replica_sets {
        match object::claim(deployment, &spec.selector, &**set) {
            Claim::Keep => claimed.sets.push(Arc::clone(set)),
            Claim::Adopt(write) => {
                plan.write(write);
                claimed.adopts = true;
            }
            Claim::Release(write) => plan.write(write),
            Claim::Leave => {}
        }
    }
    claimed
}

/// A ReplicaSet with this plan's changes applied.
#[derive(Clone, Debug)]
struct PlannedSet {
    set: ReplicaSet,
    /// Its replica count before this plan; `None` if the plan creates it.
    old_size: Option<i32>,
    changed: bool,
}

impl PlannedSet {
    fn existing(set: &ReplicaSet) -> Self {
        PlannedSet { set: set.clone(), old_size: Some(size(set)), changed: false }
    }

    fn size(&self) -> i32 {
        size(&self.set)
    }

    fn available(&self) -> i32 {
        let status = self.set.status.as_ref();
        status.and_then(|status| status.available_replicas).unwrap_or(0)
    }

    fn set_size(&mut self, size: i32) {
        if self.set.spec.replicas != Some(size) {
            self.set.spec.replicas = Some(size);
            self.changed = true;
        }
    }

    fn annotate(&mut self, key: &str, value: &str) {
        let annotations = self.set.metadata.annotations.get_or_insert_default();
        if annotations.get(key).map(String::as_str) != Some(value) {
            annotations.insert(key.to_owned(), value.to_owned());
            self.changed = true;
        }
    }

    /// Adds its create or update, if any, and the scaling event to `plan`.
    fn write(&self, regarding: ObjectReference, plan: &mut Plan) {
        let name = object::name(&self.set.metadata);
        if self.old_size.is_none() {
            plan.write(Write::create(&self.set));
        } else if self.changed {
            plan.write(Write::update(&self.set));
        }
        let was = self.old_size.unwrap_or(0);
        let is = self.size();
        if was != is {
            let direction = if is > was { "up" } else { "down" };
            let message = format!("Scaled {direction} replica set {name} from {was} to {is}");
            plan.event(regarding, Severity::Normal, "ScalingReplicaSet", message);
        }
    }
}

fn size(set: &ReplicaSet) -> i32 {
    set.spec.replicas.unwrap_or(1)
}

/// The Deployment's strategy, resolved to pod counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Limits {
    desired: i32,
    rolling: bool,
    surge: i32,
    unavailable: i32,
}

impl Limits {
    /// `maxSurge` rounds up and `maxUnavailable` down. If both are zero, one pod may be unavailable so that
    /// the rollout can progress.
    fn of(spec: &DeploymentSpec) -> Self {
        let desired = spec.replicas.unwrap_or(1).max(0);
        let strategy = spec.strategy.clone().unwrap_or_default();
        let rolling = strategy.type_.as_deref() != Some("Recreate");
        if !rolling {
            return Limits { desired, rolling, surge: 0, unavailable: 0 };
        }
        let quarter = IntOrString::String("25%".to_owned());
        let rolling_update = strategy.rolling_update.unwrap_or_default();
        let surge = rolling_update.max_surge.unwrap_or_else(|| quarter.clone());
        let unavailable = rolling_update.max_unavailable.unwrap_or(quarter);
        let surge = object::resolve_int_or_percent(&surge, desired, true).max(0);
        let mut unavailable = object::resolve_int_or_percent(&unavailable, desired, false).max(0);
        if surge == 0 && unavailable == 0 {
            unavailable = 1;
        }
        Limits { desired, rolling, surge, unavailable: unavailable.min(desired) }
    }

    /// The maximum number of pods, including the surge.
    fn max_replicas(self) -> i32 {
        if self.desired == 0 { 0 } else { self.desired.saturating_add(self.surge) }
    }

    /// The minimum number of available pods.
    fn min_available(self) -> i32 {
        self.desired - self.unavailable
    }
}
