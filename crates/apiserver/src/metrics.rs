//! The `/metrics` endpoint, in OpenMetrics text format and with kube-apiserver's metric names.
//!
//! Labels come only from the resource table, priority levels and fixed sets, never from what a client sends,
//! so that the number of series is bounded.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use coracle_store::{Kv, StoreStatus};
use prometheus_client::encoding::{EncodeLabelSet, text};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

/// Upper bounds of the latency buckets, in seconds: our aim is below a millisecond, the
/// longest non-streaming request takes sixty seconds.
const LATENCY_BUCKETS_S: [f64; 14] =
    [0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.25, 0.5, 1.0, 5.0, 20.0, 60.0];

/// Upper bounds for stages that should take microseconds, in seconds; what waits for a webhook takes
/// longer.
const STAGE_BUCKETS_S: [f64; 10] =
    [0.000_005, 0.000_01, 0.000_02, 0.000_05, 0.0001, 0.001, 0.01, 0.1, 1.0, 10.0];

/// Labels of a finished request.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(crate) struct RequestLabels {
    pub(crate) verb: &'static str,
    pub(crate) group: String,
    pub(crate) version: String,
    pub(crate) resource: String,
    pub(crate) subresource: String,
    pub(crate) scope: &'static str,
    pub(crate) code: u16,
}

/// Labels of a request's latency: no code, so that there are fewer histograms.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct LatencyLabels {
    verb: &'static str,
    group: String,
    version: String,
    resource: String,
    subresource: String,
    scope: &'static str,
}

/// Labels of in-flight requests.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct InFlightLabels {
    request_kind: &'static str,
}

/// Labels of watches and other long-running requests.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct LongRunningLabels {
    verb: &'static str,
    group: String,
    resource: String,
}

/// Labels of an authorization decision.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct AuthorizationLabels {
    result: &'static str,
}

/// Labels of a step of admission.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct AdmissionLabels {
    r#type: &'static str,
    operation: &'static str,
    rejected: &'static str,
}

/// Labels of a priority level.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct LevelLabels {
    priority_level: String,
}

type Latency = Family<LatencyLabels, Histogram, fn() -> Histogram>;
type Stage<Labels> = Family<Labels, Histogram, fn() -> Histogram>;

fn stage_histogram() -> Histogram {
    Histogram::new(STAGE_BUCKETS_S)
}

/// Appends the metrics of other components in this process, in OpenMetrics text format.
pub type OtherMetrics = Arc<dyn Fn(&mut String) + Send + Sync>;

/// Authorization and admission latency. Clones share the histograms.
#[derive(Clone)]
pub(crate) struct DecisionMetrics {
    authorization: Stage<AuthorizationLabels>,
    admission: Stage<AdmissionLabels>,
}

impl Default for DecisionMetrics {
    fn default() -> Self {
        Self {
            authorization: Stage::new_with_constructor(stage_histogram),
            admission: Stage::new_with_constructor(stage_histogram),
        }
    }
}

impl DecisionMetrics {
    /// Records an authorization decision.
    pub(crate) fn observe_authorization(&self, is_allowed: bool, elapsed: Duration) {
        let result = if is_allowed { "allowed" } else { "denied" };
        self.authorization.get_or_create(&AuthorizationLabels { result }).observe(elapsed.as_secs_f64());
    }

    /// Records an admission step, `admit` or `validate`.
    pub(crate) fn observe_admission(
        &self,
        step: &'static str,
        operation: &'static str,
        is_rejected: bool,
        elapsed: Duration,
    ) {
        let rejected = if is_rejected { "true" } else { "false" };
        let labels = AdmissionLabels { r#type: step, operation, rejected };
        self.admission.get_or_create(&labels).observe(elapsed.as_secs_f64());
    }
}

fn latency_histogram() -> Histogram {
    Histogram::new(LATENCY_BUCKETS_S)
}

/// The metrics of one API server.
pub(crate) struct Metrics {
    registry: Registry,
    requests: Family<RequestLabels, Counter>,
    latency: Latency,
    in_flight: Family<InFlightLabels, Gauge>,
    long_running: Family<LongRunningLabels, Gauge>,
    dropped: Counter,
    store_revision: Gauge,
    store_compacted: Gauge,
    store_bytes: Gauge<f64, AtomicU64>,
    store_leader: Gauge,
}

impl Metrics {
    pub(crate) fn new(decisions: &DecisionMetrics) -> Self {
        let mut new = Self {
            registry: Registry::default(),
            requests: Family::default(),
            latency: Latency::new_with_constructor(latency_histogram),
            in_flight: Family::default(),
            long_running: Family::default(),
            dropped: Counter::default(),
            store_revision: Gauge::default(),
            store_compacted: Gauge::default(),
            store_bytes: Gauge::default(),
            store_leader: Gauge::default(),
        };
        let r = &mut new.registry;
        r.register("apiserver_request", "Number of completed API requests", new.requests.clone());
        r.register(
            "apiserver_request_duration_seconds",
            "API request latency in seconds",
            new.latency.clone(),
        );
        r.register(
            "apiserver_current_inflight_requests",
            "Number of in-flight requests",
            new.in_flight.clone(),
        );
        r.register(
            "apiserver_longrunning_requests",
            "Number of active watches and streams",
            new.long_running.clone(),
        );
        r.register(
            "apiserver_dropped_requests",
            "Number of requests rejected due to overload",
            new.dropped.clone(),
        );
        let name = "authorization_duration_seconds";
        r.register(name, "Authorization latency in seconds", decisions.authorization.clone());
        let name = "apiserver_admission_step_admission_duration_seconds";
        r.register(name, "Total admission latency of a write in seconds", decisions.admission.clone());
        r.register("coracle_store_revision", "Current store revision", new.store_revision.clone());
        r.register(
            "coracle_store_compact_revision",
            "Oldest revision retained after compaction",
            new.store_compacted.clone(),
        );
        r.register("apiserver_storage_size_bytes", "Size of the store's state file", new.store_bytes.clone());
        r.register(
            "coracle_store_leader",
            "Whether this store member is the leader",
            new.store_leader.clone(),
        );
        new
    }

    /// Counts a finished request.
    pub(crate) fn observe_request(&self, labels: &RequestLabels, elapsed: Option<Duration>) {
        self.requests.get_or_create(labels).inc();
        let Some(elapsed) = elapsed else { return };
        let latency = LatencyLabels {
            verb: labels.verb,
            group: labels.group.clone(),
            version: labels.version.clone(),
            resource: labels.resource.clone(),
            subresource: labels.subresource.clone(),
            scope: labels.scope,
        };
        self.latency.get_or_create(&latency).observe(elapsed.as_secs_f64());
    }

    /// Counts a request as in flight until the guard is dropped.
    pub(crate) fn track_in_flight(&self, write: bool) -> GaugeGuard {
        let labels = InFlightLabels { request_kind: if write { "mutating" } else { "readOnly" } };
        GaugeGuard::new(self.in_flight.get_or_create_owned(&labels))
    }

    /// Counts a watch or stream as in flight until the guard is dropped.
    pub(crate) fn track_long_running(&self, verb: &'static str, group: &str, resource: &str) -> GaugeGuard {
        let labels = LongRunningLabels { verb, group: group.to_owned(), resource: resource.to_owned() };
        GaugeGuard::new(self.long_running.get_or_create_owned(&labels))
    }

    /// Counts a request rejected because of overload.
    pub(crate) fn count_dropped(&self) {
        self.dropped.inc();
    }

    /// Renders `/metrics`, including `others`. Store metrics are sampled at this point. `seats` has the
    /// concurrency limit of each priority level.
    pub(crate) async fn render(
        &self,
        kv: &dyn Kv,
        seats: Vec<(String, usize)>,
        others: Option<&OtherMetrics>,
    ) -> String {
        if let Ok(StoreStatus { revision, compact_revision, db_bytes, leader, .. }) = kv.status().await {
            self.store_revision.set(revision);
            self.store_compacted.set(compact_revision);
            self.store_bytes.set(db_bytes as f64);
            self.store_leader.set(i64::from(leader));
        }
        let mut out = String::new();
        // Writing to a string cannot fail; an empty exposition is still a valid one.
        if [&self.registry, &seat_metrics(seats)]
            .iter()
            .any(|one| text::encode_registry(&mut out, one).is_err())
        {
            out.clear();
        }
        if let Some(others) = others {
            others(&mut out);
        }
        let _ = text::encode_eof(&mut out);
        out
    }
}

/// Built for each scrape, so that the series of a deleted level disappears.
fn seat_metrics(seats: Vec<(String, usize)>) -> Registry {
    let family = Family::<LevelLabels, Gauge>::default();
    for (priority_level, seats) in seats {
        family.get_or_create(&LevelLabels { priority_level }).set(i64::try_from(seats).unwrap_or(i64::MAX));
    }
    let mut registry = Registry::default();
    let help = "Number of seats configured for each priority level";
    registry.register("apiserver_flowcontrol_nominal_limit_seats", help, family);
    registry
}

/// Increments a gauge, and decrements it on drop.
pub(crate) struct GaugeGuard(Gauge);

impl GaugeGuard {
    fn new(gauge: Gauge) -> Self {
        gauge.inc();
        Self(gauge)
    }
}

impl Drop for GaugeGuard {
    fn drop(&mut self) {
        self.0.dec();
    }
}
