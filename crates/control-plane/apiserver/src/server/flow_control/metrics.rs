//! The metrics of flow control. Series exist for as long as their `FlowSchema` and priority level.

use coracle_metrics::{Counter, Gauge, Histogram, metrics};

const WAIT_BUCKETS_S: [f64; 13] = [0.0, 0.005, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 15.0, 30.0];

metrics! {
    /// The metrics of all flow schemas.
    pub(crate) struct FlowMetrics {
        /// Number of seats of each limited priority level.
        pub(super) nominal_seats: Gauge("apiserver_flowcontrol_nominal_limit_seats", ["priority_level"]),
        /// Number of requests that flow control has admitted.
        dispatched: Counter("apiserver_flowcontrol_dispatched_requests_total", ["flow_schema", "priority_level"]),
        /// Number of requests that flow control has rejected.
        rejected:
            Counter("apiserver_flowcontrol_rejected_requests_total", ["flow_schema", "priority_level", "reason"]),
        /// Number of requests waiting for a seat.
        queued: Gauge("apiserver_flowcontrol_current_inqueue_requests", ["flow_schema", "priority_level"]),
        /// Number of admitted requests being executed.
        executing: Gauge("apiserver_flowcontrol_current_executing_requests", ["flow_schema", "priority_level"]),
        /// Number of occupied seats. Every request occupies one.
        seats: Gauge("apiserver_flowcontrol_current_executing_seats", ["flow_schema", "priority_level"]),
        /// Time in seconds that requests waited for a seat, and whether they got one.
        wait: Histogram(
            "apiserver_flowcontrol_request_wait_duration_seconds",
            ["execute", "flow_schema", "priority_level"],
            &WAIT_BUCKETS_S,
        ),
    }
}

/// The series of one `FlowSchema`.
pub(super) struct FlowSeries {
    dispatched: Counter,
    executing: Gauge,
    seats: Gauge,
}

/// The additional series of a `FlowSchema` whose priority level is limited.
pub(super) struct QueueSeries {
    pub(super) queued: Gauge,
    pub(super) rejected_at_once: Counter,
    pub(super) timed_out: Counter,
    pub(super) wait_until_seated: Histogram,
    pub(super) wait_until_rejected: Histogram,
}

impl FlowMetrics {
    pub(super) fn flow_series(&self, schema: &str, level: &str) -> FlowSeries {
        FlowSeries {
            dispatched: self.dispatched.with([schema, level]),
            executing: self.executing.with([schema, level]),
            seats: self.seats.with([schema, level]),
        }
    }

    pub(super) fn queue_series(&self, schema: &str, level: &str, has_queues: bool) -> QueueSeries {
        let reason = if has_queues { "queue-full" } else { "concurrency-limit" };
        QueueSeries {
            queued: self.queued.with([schema, level]),
            rejected_at_once: self.rejected.with([schema, level, reason]),
            timed_out: self.rejected.with([schema, level, "time-out"]),
            wait_until_seated: self.wait.with(["true", schema, level]),
            wait_until_rejected: self.wait.with(["false", schema, level]),
        }
    }

    /// Removes the series for which `exists(schema, level)` is false.
    pub(super) fn retain(&self, exists: impl Fn(&str, &str) -> bool) {
        for gauge in [&self.queued, &self.executing, &self.seats] {
            gauge.retain(|[schema, level]| exists(schema, level));
        }
        self.dispatched.retain(|[schema, level]| exists(schema, level));
        self.rejected.retain(|[schema, level, _]| exists(schema, level));
        self.wait.retain(|[_, schema, level]| exists(schema, level));
    }
}

impl FlowSeries {
    /// Records that a request starts to execute.
    pub(super) fn start(&self) {
        self.dispatched.inc();
        self.executing.add(1);
        self.seats.add(1);
    }

    /// Records that a request has finished executing.
    pub(super) fn finish(&self) {
        self.executing.add(-1);
        self.seats.add(-1);
    }
}
