//! PersistentVolumes: watches claims, volumes, classes, and the pods that wait for claims.

pub(crate) mod plan;

use std::sync::Arc;

use coracle_client::driver::{Controller, Driver, Queue, SnapshotError};
use coracle_client::{Api, Informer, Informers, ObjectKey};
use coracle_objects::action::Plan;
use coracle_objects::object;
use coracle_objects::storage::claim::{
    class_of, class_of_volume, has_explicit_class, is_bound, phase, pod_claim_names, volume_of,
    waits_for_consumer,
};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::StorageClass;

use self::plan::{ClaimView, Snapshot};

pub(crate) const NAME: &str = "persistentvolume-controller";

pub(crate) struct PersistentVolumes {
    client: kube::Client,
    claims: Informer<PersistentVolumeClaim>,
    volumes: Informer<PersistentVolume>,
    classes: Informer<StorageClass>,
    nodes: Informer<Node>,
    pods: Informer<Pod>,
}

/// Keys without a namespace are volumes, the others claims. There is one worker, so that no storage is
/// assigned twice.
pub(crate) fn driver(client: &kube::Client, informers: &Informers) -> Driver<PersistentVolumes> {
    let claims = informers.get::<PersistentVolumeClaim>();
    let volumes = informers.get::<PersistentVolume>();
    let classes = informers.get::<StorageClass>();
    let nodes = informers.get::<Node>();
    let pods = informers.get::<Pod>();
    let controller = PersistentVolumes {
        client: client.clone(),
        claims: claims.clone(),
        volumes: volumes.clone(),
        classes: classes.clone(),
        nodes: nodes.clone(),
        pods: pods.clone(),
    };
    let of_volumes = claims.clone();
    let of_classes = claims.clone();
    Driver::new(client.clone(), controller)
        .workers(1)
        .depends_on(&nodes)
        .depends_on(&pods)
        .watch(&claims, |change, queue| {
            let claim = change.object();
            queue.add(ObjectKey::of(&**claim));
            if !volume_of(claim).is_empty() {
                queue.add(ObjectKey::new("", volume_of(claim)));
            }
        })
        .watch(&volumes, move |change, queue| {
            let volume = change.object();
            queue.add(ObjectKey::of(&**volume));
            let reference = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
            match reference.and_then(|claim| Some((claim.namespace.clone()?, claim.name.clone()?))) {
                Some((namespace, name)) => queue.add(ObjectKey::new(namespace, name)),
                None => enqueue_unbound(&of_volumes, class_of_volume(volume), queue),
            }
        })
        .watch(&classes, move |change, queue| {
            enqueue_unbound(&of_classes, object::name(&change.object().metadata), queue);
        })
}

/// Enqueues unbound claims that have this class or may still default to it.
fn enqueue_unbound(claims: &Informer<PersistentVolumeClaim>, class: &str, queue: &Queue<ObjectKey>) {
    let waits = |claim: &Arc<PersistentVolumeClaim>| {
        phase(claim) != "Bound" && (class_of(claim) == class || !has_explicit_class(claim))
    };
    for claim in claims.list().into_iter().filter(waits) {
        queue.add(ObjectKey::of(&*claim));
    }
}

impl PersistentVolumes {
    fn claim_view(&self, claim: Arc<PersistentVolumeClaim>) -> ClaimView {
        let class = match class_of(&claim) {
            "" => None,
            name => self.classes.get(None, name),
        };
        let mut defaults = self.classes.list();
        defaults.retain(|class| coracle_objects::storage::is_default_class(class));
        // As for claims created later, the newest default class wins.
        defaults.sort_by_key(|class| class.metadata.creation_timestamp.as_ref().map(|time| time.0));
        let waits = !is_bound(&claim) && class.as_ref().is_some_and(|class| waits_for_consumer(class));
        let name = object::name(&claim.metadata);
        let namespace = claim.metadata.namespace.as_deref().unwrap_or_default();
        let uses = |pod: &Arc<Pod>| pod_claim_names(pod).any(|one| one == name);
        let waiting = waits.then(|| self.pods.list_in(namespace).into_iter().find(uses)).flatten();
        ClaimView {
            class,
            default_class: defaults.pop().and_then(|class| class.metadata.name.clone()),
            volumes: self.volumes.list(),
            nodes: self.nodes.list(),
            waiting_pod: waiting.and_then(|pod| pod.metadata.name.clone()),
            claim,
        }
    }

    /// The claim that a volume refers to. A cache miss is confirmed with a live read before the volume is
    /// released, since the informer may lag.
    async fn referenced_claim(
        &self,
        volume: &PersistentVolume,
    ) -> Result<Option<Arc<PersistentVolumeClaim>>, SnapshotError> {
        let reference = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
        let Some(reference) = reference.filter(|reference| reference.uid.is_some()) else { return Ok(None) };
        let namespace = reference.namespace.as_deref();
        let name = reference.name.as_deref();
        let namespace = namespace.unwrap_or_default();
        let name = name.unwrap_or_default();
        let cached = self.claims.get(Some(namespace), name);
        if cached.as_ref().is_some_and(|claim| claim.metadata.uid == reference.uid) {
            return Ok(cached);
        }
        let api: Api<PersistentVolumeClaim> = Api::namespaced(self.client.clone(), namespace);
        let found = api.get_opt(name).await;
        let found =
            found.map_err(|e| SnapshotError::read(format!("PersistentVolumeClaim {namespace}/{name}"), e))?;
        Ok(found.map(Arc::new))
    }
}

impl Controller for PersistentVolumes {
    type Key = ObjectKey;
    type Snapshot = Snapshot;

    fn name(&self) -> &'static str {
        NAME
    }

    fn queue_name(&self) -> &'static str {
        "claims"
    }

    async fn snapshot(&self, key: &ObjectKey) -> Result<Option<Snapshot>, SnapshotError> {
        if !key.namespace.is_empty() {
            return Ok(self.claims.get_key(key).map(|claim| Snapshot::Claim(self.claim_view(claim))));
        }
        let Some(volume) = self.volumes.get_key(key) else { return Ok(None) };
        let claim = self.referenced_claim(&volume).await?;
        Ok(Some(Snapshot::Volume(volume, claim)))
    }

    fn plan(&self, snapshot: &Snapshot, now: Timestamp) -> Plan {
        plan::plan(snapshot, now)
    }
}
