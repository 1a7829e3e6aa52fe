//! Request counts, durations and sizes by route and backend, and the duration of cold starts. The request metrics
//! have the names and labels of ingress-nginx, so existing dashboards and alerts work. Only the status label depends
//! on the request, so clients cannot inflate cardinality.

use std::collections::HashSet;
use std::time::Instant;

use coracle_metrics::{
    Component, Counter, Family, Histogram, OVERFLOW_LABEL, Registration, Registry, metrics,
};
use coracle_objects::gateway::{CONTROLLER, NAMESPACE};
use coracle_routing::gateway::table::{RuleSource, ServicePort};
use coracle_traffic::LATENCY_BOUNDS;
use parking_lot::Mutex;

use super::RequestOutcome;

/// Histogram bounds in seconds.
const COLD_START_BUCKETS: [f64; 12] = [0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0];

metrics! {
    pub(crate) struct GatewayMetrics {
        /// Number of completed requests.
        requests: Counter(
            "nginx_ingress_controller_requests",
            ["controller_class", "controller_namespace", "controller_pod", "kind", "namespace", "ingress", "service", "status"],
        ),
        /// Seconds until the response is complete.
        duration: Histogram(
            "nginx_ingress_controller_request_duration_seconds",
            ["controller_class", "controller_namespace", "controller_pod", "kind", "namespace", "ingress", "service", "status"],
            &LATENCY_BOUNDS,
        ),
        /// Request body size in bytes.
        request_size: Histogram(
            "nginx_ingress_controller_request_size",
            ["controller_class", "controller_namespace", "controller_pod", "kind", "namespace", "ingress", "service", "status"],
            &[],
        ),
        /// Response body size in bytes.
        response_size: Histogram(
            "nginx_ingress_controller_response_size",
            ["controller_class", "controller_namespace", "controller_pod", "kind", "namespace", "ingress", "service", "status"],
            &[],
        ),
        /// Seconds that a request waited for a Service to scale from zero. `result` is `success`, `timeout`, `error`,
        /// or `canceled` if the client or the route's own timeout ended the request.
        cold_starts:
            Histogram("coracle_gateway_cold_start_duration_seconds", ["namespace", "service", "result"], &COLD_START_BUCKETS),
    }
}

/// The metrics of one gateway.
#[derive(Debug)]
pub(crate) struct Metrics {
    node_name: String,
    families: GatewayMetrics,
    /// For requests that match no route.
    pub(crate) unrouted: RouteMetrics,
    _registration: Registration,
}

/// Caches the series of one route and Service by status code, so that a request does not hash its labels.
#[derive(Debug, Default)]
pub(crate) struct RouteMetrics(Mutex<Vec<(u16, Series)>>);

#[derive(Debug)]
struct Series {
    requests: Counter,
    duration: Histogram,
    request_size: Histogram,
    response_size: Histogram,
}

/// Measures a request's wait for the first pod of a Service, and records it on drop.
#[derive(Debug)]
pub(crate) struct ColdStart {
    family: Family<Histogram, 3>,
    namespace: String,
    service: String,
    started_at: Instant,
    result: &'static str,
}

impl Metrics {
    pub(super) fn new(node_name: &str, registry: &Registry) -> Self {
        let families = GatewayMetrics::default();
        let _registration = registry.register(Component::Kubelet, families.clone());
        Self { node_name: node_name.to_owned(), families, unrouted: RouteMetrics::default(), _registration }
    }

    /// Records a request. All outcomes for the same `route` must have the same source and Service.
    pub(crate) fn observe(&self, route: &RouteMetrics, outcome: &RequestOutcome<'_>) {
        let mut all = route.0.lock();
        let index = all.iter().position(|(status, _)| *status == outcome.status).unwrap_or_else(|| {
            all.reserve_exact(1);
            all.push((outcome.status, self.series(outcome)));
            all.len() - 1
        });
        let series = &all[index].1;
        series.requests.inc();
        series.duration.observe(outcome.duration);
        series.request_size.observe(outcome.bytes_received);
        series.response_size.observe(outcome.bytes_sent);
    }

    pub(crate) fn begin_cold_start(&self, port: &ServicePort) -> Box<ColdStart> {
        Box::new(ColdStart {
            family: self.families.cold_starts.clone(),
            namespace: port.namespace.clone(),
            service: port.name.clone(),
            started_at: Instant::now(),
            result: "canceled",
        })
    }

    /// Drops the request series of all objects except `sources`.
    pub(crate) fn retain_routes(&self, sources: &mut dyn Iterator<Item = &RuleSource>) {
        let mut kept: HashSet<_> = sources.map(source_labels).collect();
        kept.extend([[""; 3], [OVERFLOW_LABEL; 3]]);
        let keep = |[_, _, _, kind, namespace, name, ..]: [&str; 8]| kept.contains(&[kind, namespace, name]);
        let GatewayMetrics { requests, duration, request_size, response_size, .. } = &self.families;
        requests.retain(keep);
        for family in [duration, request_size, response_size] {
            family.retain(keep);
        }
    }

    /// Drops the cold start series of each Service, given by namespace and name, for which `keep` returns false.
    pub(crate) fn retain_services(&self, keep: impl Fn(&str, &str) -> bool) {
        self.families.cold_starts.retain(|[namespace, service, _]| keep(namespace, service));
    }

    fn series(&self, outcome: &RequestOutcome<'_>) -> Series {
        let [kind, namespace, name] = outcome.source.map_or([""; 3], source_labels);
        let status = outcome.status.to_string();
        let labels: [&str; 8] =
            [CONTROLLER, NAMESPACE, &self.node_name, kind, namespace, name, outcome.service, &status];
        Series {
            requests: self.families.requests.with(labels),
            duration: self.families.duration.with(labels),
            request_size: self.families.request_size.with(labels),
            response_size: self.families.response_size.with(labels),
        }
    }
}

impl ColdStart {
    pub(crate) fn finish(mut self, result: &'static str) {
        self.result = result;
    }
}

impl Drop for ColdStart {
    fn drop(&mut self) {
        self.family.with([&self.namespace, &self.service, self.result]).observe(self.started_at.elapsed());
    }
}

fn source_labels(source: &RuleSource) -> [&str; 3] {
    [source.kind, &source.namespace, &source.name]
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use coracle_metrics::Exposition;

    use super::*;

    #[test]
    fn removes_the_series_of_deleted_objects() {
        let metrics = Metrics::new("node", &Registry::default());
        let [kept, deleted] = ["kept", "deleted"].map(|name| {
            let source =
                RuleSource { kind: "Ingress", namespace: "n".into(), name: name.into(), uid: name.into() };
            let outcome = RequestOutcome {
                source: Some(&source),
                service: name,
                endpoint: None,
                status: 200,
                error: None,
                duration: Duration::from_millis(1),
                bytes_received: 3,
                bytes_sent: 5,
            };
            metrics.observe(&RouteMetrics::default(), &outcome);
            metrics.families.cold_starts.with(["n", name, "success"]).observe(1);
            source
        });
        let text = || Exposition::of(&metrics.families).encode();
        let before = text().matches(&deleted.name).count();
        metrics.retain_routes(&mut [&kept].into_iter());
        metrics.retain_services(|_, name| name == kept.name);
        let text = text();
        assert!(before > 0 && !text.contains("deleted") && text.matches("kept").count() == before, "{text}");
        let sent = text.lines().find(|line| line.starts_with("nginx_ingress_controller_response_size_sum"));
        assert_eq!(sent.unwrap().rsplit(' ').next().unwrap().parse(), Ok(5.0));
    }
}
