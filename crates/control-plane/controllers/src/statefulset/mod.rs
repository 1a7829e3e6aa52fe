//! StatefulSet: watches StatefulSets, their pods, their revisions and their claims.

pub(crate) mod plan;

use std::sync::Arc;

use coracle_client::driver::{Controller, Driver, SnapshotError};
use coracle_client::{Delta, Informer, Informers, ObjectKey};
use coracle_objects::action::Plan;
use coracle_objects::object;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{ControllerRevision, StatefulSet};
use k8s_openapi::api::core::v1::{Node, PersistentVolumeClaim, Pod};

use self::plan::Snapshot;
use crate::{namespace_pods, owners, prefetch};

pub(crate) const NAME: &str = "statefulset-controller";

pub(crate) struct StatefulSets {
    sets: Informer<StatefulSet>,
    pods: Informer<Pod>,
    nodes: Informer<Node>,
    revisions: Informer<ControllerRevision>,
    claims: Informer<PersistentVolumeClaim>,
}

pub(crate) fn driver(client: &kube::Client, informers: &Informers) -> Driver<StatefulSets> {
    let sets = informers.get::<StatefulSet>();
    let pods = informers.get::<Pod>();
    let revisions = informers.get::<ControllerRevision>();
    let claims = informers.get::<PersistentVolumeClaim>();
    let nodes = informers.get::<Node>();
    owners::index_by_controller(&pods);
    namespace_pods::index(&pods);
    let controller = StatefulSets {
        sets: sets.clone(),
        pods: pods.clone(),
        nodes: nodes.clone(),
        revisions: revisions.clone(),
        claims: claims.clone(),
    };
    let known = sets.clone();
    Driver::new(client.clone(), controller)
        .depends_on(&nodes)
        .watch(&sets, |change, queue| queue.add(ObjectKey::of(&**change.object())))
        .watch(&revisions, |change, queue| owners::enqueue_controllers(change, "StatefulSet", queue))
        .watch(&pods, move |change, queue| {
            owners::enqueue_controllers(change, "StatefulSet", queue);
            owners::enqueue_adopters(change, &known, queue, |set| Some(&set.spec.selector));
        })
        .watch(&claims, |change, queue| {
            // A new pod may be waiting for its predecessor's claim to be deleted.
            let claim = change.object();
            if let Delta::Deleted(_) = change {
                for owner in claim.metadata.owner_references.iter().flatten() {
                    if let ("Pod", Some((set, _))) = (owner.kind.as_str(), owner.name.rsplit_once('-')) {
                        queue.add(ObjectKey::new(claim.metadata.namespace.clone().unwrap_or_default(), set));
                    }
                }
            }
        })
}

impl Controller for StatefulSets {
    type Key = ObjectKey;
    type Snapshot = Snapshot;

    fn name(&self) -> &'static str {
        NAME
    }

    fn queue_name(&self) -> &'static str {
        "statefulset"
    }

    async fn snapshot(&self, key: &ObjectKey) -> Result<Option<Snapshot>, SnapshotError> {
        let Some(set) = self.sets.get_key(key) else { return Ok(None) };
        let pods = owners::controlled_or_orphaned(&self.pods, object::uid(&set.metadata), &key.namespace);
        let revisions = self.revisions.list_in(&key.namespace);
        let templates = set.spec.volume_claim_templates.as_ref();
        let claims = match templates.is_some_and(|templates| !templates.is_empty()) {
            true => self.claims.list_in(&key.namespace),
            false => Vec::new(),
        };
        let named = |claim: Arc<PersistentVolumeClaim>| (object::name(&claim.metadata).to_owned(), claim);
        let claims = claims.into_iter().map(named).collect();
        let namespace_pods = namespace_pods::count(&self.pods, &key.namespace);
        let devices = prefetch::devices(&self.nodes, &pods);
        Ok(Some(Snapshot { set, pods, devices, namespace_pods, revisions, claims }))
    }

    fn plan(&self, snapshot: &Snapshot, now: Timestamp) -> Plan {
        plan::plan(snapshot, now)
    }
}
