//! ReplicaSet: maintains the desired number of pods from one template.
//!
//! It adopts orphans that match its selector, releases pods that no longer match, creates missing pods in
//! slow-start batches, and deletes excess ones in the order of [`ranking`]: the cheapest to lose first. The
//! status is computed from the snapshot.
//!
//! It must never count pods that have terminated or are being deleted, and never act on pods that another
//! controller manages.

mod ranking;
mod status;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::sync::Arc;

use coracle_api::Version;
use coracle_objects::action::{Action, OutcomeEvents, Plan, TypedObject, Write};
use coracle_objects::object;
use coracle_objects::reason::Reason;
use coracle_objects::work::decoded_size;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{ReplicaSet, ReplicaSetStatus};
use k8s_openapi::api::core::v1::{Pod, PodTemplateSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};

use crate::pod_creation;
use crate::pod_creation::NamespacePods;

/// Maximum pods created or deleted by one plan (kube-controller-manager's burst); the next plan continues.
pub const BURST_PODS_MAX: usize = 500;

/// The first release in which ReplicaSets and Deployments report `terminatingReplicas`.
pub const TERMINATING_REPLICAS_SINCE: Version = Version::v1(35);

/// What a ReplicaSet's decision depends on.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    /// The ReplicaSet.
    pub replica_set: Arc<ReplicaSet>,
    /// The pods in its namespace that it controls or that are orphans; others are ignored.
    pub pods: Vec<Arc<Pod>>,
    /// Counts of all pods in its namespace.
    pub namespace_pods: NamespacePods,
    /// The number of active pods per node, across all ReplicaSets of the same Deployment.
    pub related_per_node: HashMap<String, usize>,
    /// The requests in flight that gateways report, by pod name. Idle pods have no entry.
    pub requests: HashMap<String, u64>,
    /// Why the last plan's creations or deletions failed, if they did.
    pub failure: Option<ManageFailure>,
    /// The emulated release.
    pub version: Version,
}

/// A failed creation or deletion, shown in the `ReplicaFailure` condition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ManageFailure {
    /// Whether it was a creation.
    pub creating: bool,
    /// The API's error message.
    pub message: String,
}

/// Plans one reconcile of a ReplicaSet.
#[must_use]
pub fn plan(snapshot: &Snapshot, now: Timestamp) -> Plan {
    let set = &*snapshot.replica_set;
    plan_for(set, snapshot, now, |status| {
        let status = Some(status);
        (set.status != status).then(|| Write::update_status(&ReplicaSet { status, ..set.clone() }))
    })
}

/// Plans for `owner`, which the snapshot represents as a ReplicaSet. `status_write` turns a status into an
/// update of the owner; `None` if it is unchanged.
pub(crate) fn plan_for<O: TypedObject>(
    owner: &O,
    snapshot: &Snapshot,
    now: Timestamp,
    status_write: impl FnOnce(ReplicaSetStatus) -> Option<Write>,
) -> Plan {
    let set = &*snapshot.replica_set;
    let spec = &set.spec;
    let mut plan = Plan::default();
    if object::is_empty_selector(&spec.selector) {
        plan.add_reason(Reason::SelectorMatchesEverything);
        return plan;
    }
    let may_adopt = |pod: &Pod| !object::is_finished(pod);
    let claimed = object::claim_pods(owner, &spec.selector, &snapshot.pods, may_adopt, &[], &mut plan);
    let active: Vec<&Pod> = claimed.iter().copied().filter(|pod| object::is_active(pod)).collect();

    pod_creation::prune_finished(&claimed, decoded_size(&spec.template), snapshot.namespace_pods, &mut plan);
    let mut pod_writes = Vec::new();
    if !object::is_deleting(&set.metadata) {
        let desired = usize::try_from(spec.replicas.unwrap_or(1)).unwrap_or(0);
        if active.len() < desired {
            let missing = (desired - active.len()).min(BURST_PODS_MAX);
            let missing = pod_creation::allowed(
                owner,
                decoded_size(&(&spec.template, &spec.selector)),
                &claimed,
                snapshot.namespace_pods,
                missing,
                &mut plan,
            );
            plan.add_reason(Reason::TooFewPods { active: active.len(), desired, created: missing });
            pod_writes = creations(owner, set, missing);
        } else if active.len() > desired {
            let surplus = (active.len() - desired).min(BURST_PODS_MAX);
            plan.add_reason(Reason::TooManyPods { active: active.len(), desired, deleted: surplus });
            pod_writes = deletions(owner, &active, surplus, snapshot, now);
        }
    }

    let next = status::compute(snapshot, &claimed, now, &mut plan);
    // Skip the status while creating or deleting pods, since the watch will soon trigger another reconcile.
    // But report a failure before retrying.
    let writes_status = pod_writes.is_empty() || snapshot.failure.is_some();
    if writes_status && let Some(write) = status_write(next) {
        plan.write(write);
    }
    if !pod_writes.is_empty() {
        plan.actions.push(Action::Batch(pod_writes));
    }
    plan
}

fn creations<O: TypedObject>(owner: &O, set: &ReplicaSet, count: usize) -> Vec<Write> {
    let template = set.spec.template.clone().unwrap_or_default();
    let pod = pod_from(&template, &set.metadata, object::controller_reference(owner));
    let write = Write::create(&pod).with_events(OutcomeEvents {
        regarding: object::reference(owner),
        succeeded: ("SuccessfulCreate", "Created pod: "),
        failed: ("FailedCreate", "Error creating: "),
    });
    vec![write; count]
}

fn deletions<O: TypedObject>(
    owner: &O,
    active: &[&Pod],
    count: usize,
    snapshot: &Snapshot,
    now: Timestamp,
) -> Vec<Write> {
    let mut ranked = active.to_vec();
    ranked.sort_by(|a, b| ranking::deletion_order(a, b, snapshot, now));
    let outcome_events = OutcomeEvents {
        regarding: object::reference(owner),
        succeeded: ("SuccessfulDelete", "Deleted pod: "),
        failed: ("FailedDelete", "Error deleting: "),
    };
    let surplus = ranked.into_iter().take(count);
    surplus.map(|pod| Write::delete(pod).with_events(outcome_events.clone())).collect()
}

/// Builds a pod from `template`, with a generateName derived from `owner`.
#[must_use]
pub fn pod_from(template: &PodTemplateSpec, owner: &ObjectMeta, owner_ref: OwnerReference) -> Pod {
    let meta = template.metadata.clone().unwrap_or_default();
    Pod {
        metadata: ObjectMeta {
            generate_name: Some(format!("{}-", object::name(owner))),
            namespace: owner.namespace.clone(),
            labels: meta.labels,
            annotations: meta.annotations,
            finalizers: meta.finalizers,
            owner_references: Some(vec![owner_ref]),
            ..ObjectMeta::default()
        },
        spec: template.spec.clone(),
        status: None,
    }
}
