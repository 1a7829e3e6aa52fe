//! Histogram bucket bounds. Dashboards and alerts select buckets by `le`, so a metric with an upstream name must
//! use the upstream bounds.

/// The default bounds of the Prometheus client libraries, in seconds.
pub const DEFAULT: [f64; 11] = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

/// Returns `N` bounds that begin at `start` and grow by `factor`, like `ExponentialBuckets` in Go.
#[must_use]
pub const fn exponential<const N: usize>(start: f64, factor: f64) -> [f64; N] {
    let mut bounds = [start; N];
    let mut index = 1;
    while index < N {
        bounds[index] = bounds[index - 1] * factor;
        index += 1;
    }
    bounds
}
