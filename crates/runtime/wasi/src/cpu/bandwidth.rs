//! CPU bandwidth control: a quota of CPU time per period. Guests yield only at ticks and can overrun the
//! quota; the excess is deducted from later periods, so the total is exact.

use std::time::Duration;

/// Bounds of the period and the quota, as in Linux.
const PERIOD_MIN: Duration = Duration::from_millis(1);
const PERIOD_MAX: Duration = Duration::from_secs(1);
const QUOTA_MIN: Duration = Duration::from_millis(1);

/// A container's quota and the remaining budget. Times are relative to an arbitrary fixed instant.
#[derive(Debug, Default)]
pub(crate) struct Bandwidth {
    limit: Option<Limit>,
    /// Budget left in this period; negative after an overrun.
    left_ns: i64,
    /// Index of the period that `left_ns` applies to.
    period: u64,
    throttling: Throttling,
    is_throttled: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Limit {
    quota_ns: i64,
    period_ns: u64,
}

/// Throttling statistics, as in Linux's `cpu.stat`.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Throttling {
    /// Periods in which the container ran.
    pub(crate) periods: u64,
    /// Periods in which it was throttled.
    pub(crate) throttled_periods: u64,
    /// Total time that its guests were throttled.
    pub(crate) throttled_time: Duration,
}

impl Bandwidth {
    /// Sets the limit; a `quota` of `None` removes it.
    pub(crate) fn set(&mut self, quota: Option<Duration>, period: Duration) {
        let ns = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        let limit = quota.map(|quota| Limit {
            quota_ns: i64::try_from(quota.max(QUOTA_MIN).as_nanos()).unwrap_or(i64::MAX),
            period_ns: ns(period.clamp(PERIOD_MIN, PERIOD_MAX)),
        });
        if limit != self.limit {
            self.limit = limit;
            self.left_ns = limit.map_or(0, |limit| limit.quota_ns);
            self.period = 0;
        }
    }

    /// The quota and its period.
    pub(super) fn get(&self) -> Option<(Duration, Duration)> {
        let Limit { quota_ns, period_ns } = self.limit?;
        Some((Duration::from_nanos(quota_ns.unsigned_abs()), Duration::from_nanos(period_ns)))
    }

    pub(crate) fn is_limited(&self) -> bool {
        self.limit.is_some()
    }

    pub(crate) fn throttling(&self) -> Throttling {
        self.throttling
    }

    /// Returns how long a guest must wait before running, or `None` if it may run now.
    pub(super) fn throttle_delay(&mut self, now: Duration) -> Option<Duration> {
        let limit = self.limit?;
        let now_ns = u64::try_from(now.as_nanos()).unwrap_or(u64::MAX);
        let period = now_ns / limit.period_ns;
        if period > self.period {
            let gained =
                i64::try_from(period - self.period).unwrap_or(i64::MAX).saturating_mul(limit.quota_ns);
            self.left_ns = self.left_ns.saturating_add(gained).min(limit.quota_ns);
            self.period = period;
            self.throttling.periods += 1;
            self.is_throttled = false;
        }
        if self.left_ns > 0 {
            return None;
        }
        if !self.is_throttled {
            self.is_throttled = true;
            self.throttling.throttled_periods += 1;
        }
        // A large overrun takes several periods to repay.
        let periods = 1 + self.left_ns.unsigned_abs() / limit.quota_ns.unsigned_abs();
        let until = (self.period + periods).saturating_mul(limit.period_ns);
        Some(Duration::from_nanos(until - now_ns))
    }

    pub(super) fn spend(&mut self, time: Duration) {
        if self.limit.is_some() {
            self.left_ns = self.left_ns.saturating_sub(i64::try_from(time.as_nanos()).unwrap_or(i64::MAX));
        }
    }

    pub(super) fn record_throttled(&mut self, time: Duration) {
        self.throttling.throttled_time += time;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn enforces_quota_over_one_second() {
        for (quota, slice) in [(10, 10), (15, 10), (33, 7), (90, 10), (2, 10)] {
            let mut bandwidth = Bandwidth::default();
            bandwidth.set(Some(quota * MS), 100 * MS);
            let mut now = Duration::from_secs(5);
            let mut used = Duration::ZERO;
            while now < Duration::from_secs(15) {
                match bandwidth.throttle_delay(now) {
                    Some(wait) => now += wait,
                    None => {
                        bandwidth.spend(slice * MS);
                        now += slice * MS;
                        used += slice * MS;
                    }
                }
            }
            let expected = quota * 100 * MS;
            let off = used.abs_diff(expected);
            assert!(off <= slice * MS, "{quota} ms of 100 in slices of {slice}: {used:?}");
            assert!(bandwidth.throttling().throttled_periods > 0);
        }
    }

    #[test]
    fn unused_quota_does_not_accumulate() {
        let mut bandwidth = Bandwidth::default();
        assert_eq!(bandwidth.throttle_delay(MS), None);
        bandwidth.set(Some(50 * MS), 100 * MS);
        assert_eq!(bandwidth.throttle_delay(Duration::from_secs(100)), None);
        bandwidth.spend(50 * MS);
        assert_eq!(bandwidth.throttle_delay(Duration::from_secs(100) + 60 * MS), Some(40 * MS));
        bandwidth.set(None, 100 * MS);
        assert_eq!(bandwidth.throttle_delay(Duration::from_secs(100) + 60 * MS), None);
    }
}
