//! DaemonSet: watches DaemonSets, their pods and revisions, and nodes.

pub(crate) mod plan;

use coracle_client::driver::{Controller, Driver, SnapshotError};
use coracle_client::{Delta, Informer, Informers, ObjectKey};
use coracle_objects::action::Plan;
use coracle_objects::autonomy::is_node_away;
use coracle_objects::object;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{ControllerRevision, DaemonSet};
use k8s_openapi::api::core::v1::{Node, Pod};

use self::plan::Snapshot;
use crate::{batching, owners};

pub(crate) const NAME: &str = "daemonset-controller";

pub(crate) struct DaemonSets {
    sets: Informer<DaemonSet>,
    nodes: Informer<Node>,
    pods: Informer<Pod>,
    revisions: Informer<ControllerRevision>,
}

pub(crate) fn driver(client: &kube::Client, informers: &Informers) -> Driver<DaemonSets> {
    let sets = informers.get::<DaemonSet>();
    let nodes = informers.get::<Node>();
    let pods = informers.get::<Pod>();
    let revisions = informers.get::<ControllerRevision>();
    owners::index_by_controller(&pods);
    let controller = DaemonSets {
        sets: sets.clone(),
        nodes: nodes.clone(),
        pods: pods.clone(),
        revisions: revisions.clone(),
    };
    let known = sets.clone();
    let all = sets.clone();
    let pods_of_set = pods.clone();
    let siblings = pods.clone();
    Driver::new(client.clone(), controller)
        .watch(&sets, move |change, queue| {
            let count = owners::count_controlled_by(&pods_of_set, object::uid(&change.object().metadata));
            batching::enqueue_changed(change, queue, count);
        })
        .watch(&revisions, |change, queue| owners::enqueue_controllers(change, "DaemonSet", queue))
        .watch(&pods, move |change, queue| {
            owners::enqueue_controllers_batched(change, "DaemonSet", &siblings, queue);
            owners::enqueue_adopters(change, &known, queue, |set| Some(&set.spec.selector));
        })
        .watch(&nodes, move |change, queue| {
            if affects_placement(change) {
                all.list().iter().for_each(|set| queue.add(ObjectKey::of(&**set)));
            }
        })
}

/// Whether a node change can affect pod placement; heartbeats cannot.
fn affects_placement(change: &Delta<Node>) -> bool {
    let Delta::Updated { old, new } = change else { return true };
    let taints = |node: &Node| node.spec.as_ref().and_then(|spec| spec.taints.clone());
    old.metadata.labels != new.metadata.labels
        || taints(old) != taints(new)
        || is_node_away(old) != is_node_away(new)
}

impl Controller for DaemonSets {
    type Key = ObjectKey;
    type Snapshot = Snapshot;

    fn name(&self) -> &'static str {
        NAME
    }

    fn queue_name(&self) -> &'static str {
        "daemonset"
    }

    async fn snapshot(&self, key: &ObjectKey) -> Result<Option<Snapshot>, SnapshotError> {
        let Some(set) = self.sets.get_key(key) else { return Ok(None) };
        let pods = owners::controlled_or_orphaned(&self.pods, object::uid(&set.metadata), &key.namespace);
        let revisions = self.revisions.list_in(&key.namespace);
        Ok(Some(Snapshot { set, nodes: self.nodes.list(), pods, revisions }))
    }

    fn plan(&self, snapshot: &Snapshot, now: Timestamp) -> Plan {
        plan::plan(snapshot, now)
    }
}
