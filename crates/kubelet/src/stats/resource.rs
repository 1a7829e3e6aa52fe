//! `/metrics/resource`: CPU and memory of node, pods and containers, under Kubernetes' stable metric names.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;

use prometheus_client::encoding::prometheus_text;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::Registry;

use super::Usage;
use crate::identity::PodId;

const SCRAPE_ERROR: &str = "resource_scrape_error";

/// Renders `usage` in Prometheus' text format. `pods` is keyed by UID.
pub(crate) fn render(usage: &Usage, pods: &BTreeMap<String, PodId>) -> String {
    let mut registry = Registry::default();
    let [container, node, pod] =
        ["container", "node", "pod"].map(|scope| ResourceMetrics::register(&mut registry, scope));
    node.add(&Vec::new(), usage.node_cpu.total_ns, usage.memory.total.saturating_sub(usage.memory.available));
    for sample in &usage.containers {
        let Some(PodId { namespace, name, .. }) = pods.get(&sample.uid) else { continue };
        let mut labels = vec![("namespace", namespace.clone()), ("pod", name.clone())];
        pod.add(&labels, sample.cpu.total_ns, sample.memory_bytes);
        labels.insert(0, ("container", sample.name.clone()));
        container.add(&labels, sample.cpu.total_ns, sample.memory_bytes);
    }
    let help = "[STABLE] 1 if there was an error while getting container metrics, 0 otherwise";
    registry.register(SCRAPE_ERROR, help, ConstGauge::new(0_i64));
    let mut text = String::new();
    // Writing to a String cannot fail.
    let _ = prometheus_text::encode(&mut text, &registry);
    // metrics-server computes CPU rates from sample timestamps, which prometheus-client cannot encode.
    let timestamp = format!(" {}", usage.time.as_millisecond());
    let is_usage = |line: &str| !line.starts_with('#') && !line.starts_with(SCRAPE_ERROR);
    text.lines().flat_map(|line| [line, if is_usage(line) { &timestamp } else { "" }, "\n"]).collect()
}

type Labels = Vec<(&'static str, String)>;

/// The CPU and memory metrics of containers, pods or the node.
#[derive(Default)]
struct ResourceMetrics {
    cpu: Family<Labels, Counter<f64, AtomicU64>>,
    memory: Family<Labels, Gauge<u64, AtomicU64>>,
}

impl ResourceMetrics {
    fn register(registry: &mut Registry, scope: &str) -> Self {
        let metrics = Self::default();
        let help = format!("[STABLE] Cumulative cpu time consumed by the {scope} in core-seconds");
        registry.register(format!("{scope}_cpu_usage_seconds"), help, metrics.cpu.clone());
        let help = format!("[STABLE] Current working set of the {scope} in bytes");
        registry.register(format!("{scope}_memory_working_set_bytes"), help, metrics.memory.clone());
        metrics
    }

    fn add(&self, labels: &Labels, cpu_ns: u64, memory_bytes: u64) {
        self.cpu.get_or_create(labels).inc_by(cpu_ns as f64 / 1e9);
        self.memory.get_or_create(labels).inc_by(memory_bytes);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::stats::{ContainerUsage, Cpu, Memory};

    #[test]
    fn pod_usage_is_the_sum_of_its_containers() {
        let container = |name: &str| ContainerUsage {
            id: name.into(),
            name: name.into(),
            uid: "u".into(),
            cpu: Cpu { total_ns: 1_500_000_000, nano_cores: 1 },
            memory_bytes: 100,
        };
        let usage = Usage {
            time: jiff::Timestamp::from_second(5).unwrap(),
            window: Duration::from_secs(1),
            node_cpu: Cpu { total_ns: 9_000_000_000, nano_cores: 1 },
            memory: Memory { total: 10, available: 4 },
            containers: vec![container("a"), container("b")],
        };
        let pod = PodId { uid: "u".into(), namespace: "ns".into(), name: "p".into() };
        let text = render(&usage, &BTreeMap::from([("u".to_owned(), pod)]));
        for line in [
            "container_cpu_usage_seconds_total{container=\"a\",namespace=\"ns\",pod=\"p\"} 1.5 5000",
            "pod_cpu_usage_seconds_total{namespace=\"ns\",pod=\"p\"} 3.0 5000",
            "pod_memory_working_set_bytes{namespace=\"ns\",pod=\"p\"} 200 5000",
            "node_memory_working_set_bytes 6 5000",
            "resource_scrape_error 0",
            "# TYPE pod_cpu_usage_seconds_total counter",
        ] {
            assert!(text.lines().any(|known| known == line), "{line}\n{text}");
        }
    }
}
