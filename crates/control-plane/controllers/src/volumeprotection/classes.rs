//! Delays the deletion of a VolumeAttributesClass while a claim or a volume refers to it (KEP-3751).

use coracle_client::driver::{Controller, Driver, SnapshotError};
use coracle_client::{Informer, Informers, ObjectKey};
use coracle_objects::action::Plan;
use coracle_objects::object;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::VolumeAttributesClass;

use super::plan::{self, Snapshot};

pub(crate) const NAME: &str = "volumeattributesclass-protection-controller";

pub(crate) struct ClassProtection {
    classes: Informer<VolumeAttributesClass>,
    claims: Informer<PersistentVolumeClaim>,
    volumes: Informer<PersistentVolume>,
}

pub(crate) fn driver(client: &kube::Client, informers: &Informers) -> Driver<ClassProtection> {
    let classes = informers.get::<VolumeAttributesClass>();
    let claims = informers.get::<PersistentVolumeClaim>();
    let volumes = informers.get::<PersistentVolume>();
    let controller =
        ClassProtection { classes: classes.clone(), claims: claims.clone(), volumes: volumes.clone() };

    // Any change can release a class, and a cluster has few.
    let on_claim = classes.clone();
    let on_volume = classes.clone();
    Driver::new(client.clone(), controller)
        .watch(&classes, |change, queue| queue.add(ObjectKey::of(&**change.object())))
        .watch(&claims, move |_, queue| {
            on_claim.list().iter().for_each(|class| queue.add(ObjectKey::of(&**class)))
        })
        .watch(&volumes, move |_, queue| {
            on_volume.list().iter().for_each(|class| queue.add(ObjectKey::of(&**class)))
        })
}

impl Controller for ClassProtection {
    type Key = ObjectKey;
    type Snapshot = Snapshot;

    fn name(&self) -> &'static str {
        NAME
    }

    fn queue_name(&self) -> &'static str {
        "vacprotection"
    }

    async fn snapshot(&self, key: &ObjectKey) -> Result<Option<Snapshot>, SnapshotError> {
        let class = self.classes.get_key(key).filter(|class| object::is_deleting(&class.metadata));
        Ok(class.map(|class| Snapshot::Class(class, self.claims.list(), self.volumes.list())))
    }

    fn plan(&self, snapshot: &Snapshot, now: Timestamp) -> Plan {
        plan::plan(snapshot, now)
    }
}
