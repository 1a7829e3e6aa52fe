//! The metrics of a controller and its work queue. Each controller registers separate sets, so its series
//! disappear when it stops.

use coracle_metrics::{Counter, Gauge, Histogram, buckets, metrics};

const DURATION_BUCKETS: [f64; 10] = buckets::exponential(1e-8, 10.0);

metrics! {
    pub(crate) struct QueueMetrics {
        /// Number of keys waiting in a work queue.
        depth: Gauge("workqueue_depth", ["name"]),
        /// Number of keys added to a work queue, excluding those that were already waiting.
        adds: Counter("workqueue_adds_total", ["name"]),
        /// Number of keys requeued with a delay, either after a failure or for a later check.
        retries: Counter("workqueue_retries_total", ["name"]),
        /// Time in seconds that a key waited for a worker.
        queue_duration: Histogram("workqueue_queue_duration_seconds", ["name"], &DURATION_BUCKETS),
        /// Time in seconds that a worker spent on a key.
        work_duration: Histogram("workqueue_work_duration_seconds", ["name"], &DURATION_BUCKETS),
        /// Total time in seconds spent so far on the keys in progress. Steady growth indicates a stuck worker.
        unfinished_work: Gauge("workqueue_unfinished_work_seconds", ["name"]),
        /// Time in seconds spent so far on the oldest key in progress.
        longest_running: Gauge("workqueue_longest_running_processor_seconds", ["name"]),
    }
}

metrics! {
    pub(crate) struct ControllerMetrics {
        /// Number of failed reconciles, including conflicts.
        failures: Counter("coracle_controller_failures_total", ["controller"]),
        /// Number of reconciles that failed because of a stale cache.
        conflicts: Counter("coracle_controller_conflicts_total", ["controller"]),
        /// Number of reconciles that panicked.
        panics: Counter("coracle_controller_panics_total", ["controller"]),
        /// Number of successful API writes.
        writes: Counter("coracle_controller_writes_total", ["controller"]),
    }
}

/// The series of one work queue.
#[derive(Debug)]
pub(super) struct QueueSeries {
    pub(super) depth: Gauge,
    pub(super) adds: Counter,
    pub(super) retries: Counter,
    pub(super) queue_duration: Histogram,
    pub(super) work_duration: Histogram,
    pub(super) unfinished_work: Gauge,
    pub(super) longest_running: Gauge,
}

impl QueueMetrics {
    pub(super) fn series(&self, name: &str) -> QueueSeries {
        QueueSeries {
            depth: self.depth.with([name]),
            adds: self.adds.with([name]),
            retries: self.retries.with([name]),
            queue_duration: self.queue_duration.with([name]),
            work_duration: self.work_duration.with([name]),
            unfinished_work: self.unfinished_work.with([name]),
            longest_running: self.longest_running.with([name]),
        }
    }
}

/// The series of one controller. The default counters belong to no registry.
#[derive(Debug, Clone, Default)]
pub(super) struct ControllerSeries {
    pub(super) failures: Counter,
    pub(super) conflicts: Counter,
    pub(super) panics: Counter,
    pub(super) writes: Counter,
}

impl ControllerMetrics {
    pub(super) fn series(&self, controller: &str) -> ControllerSeries {
        ControllerSeries {
            failures: self.failures.with([controller]),
            conflicts: self.conflicts.with([controller]),
            panics: self.panics.with([controller]),
            writes: self.writes.with([controller]),
        }
    }
}
