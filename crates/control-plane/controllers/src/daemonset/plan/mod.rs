//! DaemonSet: runs one pod on each eligible node.
//!
//! Eligibility depends on node name, selector, required affinity and taints; daemon pods tolerate the node
//! condition taints. Each pod is pinned by node affinity and bound by the scheduler. Of untolerated taints,
//! only `NoExecute` removes an existing pod. A rolling update deletes before it creates within
//! `maxUnavailable`, or creates first within `maxSurge`. `OnDelete` leaves updates to the user. Autonomous
//! nodes are updated differently; see `devices`.

mod devices;
mod node;
mod rollout;
mod status;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use coracle_device_rollout::status::{offline_count, set_offline_count};
use coracle_device_rollout::{GENERATION_ANNOTATION, GENERATION_LABEL, REVISION_LABEL};
use coracle_objects::action::{Action, OutcomeEvents, Plan, Severity, Write};
use coracle_objects::autonomy::is_autonomous;
use coracle_objects::object;
use coracle_objects::work::decoded_size;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{ControllerRevision, DaemonSet, DaemonSetSpec};
use k8s_openapi::api::core::v1::{Node, Pod, PodSpec};

use self::devices::Fallback;
use self::node::Eligibility;
use crate::history::{History, RevisionOwner};
use crate::replicaset::plan;
use crate::{history, pod_creation};

/// Pods created or deleted by one plan at most (kube-controller-manager's burst).
const BURST_PODS_MAX: usize = 250;

/// The least time until a device that lacked disk space gets another replacement, in seconds.
const DEFERRAL_S_MIN: i64 = 30;

/// What a DaemonSet's decision depends on.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    /// The DaemonSet.
    pub set: Arc<DaemonSet>,
    /// Every node.
    pub nodes: Vec<Arc<Node>>,
    /// The pods in its namespace that it controls or that are orphans; others are ignored.
    pub pods: Vec<Arc<Pod>>,
    /// The ControllerRevisions of the namespace.
    pub revisions: Vec<Arc<ControllerRevision>>,
    /// The age in seconds that a finished pod must reach before it is replaced, by node name. The default is 0.
    pub delays_s: BTreeMap<String, i64>,
}

/// A node and the set's pods there.
struct NodePods<'a> {
    node: &'a Node,
    fit: Eligibility,
    pods: Vec<&'a Pod>,
}

/// The pods to create and delete in this reconcile.
#[derive(Default)]
struct PodChanges<'a> {
    /// Nodes that get a pod.
    create: Vec<(&'a Node, NewPod<'a>)>,
    /// Pods to delete.
    delete: Vec<&'a Pod>,
}

/// Which pod a node gets.
#[derive(Clone, Copy)]
enum NewPod<'a> {
    /// One of the current revision.
    Current,
    /// One of the current revision, which the kubelet exchanges for this pod.
    Replacement(&'a Pod),
    /// One of the [`Fallback`] revision.
    Fallback,
}

/// The context of one reconcile.
struct Cx<'a> {
    set: &'a DaemonSet,
    spec: &'a DaemonSetSpec,
    /// Hash of the current template's revision.
    hash: &'a str,
    fallback: Option<Fallback>,
    delays_s: &'a BTreeMap<String, i64>,
    now: Timestamp,
}

/// Plans one reconcile of a DaemonSet.
#[must_use]
pub fn plan(snapshot: &Snapshot, now: Timestamp) -> Plan {
    let set = &*snapshot.set;
    let mut plan = Plan::default();
    if object::is_deleting(&set.metadata) {
        return plan;
    }
    let spec = &set.spec;
    if object::is_empty_selector(&spec.selector) {
        let message = "This daemon set is selecting all pods. A non-empty selector is required.";
        plan.event(object::reference(set), Severity::Warning, "SelectingAll", message);
        return plan;
    }
    let may_adopt = |pod: &Pod| !object::is_finished(pod) && node::target_node(pod).is_some();
    let pods = object::claim_pods(set, &spec.selector, &snapshot.pods, may_adopt, &[], &mut plan);
    let status = set.status.clone().unwrap_or_default();
    let subject = RevisionOwner {
        owner: set,
        selector: &spec.selector,
        template: &spec.template,
        hash_label: REVISION_LABEL,
        collisions: status.collision_count.unwrap_or(0),
    };
    let Some(history) = History::ensure_revision(&subject, &snapshot.revisions, &mut plan) else {
        return plan;
    };
    let hash = history::hash_of(&history.update);
    let mut cx = Cx { set, spec, hash, fallback: None, delays_s: &snapshot.delays_s, now };
    let pod_spec = node::daemon_spec(&spec.template);
    let (node_pods, stranded) = group_by_node(set, &snapshot.nodes, &pods, &pod_spec);
    cx.fallback = cx.find_fallback(&node_pods, &history, &mut plan);

    let marks = cx.mark_superseded(&node_pods);
    if !marks.is_empty() {
        plan.actions.push(Action::Batch(marks));
    }
    let mut changes = cx.manage(&node_pods, &mut plan);
    if changes.is_empty() {
        changes = cx.rolling_update(&node_pods, &mut plan);
    }
    let allowed = pod_creation::allowed_by_size(
        set,
        decoded_size(&(&spec.template, &spec.selector)),
        &pods,
        changes.create.len(),
        &mut plan,
    );
    changes.create.truncate(allowed);
    let next = status::compute(&cx, &node_pods, history.collisions, &mut plan);
    let quiet = changes.is_empty() || status.observed_generation != next.observed_generation;
    let offline = status::offline_without_pod(&node_pods);
    if quiet && (set.status.as_ref() != Some(&next) || offline_count(set) != offline) {
        let mut changed = DaemonSet::clone(set);
        changed.status = Some(next);
        set_offline_count(&mut changed, offline);
        plan.write(Write::update_status(&changed));
    }
    if changes.is_empty() {
        let in_use: BTreeSet<&str> =
            pods.iter().flat_map(|pod| [hash_of(pod), devices::fallback_hash(pod)]).flatten().collect();
        history.prune(&in_use, spec.revision_history_limit, &mut plan);
    }
    let mut writes = cx.writes(&changes);
    // Force-delete pods whose node was deleted: no kubelet is left to confirm their termination.
    writes.extend(stranded.into_iter().map(|pod| {
        let mut delete = Write::delete(pod);
        if let Write::Delete { grace_s, .. } = &mut delete {
            *grace_s = Some(0);
        }
        delete
    }));
    if !writes.is_empty() {
        plan.actions.push(Action::Batch(writes));
    }
    plan
}

/// Whether a DaemonSet can have a pod on a node, so that adding or deleting the node calls for a reconcile.
#[must_use]
pub fn may_run_on(set: &DaemonSet, node: &Node) -> bool {
    is_autonomous(node)
        || node::check_eligibility(set, &node::daemon_spec(&set.spec.template), node).may_keep_running
}

/// Whether an update of a node calls for a reconcile. As in kube-controller-manager, a new `NoSchedule` taint does
/// not: the pod stays, and the status shows it as misscheduled only after the next reconcile.
#[must_use]
pub fn reacts_to(set: &DaemonSet, old: &Node, new: &Node) -> bool {
    if is_autonomous(old) || is_autonomous(new) {
        return true;
    }
    let pod_spec = node::daemon_spec(&set.spec.template);
    let before = node::check_eligibility(set, &pod_spec, old);
    let after = node::check_eligibility(set, &pod_spec, new);
    before.may_keep_running != after.may_keep_running || (after.should_run && !before.should_run)
}

/// Groups pods by node, oldest first. Also returns the pods whose node no longer exists.
fn group_by_node<'a>(
    set: &DaemonSet,
    nodes: &'a [Arc<Node>],
    pods: &[&'a Pod],
    pod_spec: &PodSpec,
) -> (Vec<NodePods<'a>>, Vec<&'a Pod>) {
    let mut by_node: BTreeMap<&str, Vec<&Pod>> = BTreeMap::new();
    for pod in pods {
        by_node.entry(node::target_node(pod).unwrap_or_default()).or_default().push(pod);
    }
    let node_pods = nodes.iter().map(|node| {
        let mut pods = by_node.remove(object::name(&node.metadata)).unwrap_or_default();
        pods.sort_by_key(|pod| {
            (pod.metadata.creation_timestamp.as_ref().map(|time| time.0), pod.metadata.name.clone())
        });
        NodePods { node, fit: node::check_eligibility(set, pod_spec, node), pods }
    });
    (node_pods.collect(), by_node.into_values().flatten().collect())
}

impl<'a> Cx<'a> {
    /// Plans one pod per eligible node and deletes those that may not keep running.
    fn manage(&self, node_pods: &[NodePods<'a>], plan: &mut Plan) -> PodChanges<'a> {
        let mut changes = PodChanges::default();
        for entry in node_pods {
            if !entry.fit.may_keep_running {
                changes.delete.extend(entry.pods.iter().filter(|pod| !object::is_deleting(&pod.metadata)));
                continue;
            }
            if entry.pods.iter().all(|pod| self.is_failure_record(pod)) {
                if entry.fit.should_run {
                    changes.create.extend(self.first_pod(entry).map(|new| (entry.node, new)));
                }
                continue;
            }
            for pod in entry.pods.iter().copied().filter(|pod| object::is_finished(pod)) {
                self.replace_finished(pod, &mut changes, plan);
            }
            let running: Vec<&Pod> = entry.active().collect();
            if running.is_empty() && self.surges() && entry.is_ordinary() && entry.is_terminating() {
                changes.create.push((entry.node, NewPod::Current));
            }
            changes.delete.extend(self.excess_pods(&running, plan));
        }
        changes
    }

    fn replace_finished(&self, pod: &'a Pod, changes: &mut PodChanges<'a>, plan: &mut Plan) {
        if object::is_deleting(&pod.metadata) || self.is_failure_record(pod) {
            return;
        }
        let created_at = pod.metadata.creation_timestamp.as_ref().map_or(Timestamp::MIN, |time| time.0);
        let node = node::target_node(pod).unwrap_or_default();
        let delay_s_min = if coracle_device_rollout::is_deferred(pod) { DEFERRAL_S_MIN } else { 0 };
        let at = object::after(created_at, self.delays_s.get(node).copied().unwrap_or(0).max(delay_s_min));
        if at > self.now {
            plan.requeue(at);
            return;
        }
        let (severity, reason, state, verb) = match object::phase(pod) {
            "Failed" => (Severity::Warning, "FailedDaemonPod", "failed", "kill"),
            _ => (Severity::Normal, "SucceededDaemonPod", "succeeded", "delete"),
        };
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        let name = object::name(&pod.metadata);
        let message =
            format!("Found {state} daemon pod {namespace}/{name} on node {node}, will try to {verb} it");
        plan.event(object::reference(self.set), severity, reason, message);
        changes.delete.push(pod);
    }

    fn writes(&self, changes: &PodChanges<'a>) -> Vec<Write> {
        let events = |succeeded: (&'static str, &'static str), failed: (&'static str, &'static str)| {
            OutcomeEvents { regarding: object::reference(self.set), succeeded, failed }
        };
        let deleted = events(("SuccessfulDelete", "Deleted pod: "), ("FailedDelete", "Error deleting: "));
        let created = events(("SuccessfulCreate", "Created pod: "), ("FailedCreate", "Error creating: "));
        let deletions = changes.delete.iter().map(|pod| Write::delete(*pod).with_events(deleted.clone()));
        let creations = changes
            .create
            .iter()
            .map(|(node, new)| Write::create(&self.pod(node, *new)).with_events(created.clone()));
        deletions.chain(creations).take(BURST_PODS_MAX).collect()
    }

    fn pod(&self, node: &Node, new: NewPod<'a>) -> Pod {
        let fallback = self.fallback.as_ref().filter(|_| matches!(new, NewPod::Fallback));
        let (template, hash) = fallback.map_or((&self.spec.template, self.hash), |revision| {
            (&revision.template, revision.hash.as_str())
        });
        let owner = object::controller_reference(self.set);
        let mut pod = plan::pod_from(template, &self.set.metadata, owner);
        let labels = pod.metadata.labels.get_or_insert_default();
        labels.insert(REVISION_LABEL.to_owned(), hash.to_owned());
        let annotations = self.set.metadata.annotations.as_ref().filter(|_| fallback.is_none());
        if let Some(generation) = annotations.and_then(|all| all.get(GENERATION_ANNOTATION)) {
            labels.insert(GENERATION_LABEL.to_owned(), generation.clone());
        }
        let mut spec = node::daemon_spec(template);
        node::pin_to_node(&mut spec, object::name(&node.metadata));
        pod.spec = Some(spec);
        if let NewPod::Replacement(old) = new {
            self.mark_replacement(&mut pod, old, node);
        }
        pod
    }

    fn is_available(&self, pod: &Pod, plan: &mut Plan) -> bool {
        match object::available_at(pod, self.spec.min_ready_seconds.unwrap_or(0)) {
            Some(at) if at <= self.now => true,
            Some(at) => {
                plan.requeue(at);
                false
            }
            None => false,
        }
    }

    fn is_updated(&self, pod: &Pod) -> bool {
        hash_of(pod) == Some(self.hash)
    }
}

impl<'a> NodePods<'a> {
    /// Pods that are neither finished nor terminating.
    fn active(&self) -> impl Iterator<Item = &'a Pod> {
        self.pods.iter().copied().filter(|pod| object::is_active(pod))
    }

    fn is_terminating(&self) -> bool {
        self.pods.iter().all(|pod| object::is_deleting(&pod.metadata))
    }
}

impl PodChanges<'_> {
    fn is_empty(&self) -> bool {
        self.create.is_empty() && self.delete.is_empty()
    }
}

fn hash_of(pod: &Pod) -> Option<&str> {
    pod.metadata.labels.as_ref()?.get(REVISION_LABEL).map(String::as_str)
}
