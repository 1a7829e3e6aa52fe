//! `/metrics/resource`: CPU and memory of node, pods and containers, under Kubernetes' stable metric names.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use super::{ContainerUsage, Usage};
use crate::identity::PodId;

/// Renders `usage` in Prometheus' text format. `pods` is keyed by UID.
pub(crate) fn render(usage: &Usage, pods: &BTreeMap<String, PodId>) -> String {
    let mut out = String::new();
    let at = usage.time.as_millisecond();
    let used = usage.memory.total.saturating_sub(usage.memory.available);
    let mut family = |name: &str, kind: &str, help: &str, rows: Vec<(String, f64)>| {
        // Writing to a String cannot fail.
        let _ = writeln!(out, "# HELP {name} [STABLE] {help}\n# TYPE {name} {kind}");
        for (labels, value) in rows {
            let _ = writeln!(out, "{name}{labels} {value} {at}");
        }
    };
    let cpu = |one: &ContainerUsage| seconds(one.cpu.total_ns);
    let memory = |one: &ContainerUsage| one.memory_bytes as f64;
    family(
        "container_cpu_usage_seconds_total",
        "counter",
        "Cumulative cpu time consumed by the container in core-seconds",
        per_container(usage, pods, cpu),
    );
    family(
        "container_memory_working_set_bytes",
        "gauge",
        "Current working set of the container in bytes",
        per_container(usage, pods, memory),
    );
    family(
        "node_cpu_usage_seconds_total",
        "counter",
        "Cumulative cpu time consumed by the node in core-seconds",
        vec![(String::new(), seconds(usage.node_cpu.total_ns))],
    );
    family(
        "node_memory_working_set_bytes",
        "gauge",
        "Current working set of the node in bytes",
        vec![(String::new(), used as f64)],
    );
    family(
        "pod_cpu_usage_seconds_total",
        "counter",
        "Cumulative cpu time consumed by the pod in core-seconds",
        per_pod(usage, pods, cpu),
    );
    family(
        "pod_memory_working_set_bytes",
        "gauge",
        "Current working set of the pod in bytes",
        per_pod(usage, pods, memory),
    );
    out.push_str(
        "# HELP resource_scrape_error [STABLE] 1 if there was an error while getting container metrics, 0 otherwise\n\
         # TYPE resource_scrape_error gauge\nresource_scrape_error 0\n",
    );
    out
}

/// One sample, as labels and value, for each container of a known pod.
fn per_container(
    usage: &Usage,
    pods: &BTreeMap<String, PodId>,
    value: fn(&ContainerUsage) -> f64,
) -> Vec<(String, f64)> {
    let known = usage.containers.iter().filter_map(|one| Some((one, pods.get(&one.uid)?)));
    let row = |(one, pod): (&ContainerUsage, &PodId)| {
        let PodId { namespace, name, .. } = pod;
        let labels = format!("{{container=\"{}\",namespace=\"{namespace}\",pod=\"{name}\"}}", one.name);
        (labels, value(one))
    };
    known.map(row).collect()
}

/// One sample for each known pod: the sum over its containers.
fn per_pod(
    usage: &Usage,
    pods: &BTreeMap<String, PodId>,
    value: fn(&ContainerUsage) -> f64,
) -> Vec<(String, f64)> {
    let mut sums: BTreeMap<String, f64> = BTreeMap::new();
    for one in &usage.containers {
        let Some(PodId { namespace, name, .. }) = pods.get(&one.uid) else { continue };
        *sums.entry(format!("{{namespace=\"{namespace}\",pod=\"{name}\"}}")).or_default() += value(one);
    }
    sums.into_iter().collect()
}

fn seconds(ns: u64) -> f64 {
    ns as f64 / 1e9
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::stats::{Cpu, Memory};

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
            "pod_cpu_usage_seconds_total{namespace=\"ns\",pod=\"p\"} 3 5000",
            "pod_memory_working_set_bytes{namespace=\"ns\",pod=\"p\"} 200 5000",
            "node_memory_working_set_bytes 6 5000",
            "resource_scrape_error 0",
        ] {
            assert!(text.lines().any(|known| known == line), "{line}\n{text}");
        }
    }
}
