//! Volume protection: watches claims, volumes, and the pods that use claims.

use coracle_client::driver::{Controller, Driver, SnapshotError};
use coracle_client::{Informer, Informers, ObjectKey};
use coracle_plan::action::Plan;
use coracle_plan::controllers::volumeprotection::{self, Snapshot};
use coracle_plan::storage::claim::pod_claim_names;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};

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
        let claim = self.claims.get_key(key);
        Ok(claim.map(|claim| Snapshot::Claim(claim, self.pods.list_in(&key.namespace))))
    }

    fn plan(&self, snapshot: &Snapshot, now: Timestamp) -> Plan {
        volumeprotection::plan(snapshot, now)
    }
}
