//! Pod garbage collection: watches for deleted or out-of-service nodes, and the pods bound to them.

pub(crate) mod plan;

use std::collections::HashMap;
use std::sync::Arc;

use coracle_client::driver::{Controller, Driver, SnapshotError};
use coracle_client::{Api, Delta, Informer, Informers, ObjectKey};
use coracle_objects::action::Plan;
use coracle_objects::pod::node_name;
use coracle_util::clock::Clock;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Pod};
use parking_lot::Mutex;

use self::plan::Snapshot;
use crate::nodelifecycle::BY_NODE;

pub(crate) const NAME: &str = "pod-garbage-collector";

pub(crate) struct PodGc {
    nodes: Informer<Node>,
    pods: Informer<Pod>,
    client: kube::Client,
    clock: Clock,
    /// When each node that still has pods was first found missing.
    missing: Mutex<HashMap<String, Timestamp>>,
}

pub(crate) fn driver(client: &kube::Client, informers: &Informers, clock: Clock) -> Driver<PodGc> {
    let nodes = informers.get::<Node>();
    let pods = informers.get::<Pod>();
    pods.add_index(BY_NODE, |pod| node_name(pod).map(str::to_owned).into_iter().collect());
    let controller = PodGc {
        nodes: nodes.clone(),
        pods: pods.clone(),
        client: client.clone(),
        clock,
        missing: Mutex::default(),
    };
    let known = nodes.clone();
    Driver::new(client.clone(), controller)
        .watch(&nodes, |change, queue| {
            let node = change.object();
            if matches!(change, Delta::Deleted(_)) || plan::is_out_of_service(node) {
                queue.add(ObjectKey::of(&**node));
            }
        })
        .watch(&pods, move |change, queue| {
            let Some(name) = node_name(change.object()) else { return };
            // Deleted pods too: after the last one, the node's entry is dropped.
            if known.get(None, name).is_none_or(|node| plan::is_out_of_service(&node)) {
                queue.add(ObjectKey::new("", name));
            }
        })
}

impl Controller for PodGc {
    type Key = ObjectKey;
    type Snapshot = Snapshot;

    fn name(&self) -> &'static str {
        NAME
    }

    fn queue_name(&self) -> &'static str {
        "orphaned_pods_nodes"
    }

    async fn snapshot(&self, key: &ObjectKey) -> Result<Option<Snapshot>, SnapshotError> {
        let node = match self.nodes.get_key(key) {
            Some(node) => Some(node),
            // Confirm with a live read: the informer may lag, and deleting pods is irreversible.
            None => {
                let found = Api::<Node>::all(self.client.clone()).get_opt(&key.name).await;
                let found = found.map_err(|error| SnapshotError::read(format!("node {key}"), error))?;
                found.map(Arc::new)
            }
        };
        let pods = self.pods.by_index(BY_NODE, &key.name);
        let now = self.clock.now();
        let missing_since = if node.is_none() && !pods.is_empty() {
            *self.missing.lock().entry(key.name.clone()).or_insert(now)
        } else {
            self.missing.lock().remove(&key.name);
            now
        };
        Ok(Some(Snapshot { node, missing_since, pods }))
    }

    fn plan(&self, snapshot: &Snapshot, now: Timestamp) -> Plan {
        plan::plan(snapshot, now)
    }
}
