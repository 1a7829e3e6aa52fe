//! Disruption: watches PodDisruptionBudgets, pods, and the scale of the pods' controllers.

pub(crate) mod plan;

use std::collections::HashMap;

use coracle_client::driver::{Controller, Driver, Queue, SnapshotError};
use coracle_client::{Delta, Informer, Informers, Object, ObjectKey};
use coracle_objects::action::Plan;
use coracle_objects::object;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet, StatefulSet};
use k8s_openapi::api::core::v1::{Pod, ReplicationController};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;

use self::plan::{Scale, Snapshot};
use crate::{batching, selectors};

pub(crate) const NAME: &str = "disruption-controller";

pub(crate) struct Disruption {
    budgets: Informer<PodDisruptionBudget>,
    pods: Informer<Pod>,
    deployments: Informer<Deployment>,
    replica_sets: Informer<ReplicaSet>,
    replication_controllers: Informer<ReplicationController>,
    stateful_sets: Informer<StatefulSet>,
}

pub(crate) fn driver(client: &kube::Client, informers: &Informers) -> Driver<Disruption> {
    let budgets = informers.get::<PodDisruptionBudget>();
    let pods = informers.get::<Pod>();
    let deployments = informers.get::<Deployment>();
    let replica_sets = informers.get::<ReplicaSet>();
    let replication_controllers = informers.get::<ReplicationController>();
    let stateful_sets = informers.get::<StatefulSet>();
    selectors::index_by_label(&pods);
    let controller = Disruption {
        budgets: budgets.clone(),
        pods: pods.clone(),
        deployments: deployments.clone(),
        replica_sets: replica_sets.clone(),
        replication_controllers: replication_controllers.clone(),
        stateful_sets: stateful_sets.clone(),
    };
    let known = [0; 5].map(|_| budgets.clone());
    let [of_pods, of_deployments, of_replica_sets, of_replication_controllers, of_stateful_sets] = known;
    Driver::new(client.clone(), controller)
        .watch(&budgets, |change, queue| {
            batching::enqueue_changed(change, queue, healthy_pods(change.object()));
        })
        .watch(&pods, move |change, queue| enqueue_selecting(&of_pods, change, queue))
        .watch(&deployments, move |change, queue| {
            if resized(change, |one| one.spec.replicas) {
                enqueue_budgets(&of_deployments, &**change.object(), queue);
            }
        })
        .watch(&replica_sets, move |change, queue| {
            let is_standalone = object::controller_of(&change.object().metadata).is_none();
            if is_standalone && resized(change, |one| one.spec.replicas) {
                enqueue_budgets(&of_replica_sets, &**change.object(), queue);
            }
        })
        .watch(&replication_controllers, move |change, queue| {
            if resized(change, |one| one.spec.as_ref()?.replicas) {
                enqueue_budgets(&of_replication_controllers, &**change.object(), queue);
            }
        })
        .watch(&stateful_sets, move |change, queue| {
            if resized(change, |one| one.spec.replicas) {
                enqueue_budgets(&of_stateful_sets, &**change.object(), queue);
            }
        })
}

/// Enqueues the budgets that select the old or new pod.
fn enqueue_selecting(budgets: &Informer<PodDisruptionBudget>, change: &Delta<Pod>, queue: &Queue<ObjectKey>) {
    for budget in budgets.list_in(change.object().metadata.namespace.as_deref().unwrap_or_default()) {
        if !change.old().into_iter().chain([change.object()]).any(|pod| selects(&budget, pod)) {
            continue;
        }
        let key = ObjectKey::of(&*budget);
        if batching::was_serving(change) {
            queue.add(key);
        } else {
            batching::enqueue(queue, key, healthy_pods(&budget));
        }
    }
}

/// Enqueues all budgets in the object's namespace.
fn enqueue_budgets<K: Object>(budgets: &Informer<PodDisruptionBudget>, object: &K, queue: &Queue<ObjectKey>) {
    for budget in budgets.list_in(object.meta().namespace.as_deref().unwrap_or_default()) {
        queue.add(ObjectKey::of(&*budget));
    }
}

fn selects(budget: &PodDisruptionBudget, pod: &Pod) -> bool {
    let selector = budget.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    selector.is_some_and(|selector| object::selects(selector, pod.metadata.labels.as_ref()))
}

fn healthy_pods(budget: &PodDisruptionBudget) -> usize {
    let healthy = budget.status.as_ref().and_then(|status| status.current_healthy);
    usize::try_from(healthy.unwrap_or(0)).unwrap_or(0)
}

fn resized<K>(change: &Delta<K>, size: impl Fn(&K) -> Option<i32>) -> bool {
    match change {
        Delta::Updated { old, new } => size(old) != size(new),
        Delta::Added(_) | Delta::Deleted(_) => true,
    }
}

impl Disruption {
    /// The UID of a pod's controller and the scale of its workload, if it has one.
    fn scale_of(&self, pod: &Pod) -> Option<(String, Scale)> {
        let owner = object::controller_of(&pod.metadata)?;
        let namespace = pod.metadata.namespace.as_deref();
        let scale = |uid: &str, replicas: Option<i32>| {
            (owner.uid.clone(), Scale { uid: uid.to_owned(), replicas: replicas.unwrap_or(1) })
        };
        match owner.kind.as_str() {
            "StatefulSet" => {
                let set = self.stateful_sets.get(namespace, &owner.name)?;
                (object::uid(&set.metadata) == owner.uid).then(|| scale(&owner.uid, set.spec.replicas))
            }
            "ReplicationController" => {
                let found = self.replication_controllers.get(namespace, &owner.name)?;
                (object::uid(&found.metadata) == owner.uid)
                    .then(|| scale(&owner.uid, found.spec.as_ref().and_then(|spec| spec.replicas)))
            }
            "ReplicaSet" => {
                let set = self.replica_sets.get(namespace, &owner.name)?;
                if object::uid(&set.metadata) != owner.uid {
                    return None;
                }
                let parent =
                    object::controller_of(&set.metadata).filter(|parent| parent.kind == "Deployment");
                let deployment = parent.and_then(|parent| self.deployments.get(namespace, &parent.name));
                Some(match deployment {
                    Some(found) => {
                        let replicas = found.spec.replicas;
                        scale(object::uid(&found.metadata), replicas)
                    }
                    None => scale(&owner.uid, set.spec.replicas),
                })
            }
            _ => None,
        }
    }
}

impl Controller for Disruption {
    type Key = ObjectKey;
    type Snapshot = Snapshot;

    fn name(&self) -> &'static str {
        NAME
    }

    fn queue_name(&self) -> &'static str {
        "disruption"
    }

    fn event_source(&self) -> &'static str {
        "controllermanager"
    }

    async fn snapshot(&self, key: &ObjectKey) -> Result<Option<Snapshot>, SnapshotError> {
        let Some(budget) = self.budgets.get_key(key) else { return Ok(None) };
        let labels = budget.spec.as_ref().and_then(|spec| spec.selector.as_ref()?.match_labels.clone());
        let mut pods = selectors::pods_with_labels(&self.pods, &key.namespace, &labels.unwrap_or_default());
        pods.retain(|pod| selects(&budget, pod));
        let scales: HashMap<String, Scale> = pods.iter().filter_map(|pod| self.scale_of(pod)).collect();
        Ok(Some(Snapshot { budget, pods, scales }))
    }

    fn plan(&self, snapshot: &Snapshot, now: Timestamp) -> Plan {
        plan::plan(snapshot, now)
    }
}
