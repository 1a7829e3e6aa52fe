//! Node lifecycle: watches nodes, their Leases and their pods.
//!
//! A renewed Lease is only noted, with the time by this process' clock; the plan looks at the
//! note when a node's grace would end. So a healthy node costs one plan per grace period. Soon after nodes become
//! ready or cease to be, one key of its own has all zones reviewed.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, OnceLock};

use coracle_client::driver::{Controller, Driver, Queue, SnapshotError};
use coracle_client::{Change, Informer, Informers, ObjectKey};
use coracle_clock::Clock;
use coracle_plan::action::Plan;
use coracle_plan::autonomy::is_node_away;
use coracle_plan::controllers::nodelifecycle::zones::{Outcome, REVIEW_AFTER};
use coracle_plan::controllers::nodelifecycle::{self, Admission, Snapshot, Zones};
use coracle_plan::scheduler::pod_info::node_name;
use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Node, Pod, Taint};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use parking_lot::Mutex;

/// Where kubelets keep their Leases, one per node and of its name.
const LEASES: &str = "kube-node-lease";
/// The index of pods by node.
pub(crate) const BY_NODE: &str = "node";

/// What is remembered of a node.
struct NodeRecord {
    /// Whether a plan was made for it already.
    is_met: bool,
    heard_at: Timestamp,
    /// The `NoExecute` taints it has, and since when.
    taints: Vec<(String, Option<String>)>,
    tainted_at: Timestamp,
    /// The node as it was last, if it is no more.
    gone: Option<Arc<Node>>,
}

impl NodeRecord {
    fn new(now: Timestamp) -> Self {
        NodeRecord { is_met: false, heard_at: now, taints: Vec::new(), tainted_at: now, gone: None }
    }
}

/// From the name of a node and when it was last heard of, when it would have been had the clock not jumped.
pub type LastHeartbeat = Arc<dyn Fn(&str, Timestamp) -> Timestamp + Send + Sync>;

type Memory = Arc<Mutex<HashMap<String, NodeRecord>>>;
/// The zones of the nodes; metrics show them.
pub(crate) type SharedZones = Arc<Mutex<Zones>>;

pub(crate) struct NodeLifecycle {
    nodes: Informer<Node>,
    pods: Informer<Pod>,
    memory: Memory,
    zones: SharedZones,
    clock: Clock,
    last_heartbeat: Option<LastHeartbeat>,
    /// The driver's queue, for nodes that a review concerns.
    queue: Arc<OnceLock<Queue<ObjectKey>>>,
}

/// The key of the review of zones: no node has this name.
fn review() -> ObjectKey {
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
    let memory = Memory::default();
    let queue = Arc::new(OnceLock::new());
    let controller = NodeLifecycle {
        nodes: nodes.clone(),
        pods: pods.clone(),
        memory: Arc::clone(&memory),
        zones,
        clock: clock.clone(),
        last_heartbeat,
        queue: Arc::clone(&queue),
    };
    let (by_lease, by_status, known) = (Arc::clone(&memory), memory, nodes.clone());
    let lease_clock = clock.clone();
    let driver = Driver::new(client.clone(), controller);
    queue.get_or_init(|| driver.queue());
    driver
        .watch(&leases, move |change, _queue| {
            let meta = &change.object().metadata;
            let renews = !matches!(change, Change::Deleted(_));
            if let (true, Some(LEASES), Some(name)) = (renews, meta.namespace.as_deref(), &meta.name) {
                note(&by_lease, name, lease_clock.now());
            }
        })
        .watch(&nodes, move |change, queue| {
            let node = change.object();
            let name = node.metadata.name.clone().unwrap_or_default();
            match change {
                Change::Added(_) => {
                    by_status.lock().retain(|other, known| *other != name || known.gone.is_none());
                    note(&by_status, &name, clock.now());
                }
                Change::Updated { old, new } if heartbeat(old) != heartbeat(new) => {
                    note(&by_status, &name, clock.now());
                }
                Change::Updated { .. } => {}
                Change::Deleted(_) => {
                    if let Some(known) = by_status.lock().get_mut(&name) {
                        known.gone = Some(Arc::clone(node));
                    }
                }
            }
            queue.add(ObjectKey::of(&**node));
            if !matches!(change, Change::Updated { old, new } if counts_as(old) == counts_as(new)) {
                queue.add_after(review(), REVIEW_AFTER.unsigned_abs());
            }
        })
        .watch(&pods, move |change, queue| {
            if matches!(change, Change::Deleted(_)) {
                return;
            }
            let node = node_name(change.object()).and_then(|name| known.get(None, name));
            if let Some(node) = node.filter(|node| !no_execute(node).is_empty() || is_node_away(node)) {
                queue.add(ObjectKey::of(&*node));
            }
        })
}

/// Remembers that a node was heard of just now.
fn note(memory: &Memory, name: &str, now: Timestamp) {
    let mut memory = memory.lock();
    memory.entry(name.to_owned()).or_insert_with(|| NodeRecord::new(now)).heard_at = now;
}

/// When the kubelet last vouched for the node; this controller's own writes leave it alone.
fn heartbeat(node: &Node) -> Option<&Time> {
    let conditions = node.status.as_ref()?.conditions.as_ref()?;
    let ready = conditions.iter().find(|condition| condition.type_ == "Ready")?;
    ready.last_heartbeat_time.as_ref()
}

/// What a review sees of a node: its readiness, and the labels that say where it is.
fn counts_as(node: &Node) -> (Option<&str>, Option<&BTreeMap<String, String>>) {
    let conditions = node.status.as_ref().and_then(|status| status.conditions.as_ref());
    let ready = conditions.into_iter().flatten().find(|condition| condition.type_ == "Ready");
    (ready.map(|ready| ready.status.as_str()), node.metadata.labels.as_ref())
}

fn no_execute(node: &Node) -> Vec<&Taint> {
    let taints = node.spec.as_ref().and_then(|spec| spec.taints.as_ref());
    taints.into_iter().flatten().filter(|taint| taint.effect == "NoExecute").collect()
}

impl NodeLifecycle {
    /// The last facts about a node that is no more, once.
    fn removed(&self, name: &str) -> Option<Snapshot> {
        let mut memory = self.memory.lock();
        let node = memory.get(name)?.gone.clone()?;
        let NodeRecord { heard_at, tainted_at, .. } = memory.remove(name)?;
        let admission = Admission::Granted;
        Some(Snapshot {
            node,
            is_new: false,
            is_gone: true,
            heard_at,
            tainted_at,
            admission,
            pods: Vec::new(),
        })
    }

    /// Reviews all zones, and has the nodes looked at that wait for it.
    fn review(&self) {
        let now = self.clock.now();
        let mut zones = self.zones.lock();
        match zones.review(&self.nodes.list(), now) {
            Outcome::Steady => {}
            Outcome::Stopped => tracing::warn!("no node is ready: evictions are stopped"),
            Outcome::Resumed => {
                tracing::info!("nodes are ready again: evictions resume");
                self.memory.lock().values_mut().for_each(|known| known.heard_at = now);
            }
        }
        let Some(queue) = self.queue.get() else { return };
        zones.waiting().for_each(|name| queue.add(ObjectKey::new("", name)));
    }
}

impl Controller for NodeLifecycle {
    type Key = ObjectKey;
    type Snapshot = Snapshot;

    fn name(&self) -> &'static str {
        "node-lifecycle-controller"
    }

    fn event_source(&self) -> &'static str {
        "node-controller"
    }

    async fn snapshot(&self, key: &ObjectKey) -> Result<Option<Snapshot>, SnapshotError> {
        if *key == review() {
            self.review();
            return Ok(None);
        }
        let Some(node) = self.nodes.get_key(key) else { return Ok(self.removed(&key.name)) };
        let now = self.clock.now();
        let taints: Vec<(String, Option<String>)> =
            no_execute(&node).into_iter().map(|taint| (taint.key.clone(), taint.value.clone())).collect();
        let mut memory = self.memory.lock();
        let known = memory.entry(key.name.clone()).or_insert_with(|| NodeRecord::new(now));
        if known.taints != taints {
            known.taints = taints;
            known.tainted_at = now;
        }
        let is_new = !std::mem::replace(&mut known.is_met, true);
        let (heard_at, tainted_at) = (known.heard_at, known.tainted_at);
        drop(memory);
        let heard_at = self
            .last_heartbeat
            .as_ref()
            .map_or(heard_at, |last_heartbeat| last_heartbeat(&key.name, heard_at));
        let admission = self.zones.lock().admit(&node, now);
        let pods = self.pods.by_index(BY_NODE, &key.name);
        Ok(Some(Snapshot { node, is_new, is_gone: false, heard_at, tainted_at, admission, pods }))
    }

    fn plan(&self, snapshot: &Snapshot, now: Timestamp) -> Plan {
        nodelifecycle::plan(snapshot, now)
    }
}
