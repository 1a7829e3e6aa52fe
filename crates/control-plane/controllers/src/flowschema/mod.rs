//! FlowSchemas: adding or deleting a priority level enqueues the schemas that reference it.

pub(crate) mod plan;

use coracle_client::driver::{Controller, Driver, SnapshotError};
use coracle_client::{Delta, Informer, Informers, ObjectKey};
use coracle_objects::action::Plan;
use coracle_objects::object;
use jiff::Timestamp;
use k8s_openapi::api::flowcontrol::v1::{FlowSchema, PriorityLevelConfiguration};

use self::plan::Snapshot;

pub(crate) const NAME: &str = "flowschema-controller";

pub(crate) struct FlowSchemas {
    schemas: Informer<FlowSchema>,
    levels: Informer<PriorityLevelConfiguration>,
}

pub(crate) fn driver(client: &kube::Client, informers: &Informers) -> Driver<FlowSchemas> {
    let schemas = informers.get::<FlowSchema>();
    let levels = informers.get::<PriorityLevelConfiguration>();
    let known = schemas.clone();
    let controller = FlowSchemas { schemas: schemas.clone(), levels: levels.clone() };
    Driver::new(client.clone(), controller)
        .watch(&schemas, |change, queue| queue.add(ObjectKey::of(&**change.object())))
        .watch(&levels, move |change, queue| {
            if matches!(change, Delta::Updated { .. }) {
                return;
            }
            let level = object::name(&change.object().metadata);
            let concerned =
                known.list().into_iter().filter(|schema| plan::priority_level_name(schema) == level);
            concerned.for_each(|schema| queue.add(ObjectKey::of(&*schema)));
        })
}

impl Controller for FlowSchemas {
    type Key = ObjectKey;
    type Snapshot = Snapshot;

    fn name(&self) -> &'static str {
        NAME
    }

    async fn snapshot(&self, key: &ObjectKey) -> Result<Option<Snapshot>, SnapshotError> {
        let Some(schema) = self.schemas.get_key(key) else { return Ok(None) };
        let has_level = self.levels.get(None, plan::priority_level_name(&schema)).is_some();
        Ok(Some(Snapshot { schema, has_level }))
    }

    fn plan(&self, snapshot: &Snapshot, now: Timestamp) -> Plan {
        plan::plan(snapshot, now)
    }
}
