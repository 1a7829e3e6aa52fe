//! A DaemonSet's status: the desired, scheduled, ready, available and updated node counts.

use coracle_device_rollout::is_unconfirmed;
use coracle_objects::action::Plan;
use coracle_objects::autonomy::{is_autonomous, is_node_away};
use coracle_objects::object;
use coracle_objects::pod::node_name;
use k8s_openapi::api::apps::v1::DaemonSetStatus;
use k8s_openapi::api::core::v1::Pod;

use super::{Cx, NodePods};

/// Computes the status. A node counts as ready, available or updated if any of its [`counted_pods`] is.
pub(super) fn compute(
    cx: &Cx<'_>,
    node_pods: &[NodePods<'_>],
    collisions: i32,
    plan: &mut Plan,
) -> DaemonSetStatus {
    let mut status = DaemonSetStatus::default();
    let mut available = 0;
    let mut updated = 0;
    for entry in node_pods {
        let pods = counted_pods(entry);
        if !entry.fit.is_desired {
            status.number_misscheduled += i32::from(!pods.is_empty());
            continue;
        }
        status.desired_number_scheduled += 1;
        status.current_number_scheduled += i32::from(!pods.is_empty());
        status.number_ready += i32::from(pods.iter().any(|pod| object::is_ready(pod)));
        available += i32::from(pods.iter().any(|pod| cx.is_available(pod, plan)));
        updated += i32::from(pods.iter().any(|pod| cx.is_updated(pod) && !is_unconfirmed(pod)));
    }
    let some = |count: i32| (count > 0).then_some(count);
    status.number_available = some(available);
    status.number_unavailable = some(status.desired_number_scheduled - available);
    status.updated_number_scheduled = some(updated);
    status.observed_generation = cx.set.metadata.generation;
    status.collision_count = some(collisions);
    status.conditions = cx.set.status.as_ref().and_then(|status| status.conditions.clone());
    status
}

/// The oldest pod of a node, even if it is terminating or has failed. On an autonomous node, all active pods.
fn counted_pods<'a>(entry: &NodePods<'a>) -> Vec<&'a Pod> {
    if is_autonomous(entry.node) {
        return entry.active().collect();
    }
    let is_gone = |pod: &Pod| object::is_deleting(&pod.metadata) && object::is_finished(pod);
    entry.pods.iter().copied().filter(|pod| !is_gone(pod)).take(1).collect()
}

/// Counts the offline nodes that should have a pod, but do not.
pub(super) fn offline_without_pod(node_pods: &[NodePods<'_>]) -> usize {
    let offline = node_pods.iter().filter(|entry| entry.fit.is_desired && is_node_away(entry.node));
    offline.filter(|entry| entry.pods.iter().all(|pod| node_name(pod).is_none())).count()
}
