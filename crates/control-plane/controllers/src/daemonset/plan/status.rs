//! A DaemonSet's status: the desired, scheduled, ready, available and updated node counts.

use coracle_device_rollout::is_unconfirmed;
use coracle_device_rollout::status::{NODES_OFFLINE, offline_condition};
use coracle_objects::action::Plan;
use coracle_objects::autonomy::is_node_away;
use coracle_objects::object;
use coracle_objects::pod::node_name;
use k8s_openapi::api::apps::v1::DaemonSetStatus;

use super::{Cx, NodePods};

/// Computes the status. A node counts as ready, available or updated if any of its active pods is.
pub(super) fn compute(
    cx: &Cx<'_>,
    node_pods: &[NodePods<'_>],
    collisions: i32,
    plan: &mut Plan,
) -> DaemonSetStatus {
    let mut status = DaemonSetStatus::default();
    let mut available = 0;
    let mut updated = 0;
    let mut offline = 0;
    for entry in node_pods {
        let active: Vec<_> = entry.active().collect();
        if !entry.fit.is_desired {
            status.number_misscheduled += i32::from(!active.is_empty());
            continue;
        }
        status.desired_number_scheduled += 1;
        status.current_number_scheduled += i32::from(!active.is_empty());
        offline +=
            usize::from(is_node_away(entry.node) && entry.pods.iter().all(|pod| node_name(pod).is_none()));
        status.number_ready += i32::from(active.iter().any(|pod| object::is_ready(pod)));
        available += i32::from(active.iter().any(|pod| cx.is_available(pod, plan)));
        updated += i32::from(active.iter().any(|pod| cx.is_updated(pod) && !is_unconfirmed(pod)));
    }
    let some = |count: i32| (count > 0).then_some(count);
    status.number_available = some(available);
    status.number_unavailable = some(status.desired_number_scheduled - available);
    status.updated_number_scheduled = some(updated);
    status.observed_generation = cx.set.metadata.generation;
    status.collision_count = some(collisions);
    let mut conditions =
        cx.set.status.as_ref().and_then(|status| status.conditions.clone()).unwrap_or_default();
    conditions.retain(|one| one.type_.as_deref() != Some(NODES_OFFLINE));
    conditions.extend(offline_condition(offline));
    status.conditions = (!conditions.is_empty()).then_some(conditions);
    status
}
