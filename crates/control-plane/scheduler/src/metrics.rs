//! The scheduler's metrics, under kube-scheduler's names.

use std::sync::Arc;
use std::time::{Duration, Instant};

use coracle_metrics::{buckets, metrics};

use crate::queue::{Attempt, Queue};
use crate::schedule::Completed;

const DURATION_BUCKETS: [f64; 15] = buckets::exponential(0.001, 2.0);
/// Pods with at least this many attempts share one `attempts` label value.
const ATTEMPTS_LABEL_MAX: u32 = 15;

metrics! {
    pub(crate) struct SchedulerMetrics {
        /// Number of scheduling attempts. The result is `scheduled`, `unschedulable`, or `error`.
        attempts: Counter("scheduler_schedule_attempts_total", ["profile", "result"]),
        /// Duration of a scheduling attempt in seconds, including the binding.
        attempt_duration: Histogram(
            "scheduler_scheduling_attempt_duration_seconds",
            ["profile", "result"],
            &DURATION_BUCKETS,
        ),
        /// Time in seconds spent searching for a node in one attempt.
        algorithm_duration: Histogram("scheduler_scheduling_algorithm_duration_seconds", [], &DURATION_BUCKETS),
        /// Time in seconds spent in an extension point of the scheduling framework in one attempt.
        extension_point_duration: Histogram(
            "scheduler_framework_extension_point_duration_seconds",
            ["extension_point", "profile", "status"],
            &buckets::exponential::<12>(0.0001, 2.0),
        ),
        /// Time in seconds from when a pod first became ready for scheduling until it was bound.
        pod_duration: Histogram(
            "scheduler_pod_scheduling_sli_duration_seconds",
            ["attempts"],
            &buckets::exponential::<20>(0.01, 2.0),
        ),
        /// Number of attempts that a scheduled pod needed.
        pod_attempts: Histogram("scheduler_pod_scheduling_attempts", [], &buckets::exponential::<5>(1.0, 2.0)),
        /// Number of pending pods in the `active`, `backoff`, `unschedulable`, and `gated` queues.
        pending_pods: Gauge("scheduler_pending_pods", ["queue"]),
        /// Number of pods that entered a scheduling queue, by the event that caused it.
        incoming_pods: Counter("scheduler_queue_incoming_pods_total", ["event", "queue"]),
        /// Number of times that preemption was considered for an unschedulable pod.
        preemption_attempts: Counter("scheduler_preemption_attempts_total", []),
        /// Number of pods selected for eviction by one preemption.
        preemption_victims: Histogram("scheduler_preemption_victims", [], &buckets::exponential::<7>(1.0, 2.0)),
    }
}

/// Records the metrics of one scheduler. Clones share them.
#[derive(Clone)]
pub(crate) struct Observer {
    metrics: Arc<SchedulerMetrics>,
    /// The scheduler's name.
    profile: Arc<str>,
}

impl Observer {
    pub(crate) fn new(metrics: SchedulerMetrics, profile: &str) -> Self {
        Self { metrics: Arc::new(metrics), profile: profile.into() }
    }

    /// Records the queue's sizes, and its arrivals since the last call.
    pub(crate) fn queue(&self, queue: &mut Queue) {
        let pending = queue.pending();
        for (name, pods) in [
            ("active", pending.active),
            ("backoff", pending.backoff),
            ("unschedulable", pending.unschedulable),
            ("gated", pending.gated),
        ] {
            self.metrics.pending_pods.with([name]).set(pods);
        }
        for (arrival, pods) in queue.take_arrivals() {
            self.metrics.incoming_pods.with([arrival.event, arrival.queue]).add(pods);
        }
    }

    /// Calls `search` with a callback for completed extension points, and records their times and the total.
    pub(crate) fn algorithm<T>(&self, search: impl FnOnce(&mut dyn FnMut(Completed<'_>)) -> T) -> T {
        let started = Instant::now();
        let mut previous = started;
        let result = search(&mut |completed| {
            let (point, status) = match completed {
                Completed::PreFilter(None) => ("PreFilter", "Success"),
                Completed::PreFilter(Some(rejection)) if rejection.resolvable => {
                    ("PreFilter", "Unschedulable")
                }
                Completed::PreFilter(Some(_)) => ("PreFilter", "UnschedulableAndUnresolvable"),
                Completed::Filter => ("Filter", "Success"),
                Completed::PreScore => ("PreScore", "Success"),
                Completed::Score => ("Score", "Success"),
            };
            self.extension_point(point, status, previous);
            previous = Instant::now();
        });
        self.metrics.algorithm_duration.with([]).observe(started.elapsed());
        result
    }

    /// Records an extension point that has run since `started`.
    pub(crate) fn extension_point(&self, point: &str, status: &str, started: Instant) {
        self.metrics.extension_point_duration.with([point, &self.profile, status]).observe(started.elapsed());
    }

    /// Records a search for preemption victims, with their number if it succeeded.
    pub(crate) fn preemption(&self, victims: Option<usize>, started: Instant) {
        self.metrics.preemption_attempts.with([]).inc();
        if let Some(victims) = victims {
            self.metrics.preemption_victims.with([]).observe(victims);
        }
        self.extension_point(
            "PostFilter",
            if victims.is_some() { "Success" } else { "Unschedulable" },
            started,
        );
    }

    /// Records an attempt that bound its pod at the queue time `now`.
    pub(crate) fn scheduled(&self, attempt: &Attempt, now: Duration) {
        self.attempt("scheduled", attempt, now);
        self.metrics.pod_attempts.with([]).observe(attempt.number);
        let attempts = match attempt.number {
            ATTEMPTS_LABEL_MAX.. => format!("{ATTEMPTS_LABEL_MAX}+"),
            number => number.to_string(),
        };
        self.metrics.pod_duration.with([&attempts]).observe(now.saturating_sub(attempt.queued_at));
    }

    /// Records an attempt that finished with `result` at the queue time `now`.
    pub(crate) fn attempt(&self, result: &str, attempt: &Attempt, now: Duration) {
        let labels = [&*self.profile, result];
        self.metrics.attempts.with(labels).inc();
        self.metrics.attempt_duration.with(labels).observe(now.saturating_sub(attempt.started_at));
    }
}
