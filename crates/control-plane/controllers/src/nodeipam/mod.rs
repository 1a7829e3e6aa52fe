//! Node IPAM: watches nodes. One key and one worker cover all of them, so that no CIDR is allocated twice.

pub(crate) mod plan;

use coracle_client::driver::{Controller, Driver, SnapshotError};
use coracle_client::{Delta, Informer, Informers, ObjectKey};
use coracle_objects::action::Plan;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;

use self::plan::{Range, Snapshot};

pub(crate) const NAME: &str = "node-ipam-controller";

pub(crate) struct NodeIpam {
    nodes: Informer<Node>,
    range: Range,
}

pub(crate) fn driver(client: &kube::Client, informers: &Informers, range: Range) -> Driver<NodeIpam> {
    let nodes = informers.get::<Node>();
    let controller = NodeIpam { nodes: nodes.clone(), range };
    Driver::new(client.clone(), controller).workers(1).watch(&nodes, |change, queue| {
        // A deletion frees a CIDR that another node may be waiting for.
        let deleted = matches!(change, Delta::Deleted(_));
        if deleted || plan::pod_cidrs(change.object()).is_empty() {
            queue.add(ObjectKey::new("", "all nodes"));
        }
    })
}

impl Controller for NodeIpam {
    type Key = ObjectKey;
    type Snapshot = Snapshot;

    fn name(&self) -> &'static str {
        NAME
    }

    fn queue_name(&self) -> &'static str {
        "cidrallocator_node"
    }

    fn event_source(&self) -> &'static str {
        "cidrAllocator"
    }

    async fn snapshot(&self, _key: &ObjectKey) -> Result<Option<Snapshot>, SnapshotError> {
        Ok(Some(Snapshot { nodes: self.nodes.list(), range: self.range }))
    }

    fn plan(&self, snapshot: &Snapshot, now: Timestamp) -> Plan {
        plan::plan(snapshot, now)
    }
}
