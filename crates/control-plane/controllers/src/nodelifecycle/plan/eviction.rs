//! Taint-based eviction: which pods a node's `NoExecute` taints evict, and when.

use coracle_objects::action::{Patch, Plan, Severity, TargetObject, Write, WrittenPart};
use coracle_objects::object;
use coracle_objects::taint::tolerates;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, Taint};
use serde_json::json;

use super::{NO_EXECUTE, Snapshot};

/// Deletes the pods that are due, and requeues for those whose tolerations expire later.
pub(super) fn evict(snapshot: &Snapshot, now: Timestamp, plan: &mut Plan) {
    let taints = no_execute(snapshot);
    if taints.is_empty() {
        return;
    }
    for pod in snapshot.pods.iter().filter(|pod| is_evictable(pod)) {
        match eviction_time(pod, &taints, snapshot.tainted_at) {
            None => {}
            Some(at) if at > now => plan.requeue(at),
            Some(_) => delete(pod, now, plan),
        }
    }
}

/// Records events for the pending evictions that removing the last taint cancels.
pub(super) fn record_cancellations(snapshot: &Snapshot, plan: &mut Plan) {
    let taints = no_execute(snapshot);
    if taints.is_empty() {
        return;
    }
    for pod in snapshot.pods.iter().filter(|pod| is_evictable(pod)) {
        if eviction_time(pod, &taints, snapshot.tainted_at).is_some() {
            let (namespace, name) = names(pod);
            let message = format!("Cancelling deletion of Pod {namespace}/{name}");
            plan.event(object::reference(&**pod), Severity::Normal, "TaintManagerEviction", message);
        }
    }
}

/// Whether a taint can still evict a pod.
///
/// As in Kubernetes, this includes a terminating pod, which gets its condition even if its DaemonSet reacts to the
/// taint first. Unlike in Kubernetes, finished pods are retained, because they hold the results of application runs.
fn is_evictable(pod: &Pod) -> bool {
    let disruption = object::pod_condition(pod, "DisruptionTarget");
    let is_disrupted = disruption.is_some_and(|condition| condition.status == "True");
    let is_evicted = is_disrupted && object::is_deleting(&pod.metadata);
    !is_evicted && !object::is_finished(pod)
}

fn no_execute(snapshot: &Snapshot) -> Vec<&Taint> {
    let taints = snapshot.node.spec.as_ref().and_then(|spec| spec.taints.as_ref());
    taints.into_iter().flatten().filter(|taint| taint.effect == NO_EXECUTE).collect()
}

fn names(pod: &Pod) -> (&str, &str) {
    (pod.metadata.namespace.as_deref().unwrap_or_default(), object::name(&pod.metadata))
}

/// When a pod must be evicted; `None` if it tolerates the taints indefinitely.
fn eviction_time(pod: &Pod, taints: &[&Taint], seen_at: Timestamp) -> Option<Timestamp> {
    let tolerations = pod.spec.as_ref().and_then(|spec| spec.tolerations.as_deref());
    let tolerations = tolerations.unwrap_or_default();
    let mut earliest: Option<Timestamp> = None;
    for taint in taints {
        let since = taint.time_added.as_ref().map_or(seen_at, |time| time.0);
        let mut tolerating = tolerations.iter().filter(|one| tolerates(one, taint)).peekable();
        if tolerating.peek().is_none() {
            return Some(Timestamp::MIN);
        }
        // A toleration without `tolerationSeconds` never expires; the shortest of the others counts.
        if let Some(seconds) = tolerating.filter_map(|one| one.toleration_seconds).min() {
            let at = object::after(since, seconds.max(0));
            earliest = Some(earliest.map_or(at, |already| already.min(at)));
        }
    }
    earliest
}

fn delete(pod: &Pod, now: Timestamp, plan: &mut Plan) {
    let (namespace, name) = names(pod);
    let message = format!("Marking for deletion Pod {namespace}/{name}");
    plan.event(object::reference(pod), Severity::Normal, "TaintManagerEviction", message);
    let detail = "Taint manager: deleting due to NoExecute taint";
    let condition = object::disruption_target("DeletionByTaintManager", detail, now);
    let patch = json!({
        "metadata": { "uid": pod.metadata.uid },
        "status": { "conditions": [condition] },
    });
    plan.write(Write::Patch {
        target: TargetObject::of(pod),
        part: WrittenPart::Status,
        patch: Patch::Strategic(patch),
    });
    plan.write(Write::delete(pod));
}
