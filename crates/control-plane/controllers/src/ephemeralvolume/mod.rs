//! Generic ephemeral volumes: watches the pods that use them, and claims.

pub(crate) mod plan;

use coracle_client::driver::{Controller, Driver, SnapshotError};
use coracle_client::{Delta, Informer, Informers, ObjectKey};
use coracle_objects::action::Plan;
use coracle_objects::storage::claim::pod_claim_names;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};

use self::plan::Snapshot;

pub(crate) const NAME: &str = "ephemeral-volume-controller";

pub(crate) struct EphemeralVolumes {
    pods: Informer<Pod>,
    claims: Informer<PersistentVolumeClaim>,
}

pub(crate) fn driver(client: &kube::Client, informers: &Informers) -> Driver<EphemeralVolumes> {
    let pods = informers.get::<Pod>();
    let claims = informers.get::<PersistentVolumeClaim>();
    let controller = EphemeralVolumes { pods: pods.clone(), claims: claims.clone() };
    Driver::new(client.clone(), controller)
        .watch(&pods, |change, queue| {
            if plan::has_ephemeral_volumes(change.object()) {
                queue.add(ObjectKey::of(&**change.object()));
            }
        })
        .watch(&claims, |change, queue| {
            // A claim deleted while its pod still needs it is recreated.
            if let Delta::Deleted(claim) = change {
                for owner in claim.metadata.owner_references.iter().flatten().filter(|o| o.kind == "Pod") {
                    let namespace = claim.metadata.namespace.clone().unwrap_or_default();
                    queue.add(ObjectKey::new(namespace, owner.name.clone()));
                }
            }
        })
}

impl Controller for EphemeralVolumes {
    type Key = ObjectKey;
    type Snapshot = Snapshot;

    fn name(&self) -> &'static str {
        NAME
    }

    fn queue_name(&self) -> &'static str {
        "ephemeral_volume"
    }

    fn event_source(&self) -> &'static str {
        "ephemeral_volume"
    }

    async fn snapshot(&self, key: &ObjectKey) -> Result<Option<Snapshot>, SnapshotError> {
        let Some(pod) = self.pods.get_key(key) else { return Ok(None) };
        let claims =
            pod_claim_names(&pod).filter_map(|name| self.claims.get(key.namespace(), &name)).collect();
        Ok(Some(Snapshot { pod, claims }))
    }

    fn plan(&self, snapshot: &Snapshot, now: Timestamp) -> Plan {
        plan::plan(snapshot, now)
    }
}
