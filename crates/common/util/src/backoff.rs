//! Exponential backoff for retry and polling loops.
//!
//! This wraps backon's iterator instead of its retry combinators, which are compiled again for every caller. Callers
//! add their own jitter, because backon's can only lengthen a delay.

use std::time::Duration;

use backon::{BackoffBuilder as _, ExponentialBackoff, ExponentialBuilder};

/// An endless sequence of delays that double from a minimum to a maximum, in whole milliseconds.
#[derive(Debug)]
pub struct Backoff {
    min: Duration,
    max: Duration,
    delays: ExponentialBackoff,
}

impl Backoff {
    /// Creates a backoff whose first delay is `min`, which must be at least a millisecond.
    #[must_use]
    pub fn new(min: Duration, max: Duration) -> Self {
        Self { min, max, delays: delays(min, max) }
    }

    /// Returns the next delay, and doubles the one after it.
    pub fn next_delay(&mut self) -> Duration {
        let delay = self.delays.next().unwrap_or(self.max);
        // backon multiplies in `f32`, and tokio would round an excess nanosecond up to a millisecond.
        Duration::from_millis((delay.as_secs_f64() * 1000.0).round() as u64)
    }

    /// Sleeps for the next delay.
    pub async fn sleep(&mut self) {
        tokio::time::sleep(self.next_delay()).await;
    }

    /// Starts again at the minimum.
    pub fn reset(&mut self) {
        self.delays = delays(self.min, self.max);
    }

    /// Skips to the maximum, until the next reset.
    pub fn saturate(&mut self) {
        self.delays = delays(self.max, self.max);
    }
}

fn delays(min: Duration, max: Duration) -> ExponentialBackoff {
    ExponentialBuilder::new().with_min_delay(min).with_max_delay(max).without_max_times().build()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doubles_exactly_up_to_the_maximum() {
        for (min_ms, max_ms) in [(2, 1000), (50, 30_000), (100, 1_000_000), (179_000, 3_600_000)] {
            let mut backoff = Backoff::new(Duration::from_millis(min_ms), Duration::from_millis(max_ms));
            for doublings in 0..40 {
                assert_eq!(backoff.next_delay(), Duration::from_millis((min_ms << doublings).min(max_ms)));
            }
        }
    }

    #[test]
    fn stays_saturated_until_reset() {
        let min = Duration::from_millis(20);
        let max = Duration::from_secs(10);
        let mut backoff = Backoff::new(min, max);
        backoff.saturate();
        assert_eq!([backoff.next_delay(), backoff.next_delay()], [max, max]);
        backoff.reset();
        assert_eq!([backoff.next_delay(), backoff.next_delay()], [min, min * 2]);
    }
}
