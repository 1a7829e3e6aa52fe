//! ReplicaSet: watches ReplicaSets and pods, and reads load reports.

pub(crate) mod plan;

use std::collections::HashMap;
use std::sync::Arc;

use coracle_api::Version;
use coracle_client::driver::{Controller, Driver, PlanOutcome, SnapshotError};
use coracle_client::{Informer, Informers, ObjectKey};
use coracle_objects::action::Plan;
use coracle_objects::object;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::ReplicaSet;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;

use self::plan::{ManageFailure, Snapshot};
use crate::{batching, load_reports, namespace_pods, owners};

pub(crate) const NAME: &str = "replicaset-controller";

pub(crate) struct ReplicaSets {
    sets: Informer<ReplicaSet>,
    pods: Informer<Pod>,
    reports: Informer<Lease>,
    failures: Failures,
    version: Version,
}

/// The last failure to write a dependent, per owner; cleared on its next success or its deletion.
#[derive(Default)]
pub(crate) struct Failures(Mutex<HashMap<ObjectKey, ManageFailure>>);

pub(crate) fn driver(client: &kube::Client, informers: &Informers, version: Version) -> Driver<ReplicaSets> {
    let sets = informers.get::<ReplicaSet>();
    let pods = informers.get::<Pod>();
    owners::index_by_controller(&sets);
    owners::index_by_controller(&pods);
    namespace_pods::index(&pods);
    let known = sets.clone();
    let reports = load_reports::informer(informers);
    let controller = ReplicaSets {
        sets: sets.clone(),
        pods: pods.clone(),
        reports: reports.clone(),
        failures: Failures::default(),
        version,
    };
    let pods_of_set = pods.clone();
    let siblings = pods.clone();
    Driver::new(client.clone(), controller)
        .depends_on(&reports)
        .watch(&sets, move |change, queue| {
            let count = owners::count_controlled_by(&pods_of_set, object::uid(&change.object().metadata));
            batching::enqueue_changed(change, queue, count);
        })
        .watch(&pods, move |change, queue| {
            owners::enqueue_controllers_batched(change, "ReplicaSet", &siblings, queue);
            owners::enqueue_adopters(change, &known, queue, |set| Some(&set.spec.selector));
        })
}

impl Controller for ReplicaSets {
    type Key = ObjectKey;
    type Snapshot = Snapshot;

    fn name(&self) -> &'static str {
        NAME
    }

    fn queue_name(&self) -> &'static str {
        "replicaset"
    }

    async fn snapshot(&self, key: &ObjectKey) -> Result<Option<Snapshot>, SnapshotError> {
        let Some(replica_set) = self.sets.get_key(key) else {
            self.failures.forget(key);
            return Ok(None);
        };
        let uid = object::uid(&replica_set.metadata);
        let pods = owners::controlled_or_orphaned(&self.pods, uid, &key.namespace);
        let desired = replica_set.spec.replicas.unwrap_or(1);
        let shrinks = pods.len() > usize::try_from(desired).unwrap_or(0);
        let related_per_node = if shrinks { self.related_per_node(&replica_set) } else { HashMap::new() };
        let requests = if shrinks { self.requests(&pods) } else { HashMap::new() };
        let failure = self.failures.get(key);
        let namespace_pods = namespace_pods::count(&self.pods, &key.namespace);
        Ok(Some(Snapshot {
            replica_set,
            pods,
            namespace_pods,
            related_per_node,
            requests,
            failure,
            version: self.version,
        }))
    }

    fn plan(&self, snapshot: &Snapshot, now: Timestamp) -> Plan {
        plan::plan(snapshot, now)
    }

    fn on_outcome(&self, key: &ObjectKey, outcome: &PlanOutcome) {
        self.failures.record(key, "Pod", outcome);
    }
}

impl Failures {
    pub(crate) fn get(&self, key: &ObjectKey) -> Option<ManageFailure> {
        self.0.lock().get(key).cloned()
    }

    pub(crate) fn forget(&self, key: &ObjectKey) {
        self.0.lock().remove(key);
    }

    /// Records the outcome of a plan that manages objects of `kind`.
    pub(crate) fn record(&self, key: &ObjectKey, kind: &str, outcome: &PlanOutcome) {
        let mut failures = self.0.lock();
        match &outcome.failure {
            Some(failure) if failure.kind == kind && failure.verb != "patch" => {
                let creating = failure.verb == "create";
                failures.insert(key.clone(), ManageFailure { creating, message: failure.message() });
            }
            Some(_) => {}
            None => {
                failures.remove(key);
            }
        }
    }
}

impl ReplicaSets {
    /// Requests in flight by pod name.
    fn requests(&self, pods: &[Arc<Pod>]) -> HashMap<String, u64> {
        let of_pod = |pod: &Arc<Pod>| {
            let addresses = pod.status.as_ref()?.pod_ips.as_ref()?.iter();
            let count = addresses.map(|address| load_reports::concurrency(&self.reports, &address.ip)).sum();
            (count > 0).then(|| (object::name(&pod.metadata).to_owned(), count))
        };
        pods.iter().filter_map(of_pod).collect()
    }

    /// Active pods per node of all ReplicaSets with the same owner.
    fn related_per_node(&self, set: &Arc<ReplicaSet>) -> HashMap<String, usize> {
        let siblings = match object::controller_of(&set.metadata) {
            Some(owner) => owners::controlled_by(&self.sets, &owner.uid),
            None => vec![Arc::clone(set)],
        };
        let mut counts = HashMap::new();
        for sibling in siblings {
            let pods = owners::controlled_by(&self.pods, object::uid(&sibling.metadata));
            for pod in pods.iter().filter(|pod| object::is_active(pod)) {
                if let Some(node) = pod.spec.as_ref().and_then(|spec| spec.node_name.clone()) {
                    *counts.entry(node).or_insert(0) += 1;
                }
            }
        }
        counts
    }
}
