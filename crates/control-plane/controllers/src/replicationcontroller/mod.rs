//! ReplicationController: watches ReplicationControllers and pods.

pub(crate) mod plan;

use coracle_client::driver::{Controller, Driver, PlanOutcome, SnapshotError};
use coracle_client::{Informer, Informers, ObjectKey};
use coracle_objects::action::Plan;
use coracle_objects::object;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, ReplicationController};

use self::plan::Snapshot;
use crate::replicaset::Failures;
use crate::{namespace_pods, owners};

pub(crate) const NAME: &str = "replication-controller";

pub(crate) struct ReplicationControllers {
    controllers: Informer<ReplicationController>,
    pods: Informer<Pod>,
    failures: Failures,
}

pub(crate) fn driver(client: &kube::Client, informers: &Informers) -> Driver<ReplicationControllers> {
    let controllers = informers.get::<ReplicationController>();
    let pods = informers.get::<Pod>();
    owners::index_by_controller(&pods);
    namespace_pods::index(&pods);
    let known = controllers.clone();
    let controller = ReplicationControllers {
        controllers: controllers.clone(),
        pods: pods.clone(),
        failures: Failures::default(),
    };
    Driver::new(client.clone(), controller)
        .watch(&controllers, |change, queue| queue.add(ObjectKey::of(&**change.object())))
        .watch(&pods, move |change, queue| {
            owners::enqueue_controllers(change, "ReplicationController", queue);
            owners::enqueue_adopters_by(change, &known, queue, |controller, labels| {
                let selector = controller.spec.as_ref().and_then(|spec| spec.selector.as_ref());
                selector.is_some_and(|selector| object::has_labels(selector, labels))
            });
        })
}

impl Controller for ReplicationControllers {
    type Key = ObjectKey;
    type Snapshot = Snapshot;

    fn name(&self) -> &'static str {
        NAME
    }

    fn queue_name(&self) -> &'static str {
        "replicationmanager"
    }

    async fn snapshot(&self, key: &ObjectKey) -> Result<Option<Snapshot>, SnapshotError> {
        let Some(controller) = self.controllers.get_key(key) else {
            self.failures.forget(key);
            return Ok(None);
        };
        let pods =
            owners::controlled_or_orphaned(&self.pods, object::uid(&controller.metadata), &key.namespace);
        let namespace_pods = namespace_pods::count(&self.pods, &key.namespace);
        Ok(Some(Snapshot { controller, pods, namespace_pods, failure: self.failures.get(key) }))
    }

    fn plan(&self, snapshot: &Snapshot, now: Timestamp) -> Plan {
        plan::plan(snapshot, now)
    }

    fn on_outcome(&self, key: &ObjectKey, outcome: &PlanOutcome) {
        self.failures.record(key, "Pod", outcome);
    }
}
