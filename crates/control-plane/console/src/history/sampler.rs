//! Takes one sample by scraping each node's Summary API and traffic history.

use std::collections::HashMap;
use std::time::Duration;

use coracle_api::status::Status;
use coracle_traffic::{MINUTE_S, MINUTES, Report};
use futures::stream::{self, StreamExt as _};
use serde::Deserialize;

use super::ring::PERIOD_MAX;
use super::routes::{Cursor, Routes};
use super::series::{Sample, Series, SeriesKind};
use crate::api::{self, ApiServer};
use crate::wire::{self, now_s};

/// Number of nodes scraped concurrently.
const SCRAPES_MAX: usize = 32;
/// Timeout per node; a slower node is omitted from the sample.
const NODE_TIMEOUT: Duration = Duration::from_secs(5);
/// Sampling interval per node, which keeps the scrape load independent of cluster size.
const PERIOD_PER_NODE: Duration = Duration::from_millis(500);
/// Maximum number of pods per node; the rest are dropped.
const PODS_PER_NODE_MAX: usize = 20_000;

/// State kept between samples.
#[derive(Default)]
pub(super) struct Sampler {
    nodes: u32,
    /// The time of the previous sample, in Unix seconds.
    sampled_at: Option<i64>,
    /// How much of each node's traffic history has been sampled.
    cursors: HashMap<String, Cursor>,
}

#[derive(Deserialize)]
struct NodeList {
    items: Vec<NodeItem>,
}

#[derive(Deserialize)]
struct NodeItem {
    metadata: Reference,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Reference {
    namespace: String,
    name: String,
}

/// The fields used from the kubelet's Summary API.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Summary {
    node: Stats,
    pods: Vec<Stats>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Stats {
    pod_ref: Reference,
    cpu: Usage,
    memory: Usage,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Usage {
    usage_nano_cores: f64,
    working_set_bytes: f64,
}

impl Stats {
    fn values(&self) -> [f64; 2] {
        [self.cpu.usage_nano_cores / 1e9, self.memory.working_set_bytes]
    }
}

impl Sampler {
    /// The minimum sampling interval for the current number of nodes.
    pub(super) fn interval_min(&self) -> Duration {
        (PERIOD_PER_NODE * self.nodes).min(PERIOD_MAX)
    }

    /// Takes a sample. The first one is preceded by samples of the routes' earlier traffic.
    pub(super) async fn sample(&mut self, api: &dyn ApiServer) -> Result<Vec<Sample>, Status> {
        let nodes = api::list_metadata(api, "/api/v1/nodes?resourceVersion=0").await?;
        let nodes: NodeList = serde_json::from_slice(&nodes).map_err(Status::internal)?;
        self.nodes = u32::try_from(nodes.items.len()).unwrap_or(u32::MAX);
        let mut sample = Sample::default();
        let mut namespaces = HashMap::<String, [f64; 2]>::new();
        let mut routes = Routes::default();
        let mut cursors = std::mem::take(&mut self.cursors);
        let minutes = self.minutes_to_read();
        let scrapes = stream::iter(nodes.items).map(|node| scrape_node(api, node.metadata.name, minutes));
        let mut results = scrapes.buffer_unordered(SCRAPES_MAX);
        while let Some(result) = results.next().await {
            let Some((node, summary, traffic)) = result else { continue };
            sample.add(Series::new(SeriesKind::Node, "", &node), &summary.node.values());
            for pod in summary.pods.into_iter().take(PODS_PER_NODE_MAX) {
                let values = pod.values();
                let Reference { namespace, name } = pod.pod_ref;
                if wire::valid_name(&namespace).and(wire::valid_name(&name)).is_ok() {
                    sample.add(Series::new(SeriesKind::Pod, &namespace, &name), &values);
                    let sum = namespaces.entry(namespace).or_default();
                    *sum = [sum[0] + values[0], sum[1] + values[1]];
                }
            }
            if let Some(report) = traffic {
                let cursor = routes.add(&report, cursors.remove(&node), now_s());
                self.cursors.insert(node, cursor);
            }
        }
        for (namespace, values) in namespaces {
            sample.add(Series::new(SeriesKind::Namespace, &namespace, &namespace), &values);
        }
        routes.add_points(&mut sample);
        sample.time = now_s();

        let is_first = self.sampled_at.replace(sample.time).is_none();
        let mut samples = if is_first { routes.earlier_samples(sample.time) } else { Vec::new() };
        samples.push(sample);
        Ok(samples)
    }

    /// The number of minutes of traffic that cover the time since the previous sample.
    fn minutes_to_read(&self) -> i64 {
        let Some(sampled_at) = self.sampled_at else { return MINUTES.into() };
        // Both the first and the last minute can be incomplete.
        ((now_s() - sampled_at) / MINUTE_S + 2).clamp(2, MINUTES.into())
    }
}

/// Returns the node's name, its usage, and its traffic if it has a gateway.
async fn scrape_node(
    api: &dyn ApiServer,
    node: String,
    minutes: i64,
) -> Option<(String, Summary, Option<Report>)> {
    let get = async |path: &str| {
        api::get(api, api::console_user(), &format!("/api/v1/nodes/{node}/proxy/{path}")).await
    };
    let traffic_path = format!("traffic?minutes={minutes}");
    let both = async {
        Ok::<_, Status>((get("stats/summary?only_cpu_and_memory=true").await?, get(&traffic_path).await.ok()))
    };
    let result = tokio::time::timeout(NODE_TIMEOUT, both).await.ok()?;
    let (summary, traffic) = result
        .inspect_err(|status| tracing::debug!(node, why = status.message, "failed to scrape node metrics"))
        .ok()?;
    let traffic = traffic.and_then(|body| serde_json::from_slice(&body).ok());
    Some((node, serde_json::from_slice(&summary).ok()?, traffic))
}
