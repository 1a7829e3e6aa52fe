//! Reports prolonged waits as Events, so that `kubectl describe` shows why an object makes no progress. Brief
//! waits are part of every rollout, and cost no write.

use std::collections::HashMap;
use std::fmt::Display;
use std::time::Duration;

use coracle_objects::action::{Plan, Severity, Wait};
use parking_lot::Mutex;
use tokio::time::Instant;

/// How long the same wait must last to be reported.
const REPORT_DELAY: Duration = Duration::from_secs(30);
/// How often it is reported again: Events expire after an hour.
const REPORT_PERIOD: Duration = Duration::from_secs(30 * 60);

/// The current wait of each of a controller's keys, and when its next Event is due. Every key here is also
/// delayed in the queue, so its entry goes even if the object's deletion is missed.
#[derive(Default)]
pub(super) struct Waits(Mutex<HashMap<String, (Box<Wait>, Instant)>>);

impl Waits {
    /// Notes what `plan` waits for, and adds an Event to it if one is due. Returns the time until the next.
    pub(super) fn observe(&self, key: &dyn Display, plan: &mut Plan) -> Option<Duration> {
        let previous = self.remove(key);
        let wait = plan.wait.take()?;
        let now = Instant::now();
        let same =
            previous.filter(|(old, _)| old.reason == wait.reason && old.regarding.uid == wait.regarding.uid);
        let mut due = same.map_or(now + REPORT_DELAY, |(_, due)| due);
        if due <= now {
            plan.event(wait.regarding.clone(), Severity::Normal, "Waiting", wait.reason.to_string());
            // First, or a write that fails would drop it.
            plan.actions.rotate_right(1);
            due = now + REPORT_PERIOD;
        }
        self.0.lock().insert(key.to_string(), (wait, due));
        Some(due - now)
    }

    /// Forgets the wait of `key`.
    pub(super) fn remove(&self, key: &dyn Display) -> Option<(Box<Wait>, Instant)> {
        let mut waits = self.0.lock();
        if waits.is_empty() { None } else { waits.remove(&key.to_string()) }
    }
}

#[cfg(test)]
mod tests {
    use coracle_objects::reason::Reason;
    use k8s_openapi::api::core::v1::ObjectReference;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn reports_only_prolonged_waits() {
        let waits = Waits::default();
        // Seconds since the row before, the object's uid and the pod waited for; then Events and the next delay.
        for (row, (elapsed_s, wait, events, next_s)) in [
            (0, Some(("a", "web-0")), 0, Some(30)),
            (20, Some(("a", "web-0")), 0, Some(10)),
            (20, Some(("a", "web-1")), 0, Some(30)),
            (30, Some(("a", "web-1")), 1, Some(1800)),
            (800, Some(("a", "web-1")), 0, Some(1000)),
            (1000, Some(("a", "web-1")), 1, Some(1800)),
            (0, Some(("b", "web-1")), 0, Some(30)),
            (30, None, 0, None),
        ]
        .into_iter()
        .enumerate()
        {
            tokio::time::advance(Duration::from_secs(elapsed_s)).await;
            let mut plan = Plan::default();
            if let Some((uid, pod)) = wait {
                let regarding = ObjectReference { uid: Some(uid.into()), ..ObjectReference::default() };
                plan.add_wait(regarding, Reason::WaitsForAvailable(pod.into()));
            }
            let next = waits.observe(&"web", &mut plan).map(|delay| delay.as_secs());
            assert_eq!((plan.actions.len(), next), (events, next_s), "row {row}");
        }
        assert!(waits.0.lock().is_empty());
    }
}
