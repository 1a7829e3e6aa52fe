//! A ReplicaSet's status: counts of its pods and the `ReplicaFailure` condition.

use coracle_objects::action::Plan;
use coracle_objects::object;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{ReplicaSetCondition, ReplicaSetStatus};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use super::{Snapshot, TERMINATING_REPLICAS_SINCE};

/// The condition that reports failed creations and deletions.
const REPLICA_FAILURE: &str = "ReplicaFailure";

/// Computes the status from `pods`. Requeues for when a ready pod becomes available.
pub(super) fn compute(
    snapshot: &Snapshot,
    pods: &[&Pod],
    now: Timestamp,
    plan: &mut Plan,
) -> ReplicaSetStatus {
    let set = &*snapshot.replica_set;
    let spec = set.spec.clone();
    let template = spec.template.and_then(|template| template.metadata);
    let template_labels = template.and_then(|meta| meta.labels).unwrap_or_default();
    let min_ready_s = spec.min_ready_seconds.unwrap_or(0);
    let mut replicas = 0;
    let mut labelled = 0;
    let mut ready = 0;
    let mut available = 0;
    let mut terminating = 0;
    for pod in pods {
        if object::is_deleting(&pod.metadata) && !object::is_finished(pod) {
            terminating += 1;
        }
        if !object::is_active(pod) {
            continue;
        }
        replicas += 1;
        if object::has_labels(&template_labels, pod.metadata.labels.as_ref()) {
            labelled += 1;
        }
        let Some(at) = object::available_at(pod, min_ready_s) else { continue };
        ready += 1;
        if at <= now {
            available += 1;
        } else {
            plan.requeue(at);
        }
    }
    let some = |count: i32| (count > 0).then_some(count);
    ReplicaSetStatus {
        replicas,
        fully_labeled_replicas: some(labelled),
        ready_replicas: some(ready),
        available_replicas: some(available),
        terminating_replicas: (snapshot.version >= TERMINATING_REPLICAS_SINCE).then_some(terminating),
        observed_generation: set.metadata.generation,
        conditions: conditions(snapshot, now),
    }
}

fn conditions(snapshot: &Snapshot, now: Timestamp) -> Option<Vec<ReplicaSetCondition>> {
    let status = snapshot.replica_set.status.as_ref();
    let mut conditions = status.and_then(|status| status.conditions.clone()).unwrap_or_default();
    let existing =
        conditions.iter().position(|condition| condition.type_.as_deref() == Some(REPLICA_FAILURE));
    match (&snapshot.failure, existing) {
        (None, None) => {}
        (None, Some(at)) => {
            conditions.remove(at);
        }
        // Already reported; updating it would only cause more writes.
        (Some(_), Some(_)) => {}
        (Some(failure), None) => conditions.push(ReplicaSetCondition {
            type_: Some(REPLICA_FAILURE.to_owned()),
            status: Some("True".to_owned()),
            reason: Some(if failure.creating { "FailedCreate" } else { "FailedDelete" }.to_owned()),
            message: Some(failure.message.clone()),
            last_transition_time: Some(Time(now)),
        }),
    }
    (!conditions.is_empty()).then_some(conditions)
}
