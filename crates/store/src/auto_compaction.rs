//! etcd's two auto-compaction modes, as a state machine that takes the time and the current revision and
//! returns the revision to compact to.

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
    last_compaction: Option<Duration>,
}

impl AutoCompactor {
    pub(crate) fn new(mode: AutoCompaction) -> Self {
        Self { mode, samples: VecDeque::new(), last_compaction: None }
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

    /// Samples the current `revision`; returns the revision to compact to, if a compaction is due.
    pub(crate) fn observe(&mut self, now: Duration, revision: i64) -> Option<i64> {
        match self.mode {
            AutoCompaction::Revisions(keep) => (revision > keep).then(|| revision - keep.max(0)),
            AutoCompaction::Period(period) => self.observe_periodic(now, revision, period),
        }
    }

    fn observe_periodic(&mut self, now: Duration, revision: i64, period: Duration) -> Option<i64> {
        self.samples.push_back((now, revision));
        let due = self.last_compaction.is_none_or(|last| now >= last + period.min(PERIOD_INTERVAL_MAX));
        let horizon = now.checked_sub(period)?;
        if !due {
            return None;
        }
        let mut target = None;
        while let Some((_, revision)) = self.samples.pop_front_if(|(at, _)| *at <= horizon) {
            target = Some(revision);
        }
        if target.is_some() {
            self.last_compaction = Some(now);
        }
        target
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retains_configured_number_of_revisions() {
        let mut compactor = AutoCompactor::new(AutoCompaction::Revisions(100));
        assert_eq!(compactor.observe(Duration::ZERO, 100), None);
        assert_eq!(compactor.observe(Duration::ZERO, 101), Some(1));
        assert_eq!(compactor.observe(Duration::ZERO, 5_000), Some(4_900));
    }

    #[test]
    fn retains_configured_period() {
        const HOUR: u64 = 3_600;
        for (hours, first, between) in [(1, 1, 1), (10, 10, 1)] {
            let mut compactor = AutoCompactor::new(AutoCompaction::Period(Duration::from_secs(hours * HOUR)));
            let step = compactor.interval().as_secs();
            let mut compactions = Vec::new();
            for now in (0..=13 * HOUR).step_by(step as usize) {
                // A revision per second.
                if let Some(target) = compactor.observe(Duration::from_secs(now), now as i64) {
                    compactions.push((now, target));
                    assert!(
                        now as i64 - target >= (hours * HOUR) as i64,
                        "revisions within the retention period are not compacted"
                    );
                }
            }
            assert_eq!(compactions[0].0, first * HOUR);
            assert_eq!(compactions[1].0 - compactions[0].0, between * HOUR);
            assert!(compactor.samples.len() as u64 <= (hours + 1) * HOUR / step + 1);
        }
    }
}
