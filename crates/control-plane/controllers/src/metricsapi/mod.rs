//! Registers the resource metrics API: watches for scrapable nodes, and for the deletion of its APIService or
//! ClusterRole.

pub(crate) mod plan;

use coracle_client::driver::{Controller, Driver, SnapshotError};
use coracle_client::{Delta, Informer, Informers, ObjectKey};
use coracle_objects::action::Plan;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::rbac::v1::ClusterRole;
use k8s_openapi::kube_aggregator::pkg::apis::apiregistration::v1::APIService;

use self::plan::{API_SERVICE, READER, Snapshot, is_scrapable};

pub(crate) const NAME: &str = "metrics-api-controller";

pub(crate) struct MetricsApi {
    nodes: Informer<Node>,
    services: Informer<APIService>,
    roles: Informer<ClusterRole>,
}

pub(crate) fn driver(client: &kube::Client, informers: &Informers) -> Driver<MetricsApi> {
    let nodes = informers.get::<Node>();
    let named = format!("metadata.name={API_SERVICE}");
    let services = informers.get_filtered::<APIService>(None, Some(&named));
    let roles = informers.get::<ClusterRole>();
    let key = || ObjectKey::new("", API_SERVICE);
    let controller = MetricsApi { nodes: nodes.clone(), services: services.clone(), roles: roles.clone() };
    Driver::new(client.clone(), controller)
        .workers(1)
        .watch(&nodes, move |change, queue| {
            if became_scrapable(change) {
                queue.add(key());
            }
        })
        .watch(&services, move |change, queue| {
            if matches!(change, Delta::Deleted(_)) {
                queue.add(key());
            }
        })
        .watch(&roles, move |change, queue| {
            if matches!(change, Delta::Deleted(role) if role.metadata.name.as_deref() == Some(READER)) {
                queue.add(key());
            }
        })
}

fn became_scrapable(change: &Delta<Node>) -> bool {
    match change {
        Delta::Added(node) => is_scrapable(node),
        Delta::Updated { old, new } => is_scrapable(new) && !is_scrapable(old),
        Delta::Deleted(_) => false,
    }
}

impl Controller for MetricsApi {
    type Key = ObjectKey;
    type Snapshot = Snapshot;

    fn name(&self) -> &'static str {
        NAME
    }

    async fn snapshot(&self, _key: &ObjectKey) -> Result<Option<Snapshot>, SnapshotError> {
        Ok(Some(Snapshot {
            has_source: self.nodes.list().iter().any(|node| is_scrapable(node)),
            has_service: !self.services.is_empty(),
            has_reader: self.roles.get(None, READER).is_some(),
        }))
    }

    fn plan(&self, snapshot: &Snapshot, now: Timestamp) -> Plan {
        plan::plan(snapshot, now)
    }
}
