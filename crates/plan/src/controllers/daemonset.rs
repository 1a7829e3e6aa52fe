//! DaemonSet: one pod on each node that its template fits.
//!
//! A node fits by name, selector, required affinity and taints; daemons tolerate what a node in
//! trouble is tainted with. Each pod names its node by affinity, and the scheduler binds it. A pod
//! stays on a node that no longer takes new ones, unless an untolerated `NoExecute` taint says
//! otherwise. A new template is brought out within `maxUnavailable`, each pod ended before its
//! successor is made, or within `maxSurge`, the other way round; `OnDelete` leaves it to the user.

mod node;
mod rollout;
mod status;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{ControllerRevision, DaemonSet, DaemonSetSpec};
use k8s_openapi::api::core::v1::{Node, Pod, PodSpec};

use super::history::{self, History, Subject};
use super::replicaset;
use crate::action::{Action, OutcomeEvents, Plan, Severity, Write};
use crate::object;
use node::Fit;

/// The hash of the revision that a pod was made from.
pub const REVISION_LABEL: &str = "controller-revision-hash";
/// Pods created or deleted by one plan at most (kube-controller-manager's burst).
const BURST_PODS_MAX: usize = 250;
/// How old a failed pod has to be before another takes its place, in seconds, so that pods that
/// fail at once are not made all the time.
const FAILED_PAUSE_S: i64 = 10;

/// What a DaemonSet's decision depends on.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    /// The DaemonSet.
    pub set: Arc<DaemonSet>,
    /// Every node.
    pub nodes: Vec<Arc<Node>>,
    /// Its namespace's pods that it manages or that nobody does; others are ignored.
    pub pods: Vec<Arc<Pod>>,
    /// The ControllerRevisions of the namespace.
    pub revisions: Vec<Arc<ControllerRevision>>,
}

/// A node and the set's pods there.
struct NodePods<'a> {
    node: &'a Node,
    fit: Fit,
    pods: Vec<&'a Pod>,
}

/// What is to happen now.
#[derive(Default)]
struct PodChanges<'a> {
    /// Nodes that get a pod.
    create: Vec<&'a Node>,
    /// Pods that go.
    delete: Vec<&'a Pod>,
}

/// What all decisions of one plan look at.
struct Cx<'a> {
    set: &'a DaemonSet,
    spec: &'a DaemonSetSpec,
    /// Of the present template's revision.
    hash: &'a str,
    now: Timestamp,
}

/// Decides; see the module.
#[must_use]
pub fn plan(snapshot: &Snapshot, now: Timestamp) -> Plan {
    let set = &*snapshot.set;
    let mut plan = Plan::default();
    let Some(spec) = set.spec.as_ref().filter(|_| !object::is_deleting(&set.metadata)) else { return plan };
    if object::is_empty_selector(&spec.selector) {
        let message = "This daemon set is selecting all pods. A non-empty selector is required.";
        plan.event(object::reference(set), Severity::Warning, "SelectingAll", message);
        return plan;
    }
    let may_adopt = |pod: &Pod| !object::is_finished(pod) && node::of(pod).is_some();
    let pods = object::claim_pods(set, &spec.selector, &snapshot.pods, may_adopt, &[], &mut plan);
    let status = set.status.clone().unwrap_or_default();
    let subject = Subject {
        owner: set,
        selector: &spec.selector,
        template: &spec.template,
        hash_label: REVISION_LABEL,
        collisions: status.collision_count.unwrap_or(0),
    };
    let history = History::ensure_revision(&subject, &snapshot.revisions, &mut plan);
    let cx = Cx { set, spec, hash: history::hash_of(&history.update), now };
    let daemon = cx.daemon();
    let (places, homeless) = places(&snapshot.nodes, &pods, &daemon);

    let mut work = cx.manage(&places, &mut plan);
    if work.is_empty() {
        work = cx.roll(&places, &mut plan);
    }
    let next = status::of(&cx, &places, history.collisions, &mut plan);
    let quiet = work.is_empty() || status.observed_generation != next.observed_generation;
    if quiet && set.status.as_ref() != Some(&next) {
        let mut changed = DaemonSet::clone(set);
        changed.status = Some(next);
        plan.write(Write::update_status(&changed));
    }
    if work.is_empty() {
        let in_use: BTreeSet<&str> = pods.iter().filter_map(|pod| hash_of(pod)).collect();
        history.prune(&in_use, spec.revision_history_limit, &mut plan);
    }
    let mut writes = cx.writes(&work, &daemon);
    // Nobody is left there to end them and say so.
    writes.extend(homeless.into_iter().map(|pod| {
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

/// The pods by node, the oldest first, and those whose node is no more.
fn places<'a>(
    nodes: &'a [Arc<Node>],
    pods: &[&'a Pod],
    daemon: &PodSpec,
) -> (Vec<NodePods<'a>>, Vec<&'a Pod>) {
    let mut by_node: BTreeMap<&str, Vec<&Pod>> = BTreeMap::new();
    for pod in pods {
        by_node.entry(node::of(pod).unwrap_or_default()).or_default().push(pod);
    }
    let places = nodes.iter().map(|node| {
        let mut pods = by_node.remove(object::name(&node.metadata)).unwrap_or_default();
        pods.sort_by_key(|pod| {
            (pod.metadata.creation_timestamp.as_ref().map(|time| time.0), pod.metadata.name.clone())
        });
        NodePods { node, fit: node::fit(daemon, node), pods }
    });
    (places.collect(), by_node.into_values().flatten().collect())
}

impl<'a> Cx<'a> {
    /// What the set's pods are made from, but for their node.
    fn daemon(&self) -> PodSpec {
        let mut spec = self.spec.template.spec.clone().unwrap_or_default();
        node::tolerate_trouble(&mut spec);
        spec
    }

    /// One pod where there is to be one, none elsewhere.
    fn manage(&self, places: &[NodePods<'a>], plan: &mut Plan) -> PodChanges<'a> {
        let mut work = PodChanges::default();
        for place in places {
            if !place.fit.may_stay {
                work.delete.extend(place.pods.iter().filter(|pod| !object::is_deleting(&pod.metadata)));
                continue;
            }
            if place.pods.is_empty() {
                work.create.extend(place.fit.takes.then_some(place.node));
                continue;
            }
            for pod in place.pods.iter().copied().filter(|pod| object::is_finished(pod)) {
                self.replace_finished(pod, &mut work, plan);
            }
            let running: Vec<&Pod> = place.running().collect();
            work.delete.extend(self.surplus(&running, plan));
        }
        work
    }

    fn replace_finished(&self, pod: &'a Pod, work: &mut PodChanges<'a>, plan: &mut Plan) {
        if object::is_deleting(&pod.metadata) {
            return;
        }
        let made = pod.metadata.creation_timestamp.as_ref().map_or(Timestamp::MIN, |time| time.0);
        let at = object::after(made, FAILED_PAUSE_S);
        if at > self.now {
            plan.requeue(at);
            return;
        }
        let (reason, word) = match object::phase(pod) {
            "Failed" => ("FailedDaemonPod", "failed"),
            _ => ("SucceededDaemonPod", "succeeded"),
        };
        let node = node::of(pod).unwrap_or_default();
        let message = format!("Found {word} daemon pod {} on node {node}", object::name(&pod.metadata));
        plan.event(object::reference(self.set), Severity::Warning, reason, message);
        work.delete.push(pod);
    }

    fn writes(&self, work: &PodChanges<'a>, daemon: &PodSpec) -> Vec<Write> {
        let told = |done: (&'static str, &'static str), failed: (&'static str, &'static str)| OutcomeEvents {
            regarding: object::reference(self.set),
            done,
            failed,
        };
        let deleted = told(("SuccessfulDelete", "Deleted pod: "), ("FailedDelete", "Error deleting: "));
        let created = told(("SuccessfulCreate", "Created pod: "), ("FailedCreate", "Error creating: "));
        let deletions = work.delete.iter().map(|pod| Write::delete(*pod).with_events(deleted.clone()));
        let creations = work
            .create
            .iter()
            .map(|node| Write::create(&self.pod(daemon, node)).with_events(created.clone()));
        deletions.chain(creations).take(BURST_PODS_MAX).collect()
    }

    fn pod(&self, daemon: &PodSpec, node: &Node) -> Pod {
        let owner = object::controller_reference(self.set);
        let mut pod = replicaset::pod_from(&self.spec.template, &self.set.metadata, owner);
        let labels = pod.metadata.labels.get_or_insert_default();
        labels.insert(REVISION_LABEL.to_owned(), self.hash.to_owned());
        let mut spec = daemon.clone();
        node::pin_to_node(&mut spec, object::name(&node.metadata));
        pod.spec = Some(spec);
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
    /// Pods that neither have ended nor are to.
    fn running(&self) -> impl Iterator<Item = &'a Pod> {
        self.pods.iter().copied().filter(|pod| object::is_active(pod))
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
