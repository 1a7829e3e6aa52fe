//! Recognizes the messages that a broker rejects by disconnecting, which is the only way in MQTT 3.1.1.
//!
//! A broker also disconnects in an outage. Setting a message aside changes the order, so it requires repeated
//! disconnections, directly followed by an accepted message: the probe.

use std::collections::BTreeMap;

/// Consecutive disconnections for one message before a probe is sent.
const ATTEMPTS: u32 = 5;
/// Maximum skipped topics, and maximum suspected ones. Beyond that, a rejected message blocks the outbox.
const TOPICS_MAX: usize = 32;

/// Matches the messages on each topic that have at least the given size.
#[derive(Clone, Default)]
pub(super) struct Filter(BTreeMap<String, usize>);

impl Filter {
    pub(super) fn matches(&self, topic: &str, size: usize) -> bool {
        self.0.get(topic).is_some_and(|smallest| size >= *smallest)
    }

    /// Returns `false` if the filter is full.
    fn add(&mut self, topic: &str, size: usize) -> bool {
        let fits = self.0.len() < TOPICS_MAX || self.0.contains_key(topic);
        if fits {
            let smallest = self.0.entry(topic.to_owned()).or_insert(size);
            *smallest = size.min(*smallest);
        }
        fits
    }
}

#[derive(Default)]
pub(super) struct Rejections {
    /// The messages to set aside without an attempt. This only grows, so their order is preserved.
    pub(super) skipped: Filter,
    /// The skipped messages, and those that are not worth probing with.
    pub(super) suspected: Filter,
    attempts: u32,
}

impl Rejections {
    /// Records that the broker disconnected on a message. Returns whether to send a probe.
    pub(super) fn record(&mut self, topic: &str, size: usize) -> bool {
        self.attempts = self.attempts.saturating_add(1);
        self.suspected.add(topic, size) && self.attempts >= ATTEMPTS
    }

    /// Skips a message, since the broker accepted the probe.
    pub(super) fn confirm(&mut self, topic: &str, size: usize) {
        self.skipped.add(topic, size);
        self.clear_suspicion();
    }

    /// Records a success, or a failure that does not depend on the message.
    pub(super) fn clear_suspicion(&mut self) {
        self.suspected = self.skipped.clone();
        self.attempts = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disconnections_without_an_accepted_probe_skip_nothing() {
        let mut rejections = Rejections::default();
        for _ in 0..2 {
            assert!((1..ATTEMPTS).all(|_| !rejections.record("a", 9)));
            assert!(rejections.record("a", 9) && rejections.skipped.0.is_empty());
            rejections.clear_suspicion();
        }
        for size in [9, 5, 7] {
            rejections.confirm("a", size);
        }
        assert_eq!(rejections.skipped.0["a"], 5);
    }
}
