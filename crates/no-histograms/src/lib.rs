//! Takes the place of the crate `base2histogram` below openraft.
//!
//! openraft makes histograms even without its feature `runtime-stats`, the only way to read them. The first one has
//! `base2histogram` (0.2.3 and 0.2.4) compute tables for all sixteen of its scales: 24 MB for the life of the process,
//! half of an idle cluster. These have the signatures that openraft calls, and record nothing.
//!
//! Delete this crate when either of the two has changed that, or before switching `runtime-stats` on.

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

    /// Forgets a value.
    pub fn record(&mut self, _value: u64) {}

    /// Forgets several.
    pub fn record_n(&mut self, _value: u64, _count: u64) {}

    /// Those of no samples.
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

/// A chart that nobody draws.
#[derive(Debug, Default)]
pub struct AsciiChart;

impl AsciiChart {
    /// An empty one.
    #[must_use]
    pub fn new() -> Self {
        Self
    }

    /// The same chart.
    #[must_use]
    pub fn add(self, _name: &str, _histogram: Histogram) -> Self {
        self
    }
}
