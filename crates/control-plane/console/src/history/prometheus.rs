//! History beyond the last hour, from a Prometheus that scrapes the nodes.
//!
//! Queries are built here and restricted to what the user may see. Clients never supply PromQL.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use coracle_api::status::Status;
use coracle_traffic::QUANTILES;
use http::{Request, header};
use serde::Deserialize;
use tokio::sync::Semaphore;

use super::series::{Sample, Series, SeriesKind};
use super::view::View;
use crate::outbound::Outbound;
use crate::wire::now_s;

/// The gateway's histogram.
const BUCKETS: &str = "nginx_ingress_controller_request_duration_seconds_bucket";
/// Number of samples per range.
const SAMPLES: i64 = 240;
/// Maximum range in seconds; longer ones get 400.
const RANGE_S_MAX: i64 = 366 * 86_400;
/// Minimum `rate` window in seconds: a little over two scrapes at Prometheus' default interval.
const WINDOW_S_MIN: i64 = 150;
/// Maximum number of concurrent range requests; further ones wait.
const RANGES_MAX: usize = 2;

/// Connection settings for Prometheus or a server with a compatible query API.
#[derive(Clone)]
pub struct Prometheus {
    /// The base URL, to which `/api/v1/query_range` is appended.
    pub url: String,
    /// Its CAs as PEM; empty to use the system's.
    pub ca_pem: String,
    /// An optional bearer token.
    pub token: Option<String>,
}

pub(super) struct Client {
    config: Prometheus,
    outbound: Outbound,
    permits: Semaphore,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct QueryResponse {
    error: String,
    data: Matrix,
}

#[derive(Default, Deserialize)]
struct Matrix {
    result: Vec<Row>,
}

#[derive(Deserialize)]
struct Row {
    metric: HashMap<String, String>,
    values: Vec<(f64, String)>,
}

impl Client {
    pub(super) fn new(config: Prometheus) -> Self {
        let outbound = Outbound::new("Prometheus", config.ca_pem.clone());
        Self { config, outbound, permits: Semaphore::new(RANGES_MAX) }
    }

    /// The last `range_s` seconds, oldest first.
    pub(super) async fn samples(&self, view: &View, range_s: i64) -> Result<Vec<Sample>, Status> {
        if !(1..=RANGE_S_MAX).contains(&range_s) {
            return Err(Status::bad_request(format!("range must be between 1 and {RANGE_S_MAX} seconds")));
        }
        let _permit = self.permits.acquire().await;
        let end = now_s();
        let step_s = (range_s / SAMPLES).max(1);
        let mut points = BTreeMap::<i64, HashMap<Arc<Series>, [f64; 5]>>::new();
        for kind in &view.kinds {
            for (column, query) in queries(*kind, view, step_s.max(WINDOW_S_MIN)).iter().enumerate() {
                for row in self.query(query, [end - range_s, end, step_s]).await? {
                    let series = Arc::new(series(*kind, &row.metric));
                    for (time, value) in row.values {
                        let point = points.entry(time as i64).or_default().entry(Arc::clone(&series));
                        point.or_insert([f64::NAN; 5])[column] = value.parse().unwrap_or(f64::NAN);
                    }
                }
            }
        }
        let sample = |(time, points): (i64, HashMap<Arc<Series>, [f64; 5]>)| {
            let mut sample = Sample::at(time);
            points.into_iter().for_each(|(series, values)| sample.add(series, &values));
            sample
        };
        Ok(points.into_iter().map(sample).collect())
    }

    async fn query(&self, query: &str, [start, end, step]: [i64; 3]) -> Result<Vec<Row>, Status> {
        let query: String = form_urlencoded::byte_serialize(query.as_bytes()).collect();
        let mut request =
            Request::post(format!("{}/api/v1/query_range", self.config.url.trim_end_matches('/')));
        if let Some(token) = &self.config.token {
            request = request.header(header::AUTHORIZATION, format!("Bearer {token}"));
        }
        let form = format!("query={query}&start={start}&end={end}&step={step}");
        match self.outbound.send::<QueryResponse>(request, form).await? {
            (status, response) if status.is_success() => Ok(response.data.result),
            (status, response) => {
                Err(self.outbound.bad_gateway(format_args!("{status}: {}", response.error)))
            }
        }
    }
}

/// One query for each value of a point.
fn queries(kind: SeriesKind, view: &View, window_s: i64) -> Vec<String> {
    let (name, labels, prefix) = match kind {
        SeriesKind::Node => ("node", "node", "node"),
        SeriesKind::Namespace => ("namespace", "namespace", "pod"),
        SeriesKind::Pod => ("pod", "namespace,pod", "pod"),
        SeriesKind::Route => ("ingress", "namespace,ingress,kind,service", ""),
    };
    // Both were validated as names, so they need no escaping.
    let mut matchers =
        view.name.as_ref().map_or(format!("{name}!=\"\""), |wanted| format!("{name}=\"{wanted}\""));
    if let Some(namespace) = view.namespace.as_ref().filter(|_| kind != SeriesKind::Node) {
        matchers += &format!(",namespace=\"{namespace}\"");
    }
    let rate = |by: &str, metric: &str, more: &str| {
        format!("sum by ({labels}{by}) (rate({metric}{{{matchers}{more}}}[{window_s}s]))")
    };
    if kind != SeriesKind::Route {
        let memory = format!("sum by ({labels}) ({prefix}_memory_working_set_bytes{{{matchers}}})");
        return vec![rate("", &format!("{prefix}_cpu_usage_seconds_total"), ""), memory];
    }
    let requests = rate("", BUCKETS, ",le=\"+Inf\"");
    let errors = format!("{} or 0 * {requests}", rate("", BUCKETS, ",le=\"+Inf\",status=~\"5..\""));
    let quantiles =
        QUANTILES.map(|quantile| format!("histogram_quantile({quantile}, {})", rate(",le", BUCKETS, "")));
    [requests, errors].into_iter().chain(quantiles).collect()
}

fn series(kind: SeriesKind, labels: &HashMap<String, String>) -> Series {
    let label = |name: &str| labels.get(name).map_or("", String::as_str);
    match kind {
        SeriesKind::Node => Series::new(kind, "", label("node")),
        SeriesKind::Namespace => Series::new(kind, label("namespace"), label("namespace")),
        SeriesKind::Pod => Series::new(kind, label("namespace"), label("pod")),
        SeriesKind::Route => Series::route(label),
    }
}
