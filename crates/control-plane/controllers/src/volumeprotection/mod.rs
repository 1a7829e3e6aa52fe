//! Volume protection: watches claims, volumes, and the pods that use claims.

pub(crate) mod classes;
pub(crate) mod plan;

use coracle_client::driver::{Controller, Driver, SnapshotError};
use coracle_client::{Informer, Informers, ObjectKey};
use coracle_objects::action::Plan;
use coracle_objects::object;
use coracle_objects::storage::claim::pod_claim_names;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};

use self::plan::Snapshot;

pub(crate) const NAME: &str = "volume-protection-controller";

pub(crate) struct VolumeProtection {
    claims: Informer<PersistentVolumeClaim>,
    volumes: Informer<PersistentVolume>,
    pods: Informer<Pod>,
}

/// Keys without a namespace are volumes, the others claims.
pub(crate) fn driver(client: &kube::Client, informers: &Informers) -> Driver<VolumeProtection> {
    let claims = informers.get::<PersistentVolumeClaim>();
    let volumes = informers.get::<PersistentVolume>();
    let pods = informers.get::<Pod>();
    let controller =
        VolumeProtection { claims: claims.clone(), volumes: volumes.clone(), pods: pods.clone() };
    Driver::new(client.clone(), controller)
        .watch(&claims, |change, queue| queue.add(ObjectKey::of(&**change.object())))
        .watch(&volumes, |change, queue| queue.add(ObjectKey::of(&**change.object())))
        .watch(&pods, |change, queue| {
            let namespace = change.object().metadata.namespace.clone().unwrap_or_default();
            for name in pod_claim_names(change.object()) {
                queue.add(ObjectKey::new(namespace.clone(), name));
            }
        })
}

impl Controller for VolumeProtection {
    type Key = ObjectKey;
    type Snapshot = Snapshot;

    fn name(&self) -> &'static str {
        NAME
    }

    fn queue_name(&self) -> &'static str {
        "pvcprotection"
    }

    async fn snapshot(&self, key: &ObjectKey) -> Result<Option<Snapshot>, SnapshotError> {
        if key.namespace.is_empty() {
            return Ok(self.volumes.get_key(key).map(Snapshot::Volume));
        }
        // Every pod change enqueues its claims, so avoid listing pods unless the claim is being deleted.
        let claim = self.claims.get_key(key).filter(|claim| object::is_deleting(&claim.metadata));
        Ok(claim.map(|claim| Snapshot::Claim(claim, self.pods.list_in(&key.namespace))))
    }

    fn plan(&self, snapshot: &Snapshot, now: Timestamp) -> Plan {
        plan::plan(snapshot, now)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::tests::{Fixture, named};

    #[tokio::test(start_paused = true)]
    async fn lists_pods_only_for_deleted_claims() {
        let deleted =
            json!({ "metadata": { "name": "deleted", "deletionTimestamp": "2026-01-01T00:00:00Z" } });
        let fixture =
            Fixture::new(&[("persistentvolumeclaims", named("used")), ("persistentvolumeclaims", deleted)]);
        let informers = &fixture.informers;
        let controller =
            VolumeProtection { claims: informers.get(), volumes: informers.get(), pods: informers.get() };
        controller.claims.synced().await;
        for (name, has_snapshot) in [("used", false), ("deleted", true)] {
            let snapshot = controller.snapshot(&ObjectKey::new("default", name)).await.unwrap();
            assert_eq!(snapshot.is_some(), has_snapshot, "{name}");
        }
    }
}
