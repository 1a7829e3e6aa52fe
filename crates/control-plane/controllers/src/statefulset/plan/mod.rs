//! StatefulSet: pods with stable identities, `web-0` to `web-<n-1>`.
//!
//! `OrderedReady` creates each pod once its predecessors are available, and deletes in reverse order;
//! `Parallel` does not wait. A new template becomes a ControllerRevision and is rolled out by recreating pods
//! from the highest ordinal down to the partition, one or `maxUnavailable` at a time. `OnDelete` leaves the
//! deleting to the user. Each pod gets claims from `volumeClaimTemplates`, which outlive it unless the
//! retention policy says otherwise.
//!
//! A pod whose node is [away](coracle_objects::autonomy) keeps its name and its revision until the node is back. No other pod waits
//! for it.
//!
//! As in kube-controller-manager, `OrderedReady` waits for a pod that never becomes ready, even after the template is
//! corrected. The user must delete that pod.

mod identity;
mod retention;
mod rollout;
mod status;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use coracle_objects::action::{Action, Plan, Severity, Write};
use coracle_objects::object;
use coracle_objects::reason::Reason;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{ControllerRevision, StatefulSet, StatefulSetStatus};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};

use self::rollout::Rollout;
use crate::history::{History, RevisionOwner};
use crate::pod_creation;
use crate::pod_creation::NamespacePods;

/// Pod label that holds the name of the pod's revision.
pub const REVISION_LABEL: &str = "controller-revision-hash";

/// The claims of a namespace by name.
pub type Claims = BTreeMap<String, Arc<PersistentVolumeClaim>>;

/// What a StatefulSet's decision depends on.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    /// The StatefulSet.
    pub set: Arc<StatefulSet>,
    /// The pods in its namespace that it controls or that are orphans; others are ignored.
    pub pods: Vec<Arc<Pod>>,
    /// The autonomous nodes of those pods.
    pub devices: BTreeSet<String>,
    /// Counts of all pods in its namespace.
    pub namespace_pods: NamespacePods,
    /// The ControllerRevisions of the namespace.
    pub revisions: Vec<Arc<ControllerRevision>>,
    /// The namespace's PersistentVolumeClaims.
    pub claims: Claims,
}

/// Plans one reconcile of a StatefulSet.
#[must_use]
pub fn plan(snapshot: &Snapshot, now: Timestamp) -> Plan {
    let set = &*snapshot.set;
    let mut plan = Plan::default();
    let spec = &set.spec;
    if object::is_empty_selector(&spec.selector) {
        let message = "This StatefulSet is selecting all pods. A non-empty selector is required.";
        plan.event(object::reference(set), Severity::Warning, "SelectingAll", message);
        return plan;
    }
    let pods_max = pod_creation::pods_max(identity::claims_size(spec));
    if pods_max == 0 {
        // Every step below builds the claims of each pod.
        plan.add_wait(object::reference(set), Reason::TemplateTooLarge { pods_max });
        return plan;
    }
    // Only pods named `<set>-<ordinal>` can belong to the set.
    let named = snapshot.pods.iter().filter(|pod| identity::ordinal_of(set, pod).is_some());
    let may_adopt = |pod: &Pod| !object::is_finished(pod);
    let pods = object::claim_pods(set, &spec.selector, named, may_adopt, &[], &mut plan);
    let old = set.status.clone().unwrap_or_default();
    let subject = RevisionOwner {
        owner: set,
        selector: &spec.selector,
        template: &spec.template,
        hash_label: "controller.kubernetes.io/hash",
        collisions: old.collision_count.unwrap_or(0),
    };
    let Some(history) = History::ensure_revision(&subject, &snapshot.revisions, &mut plan) else {
        return plan;
    };
    let current = old.current_revision.as_deref().and_then(|name| history.named(name));
    let rollout = Rollout {
        set,
        spec,
        current: current.unwrap_or(&history.update),
        update: &history.update,
        claims: &snapshot.claims,
        devices: &snapshot.devices,
        namespace_pods: snapshot.namespace_pods,
        now,
    };
    if object::is_deleting(&set.metadata) {
        // Only the status is maintained, so the writes for revisions are dropped.
        let mut plan = Plan::default();
        let next = status::compute(&rollout, &pods, history.collisions, &mut plan);
        write_status(set, next, &mut plan);
        return plan;
    }
    retention::update_claim_owners(
        set,
        spec,
        &pods,
        &snapshot.claims,
        |at| rollout.is_surplus(at),
        &mut plan,
    );
    let writes = rollout.next_writes(&pods, &mut plan);
    let next = status::compute(&rollout, &pods, history.collisions, &mut plan);
    // Skip the status while creating or deleting pods, since the watch will soon trigger another reconcile.
    // But `kubectl rollout status` waits for a new `observedGeneration`.
    let is_new_generation = old.observed_generation != next.observed_generation;
    if writes.is_empty() || is_new_generation {
        write_status(set, next, &mut plan);
    }
    let mut in_use: BTreeSet<&str> = pods.iter().filter_map(|pod| revision_of(pod)).collect();
    in_use.insert(object::name(&rollout.current.metadata));
    history.prune(&in_use, spec.revision_history_limit, &mut plan);
    if !writes.is_empty() {
        plan.actions.push(Action::Batch(writes));
    }
    plan
}

fn write_status(set: &StatefulSet, status: StatefulSetStatus, plan: &mut Plan) {
    if set.status.as_ref() != Some(&status) {
        plan.write(Write::update_status(&StatefulSet { status: Some(status), ..set.clone() }));
    }
}

fn revision_of(pod: &Pod) -> Option<&str> {
    pod.metadata.labels.as_ref()?.get(REVISION_LABEL).map(String::as_str)
}
