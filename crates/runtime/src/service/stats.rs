//! Container and pod statistics: CPU time from guest threads' clocks, memory from linear memories and tables.

use std::sync::Arc;
use std::time::Duration;

use coracle_cri::REQUESTS_FAILED;
use coracle_cri::runtime::v1 as cri;
use coracle_network::Traffic;

use crate::node::{Container, Sandbox, now_ns};

/// Names of the metrics that ListPodSandboxMetrics reports.
const CPU: &str = "container_cpu_usage_seconds_total";
const CPU_PERIODS: &str = "container_cpu_cfs_periods_total";
const CPU_THROTTLED_PERIODS: &str = "container_cpu_cfs_throttled_periods_total";
const CPU_THROTTLED_SECONDS: &str = "container_cpu_cfs_throttled_seconds_total";
const MEMORY: &str = "container_memory_usage_bytes";
const MEMORY_PEAK: &str = "container_memory_max_usage_bytes";
const FS_USAGE: &str = "container_fs_usage_bytes";
const RECEIVED: &str = "container_network_receive_bytes_total";
const SENT: &str = "container_network_transmit_bytes_total";
const INSTANCES: &str = "container_processes";
const REQUESTS: &str = "container_http_request_duration_seconds_bucket";
/// The labels of every metric, in the order of [`labels`]. Kubelets pass metrics on unchanged, so these must
/// identify the container.
const LABELS: [&str; 6] = ["container", "id", "image", "name", "namespace", "pod"];
/// The extra label of [`REQUESTS`]: a bucket's upper bound in seconds.
const BUCKET_LABEL: &str = "le";

pub(super) fn container(container: &Container) -> cri::ContainerStats {
    cri::ContainerStats {
        attributes: Some(cri::ContainerAttributes {
            id: container.id.clone(),
            metadata: container.config.metadata.clone(),
            labels: container.config.labels.clone(),
            annotations: container.config.annotations.clone(),
        }),
        cpu: Some(cpu(container.account.cpu().used())),
        memory: Some(memory(container.account.memory_bytes(), container.account.memory_limit())),
        writable_layer: Some(writable_layer(container)),
        swap: None,
        io: None,
    }
}

pub(super) fn sandbox(sandbox: &Sandbox) -> cri::PodSandboxStats {
    let containers = sandbox.containers();
    let running = containers.iter().filter(|member| member.is_running());
    let used = containers.iter().map(|member| member.account.cpu().used()).sum();
    let bytes = containers.iter().map(|member| member.account.memory_bytes()).sum();
    let processes = containers.iter().map(|member| member.account.instances()).sum();
    cri::PodSandboxStats {
        attributes: Some(cri::PodSandboxAttributes {
            id: sandbox.id.clone(),
            metadata: sandbox.config.metadata.clone(),
            labels: sandbox.config.labels.clone(),
            annotations: sandbox.config.annotations.clone(),
        }),
        linux: Some(cri::LinuxPodSandboxStats {
            cpu: Some(cpu(used)),
            memory: Some(memory(bytes, None)),
            network: Some(network(&containers)),
            process: Some(cri::ProcessUsage {
                timestamp: now_ns(),
                process_count: Some(cri::UInt64Value { value: processes }),
            }),
            containers: running.map(|member| container(member)).collect(),
            io: None,
        }),
        windows: None,
    }
}

/// A pod's network traffic, including that between its containers.
fn network(containers: &[Arc<Container>]) -> cri::NetworkUsage {
    let value = |counter: fn(&Traffic) -> u64| {
        let sum = containers.iter().map(|member| counter(member.account.traffic())).sum();
        Some(cri::UInt64Value { value: sum })
    };
    let interface = cri::NetworkInterfaceUsage {
        name: "eth0".to_owned(),
        rx_bytes: value(Traffic::received_bytes),
        tx_bytes: value(Traffic::sent_bytes),
        ..Default::default()
    };
    cri::NetworkUsage { timestamp: now_ns(), default_interface: Some(interface), interfaces: Vec::new() }
}

/// Usage of the writable layer, which is deleted when the container exits.
fn writable_layer(container: &Container) -> cri::FilesystemUsage {
    let bytes = container.workload().map_or(0, |workload| workload.files().used_bytes());
    cri::FilesystemUsage {
        timestamp: now_ns(),
        fs_id: None,
        used_bytes: Some(cri::UInt64Value { value: bytes }),
        inodes_used: None,
    }
}

fn cpu(used: Duration) -> cri::CpuUsage {
    let ns = u64::try_from(used.as_nanos()).unwrap_or(u64::MAX);
    cri::CpuUsage {
        timestamp: now_ns(),
        usage_core_nano_seconds: Some(cri::UInt64Value { value: ns }),
        // A rate needs two samples, so the client computes it.
        usage_nano_cores: None,
        psi: None,
    }
}

fn memory(bytes: u64, limit: Option<u64>) -> cri::MemoryUsage {
    let value = |value| Some(cri::UInt64Value { value });
    cri::MemoryUsage {
        timestamp: now_ns(),
        working_set_bytes: value(bytes),
        available_bytes: limit.and_then(|limit| value(limit.saturating_sub(bytes))),
        usage_bytes: value(bytes),
        rss_bytes: None,
        page_faults: None,
        major_page_faults: None,
        psi: None,
    }
}

pub(super) fn descriptors() -> Vec<cri::MetricDescriptor> {
    let row = |name: &str, help: &str| cri::MetricDescriptor {
        name: name.to_owned(),
        help: help.to_owned(),
        label_keys: LABELS.map(str::to_owned).to_vec(),
    };
    let mut requests = row(REQUESTS, "Number of HTTP requests by time to the start of the response.");
    requests.label_keys.push(BUCKET_LABEL.to_owned());
    vec![
        row(CPU, "Cumulative CPU time consumed by the container, in whole seconds."),
        row(CPU_PERIODS, "Number of CPU quota periods in which the container ran."),
        row(CPU_THROTTLED_PERIODS, "Number of CPU quota periods in which the container was throttled."),
        row(CPU_THROTTLED_SECONDS, "Total time the container was throttled, in whole seconds."),
        row(MEMORY, "Current memory usage of the container, in bytes."),
        row(MEMORY_PEAK, "Peak memory usage of the container, in bytes."),
        row(FS_USAGE, "File system usage of the container excluding volumes, in bytes."),
        row(RECEIVED, "Total network bytes received by the container."),
        row(SENT, "Total network bytes sent by the container."),
        row(INSTANCES, "Current number of WebAssembly instances in the container."),
        row(REQUESTS_FAILED, "Number of HTTP requests that the container failed to handle."),
        requests,
    ]
}

pub(super) fn metrics(sandbox: &Sandbox) -> cri::PodSandboxMetrics {
    let containers = sandbox.containers();
    cri::PodSandboxMetrics {
        pod_sandbox_id: sandbox.id.clone(),
        metrics: Vec::new(),
        container_metrics: containers.iter().map(|one| container_metrics(sandbox, one)).collect(),
    }
}

/// The values of [`LABELS`].
fn labels(sandbox: &Sandbox, container: &Container) -> Vec<String> {
    let name = container.config.metadata.as_ref().map(|metadata| metadata.name.clone()).unwrap_or_default();
    let image = container.config.image.as_ref().map(|image| image.image.clone()).unwrap_or_default();
    let pod = sandbox.config.metadata.clone().unwrap_or_default();
    vec![name.clone(), container.id.clone(), image, name, pod.namespace, pod.name]
}

fn container_metrics(sandbox: &Sandbox, container: &Container) -> cri::ContainerMetrics {
    let labels = labels(sandbox, container);
    let row = |name: &str, metric_type: cri::MetricType, value| cri::Metric {
        name: name.to_owned(),
        // Zero means collected live.
        timestamp: 0,
        metric_type: metric_type.into(),
        label_values: labels.clone(),
        value: Some(cri::UInt64Value { value }),
    };
    let account = &container.account;
    let throttling = account.cpu().throttling();
    let written = container.workload().map_or(0, |workload| workload.files().used_bytes());
    let mut metrics = vec![
        row(CPU, cri::MetricType::Counter, account.cpu().used().as_secs()),
        row(CPU_PERIODS, cri::MetricType::Counter, throttling.periods),
        row(CPU_THROTTLED_PERIODS, cri::MetricType::Counter, throttling.throttled_periods),
        row(CPU_THROTTLED_SECONDS, cri::MetricType::Counter, throttling.throttled_time.as_secs()),
        row(MEMORY, cri::MetricType::Gauge, account.memory_bytes()),
        row(MEMORY_PEAK, cri::MetricType::Gauge, account.memory_peak_bytes()),
        row(FS_USAGE, cri::MetricType::Gauge, written),
        row(RECEIVED, cri::MetricType::Counter, account.traffic().received_bytes()),
        row(SENT, cri::MetricType::Counter, account.traffic().sent_bytes()),
        row(INSTANCES, cri::MetricType::Gauge, account.instances()),
    ];
    let requests = account.requests();
    // Only HTTP components have request metrics.
    if requests.buckets().any(|(_, count)| count > 0) {
        metrics.push(row(REQUESTS_FAILED, cri::MetricType::Counter, requests.failed()));
        metrics.extend(requests.buckets().map(|(bucket, count)| {
            let mut metric = row(REQUESTS, cri::MetricType::Counter, count);
            metric.label_values.push(bucket.to_owned());
            metric
        }));
    }
    cri::ContainerMetrics { container_id: container.id.clone(), metrics }
}
