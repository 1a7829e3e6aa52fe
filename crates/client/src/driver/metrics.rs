//! Per-controller metrics.

use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Counters of one controller.
#[derive(Debug, Default)]
pub struct Metrics {
    reconciles: AtomicU64,
    failures: AtomicU64,
    conflicts: AtomicU64,
    writes: AtomicU64,
    panics: AtomicU64,
    busy_us: AtomicU64,
}

impl Metrics {
    /// Records one reconcile that lasted `took`.
    pub(super) fn record_reconcile(&self, took: Duration, failed: bool, conflicted: bool) {
        self.reconciles.fetch_add(1, Ordering::Relaxed);
        self.failures.fetch_add(u64::from(failed), Ordering::Relaxed);
        self.conflicts.fetch_add(u64::from(conflicted), Ordering::Relaxed);
        let took_us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        self.busy_us.fetch_add(took_us, Ordering::Relaxed);
    }

    /// Records a reconcile that panicked.
    pub(super) fn record_panic(&self) {
        self.panics.fetch_add(1, Ordering::Relaxed);
    }

    /// Records one successful write.
    pub(super) fn record_write(&self) {
        self.writes.fetch_add(1, Ordering::Relaxed);
    }

    /// The number of reconciles.
    #[must_use]
    pub fn reconciles(&self) -> u64 {
        self.reconciles.load(Ordering::Relaxed)
    }

    /// The number of reconciles that panicked.
    #[must_use]
    pub fn panics(&self) -> u64 {
        self.panics.load(Ordering::Relaxed)
    }

    /// How many objects were written.
    #[must_use]
    pub fn writes(&self) -> u64 {
        self.writes.load(Ordering::Relaxed)
    }
}

/// A counter's name, help text and accessor.
type Row = (&'static str, &'static str, fn(&Metrics) -> &AtomicU64);

const ROWS: [Row; 6] = [
    ("reconciles", "Number of reconciles", |all| &all.reconciles),
    ("failures", "Number of failed reconciles", |all| &all.failures),
    ("conflicts", "Number of reconciles that failed due to a stale cache", |all| &all.conflicts),
    ("writes", "Number of API writes", |all| &all.writes),
    ("panics", "Number of reconciles that panicked", |all| &all.panics),
    ("busy_microseconds", "Time spent reconciling", |all| &all.busy_us),
];

/// Appends the counters of all controllers in the OpenMetrics text format, labeled by name.
pub fn render(controllers: &[(&str, Arc<Metrics>)], into: &mut String) {
    for (name, help, counter) in ROWS {
        // Writing to a String cannot fail.
        let _ = writeln!(into, "# HELP coracle_controller_{name} {help}.");
        let _ = writeln!(into, "# TYPE coracle_controller_{name} counter");
        for (controller, metrics) in controllers {
            let value = counter(metrics).load(Ordering::Relaxed);
            let _ = writeln!(into, "coracle_controller_{name}_total{{controller=\"{controller}\"}} {value}");
        }
    }
}
