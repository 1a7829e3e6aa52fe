//! Takes one sample by scraping each node's Summary API and gateway metrics.

use std::collections::HashMap;
use std::time::Duration;

use coracle_api::status::Status;
use futures::stream::{self, StreamExt as _};
use serde::Deserialize;
use tokio::time::Instant;

use super::ring::PERIOD_MAX;
use super::routes::{self, Histogram};
use super::series::{Sample, Series, SeriesKind};
use crate::api::{self, ApiServer};
use crate::wire::{self, now_s};

/// Number of nodes scraped concurrently.
const SCRAPES_MAX: usize = 32;
/// Timeout per node; a slower node is omitted from the sample.
const NODE_TIMEOUT: Duration = Duration::from_secs(5);
/// Sampling interval per node, which keeps the scrape load independent of cluster size.
const PERIOD_PER_NODE: Duration = Duration::from_millis(500);
/// Maximum number of pods, and of routes, per node; the rest are dropped.
const SERIES_PER_NODE_MAX: usize = 20_000;

/// State kept between samples.
#[derive(Default)]
pub(super) struct Sampler {
    nodes: u32,
    /// Each node's previous gateway counters and their scrape time.
    counters: HashMap<String, (Instant, HashMap<Series, Histogram>)>,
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

    pub(super) async fn sample(&mut self, api: &dyn ApiServer) -> Result<Sample, Status> {
        let nodes = api::list_metadata(api, "/api/v1/nodes?resourceVersion=0").await?;
        let nodes: NodeList = serde_json::from_slice(&nodes).map_err(Status::internal)?;
        self.nodes = u32::try_from(nodes.items.len()).unwrap_or(u32::MAX);
        let mut sample = Sample::default();
        let mut namespaces = HashMap::<String, [f64; 2]>::new();
        let mut rates = HashMap::<Series, Histogram>::new();
        let mut before = std::mem::take(&mut self.counters);
        let scrapes = stream::iter(nodes.items).map(|node| scrape_node(api, node.metadata.name));
        let mut results = scrapes.buffer_unordered(SCRAPES_MAX);
        while let Some(result) = results.next().await {
            let Some((node, summary, counters)) = result else { continue };
            sample.add(Series::new(SeriesKind::Node, "", &node), &summary.node.values());
            for pod in summary.pods.into_iter().take(SERIES_PER_NODE_MAX) {
                let values = pod.values();
                let Reference { namespace, name } = pod.pod_ref;
                if wire::valid_name(&namespace).and(wire::valid_name(&name)).is_ok() {
                    sample.add(Series::new(SeriesKind::Pod, &namespace, &name), &values);
                    let sum = namespaces.entry(namespace).or_default();
                    *sum = [sum[0] + values[0], sum[1] + values[1]];
                }
            }
            if let Some((scraped_at, earlier)) = before.remove(&node) {
                let seconds = scraped_at.elapsed().as_secs_f64();
                for (route, now) in &counters {
                    rates.entry(route.clone()).or_default().add_rate(earlier.get(route), now, seconds);
                }
            }
            self.counters.insert(node, (Instant::now(), counters));
        }
        for (namespace, values) in namespaces {
            sample.add(Series::new(SeriesKind::Namespace, &namespace, &namespace), &values);
        }
        for (route, rate) in rates {
            sample.add(route, &rate.rates_and_percentiles());
        }
        sample.time = now_s();
        Ok(sample)
    }
}

async fn scrape_node(
    api: &dyn ApiServer,
    node: String,
) -> Option<(String, Summary, HashMap<Series, Histogram>)> {
    let get = async |path: &str| {
        api::get(api, api::console_user(), &format!("/api/v1/nodes/{node}/proxy/{path}")).await
    };
    let both = async {
        Ok::<_, Status>((get("stats/summary?only_cpu_and_memory=true").await?, get("metrics").await?))
    };
    let result = tokio::time::timeout(NODE_TIMEOUT, both).await.ok()?;
    let (summary, metrics) = result
        .inspect_err(|status| tracing::debug!(node, why = status.message, "failed to scrape node metrics"))
        .ok()?;
    let routes = routes::parse(&String::from_utf8_lossy(&metrics)).into_iter().take(SERIES_PER_NODE_MAX);
    Some((node, serde_json::from_slice(&summary).ok()?, routes.collect()))
}
