//! Deployment: watches Deployments, ReplicaSets and, if old pods stop first, their terminations and prefetches.

pub(crate) mod plan;

use coracle_api::Version;
use coracle_client::driver::{Controller, Driver, PlanOutcome, Queue, SnapshotError};
use coracle_client::{Delta, Informer, Informers, ObjectKey};
use coracle_device_rollout::prefetch::is_involved;
use coracle_objects::action::Plan;
use coracle_objects::autonomy::is_pod_away;
use coracle_objects::object;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use k8s_openapi::api::core::v1::{Node, Pod};

use self::plan::Snapshot;
use crate::replicaset::Failures;
use crate::{owners, prefetch};

pub(crate) const NAME: &str = "deployment-controller";

pub(crate) struct Deployments {
    deployments: Informer<Deployment>,
    sets: Informer<ReplicaSet>,
    pods: Informer<Pod>,
    nodes: Informer<Node>,
    failures: Failures,
    version: Version,
}

pub(crate) fn driver(client: &kube::Client, informers: &Informers, version: Version) -> Driver<Deployments> {
    let deployments = informers.get::<Deployment>();
    let sets = informers.get::<ReplicaSet>();
    let pods = informers.get::<Pod>();
    let nodes = informers.get::<Node>();
    owners::index_by_controller(&sets);
    owners::index_by_controller(&pods);
    let controller = Deployments {
        deployments: deployments.clone(),
        sets: sets.clone(),
        pods: pods.clone(),
        nodes: nodes.clone(),
        failures: Failures::default(),
        version,
    };
    let known = deployments.clone();
    let known_sets = sets.clone();
    let recreated = deployments.clone();
    Driver::new(client.clone(), controller)
        .depends_on(&nodes)
        .watch(&deployments, |change, queue| queue.add(ObjectKey::of(&**change.object())))
        .watch(&sets, move |change, queue| {
            owners::enqueue_controllers(change, "Deployment", queue);
            owners::enqueue_adopters(change, &known, queue, |one| Some(&one.spec.selector));
        })
        .watch(&pods, move |change, queue| {
            let ended = match change {
                Delta::Deleted(_) => true,
                Delta::Updated { old, new } => {
                    (object::is_finished(new) && !object::is_finished(old))
                        || (is_pod_away(new) && !is_pod_away(old))
                }
                Delta::Added(_) => false,
            };
            let prefetches = is_involved(change.object()) || change.old().is_some_and(|old| is_involved(old));
            if ended || prefetches {
                enqueue_recreating(&known_sets, &recreated, change.object(), queue);
            }
        })
}

/// Enqueues the pod's Deployment if it stops old pods first.
fn enqueue_recreating(
    sets: &Informer<ReplicaSet>,
    deployments: &Informer<Deployment>,
    pod: &Pod,
    queue: &Queue<ObjectKey>,
) {
    let namespace = pod.metadata.namespace.as_deref();
    let owner = object::controller_of(&pod.metadata).filter(|owner| owner.kind == "ReplicaSet");
    let Some(set) = owner.and_then(|owner| sets.get(namespace, &owner.name)) else { return };
    let Some(owner) = object::controller_of(&set.metadata) else { return };
    let Some(deployment) = deployments.get(namespace, &owner.name) else { return };
    if plan::stops_first(&deployment.spec) {
        queue.add(ObjectKey::of(&*deployment));
    }
}

impl Controller for Deployments {
    type Key = ObjectKey;
    type Snapshot = Snapshot;

    fn name(&self) -> &'static str {
        NAME
    }

    fn queue_name(&self) -> &'static str {
        "deployment"
    }

    async fn snapshot(&self, key: &ObjectKey) -> Result<Option<Snapshot>, SnapshotError> {
        let Some(deployment) = self.deployments.get_key(key) else {
            self.failures.forget(key);
            return Ok(None);
        };
        let uid = object::uid(&deployment.metadata);
        let replica_sets = owners::controlled_or_orphaned(&self.sets, uid, &key.namespace);
        let similar = self.sets.list_prefixed(&key.namespace, &plan::name_prefix(&key.name));
        let taken_names = similar.iter().map(|set| object::name(&set.metadata).to_owned()).collect();
        let mut pods = Vec::new();
        if plan::stops_first(&deployment.spec) {
            for set in owners::controlled_by(&self.sets, uid) {
                pods.extend(owners::controlled_by(&self.pods, object::uid(&set.metadata)));
            }
        }
        let devices = prefetch::devices(&self.nodes, &pods);
        let failure = self.failures.get(key).filter(|failure| failure.creating);
        let creation_error = failure.map(|failure| failure.message);
        let version = self.version;
        Ok(Some(Snapshot { deployment, replica_sets, taken_names, pods, devices, creation_error, version }))
    }

    fn plan(&self, snapshot: &Snapshot, now: Timestamp) -> Plan {
        plan::plan(snapshot, now)
    }

    fn on_outcome(&self, key: &ObjectKey, outcome: &PlanOutcome) {
        self.failures.record(key, "ReplicaSet", outcome);
    }
}
