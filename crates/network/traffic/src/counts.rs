//! Request counts by result and by latency. All arithmetic saturates, because counts also come from other machines.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Upper bounds of the latency buckets in seconds: the Prometheus defaults plus two smaller ones.
pub const LATENCY_BOUNDS: [f64; 13] =
    [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];
/// The quantiles that [`Counts::percentiles`] returns.
pub const QUANTILES: [f64; 3] = [0.5, 0.95, 0.99];

/// The requests that were completed in some interval.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Counts {
    /// Responses with a 4xx status.
    pub client_errors: u32,
    /// Responses with a 5xx status.
    pub server_errors: u32,
    /// Requests in each bucket of [`LATENCY_BOUNDS`], followed by the slower ones. Not cumulative.
    buckets: [u32; LATENCY_BOUNDS.len() + 1],
}

impl Counts {
    /// Counts one request.
    pub fn observe(&mut self, status: u16, duration: Duration) {
        let seconds = duration.as_secs_f64();
        let bucket = &mut self.buckets[LATENCY_BOUNDS.partition_point(|bound| *bound < seconds)];
        *bucket = bucket.saturating_add(1);

        match status {
            400..500 => self.client_errors = self.client_errors.saturating_add(1),
            500.. => self.server_errors = self.server_errors.saturating_add(1),
            _ => {}
        }
    }

    /// Adds the requests in `other`.
    pub fn merge(&mut self, other: &Self) {
        self.combine(other, u32::saturating_add);
    }

    /// Removes the requests in `earlier`, a previous reading of the same interval.
    pub fn subtract(&mut self, earlier: &Self) {
        self.combine(earlier, u32::saturating_sub);
    }

    /// The number of requests.
    #[must_use]
    pub fn requests(&self) -> u32 {
        self.buckets.iter().copied().fold(0, u32::saturating_add)
    }

    /// Estimates the latency at each of [`QUANTILES`], in seconds. `None` if there are no requests.
    #[must_use]
    pub fn percentiles(&self) -> Option<[f64; 3]> {
        (self.requests() > 0).then(|| QUANTILES.map(|quantile| self.quantile(quantile)))
    }

    /// As Prometheus' `histogram_quantile`: linear within a bucket, and never beyond the last bound.
    fn quantile(&self, quantile: f64) -> f64 {
        let mut rank = quantile * f64::from(self.requests());
        let mut lower = 0.0;
        for (upper, count) in LATENCY_BOUNDS.into_iter().zip(self.buckets.map(f64::from)) {
            if count >= rank {
                return lower + (upper - lower) * rank / count;
            }
            rank -= count;
            lower = upper;
        }
        lower
    }

    fn combine(&mut self, other: &Self, operation: fn(u32, u32) -> u32) {
        self.client_errors = operation(self.client_errors, other.client_errors);
        self.server_errors = operation(self.server_errors, other.server_errors);
        for (count, other_count) in self.buckets.iter_mut().zip(other.buckets) {
            *count = operation(*count, other_count);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn estimates_percentiles_within_buckets() {
        let mut counts = Counts::default();
        assert_eq!(counts.percentiles(), None);
        for (requests, status, milliseconds) in [(80, 200, 1), (18, 404, 700), (2, 503, 60_000)] {
            for _ in 0..requests {
                counts.observe(status, Duration::from_millis(milliseconds));
            }
        }

        assert_eq!([counts.requests(), counts.client_errors, counts.server_errors], [100, 18, 2]);
        let microseconds = counts.percentiles().unwrap().map(|seconds| (seconds * 1e6).round() as u32);
        assert_eq!(microseconds, [625, 916_667, 10_000_000]);
    }

    #[test]
    fn saturates_instead_of_overflowing() {
        let huge = Counts { client_errors: u32::MAX, server_errors: u32::MAX, buckets: [u32::MAX; 14] };
        let mut sum = huge;
        sum.merge(&huge);
        assert_eq!(sum, huge);
        assert_eq!(sum.requests(), u32::MAX);

        let mut difference = Counts::default();
        difference.subtract(&huge);
        assert_eq!(difference, Counts::default());
    }
}
