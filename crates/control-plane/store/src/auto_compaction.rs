//! etcd's two auto-compaction modes, as a state machine that takes the time and the current revision and
//! returns the revision to compact to.
//!
//! Every member runs it, but only the leader compacts. A periodic compaction therefore remains due until the store
//! shows that it happened, so that a leader change or a failed proposal cannot skip it.

use std::{collections::VecDeque, time::Duration};

/// Check interval in revision mode, as in etcd.
const REVISIONS_INTERVAL: Duration = Duration::from_secs(300);
/// The revision is sampled this many times per period, or per hour if the period is longer.
const SAMPLES_PER_PERIOD: u32 = 10;
/// Maximum interval between compactions in periodic mode.
const PERIOD_INTERVAL_MAX: Duration = Duration::from_secs(3_600);
/// Maximum number of samples. Very long periods are sampled less often to stay within it.
const SAMPLES_MAX: usize = 10_000;

/// The retention policy for automatic compaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AutoCompaction {
    /// Keep this many revisions.
    Revisions(i64),
    /// Keep revisions for this long.
    Period(Duration),
}

/// Decides when to compact, and to which revision.
#[derive(Debug)]
pub(crate) struct AutoCompactor {
    mode: AutoCompaction,
    /// Pairs of time and current revision, oldest first.
    samples: VecDeque<(Duration, i64)>,
    /// The store's compact revision at the last sample.
    compacted: i64,
    /// The time of the last sample before `compacted` changed.
    last_compaction: Option<Duration>,
}

impl AutoCompactor {
    pub(crate) fn new(mode: AutoCompaction) -> Self {
        Self { mode, samples: VecDeque::new(), compacted: 0, last_compaction: None }
    }

    /// The interval between calls to `observe`.
    pub(crate) fn interval(&self) -> Duration {
        match self.mode {
            AutoCompaction::Revisions(_) => REVISIONS_INTERVAL,
            AutoCompaction::Period(period) => {
                let interval = period.min(PERIOD_INTERVAL_MAX) / SAMPLES_PER_PERIOD;
                let interval_min = period / SAMPLES_MAX as u32;
                interval.max(interval_min).max(Duration::from_millis(10))
            }
        }
    }

    /// Samples the store's current and compact revisions; returns the revision to compact to, if a compaction is due.
    pub(crate) fn observe(&mut self, now: Duration, revision: i64, compacted: i64) -> Option<i64> {
        if std::mem::replace(&mut self.compacted, compacted) != compacted {
            self.last_compaction = self.samples.back().map(|(at, _)| *at);
        }
        let target = match self.mode {
            AutoCompaction::Revisions(keep) => revision - keep.max(0),
            AutoCompaction::Period(period) => self.observe_periodic(now, revision, period)?,
        };
        (target > compacted).then_some(target)
    }

    fn observe_periodic(&mut self, now: Duration, revision: i64, period: Duration) -> Option<i64> {
        self.samples.push_back((now, revision));
        let due = self.last_compaction.is_none_or(|last| now >= last + period.min(PERIOD_INTERVAL_MAX));
        let horizon = now.checked_sub(period)?;
        let newest_expired = self.samples.partition_point(|(at, _)| *at <= horizon).checked_sub(1)?;
        self.samples.drain(..newest_expired);
        self.samples.front().filter(|_| due).map(|(_, revision)| *revision)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retains_configured_number_of_revisions() {
        let mut compactor = AutoCompactor::new(AutoCompaction::Revisions(100));
        assert_eq!(compactor.observe(Duration::ZERO, 100, 0), None);
        assert_eq!(compactor.observe(Duration::ZERO, 101, 0), Some(1));
        assert_eq!(compactor.observe(Duration::ZERO, 5_000, 1), Some(4_900));
        assert_eq!(compactor.observe(Duration::ZERO, 5_000, 4_900), None);
    }

    #[test]
    fn retains_configured_period() {
        const HOUR: u64 = 3_600;
        for (hours, first, between) in [(1, 1, 1), (10, 10, 1)] {
            let mut compactor = AutoCompactor::new(AutoCompaction::Period(Duration::from_secs(hours * HOUR)));
            let step = compactor.interval().as_secs();
            let mut compactions = Vec::new();
            for now in (0..=13 * HOUR).step_by(step as usize) {
                let compacted = compactions.last().map_or(0, |(_, target)| *target);
                // A revision per second.
                if let Some(target) = compactor.observe(Duration::from_secs(now), now as i64 + 1, compacted) {
                    compactions.push((now, target));
                    assert!(
                        now as i64 + 1 - target >= (hours * HOUR) as i64,
                        "revisions within the retention period are not compacted"
                    );
                }
            }
            assert_eq!(compactions[0].0, first * HOUR);
            assert_eq!(compactions[1].0 - compactions[0].0, between * HOUR);
            assert!(compactor.samples.len() as u64 <= (hours + 1) * HOUR / step + 1);
        }
    }

    #[test]
    fn leader_changes_do_not_skip_or_repeat_compactions() {
        let mut members =
            [0, 1].map(|_| AutoCompactor::new(AutoCompaction::Period(Duration::from_secs(300))));
        let mut compacted = 0;
        let mut times = Vec::new();
        for now in (30..=1_500).step_by(30) {
            let targets = members
                .each_mut()
                .map(|member| member.observe(Duration::from_secs(now), now as i64, compacted));
            // Leadership alternates, with an election just when the first compaction is due, and once per period after it.
            let leader = (now % 300 != 30).then_some((now / 300 % 2) as usize);
            if let Some(target) = leader.and_then(|leader| targets[leader]) {
                compacted = target;
                times.push(now);
            }
        }
        assert_eq!(times, [360, 660, 960, 1_260]);
    }
}
