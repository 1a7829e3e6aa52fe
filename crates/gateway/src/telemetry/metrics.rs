//! Request counts, durations and sizes by route and backend. Names and labels are those of ingress-nginx, so
//! existing dashboards and alerts work. Only the status label depends on the request, so clients cannot
//! inflate cardinality.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::sync::Arc;

use coracle_plan::gateway::table::RuleSource;
use coracle_plan::gateway::{CONTROLLER, NAMESPACE};
use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeLabelSet, NoLabelSet, prometheus_text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;

use super::RequestOutcome;

const PREFIX: &str = "nginx_ingress_controller";
/// Histogram bounds in seconds: the Prometheus defaults plus two smaller ones.
const BUCKETS_S: [f64; 13] = [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

/// The metrics of one gateway.
#[derive(Debug)]
pub(crate) struct Metrics {
    node_name: String,
    /// Keyed by route object and Service name.
    routes: Mutex<HashMap<(RuleSource, String), Arc<RouteMetrics>>>,
    /// For requests that match no route.
    pub(crate) unrouted: Arc<RouteMetrics>,
}

/// The series for one object and one Service, by status code.
#[derive(Debug, Default)]
pub(crate) struct RouteMetrics(Mutex<Vec<(u16, Series)>>);

/// Plain numbers, so that recording a request takes one lock instead of one for each metric.
#[derive(Debug, Clone, Default)]
struct Series {
    count: u64,
    /// Not cumulative.
    buckets: [u64; BUCKETS_S.len()],
    seconds: f64,
    bytes_received: u64,
    bytes_sent: u64,
}

impl Metrics {
    pub(super) fn new(node_name: &str) -> Self {
        let unrouted = Arc::default();
        let routes = Mutex::new([(Default::default(), Arc::clone(&unrouted))].into());
        Self { node_name: node_name.to_owned(), routes, unrouted }
    }

    pub(crate) fn for_route(&self, source: &RuleSource, service: &str) -> Arc<RouteMetrics> {
        Arc::clone(self.routes.lock().entry((source.clone(), service.to_owned())).or_default())
    }

    /// Drops the series of all objects except `sources`.
    pub(crate) fn retain(&self, sources: &mut dyn Iterator<Item = &RuleSource>) {
        let sources: HashSet<_> = sources.collect();
        self.routes
            .lock()
            .retain(|(source, _), _| sources.contains(source) || *source == RuleSource::default());
    }

    /// Appends all series in the Prometheus text format.
    pub(crate) fn render(&self, into: &mut String) {
        let mut all = Vec::new();
        for ((source, service), route) in self.routes.lock().iter() {
            let labels = |status| Labels {
                controller_class: CONTROLLER,
                controller_namespace: NAMESPACE,
                controller_pod: self.node_name.clone(),
                kind: source.kind,
                namespace: source.namespace.clone(),
                ingress: source.name.clone(),
                service: service.clone(),
                status,
            };
            all.extend(route.0.lock().iter().map(|(status, series)| (labels(*status), series.clone())));
        }
        if !all.is_empty() {
            let mut registry = Registry::with_prefix(PREFIX);
            registry.register_collector(Box::new(Snapshot(all)));
            // Writing to a String cannot fail.
            let _ = prometheus_text::encode(into, &registry);
        }
    }
}

impl RouteMetrics {
    pub(crate) fn observe(&self, outcome: &RequestOutcome<'_>) {
        let mut all = self.0.lock();
        let index = all.iter().position(|(status, _)| *status == outcome.status).unwrap_or_else(|| {
            all.reserve_exact(1);
            all.push((outcome.status, Series::default()));
            all.len() - 1
        });
        let (series, seconds) = (&mut all[index].1, outcome.duration.as_secs_f64());
        series.count += 1;
        series.seconds += seconds;
        series.bytes_received += outcome.bytes_received;
        series.bytes_sent += outcome.bytes_sent;
        if let Some(bucket) = BUCKETS_S.iter().position(|bound| seconds <= *bound) {
            series.buckets[bucket] += 1;
        }
    }
}

#[derive(Debug, EncodeLabelSet)]
struct Labels {
    controller_class: &'static str,
    controller_namespace: &'static str,
    controller_pod: String,
    kind: &'static str,
    namespace: String,
    ingress: String,
    service: String,
    status: u16,
}

/// All series at the time of a scrape.
#[derive(Debug)]
struct Snapshot(Vec<(Labels, Series)>);

impl Collector for Snapshot {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        // Untyped, because a counter would get a `_total` suffix, which the ingress-nginx name lacks.
        let help = "Number of completed requests.";
        let mut family = encoder.encode_descriptor("requests", help, None, MetricType::Unknown)?;
        for (labels, series) in &self.0 {
            family.encode_family(labels)?.encode_gauge(&series.count)?;
        }
        let mut histogram = |name, help, sum_and_buckets: fn(&Series) -> (f64, Vec<_>)| {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Histogram)?;
            self.0.iter().try_for_each(|(labels, series)| {
                let (sum, buckets) = sum_and_buckets(series);
                family.encode_family(labels)?.encode_histogram::<NoLabelSet>(
                    sum,
                    series.count,
                    &buckets,
                    None,
                )
            })
        };
        histogram("request_duration_seconds", "Time until the response is complete.", |series| {
            (series.seconds, BUCKETS_S.into_iter().zip(series.buckets).collect())
        })?;
        histogram("request_size", "Request body size in bytes.", |series| {
            (series.bytes_received as f64, Vec::new())
        })?;
        histogram("response_size", "Response body size in bytes.", |series| {
            (series.bytes_sent as f64, Vec::new())
        })
    }
}
