//! Request counts, durations and sizes by route and backend. Names and labels are those of ingress-nginx, so
//! existing dashboards and alerts work. Only the status label depends on the request, so clients cannot
//! inflate cardinality.

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};
use std::sync::Arc;

use coracle_plan::gateway::table::RuleSource;
use coracle_plan::gateway::{CONTROLLER, NAMESPACE};
use parking_lot::Mutex;

use super::RequestOutcome;

const PREFIX: &str = "nginx_ingress_controller";
/// Histogram bounds in seconds: the Prometheus defaults plus two smaller ones.
const BUCKETS_S: [f64; 13] = [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

/// The metrics of one gateway.
#[derive(Debug)]
pub(crate) struct Metrics {
    /// The labels common to all series.
    node_labels: String,
    /// Keyed by the remaining labels.
    routes: Mutex<BTreeMap<String, Arc<RouteMetrics>>>,
    /// For requests that match no route.
    pub(crate) unrouted: Arc<RouteMetrics>,
}

/// The series for one object and one Service, by status code.
#[derive(Debug, Default)]
pub(crate) struct RouteMetrics(Mutex<Vec<(u16, Series)>>);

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
        let node_labels = format!(
            r#"controller_class="{CONTROLLER}",controller_namespace="{NAMESPACE}",controller_pod="{node_name}""#
        );
        let unrouted = Arc::default();
        let routes = Mutex::new([(labels(&RuleSource::default(), ""), Arc::clone(&unrouted))].into());
        Self { node_labels, routes, unrouted }
    }

    pub(crate) fn for_route(&self, source: &RuleSource, service: &str) -> Arc<RouteMetrics> {
        Arc::clone(self.routes.lock().entry(labels(source, service)).or_default())
    }

    /// Drops the series of all objects except `sources`.
    pub(crate) fn retain(&self, sources: &mut dyn Iterator<Item = &RuleSource>) {
        let mut routes = self.routes.lock();
        let mut before = std::mem::take(&mut *routes);
        for start in sources.map(source_labels).chain([source_labels(&RuleSource::default())]) {
            let matching = before.range(start.clone()..).take_while(|(labels, _)| labels.starts_with(&start));
            let keys: Vec<String> = matching.map(|(labels, _)| labels.clone()).collect();
            routes.extend(keys.iter().filter_map(|labels| before.remove_entry(labels)));
        }
    }

    pub(crate) fn render(&self, into: &mut String) {
        let mut all = Vec::new();
        for (labels, route) in self.routes.lock().iter() {
            let labelled = |(status, series): &(u16, Series)| {
                (format!(r#"{},{labels},status="{status}""#, self.node_labels), series.clone())
            };
            all.extend(route.0.lock().iter().map(labelled));
        }
        if !all.is_empty() {
            // Writing to a String cannot fail.
            let _ = render(&all, into);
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

/// Names of objects need no escaping.
fn source_labels(source: &RuleSource) -> String {
    format!(r#"kind="{}",namespace="{}",ingress="{}""#, source.kind, source.namespace, source.name)
}

fn labels(source: &RuleSource, service: &str) -> String {
    format!(r#"{},service="{service}""#, source_labels(source))
}

fn render(all: &[(String, Series)], into: &mut String) -> fmt::Result {
    writeln!(into, "# HELP {PREFIX}_requests Requests that have ended.\n# TYPE {PREFIX}_requests counter")?;
    for (labels, series) in all {
        writeln!(into, "{PREFIX}_requests{{{labels}}} {}", series.count)?;
    }
    let name = format!("{PREFIX}_request_duration_seconds");
    writeln!(into, "# HELP {name} From a request's head to the end of its answer.\n# TYPE {name} histogram")?;
    for (labels, series) in all {
        let mut cumulative = 0;
        for (bound, count) in BUCKETS_S.iter().zip(series.buckets) {
            cumulative += count;
            writeln!(into, r#"{name}_bucket{{{labels},le="{bound}"}} {cumulative}"#)?;
        }
        writeln!(into, r#"{name}_bucket{{{labels},le="+Inf"}} {}"#, series.count)?;
        writeln!(
            into,
            "{name}_sum{{{labels}}} {}\n{name}_count{{{labels}}} {}",
            series.seconds, series.count
        )?;
    }
    for what in ["request", "response"] {
        let name = format!("{PREFIX}_{what}_size");
        writeln!(into, "# HELP {name} Bytes of the bodies of {what}s.\n# TYPE {name} summary")?;
        for (labels, series) in all {
            let bytes = if what == "request" { series.bytes_received } else { series.bytes_sent };
            writeln!(into, "{name}_sum{{{labels}}} {bytes}\n{name}_count{{{labels}}} {}", series.count)?;
        }
    }
    Ok(())
}
