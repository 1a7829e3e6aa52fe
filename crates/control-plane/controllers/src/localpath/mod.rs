//! The `local-path` StorageClass: watches for nodes that offer local volumes.

pub(crate) mod plan;

use coracle_client::driver::{Controller, Driver, SnapshotError};
use coracle_client::{Delta, Informer, Informers, ObjectKey};
use coracle_objects::action::Plan;
use coracle_objects::storage::local_path;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::storage::v1::StorageClass;

use self::plan::Snapshot;

pub(crate) const NAME: &str = "local-path-controller";

pub(crate) struct LocalPath {
    classes: Informer<StorageClass>,
}

pub(crate) fn driver(client: &kube::Client, informers: &Informers) -> Driver<LocalPath> {
    let classes = informers.get::<StorageClass>();
    let nodes = informers.get::<Node>();
    let controller = LocalPath { classes: classes.clone() };
    Driver::new(client.clone(), controller).workers(1).depends_on(&classes).watch(&nodes, |change, queue| {
        let offers = |node: &Node| local_path::directory(node).is_some();
        let is_relevant = match change {
            Delta::Added(node) => offers(node),
            Delta::Updated { old, new } => offers(new) && !offers(old),
            Delta::Deleted(_) => false,
        };
        if is_relevant {
            queue.add(ObjectKey::new("", local_path::CLASS));
        }
    })
}

impl Controller for LocalPath {
    type Key = ObjectKey;
    type Snapshot = Snapshot;

    fn name(&self) -> &'static str {
        NAME
    }

    async fn snapshot(&self, _key: &ObjectKey) -> Result<Option<Snapshot>, SnapshotError> {
        Ok(Some(Snapshot { classes: self.classes.list() }))
    }

    fn plan(&self, snapshot: &Snapshot, now: Timestamp) -> Plan {
        plan::plan(snapshot, now)
    }
}
