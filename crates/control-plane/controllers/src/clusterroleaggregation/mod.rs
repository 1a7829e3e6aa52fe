//! Aggregated ClusterRoles: any change of a role may concern each of them.

pub(crate) mod plan;

use coracle_client::driver::{Controller, Driver, SnapshotError};
use coracle_client::{Informer, Informers, ObjectKey};
use coracle_objects::action::Plan;
use jiff::Timestamp;
use k8s_openapi::api::rbac::v1::ClusterRole;

use self::plan::Snapshot;

pub(crate) const NAME: &str = "clusterrole-aggregation-controller";

pub(crate) struct ClusterRoleAggregation {
    roles: Informer<ClusterRole>,
}

pub(crate) fn driver(client: &kube::Client, informers: &Informers) -> Driver<ClusterRoleAggregation> {
    let roles = informers.get::<ClusterRole>();
    let known = roles.clone();
    Driver::new(client.clone(), ClusterRoleAggregation { roles: roles.clone() }).watch(
        &roles,
        move |_, queue| {
            let aggregated = known.list().into_iter().filter(|role| role.aggregation_rule.is_some());
            aggregated.for_each(|role| queue.add(ObjectKey::of(&*role)));
        },
    )
}

impl Controller for ClusterRoleAggregation {
    type Key = ObjectKey;
    type Snapshot = Snapshot;

    fn name(&self) -> &'static str {
        NAME
    }

    fn queue_name(&self) -> &'static str {
        "ClusterRoleAggregator"
    }

    async fn snapshot(&self, key: &ObjectKey) -> Result<Option<Snapshot>, SnapshotError> {
        let Some(role) = self.roles.get_key(key) else { return Ok(None) };
        Ok(Some(Snapshot { role, roles: self.roles.list() }))
    }

    fn plan(&self, snapshot: &Snapshot, now: Timestamp) -> Plan {
        plan::plan(snapshot, now)
    }
}
