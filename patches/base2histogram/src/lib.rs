//! A no-op replacement for openraft's dependency `base2histogram`.
//!
//! openraft creates histograms even without its `runtime-stats` feature, which is the only way to read them.
//! For the first one, `base2histogram` (0.2.3 and 0.2.4) computes tables for all sixteen scales: 24 MB for
//! the life of the process, half of an idle cluster's memory. These stubs have the signatures that openraft
//! calls, and record nothing.
//!
//! Delete this crate once either project fixes that, or before enabling `runtime-stats`.

use std::marker::PhantomData;

/// A histogram that stays empty.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Histogram<T = ()>(PhantomData<T>);

impl<T> Histogram<T> {
    /// Allocates nothing.
    #[must_use]
    pub fn new() -> Self {
        Self(PhantomData)
    }

    /// Discards the value.
    pub fn record(&mut self, _value: u64) {}

    /// Discards the values.
    pub fn record_n(&mut self, _value: u64, _count: u64) {}

    /// Returns empty statistics.
    #[must_use]
    pub fn percentile_stats(&self) -> PercentileStats {
        PercentileStats::default()
    }
}

/// The number of samples, and their percentiles.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[expect(missing_docs, reason = "the names are openraft's to choose, and say it")]
pub struct PercentileStats {
    pub samples: u64,
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub p99_9: u64,
}

impl std::fmt::Display for PercentileStats {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("not recorded")
    }
}

/// A chart that is never rendered.
#[derive(Debug, Default)]
pub struct AsciiChart;

impl AsciiChart {
    /// Creates an empty chart.
    #[must_use]
    pub fn new() -> Self {
        Self
    }

    /// Ignores the histogram.
    #[must_use]
    pub fn add(self, _name: &str, _histogram: Histogram) -> Self {
        self
    }
}
