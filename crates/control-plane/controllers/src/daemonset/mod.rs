//! DaemonSet: watches DaemonSets, their pods and revisions, and nodes.

mod backoff;
pub(crate) mod plan;

use std::sync::Arc;

use coracle_client::driver::{Controller, Driver, SnapshotError};
use coracle_client::{Delta, Informer, Informers, ObjectKey};
use coracle_objects::action::Plan;
use coracle_objects::autonomy::is_node_away;
use coracle_objects::device::NAMESPACES;
use coracle_objects::object;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{ControllerRevision, DaemonSet};
use k8s_openapi::api::core::v1::{Node, Pod};

use self::backoff::Backoffs;
use self::plan::Snapshot;
use crate::{batching, owners};

pub(crate) const NAME: &str = "daemonset-controller";

pub(crate) struct DaemonSets {
    sets: Informer<DaemonSet>,
    nodes: Informer<Node>,
    pods: Informer<Pod>,
    revisions: Informer<ControllerRevision>,
    backoffs: Arc<Backoffs>,
}

pub(crate) fn driver(client: &kube::Client, informers: &Informers) -> Driver<DaemonSets> {
    let sets = informers.get::<DaemonSet>();
    let nodes = informers.get::<Node>();
    let pods = informers.get::<Pod>();
    let revisions = informers.get::<ControllerRevision>();
    owners::index_by_controller(&pods);
    let backoffs = Arc::new(Backoffs::default());
    let controller = DaemonSets {
        sets: sets.clone(),
        nodes: nodes.clone(),
        pods: pods.clone(),
        revisions: revisions.clone(),
        backoffs: Arc::clone(&backoffs),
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
            if let Delta::Updated { old, new } = change
                && object::is_active(old)
                && object::is_finished(new)
                && !object::is_deleting(&new.metadata)
            {
                backoffs.record(new);
            }
            owners::enqueue_controllers_batched(change, "DaemonSet", &siblings, queue);
            owners::enqueue_adopters(change, &known, queue, |set| Some(&set.spec.selector));
        })
        .watch(&nodes, move |change, queue| {
            if !affects_placement(change) {
                return;
            }
            for set in all.list() {
                let reacts = match change {
                    Delta::Updated { old, new } => plan::reacts_to(&set, old, new),
                    _ => plan::may_run_on(&set, change.object()),
                };
                if reacts {
                    queue.add(ObjectKey::of(&*set));
                }
            }
        })
}

/// Whether a node change can affect pod placement; heartbeats cannot.
fn affects_placement(change: &Delta<Node>) -> bool {
    let Delta::Updated { old, new } = change else { return true };
    let taints = |node: &Node| node.spec.as_ref().and_then(|spec| spec.taints.clone());
    old.metadata.labels != new.metadata.labels
        || object::annotation(&old.metadata, NAMESPACES) != object::annotation(&new.metadata, NAMESPACES)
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
        let Some(set) = self.sets.get_key(key) else {
            self.backoffs.forget(key);
            return Ok(None);
        };
        let pods = owners::controlled_or_orphaned(&self.pods, object::uid(&set.metadata), &key.namespace);
        let revisions = self.revisions.list_in(&key.namespace);
        Ok(Some(Snapshot {
            set,
            nodes: self.nodes.list(),
            pods,
            revisions,
            delays_s: self.backoffs.delays(key),
        }))
    }

    fn plan(&self, snapshot: &Snapshot, now: Timestamp) -> Plan {
        plan::plan(snapshot, now)
    }
}
