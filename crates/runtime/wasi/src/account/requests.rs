//! Request counts and latencies of a container.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Latency histogram buckets: the upper bound in milliseconds, and the Prometheus `le` label. The last is
/// unbounded.
pub const BUCKETS: [(u64, &str); 11] = [
    (1, "0.001"),
    (5, "0.005"),
    (10, "0.01"),
    (25, "0.025"),
    (50, "0.05"),
    (100, "0.1"),
    (250, "0.25"),
    (500, "0.5"),
    (1_000, "1"),
    (5_000, "5"),
    (u64::MAX, "+Inf"),
];

/// HTTP request statistics of one container.
#[derive(Debug, Default)]
pub(crate) struct RequestStats {
    by_bucket: [AtomicU64; BUCKETS.len()],
    failed: AtomicU64,
}

impl RequestStats {
    /// Records a request whose response started after `latency`.
    pub(crate) fn record(&self, latency: Duration) {
        let bucket = BUCKETS.iter().position(|(ms, _)| latency.as_millis() <= u128::from(*ms));
        self.by_bucket[bucket.unwrap_or(BUCKETS.len() - 1)].fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a request that the runtime had to respond to itself, or whose response was aborted.
    pub(crate) fn count_failure(&self) {
        self.failed.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn failed(&self) -> u64 {
        self.failed.load(Ordering::Relaxed)
    }

    /// Returns each bucket's label and cumulative count; the last count is the total.
    pub(crate) fn buckets(&self) -> impl Iterator<Item = (&'static str, u64)> + '_ {
        let counts = self.by_bucket.iter().map(|count| count.load(Ordering::Relaxed));
        let sums = counts.scan(0, |sum, count| {
            *sum += count;
            Some(*sum)
        });
        BUCKETS.iter().map(|(_, name)| *name).zip(sums)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn histogram_buckets_are_cumulative() {
        let requests = RequestStats::default();
        for ms in [0, 1, 7, 300, 1_000_000] {
            requests.record(Duration::from_millis(ms));
        }
        let classes: Vec<_> = requests.buckets().collect();
        assert_eq!(classes[..3], [("0.001", 2), ("0.005", 2), ("0.01", 3)]);
        assert_eq!(classes[7..], [("0.5", 4), ("1", 4), ("5", 4), ("+Inf", 5)]);
    }
}
