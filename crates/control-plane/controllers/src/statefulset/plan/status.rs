//! A StatefulSet's status: replica counts and the current and update revisions.

use coracle_objects::action::Plan;
use coracle_objects::object;
use k8s_openapi::api::apps::v1::StatefulSetStatus;
use k8s_openapi::api::core::v1::Pod;

use super::revision_of;
use super::rollout::Rollout;

/// Computes the status from `pods`.
pub(super) fn compute(
    rollout: &Rollout<'_>,
    pods: &[&Pod],
    collisions: i32,
    plan: &mut Plan,
) -> StatefulSetStatus {
    let current = object::name(&rollout.current.metadata);
    let update = object::name(&rollout.update.metadata);
    let mut replicas = 0;
    let mut ready = 0;
    let mut available = 0;
    let mut on_current = 0;
    let mut on_update = 0;
    for pod in pods {
        replicas += 1;
        ready += i32::from(object::is_ready(pod));
        available += i32::from(rollout.has_been_ready(pod, plan));
        if !object::is_deleting(&pod.metadata) {
            on_current += i32::from(revision_of(pod) == Some(current));
            on_update += i32::from(revision_of(pod) == Some(update));
        }
    }
    let size = rollout.desired_replicas();
    let on_delete =
        rollout.spec.update_strategy.as_ref().is_some_and(|s| s.type_.as_deref() == Some("OnDelete"));
    let is_complete = !on_delete && [on_update, ready, replicas].iter().all(|count| *count == size);
    let (current, on_current) = if is_complete { (update, on_update) } else { (current, on_current) };
    let some = |count: i32| (count > 0).then_some(count);
    StatefulSetStatus {
        replicas,
        ready_replicas: some(ready),
        available_replicas: Some(available),
        current_replicas: some(on_current),
        updated_replicas: some(on_update),
        current_revision: Some(current.to_owned()),
        update_revision: Some(update.to_owned()),
        collision_count: Some(collisions),
        observed_generation: rollout.set.metadata.generation,
        conditions: rollout.set.status.as_ref().and_then(|status| status.conditions.clone()),
    }
}
