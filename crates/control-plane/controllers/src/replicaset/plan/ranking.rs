//! The order in which pods are deleted on scale-down. It is that of kube-controller-manager, except that idle pods go
//! before busy ones.

use std::cmp::Ordering;

use coracle_objects::object;
use coracle_objects::pod::node_name;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;

use super::Snapshot;

/// Annotation with a pod's deletion cost; lower costs are deleted first.
const DELETION_COST: &str = "controller.kubernetes.io/pod-deletion-cost";

/// `Less` if `a` goes before `b`: unassigned, then pending, then unready, then cheap, then idle, then from
/// crowded nodes, then recently ready, then often restarted, then young ones. Ages are compared
/// by order of magnitude, so that a scale-down does not always hit the newest zone.
pub(super) fn deletion_order(a: &Pod, b: &Pod, snapshot: &Snapshot, now: Timestamp) -> Ordering {
    let crowd = |pod: &Pod| node_name(pod).and_then(|name| snapshot.related_per_node.get(name)).copied();
    let requests = |pod: &Pod| snapshot.requests.get(object::name(&pod.metadata));
    node_name(a)
        .is_some()
        .cmp(&node_name(b).is_some())
        .then_with(|| phase_rank(a).cmp(&phase_rank(b)))
        .then_with(|| object::is_ready(a).cmp(&object::is_ready(b)))
        .then_with(|| cost(a).cmp(&cost(b)))
        .then_with(|| requests(a).cmp(&requests(b)))
        .then_with(|| crowd(b).cmp(&crowd(a)))
        .then_with(|| younger_first(object::ready_since(a), object::ready_since(b), now))
        .then_with(|| restarts(b).cmp(&restarts(a)))
        .then_with(|| younger_first(created(a), created(b), now))
        .then_with(|| a.metadata.uid.cmp(&b.metadata.uid))
}

fn phase_rank(pod: &Pod) -> u8 {
    match object::phase(pod) {
        "Pending" => 0,
        "Unknown" => 1,
        _ => 2,
    }
}

fn cost(pod: &Pod) -> i32 {
    let text = object::annotation(&pod.metadata, DELETION_COST);
    text.and_then(|text| text.parse().ok()).unwrap_or(0)
}

fn created(pod: &Pod) -> Option<Timestamp> {
    pod.metadata.creation_timestamp.as_ref().map(|time| time.0)
}

fn restarts(pod: &Pod) -> i32 {
    let statuses = pod.status.as_ref().and_then(|status| status.container_statuses.as_ref());
    statuses.into_iter().flatten().map(|status| status.restart_count).max().unwrap_or(0)
}

/// Compares ages by their binary logarithm; a missing timestamp counts as youngest.
fn younger_first(a: Option<Timestamp>, b: Option<Timestamp>, now: Timestamp) -> Ordering {
    let magnitude = |since: Option<Timestamp>| {
        let age_ns = since.map(|since| now.as_nanosecond().saturating_sub(since.as_nanosecond()))?;
        Some(u128::try_from(age_ns).ok().filter(|age| *age > 0).map_or(0, u128::ilog2))
    };
    magnitude(a).cmp(&magnitude(b))
}
