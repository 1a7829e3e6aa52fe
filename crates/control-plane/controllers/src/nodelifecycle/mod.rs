//! Node lifecycle: watches nodes, their Leases and their pods.
//!
//! A Lease renewal only records a timestamp from this process's clock, which the plan checks when the node's
//! grace period would end. So a healthy node costs one plan per grace period. Shortly after readiness
//! changes, a special key triggers a review of all zones.

pub(crate) mod metrics;
pub(crate) mod plan;

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, OnceLock};

use coracle_client::driver::{Controller, Driver, Queue, SnapshotError};
use coracle_client::{Delta, Informer, Informers, ObjectKey};
use coracle_objects::action::Plan;
use coracle_objects::autonomy::is_node_away;
use coracle_objects::pod::node_name;
use coracle_util::clock::Clock;
use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Node, Pod, Taint};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use parking_lot::Mutex;

use self::plan::zones::{DisruptionChange, REVIEW_AFTER};
use self::plan::{EvictionPermit, Snapshot, Zones};

pub(crate) const NAME: &str = "node-lifecycle-controller";

/// Namespace of the node Leases, each named after its node.
const LEASE_NAMESPACE: &str = "kube-node-lease";
/// The index of pods by node.
pub(crate) const BY_NODE: &str = "node";

/// The controller's state for one node.
struct NodeRecord {
    /// Whether the node has been reconciled before.
    is_reconciled: bool,
    heartbeat_at: Timestamp,
    /// The `NoExecute` taints it has, and since when.
    taints: Vec<(String, Option<String>)>,
    tainted_at: Timestamp,
    /// The node's last state, once it is deleted.
    deleted: Option<Arc<Node>>,
}

impl NodeRecord {
    fn new(now: Timestamp) -> Self {
        NodeRecord {
            is_reconciled: false,
            heartbeat_at: now,
            taints: Vec::new(),
            tainted_at: now,
            deleted: None,
        }
    }
}

/// Maps a node's name and last heartbeat to what that heartbeat would be had the clock not jumped.
pub type LastHeartbeat = Arc<dyn Fn(&str, Timestamp) -> Timestamp + Send + Sync>;

type NodeRecords = Arc<Mutex<HashMap<String, NodeRecord>>>;
/// Zone state, shared with the metrics endpoint.
pub(crate) type SharedZones = Arc<Mutex<Zones>>;

pub(crate) struct NodeLifecycle {
    nodes: Informer<Node>,
    pods: Informer<Pod>,
    records: NodeRecords,
    zones: SharedZones,
    clock: Clock,
    last_heartbeat: Option<LastHeartbeat>,
    /// The driver's queue, to enqueue nodes after a zone review.
    queue: Arc<OnceLock<Queue<ObjectKey>>>,
}

/// The key that triggers a zone review; no node has an empty name.
fn zone_review_key() -> ObjectKey {
    ObjectKey::new("", "")
}

pub(crate) fn driver(
    client: &kube::Client,
    informers: &Informers,
    zones: SharedZones,
    (clock, last_heartbeat): (Clock, Option<LastHeartbeat>),
) -> Driver<NodeLifecycle> {
    let nodes = informers.get::<Node>();
    let leases = informers.get::<Lease>();
    let pods = informers.get::<Pod>();
    pods.add_index(BY_NODE, |pod| node_name(pod).map(str::to_owned).into_iter().collect());
    let records = NodeRecords::default();
    let queue = Arc::new(OnceLock::new());
    let controller = NodeLifecycle {
        nodes: nodes.clone(),
        pods: pods.clone(),
        records: Arc::clone(&records),
        zones,
        clock: clock.clone(),
        last_heartbeat,
        queue: Arc::clone(&queue),
    };
    let by_lease = Arc::clone(&records);
    let by_status = records;
    let known = nodes.clone();
    let lease_clock = clock.clone();
    let driver = Driver::new(client.clone(), controller);
    queue.get_or_init(|| driver.queue());
    driver
        .watch(&leases, move |change, _queue| {
            let meta = &change.object().metadata;
            let renews = !matches!(change, Delta::Deleted(_));
            if let (true, Some(LEASE_NAMESPACE), Some(name)) = (renews, meta.namespace.as_deref(), &meta.name)
            {
                record_heartbeat(&by_lease, name, lease_clock.now());
            }
        })
        .watch(&nodes, move |change, queue| {
            let node = change.object();
            let name = node.metadata.name.clone().unwrap_or_default();
            match change {
                Delta::Added(_) => {
                    forget_deleted(&by_status, &name);
                    record_heartbeat(&by_status, &name, clock.now());
                }
                Delta::Updated { old, new } if heartbeat(old) != heartbeat(new) => {
                    record_heartbeat(&by_status, &name, clock.now());
                }
                Delta::Updated { .. } => {}
                Delta::Deleted(_) => {
                    if let Some(known) = by_status.lock().get_mut(&name) {
                        known.deleted = Some(Arc::clone(node));
                    }
                }
            }
            queue.add(ObjectKey::of(&**node));
            if !matches!(change, Delta::Updated { old, new } if zone_inputs(old) == zone_inputs(new)) {
                queue.add_after(zone_review_key(), REVIEW_AFTER.unsigned_abs());
            }
        })
        .watch(&pods, move |change, queue| {
            if matches!(change, Delta::Deleted(_)) {
                return;
            }
            let node = node_name(change.object()).and_then(|name| known.get(None, name));
            if let Some(node) = node.filter(|node| !no_execute(node).is_empty() || is_node_away(node)) {
                queue.add(ObjectKey::of(&*node));
            }
        })
}

/// Removes the record of a deleted node, whose name a new node has taken.
fn forget_deleted(records: &NodeRecords, name: &str) {
    let mut records = records.lock();
    if records.get(name).is_some_and(|known| known.deleted.is_some()) {
        records.remove(name);
    }
}

/// Records a heartbeat of the node at `now`.
fn record_heartbeat(records: &NodeRecords, name: &str, now: Timestamp) {
    let mut records = records.lock();
    records.entry(name.to_owned()).or_insert_with(|| NodeRecord::new(now)).heartbeat_at = now;
}

/// The Ready condition's `lastHeartbeatTime`, which this controller's own writes do not change.
fn heartbeat(node: &Node) -> Option<&Time> {
    let conditions = node.status.as_ref()?.conditions.as_ref()?;
    let ready = conditions.iter().find(|condition| condition.type_ == "Ready")?;
    ready.last_heartbeat_time.as_ref()
}

/// The node fields that a zone review depends on: readiness and labels.
fn zone_inputs(node: &Node) -> (Option<&str>, Option<&BTreeMap<String, String>>) {
    let conditions = node.status.as_ref().and_then(|status| status.conditions.as_ref());
    let ready = conditions.into_iter().flatten().find(|condition| condition.type_ == "Ready");
    (ready.map(|ready| ready.status.as_str()), node.metadata.labels.as_ref())
}

fn no_execute(node: &Node) -> Vec<&Taint> {
    let taints = node.spec.as_ref().and_then(|spec| spec.taints.as_ref());
    taints.into_iter().flatten().filter(|taint| taint.effect == "NoExecute").collect()
}

impl NodeLifecycle {
    /// The final snapshot of a deleted node; removes its record.
    fn take_deleted(&self, name: &str) -> Option<Snapshot> {
        let mut records = self.records.lock();
        let node = records.get(name)?.deleted.clone()?;
        let NodeRecord { heartbeat_at, tainted_at, .. } = records.remove(name)?;
        let permit = EvictionPermit::Granted;
        Some(Snapshot {
            node,
            is_new: false,
            is_deleted: true,
            heartbeat_at,
            tainted_at,
            permit,
            pods: Vec::new(),
        })
    }

    /// Reviews all zones and enqueues the nodes waiting for the result.
    fn review_zones(&self) {
        let now = self.clock.now();
        let mut zones = self.zones.lock();
        match zones.update_eviction_rates(&self.nodes.list(), now) {
            DisruptionChange::Steady => {}
            DisruptionChange::Stopped => tracing::warn!("no nodes are ready, pausing evictions"),
            DisruptionChange::Resumed => {
                tracing::info!("nodes are ready again, resuming evictions");
                self.records.lock().values_mut().for_each(|known| known.heartbeat_at = now);
            }
        }
        let Some(queue) = self.queue.get() else { return };
        zones.nodes_awaiting_permit().for_each(|name| queue.add(ObjectKey::new("", name)));
    }
}

impl Controller for NodeLifecycle {
    type Key = ObjectKey;
    type Snapshot = Snapshot;

    fn name(&self) -> &'static str {
        NAME
    }

    fn queue_name(&self) -> &'static str {
        "node_lifecycle_controller"
    }

    fn event_source(&self) -> &'static str {
        "node-controller"
    }

    async fn snapshot(&self, key: &ObjectKey) -> Result<Option<Snapshot>, SnapshotError> {
        if *key == zone_review_key() {
            self.review_zones();
            return Ok(None);
        }
        let Some(node) = self.nodes.get_key(key) else { return Ok(self.take_deleted(&key.name)) };
        let now = self.clock.now();
        let taints: Vec<(String, Option<String>)> =
            no_execute(&node).into_iter().map(|taint| (taint.key.clone(), taint.value.clone())).collect();
        let mut records = self.records.lock();
        let known = records.entry(key.name.clone()).or_insert_with(|| NodeRecord::new(now));
        if known.taints != taints {
            known.taints = taints;
            known.tainted_at = now;
        }
        // If the clock was set back, a dead node would otherwise stay Ready until it catches up.
        known.heartbeat_at = known.heartbeat_at.min(now);
        known.tainted_at = known.tainted_at.min(now);
        let is_new = !std::mem::replace(&mut known.is_reconciled, true);
        let heartbeat_at = known.heartbeat_at;
        let tainted_at = known.tainted_at;
        drop(records);
        let heartbeat_at = self
            .last_heartbeat
            .as_ref()
            .map_or(heartbeat_at, |last_heartbeat| last_heartbeat(&key.name, heartbeat_at));
        let permit = self.zones.lock().request_permit(&node, now);
        let pods = self.pods.by_index(BY_NODE, &key.name);
        Ok(Some(Snapshot { node, is_new, is_deleted: false, heartbeat_at, tainted_at, permit, pods }))
    }

    fn plan(&self, snapshot: &Snapshot, now: Timestamp) -> Plan {
        plan::plan(snapshot, now)
    }
}
