//! The metrics of API requests, with kube-apiserver's names, labels and buckets. Admission, storage, flow
//! control, aggregation and health checks define theirs alongside their code.
//!
//! Labels come only from the resource index and fixed sets, never from what a client sends. Each resource caches
//! its series in a [`SeriesCache`], so that recording a request neither allocates nor hashes.

use std::cell::Cell;
use std::time::Duration;

use coracle_metrics::{Counter, Gauge, Histogram, OVERFLOW_LABEL, buckets, metrics};
use http::StatusCode;
use parking_lot::RwLock;

/// The buckets of API and storage request latency, in seconds.
pub(crate) const LATENCY_BUCKETS_S: [f64; 23] = [
    0.005, 0.025, 0.05, 0.1, 0.2, 0.4, 0.6, 0.8, 1.0, 1.25, 1.5, 2.0, 3.0, 4.0, 5.0, 6.0, 8.0, 10.0, 15.0,
    20.0, 30.0, 45.0, 60.0,
];
/// The same from 50 ms on.
const SLI_BUCKETS_S: &[f64] = LATENCY_BUCKETS_S.split_at(2).1;
/// From 1 kB to 1 GB.
const SIZE_BUCKETS: [f64; 7] = buckets::exponential(1_000.0, 10.0);
/// From 1 ms to about 16 s.
const AUTHORIZATION_BUCKETS_S: [f64; 15] = buckets::exponential(0.001, 2.0);
/// From zero to 360 days.
const LIFETIME_BUCKETS_S: [f64; 14] = [
    0.0,
    1_800.0,
    3_600.0,
    7_200.0,
    21_600.0,
    43_200.0,
    86_400.0,
    172_800.0,
    345_600.0,
    604_800.0,
    2_592_000.0,
    7_776_000.0,
    15_552_000.0,
    31_104_000.0,
];

metrics! {
    /// Metrics that are labeled with a resource.
    pub(crate) struct RequestMetrics {
        /// Number of API requests. Watches and streams are counted when their response starts.
        requests: Counter(
            "apiserver_request_total",
            ["code", "component", "dry_run", "group", "resource", "scope", "subresource", "verb", "version"],
        ),
        /// Latency in seconds of API requests other than watches and streams.
        duration: Histogram(
            "apiserver_request_duration_seconds",
            ["component", "dry_run", "group", "resource", "scope", "subresource", "verb", "version"],
            &LATENCY_BUCKETS_S,
        ),
        /// Request latency in seconds, without the time spent in admission webhooks and flow control queues.
        sli_duration: Histogram(
            "apiserver_request_sli_duration_seconds",
            ["component", "group", "resource", "scope", "subresource", "verb", "version"],
            SLI_BUCKETS_S,
        ),
        /// Size in bytes of the responses to GET and LIST requests.
        response_sizes: Histogram(
            "apiserver_response_sizes",
            ["component", "group", "resource", "scope", "subresource", "verb", "version"],
            &SIZE_BUCKETS,
        ),
        /// Number of requests that the server rejected due to overload or that timed out.
        terminations: Counter(
            "apiserver_request_terminations_total",
            ["code", "component", "group", "resource", "scope", "subresource", "verb", "version"],
        ),
        /// Number of open watches and streams.
        long_running: Gauge(
            "apiserver_longrunning_requests",
            ["component", "group", "resource", "scope", "subresource", "verb", "version"],
        ),
        /// 1 for each deprecated API that was requested since the server started.
        deprecated: Gauge(
            "apiserver_requested_deprecated_apis",
            ["group", "removed_release", "resource", "subresource", "version"],
        ),
        /// Number of events sent to watchers.
        pub(crate) watch_events: Counter("apiserver_watch_events_total", ["group", "resource", "version"]),
    }
}

metrics! {
    /// Metrics of the listener and the request filters.
    pub(crate) struct FilterMetrics {
        /// Number of requests being executed, other than watches and streams.
        pub(crate) in_flight: Gauge("apiserver_current_inflight_requests", ["request_kind"]),
        /// Authorization latency in seconds. The result is `no-opinion` if nothing allowed the request.
        pub(crate) authorization:
            Histogram("authorization_duration_seconds", ["result"], &AUTHORIZATION_BUCKETS_S),
        /// Remaining lifetime in seconds of the client certificate of each request.
        pub(crate) certificate_lifetime:
            Histogram("apiserver_client_certificate_expiration_seconds", [], &LIFETIME_BUCKETS_S),
        /// Number of connections whose TLS handshake failed or timed out.
        pub(crate) handshake_errors: Counter("apiserver_tls_handshake_errors_total", []),
    }
}

/// What a request does, and to what. Fields that do not apply are empty.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct RequestLabels<'a> {
    pub(crate) verb: &'static str,
    pub(crate) dry_run: &'static str,
    pub(crate) scope: &'static str,
    pub(crate) group: &'a str,
    pub(crate) version: &'a str,
    pub(crate) resource: &'a str,
    /// The subresource, or a well-known path such as `/readyz`.
    pub(crate) subresource: &'a str,
    pub(crate) is_deprecated: bool,
}

impl<'a> RequestLabels<'a> {
    /// The values of the labels that most request metrics share, in alphabetical order of their names.
    fn values(&self) -> [&'a str; 7] {
        let component = if self.resource.is_empty() { "" } else { "apiserver" };
        [component, self.group, self.resource, self.scope, self.subresource, self.verb, self.version]
    }
}

/// The series that one kind of request is recorded in.
pub(crate) struct RequestSeries {
    pub(crate) count: Counter,
    pub(crate) duration: Option<Histogram>,
    pub(crate) sli_duration: Option<Histogram>,
    pub(crate) response_size: Option<Histogram>,
}

/// The series of one resource in one version. A resource has few kinds of request, so they are searched linearly.
#[derive(Default)]
pub(crate) struct SeriesCache(RwLock<Vec<(SeriesKey, RequestSeries)>>);

/// The labels that differ among the requests for one resource.
struct SeriesKey {
    code: StatusCode,
    verb: &'static str,
    dry_run: &'static str,
    scope: &'static str,
    subresource: Box<str>,
}

impl SeriesKey {
    fn matches(&self, labels: &RequestLabels<'_>, code: StatusCode) -> bool {
        (self.code, self.verb, self.scope, self.dry_run, &*self.subresource)
            == (code, labels.verb, labels.scope, labels.dry_run, labels.subresource)
    }
}

impl RequestMetrics {
    /// Calls `record` with the series of a request. `cache` must belong to the resource in `labels`.
    pub(crate) fn with_series<T>(
        &self,
        cache: &SeriesCache,
        labels: &RequestLabels<'_>,
        code: StatusCode,
        record: impl FnOnce(&RequestSeries) -> T,
    ) -> T {
        if let Some((_, series)) = cache.0.read().iter().find(|(key, _)| key.matches(labels, code)) {
            return record(series);
        }
        let series = self.series(labels, code);
        let result = record(&series);
        let mut cached = cache.0.write();
        if !cached.iter().any(|(key, _)| key.matches(labels, code)) {
            let RequestLabels { verb, dry_run, scope, subresource, .. } = *labels;
            cached.push((SeriesKey { code, verb, dry_run, scope, subresource: subresource.into() }, series));
        }
        result
    }

    fn series(&self, labels: &RequestLabels<'_>, code: StatusCode) -> RequestSeries {
        let values = labels.values();
        let dry_run = labels.dry_run;
        let [component, group, resource, scope, subresource, verb, version] = values;
        if labels.is_deprecated {
            // No served API is scheduled for removal.
            self.deprecated.with([group, "", resource, subresource, version]).set(1);
        }
        let is_timed = !matches!(verb, "WATCH" | "CONNECT");
        // Transfers such as image uploads must not count against the API's latency objectives.
        let is_api = !resource.is_empty() || !subresource.is_empty();
        let count = [code.as_str(), component, dry_run, group, resource, scope, subresource, verb, version];
        let duration = [component, dry_run, group, resource, scope, subresource, verb, version];
        RequestSeries {
            count: self.requests.with(count),
            duration: is_timed.then(|| self.duration.with(duration)),
            sli_duration: (is_timed && is_api && dry_run.is_empty()).then(|| self.sli_duration.with(values)),
            response_size: (is_api && matches!(verb, "GET" | "LIST"))
                .then(|| self.response_sizes.with(values)),
        }
    }

    /// Counts a request that the server ended to protect itself.
    pub(crate) fn count_termination(&self, labels: &RequestLabels<'_>, code: u16) {
        let [component, group, resource, scope, subresource, verb, version] = labels.values();
        let code = code.to_string();
        self.terminations.with([&code, component, group, resource, scope, subresource, verb, version]).inc();
    }

    /// The gauge of a watch or stream.
    pub(crate) fn long_running(&self, labels: &RequestLabels<'_>) -> Gauge {
        self.long_running.with(labels.values())
    }

    /// Removes the series of resources for which `is_served(group, version, plural)` is false.
    pub(crate) fn retain(&self, is_served: impl Fn(&str, &str, &str) -> bool) {
        let keep = |group: &str, version: &str, resource: &str| {
            resource.is_empty() || resource == OVERFLOW_LABEL || is_served(group, version, resource)
        };
        let keep_common = |[_, group, resource, .., version]: [&str; 7]| keep(group, version, resource);
        self.requests.retain(|[_, _, _, group, resource, .., version]| keep(group, version, resource));
        self.duration.retain(|[_, _, group, resource, .., version]| keep(group, version, resource));
        self.terminations.retain(|[_, _, group, resource, .., version]| keep(group, version, resource));
        self.sli_duration.retain(keep_common);
        self.response_sizes.retain(keep_common);
        self.long_running.retain(keep_common);
        self.deprecated.retain(|[group, _, resource, _, version]| keep(group, version, resource));
        self.watch_events.retain(|[group, resource, version]| keep(group, version, resource));
    }
}

/// What the filters and admission have found out about the current request. It is task-local, because webhooks
/// are called many layers below the router.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Observed {
    pub(crate) is_authorized: bool,
    /// The time spent in admission webhooks and flow control queues.
    pub(crate) waited: Duration,
}

tokio::task_local! {
    static OBSERVED: Cell<Observed>;
}

impl Observed {
    /// Makes `request` the current request while it runs.
    pub(crate) fn scope<F: Future>(request: F) -> impl Future<Output = F::Output> {
        OBSERVED.scope(Cell::default(), request)
    }

    /// The observations so far.
    pub(crate) fn current() -> Self {
        OBSERVED.try_with(Cell::get).unwrap_or_default()
    }

    /// Records that the request passed authorization.
    pub(crate) fn mark_authorized() {
        Self::update(|observed| Self { is_authorized: true, ..observed });
    }

    /// Excludes `time` from the request's SLI latency.
    pub(crate) fn add_wait(time: Duration) {
        Self::update(|observed| Self { waited: observed.waited + time, ..observed });
    }

    fn update(change: impl FnOnce(Self) -> Self) {
        // Loopback requests have no scope.
        let _ = OBSERVED.try_with(|observed| observed.set(change(observed.get())));
    }
}
