//! Decides when a pod's status reports its MQTT queues and triggers.
//!
//! Devices can be on metered links. So a healthy pod has no condition, an unchanged problem causes no write, and
//! changing numbers are reported at growing intervals.

use jiff::{SignedDuration, Timestamp};

use super::ExtraCondition;

/// The age from which a message in the outbox counts as delayed, in seconds.
const DELAY_S: u64 = 60;
/// The range of the interval between reports, in seconds. It doubles with each report, and starts over when a pod has
/// been unchanged for the longest interval.
const INTERVAL_MIN_S: i64 = 15;
const INTERVAL_MAX_S: i64 = 3600;

/// The metrics of a pod's running containers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Sample {
    pub(crate) outbox_messages: u64,
    pub(crate) outbox_age_s: u64,
    pub(crate) outbox_failures: u64,
    pub(crate) corrupt_bytes: u64,
    pub(crate) set_aside: u64,
    pub(crate) handler_failures: u64,
}

/// What has been reported for one pod.
#[derive(Debug, Default)]
pub(crate) struct Reporter {
    /// Its age is zero, since that changes even if nothing happens.
    reported: Sample,
    reported_at: Timestamp,
    interval_s: i64,
}

/// A change of a pod's condition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Report {
    Degraded(ExtraCondition),
    Healthy,
}

impl Reporter {
    /// Returns what to report now, if anything.
    pub(crate) fn observe(&mut self, sample: Sample, now: Timestamp) -> Option<Report> {
        let outbox_messages = if sample.outbox_age_s >= DELAY_S { sample.outbox_messages } else { 0 };
        let current = Sample { outbox_messages, outbox_age_s: 0, ..sample };
        // The clock can be set back.
        let elapsed_s = now.duration_since(self.reported_at).abs().as_secs();
        let has_same_problems =
            counts(current).map(|count| count > 0) == counts(self.reported).map(|count| count > 0);
        if current == self.reported || (has_same_problems && elapsed_s < self.interval_s) {
            return None;
        }

        let doubled = if elapsed_s > 2 * INTERVAL_MAX_S { 0 } else { 2 * self.interval_s };
        *self = Self {
            reported: current,
            reported_at: now,
            interval_s: doubled.clamp(INTERVAL_MIN_S, INTERVAL_MAX_S),
        };
        let age = SignedDuration::from_secs(i64::try_from(sample.outbox_age_s).unwrap_or(i64::MAX));
        Some(describe(current, now.checked_sub(age).unwrap_or_default()))
    }
}

/// The size of each problem, with the most serious first.
fn counts(sample: Sample) -> [u64; 5] {
    [
        sample.corrupt_bytes,
        sample.outbox_failures,
        sample.set_aside,
        sample.outbox_messages,
        sample.handler_failures,
    ]
}

fn describe(sample: Sample, oldest: Timestamp) -> Report {
    let problems = [
        ("QueueCorrupt", "corrupt bytes skipped", String::new()),
        ("OutboxWriteFailed", "failed writes to the outbox", String::new()),
        ("MessagesSetAside", "messages set aside", String::new()),
        ("OutboxDelayed", "messages in the outbox", format!(", the oldest from {oldest:.0}")),
        ("HandlerFailed", "handler failures", String::new()),
    ];
    let mut first_reason = None;
    let mut parts = Vec::new();
    for ((reason, label, detail), count) in problems.into_iter().zip(counts(sample)) {
        if count > 0 {
            first_reason.get_or_insert(reason);
            parts.push(format!("{label}: {count}{detail}"));
        }
    }
    match first_reason {
        Some(reason) => Report::Degraded(ExtraCondition { is_true: true, reason, message: parts.join("; ") }),
        None => Report::Healthy,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The reports for a day of samples, which are 30 seconds apart.
    fn reports(sample_at: impl Fn(u64) -> Sample) -> Vec<Report> {
        let mut reporter = Reporter::default();
        let observe =
            |time: u64| reporter.observe(sample_at(time), Timestamp::from_second(time as i64).unwrap());
        (0..86_400).step_by(30).filter_map(observe).collect()
    }

    fn outbox(outbox_messages: u64, outbox_age_s: u64) -> Sample {
        Sample { outbox_messages, outbox_age_s, ..Sample::default() }
    }

    #[test]
    fn writes_only_for_problems_and_at_growing_intervals() {
        assert_eq!(reports(|time| outbox(time % 7, time % 59)), []);
        assert_eq!(reports(|time| outbox(3, time)).len(), 1);
        let growing = reports(|time| Sample { handler_failures: time, ..outbox(time, time) }).len();
        assert!((24..=33).contains(&growing), "{growing}");
    }

    #[test]
    fn reports_new_problems_and_recovery_immediately() {
        let sample_at = |time| match time {
            ..90 => outbox(3, time),
            90 => Sample { set_aside: 1, ..outbox(3, time) },
            _ => Sample::default(),
        };
        let degraded = |reason, message| Report::Degraded(ExtraCondition { is_true: true, reason, message });
        let delayed = "messages in the outbox: 3, the oldest from 1970-01-01T00:00:00Z";
        let expected = [
            degraded("OutboxDelayed", delayed.to_owned()),
            degraded("MessagesSetAside", format!("messages set aside: 1; {delayed}")),
            Report::Healthy,
        ];
        assert_eq!(reports(sample_at), expected);
    }
}
