//! The `PodScheduled` condition of an unscheduled pod.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, PodCondition};
use serde_json::{Value, json};

/// The condition's type.
pub const POD_SCHEDULED: &str = "PodScheduled";
/// No node could be found.
pub const UNSCHEDULABLE: &str = "Unschedulable";
/// The pod waits for its gates.
pub const SCHEDULING_GATED: &str = "SchedulingGated";
/// The scheduler itself failed.
pub const SCHEDULER_ERROR: &str = "SchedulerError";
/// The condition message of a gated pod.
pub const GATED_MESSAGE: &str = "Scheduling is blocked due to non-empty scheduling gates";

/// A strategic merge patch that sets `PodScheduled` to `False` with this reason and message; `None` if it
/// already is.
pub fn not_scheduled_patch(pod: &Pod, reason: &str, message: &str, now: Timestamp) -> Option<Value> {
    let existing = current(pod);
    let is_current = existing.is_some_and(|existing| {
        existing.status == "False"
            && existing.reason.as_deref() == Some(reason)
            && existing.message.as_deref() == Some(message)
    });
    if is_current {
        return None;
    }
    // The time is that of the last change of `status`, not of its reason.
    let since = existing
        .filter(|existing| existing.status == "False")
        .and_then(|existing| existing.last_transition_time.clone());
    let mut condition = json!({
        "type": POD_SCHEDULED,
        "status": "False",
        "reason": reason,
        "message": message,
        "lastProbeTime": null,
        "lastTransitionTime": coracle_api::time::format_seconds(since.map_or(now, |since| since.0)),
    });
    if let Some(generation) = pod.metadata.generation {
        condition["observedGeneration"] = json!(generation);
    }
    Some(json!({ "status": { "conditions": [condition] } }))
}

fn current(pod: &Pod) -> Option<&PodCondition> {
    pod.status.as_ref()?.conditions.as_ref()?.iter().find(|condition| condition.type_ == POD_SCHEDULED)
}

#[cfg(test)]
mod tests {
    use coracle_test_support::builders::MakePod;

    use super::*;

    #[test]
    fn writes_condition_once_and_preserves_transition_time() {
        let first = Timestamp::from_second(100).unwrap();
        let later = Timestamp::from_second(200).unwrap();
        let mut pod = MakePod::new("p").obj();
        let patch = not_scheduled_patch(&pod, UNSCHEDULABLE, "why", first).unwrap();
        let condition = &patch["status"]["conditions"][0];
        assert_eq!(condition["lastTransitionTime"], "1970-01-01T00:01:40Z");
        let condition: PodCondition = serde_json::from_value(condition.clone()).unwrap();
        pod.status.get_or_insert_default().conditions = Some(vec![condition]);

        assert_eq!(not_scheduled_patch(&pod, UNSCHEDULABLE, "why", later), None);
        let patch = not_scheduled_patch(&pod, UNSCHEDULABLE, "another why", later).unwrap();
        let condition = &patch["status"]["conditions"][0];
        assert_eq!(condition["lastTransitionTime"], "1970-01-01T00:01:40Z");
        assert_eq!(condition["message"], "another why");
    }
}
