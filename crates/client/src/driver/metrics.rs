//! Per-controller metrics.

use std::sync::Arc;
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;

/// Counters of one controller.
#[derive(Debug, Default)]
pub struct Metrics {
    reconciles: Counter,
    failures: Counter,
    conflicts: Counter,
    writes: Counter,
    panics: Counter,
    busy_us: Counter,
}

impl Metrics {
    /// Records one reconcile that lasted `took`.
    pub(super) fn record_reconcile(&self, took: Duration, failed: bool, conflicted: bool) {
        self.reconciles.inc();
        self.failures.inc_by(u64::from(failed));
        self.conflicts.inc_by(u64::from(conflicted));
        let took_us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        self.busy_us.inc_by(took_us);
    }

    /// Records a reconcile that panicked.
    pub(super) fn record_panic(&self) {
        self.panics.inc();
    }

    /// Records one successful write.
    pub(super) fn record_write(&self) {
        self.writes.inc();
    }

    /// The number of reconciles.
    #[must_use]
    pub fn reconciles(&self) -> u64 {
        self.reconciles.get()
    }

    /// The number of reconciles that panicked.
    #[must_use]
    pub fn panics(&self) -> u64 {
        self.panics.get()
    }

    /// How many objects were written.
    #[must_use]
    pub fn writes(&self) -> u64 {
        self.writes.get()
    }
}

/// A counter's name, help text and accessor.
type Row = (&'static str, &'static str, fn(&Metrics) -> &Counter);

const ROWS: [Row; 6] = [
    ("reconciles", "Number of reconciles", |all| &all.reconciles),
    ("failures", "Number of failed reconciles", |all| &all.failures),
    ("conflicts", "Number of reconciles that failed because of a stale cache", |all| &all.conflicts),
    ("writes", "Number of objects written", |all| &all.writes),
    ("panics", "Number of reconciles that panicked", |all| &all.panics),
    ("busy_microseconds", "Time spent reconciling", |all| &all.busy_us),
];

/// Registers a snapshot of the counters of all controllers, labeled by controller name.
pub fn register_metrics(controllers: &[(&'static str, Arc<Metrics>)], registry: &mut Registry) {
    for (name, help, counter) in ROWS {
        let family = Family::<_, Counter>::default();
        for (controller, metrics) in controllers {
            family.get_or_create(&[("controller", *controller)]).inc_by(counter(metrics).get());
        }
        registry.register(format!("coracle_controller_{name}"), help, family);
    }
}
