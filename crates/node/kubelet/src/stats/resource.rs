//! `/metrics/resource`: CPU and memory of node, pods and containers, under Kubernetes' stable metric names.

use std::time::Duration;

use coracle_metrics::{Exposition, MetricSet as _, metrics};

use super::{Stats, Usage};
use crate::identity::PodId;

metrics! {
    /// The metrics whose samples have timestamps.
    pub(crate) struct UsageMetrics {
        /// CPU time used by the container in seconds.
        container_cpu: Counter("container_cpu_usage_seconds_total", ["container", "namespace", "pod"]),
        /// Bytes of memory that count toward the container's limit.
        container_memory: Gauge("container_memory_working_set_bytes", ["container", "namespace", "pod"]),
        /// CPU time used by the pod's running containers in seconds.
        pod_cpu: Counter("pod_cpu_usage_seconds_total", ["namespace", "pod"]),
        /// Bytes of memory used by the pod's containers.
        pod_memory: Gauge("pod_memory_working_set_bytes", ["namespace", "pod"]),
        /// CPU time used by the machine in seconds.
        node_cpu: Counter("node_cpu_usage_seconds_total", []),
        /// Bytes of the machine's memory that cannot be reclaimed.
        node_memory: Gauge("node_memory_working_set_bytes", []),
    }
}

metrics! {
    /// The metrics whose samples have no timestamps.
    pub(crate) struct ResourceMetrics {
        /// Start time of the container in seconds since the Unix epoch.
        start_time: Gauge("container_start_time_seconds", ["container", "namespace", "pod"]),
        /// 1 if the container runtime failed to report statistics for this scrape, and 0 otherwise.
        scrape_error: Gauge("resource_scrape_error", []),
    }
}

impl Stats {
    /// Returns the response body.
    pub(crate) async fn resource_metrics(&self) -> String {
        let metrics = ResourceMetrics::for_scrape();
        let usage = self.usage().await;
        metrics.scrape_error.with([]).set(usage.is_err());
        let usage = match usage {
            Ok(usage) => usage,
            Err(error) => {
                tracing::warn!(%error, "failed to get container statistics");
                return Exposition::of(&metrics).encode();
            }
        };
        for container in &usage.containers {
            let Some(entry) = self.pods.get(&container.uid) else { continue };
            let observed = entry.observed();
            let record = observed.containers.iter().find(|record| record.id == container.id);
            if let Some(time) = record.and_then(|record| record.started_at) {
                let labels = [&container.name, &entry.id.namespace, &entry.id.name].map(String::as_str);
                metrics.start_time.with(labels).set(time.as_millisecond() as f64 / 1000.0);
            }
        }
        let mut text = encode_usage(&usage, |uid| Some(self.pods.get(uid)?.id.clone()));
        text.push_str(&Exposition::of(&metrics).encode());
        text
    }
}

/// Encodes `usage` in Prometheus' text format. `pod` looks up a UID.
fn encode_usage(usage: &Usage, pod: impl Fn(&str) -> Option<PodId>) -> String {
    let metrics = UsageMetrics::for_scrape();
    metrics.node_cpu.with([]).add(Duration::from_nanos(usage.node_cpu.total_ns));
    metrics.node_memory.with([]).set(usage.memory.total.saturating_sub(usage.memory.available));
    for sample in &usage.containers {
        let Some(pod) = pod(&sample.uid) else { continue };
        let namespace = pod.namespace.as_str();
        let pod = pod.name.as_str();
        let cpu = Duration::from_nanos(sample.cpu.total_ns);
        metrics.pod_cpu.with([namespace, pod]).add(cpu);
        metrics.pod_memory.with([namespace, pod]).add(sample.memory_bytes);
        metrics.container_cpu.with([&sample.name, namespace, pod]).add(cpu);
        metrics.container_memory.with([&sample.name, namespace, pod]).add(sample.memory_bytes);
    }
    // metrics-server computes CPU rates from sample timestamps, which prometheus-client cannot encode.
    let text = Exposition::of(&metrics).encode();
    let timestamp = format!(" {}", usage.time.as_millisecond());
    text.lines().flat_map(|line| [line, if line.starts_with('#') { "" } else { &timestamp }, "\n"]).collect()
}

#[cfg(test)]
mod tests {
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
            layer_bytes: 0,
        };
        let usage = Usage {
            time: jiff::Timestamp::from_second(5).unwrap(),
            window: Duration::from_secs(1),
            node_cpu: Cpu { total_ns: 9_000_000_000, nano_cores: 1 },
            memory: Memory { total: 10, available: 4 },
            containers: vec![container("a"), container("b")],
        };
        let pod = PodId { uid: "u".into(), namespace: "ns".into(), name: "p".into() };
        let text = encode_usage(&usage, |_| Some(pod.clone()));
        for line in [
            "container_cpu_usage_seconds_total{container=\"a\",namespace=\"ns\",pod=\"p\"} 1.5 5000",
            "pod_cpu_usage_seconds_total{namespace=\"ns\",pod=\"p\"} 3 5000",
            "pod_memory_working_set_bytes{namespace=\"ns\",pod=\"p\"} 200 5000",
            "node_memory_working_set_bytes 6 5000",
            "# TYPE pod_cpu_usage_seconds_total counter",
        ] {
            assert!(text.lines().any(|known| known == line), "{line}\n{text}");
        }
    }
}
