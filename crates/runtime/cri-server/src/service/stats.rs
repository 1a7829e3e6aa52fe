//! Container and pod statistics: CPU time from guest threads' clocks, memory from linear memories and tables.

use std::sync::Arc;
use std::time::Duration;

use coracle_cri::runtime::v1 as cri;
use coracle_cri::{REQUESTS_FAILED, messaging};
use coracle_pod_network::Traffic;
use coracle_wasi::account::REQUEST_BUCKETS;

use crate::node::{Container, Sandbox, now_ns};

/// Names of the metrics that ListPodSandboxMetrics reports.
const CPU: &str = "container_cpu_usage_seconds_total";
const CPU_PERIODS: &str = "container_cpu_cfs_periods_total";
const CPU_THROTTLED_PERIODS: &str = "container_cpu_cfs_throttled_periods_total";
const CPU_THROTTLED_SECONDS: &str = "container_cpu_cfs_throttled_seconds_total";
const CPU_PERIOD: &str = "container_spec_cpu_period";
const CPU_QUOTA: &str = "container_spec_cpu_quota";
const CPU_SHARES: &str = "container_spec_cpu_shares";
const MEMORY_LIMIT: &str = "container_spec_memory_limit_bytes";
const OOM_EVENTS: &str = "container_oom_events_total";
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
/// The extra label of [`RECEIVED`] and [`SENT`], and its only value.
const INTERFACE_LABEL: &str = "interface";
const INTERFACE: &str = "eth0";

/// Updates the usage that the other functions report.
pub(super) async fn measure(containers: &[Arc<Container>]) {
    let measurements: Vec<_> = containers.iter().map(|container| container.measure()).collect();
    futures::future::join_all(measurements).await;
}

pub(super) fn container(container: &Container) -> cri::ContainerStats {
    let usage = container.usage();
    cri::ContainerStats {
        attributes: Some(cri::ContainerAttributes {
            id: container.id.clone(),
            metadata: container.config.metadata.clone(),
            labels: container.config.labels.clone(),
            annotations: container.config.annotations.clone(),
        }),
        cpu: Some(cri::CpuUsage { timestamp: usage.measured_at.unwrap_or_else(now_ns), ..cpu(usage.cpu_ns) }),
        memory: Some(memory(usage.memory_bytes, container.account.memory_limit())),
        writable_layer: Some(writable_layer(usage.written_bytes)),
        swap: None,
        io: None,
    }
}

pub(super) fn sandbox(sandbox: &Sandbox) -> cri::PodSandboxStats {
    let containers = sandbox.containers();
    let running = containers.iter().filter(|member| member.is_running());
    let used = containers.iter().map(|member| member.usage().cpu_ns).fold(0, u64::saturating_add);
    let bytes = containers.iter().map(|member| member.usage().memory_bytes).sum();
    let processes = containers.iter().map(|member| member.usage().instances).sum();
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
            network: Some(network(&sandbox.account.traffic)),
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
fn network(traffic: &Traffic) -> cri::NetworkUsage {
    let interface = cri::NetworkInterfaceUsage {
        name: INTERFACE.to_owned(),
        rx_bytes: Some(cri::UInt64Value { value: traffic.received_bytes() }),
        tx_bytes: Some(cri::UInt64Value { value: traffic.sent_bytes() }),
        ..Default::default()
    };
    cri::NetworkUsage { timestamp: now_ns(), default_interface: Some(interface), interfaces: Vec::new() }
}

/// Usage of the writable layer. The layer is deleted when the container exits, and this is then its last size.
fn writable_layer(bytes: u64) -> cri::FilesystemUsage {
    cri::FilesystemUsage {
        timestamp: now_ns(),
        fs_id: None,
        used_bytes: Some(cri::UInt64Value { value: bytes }),
        inodes_used: None,
    }
}

fn cpu(ns: u64) -> cri::CpuUsage {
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
        // Containers are not charged for the page cache, so all of their memory is anonymous.
        rss_bytes: value(bytes),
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
    let with_label = |label: &str, mut row: cri::MetricDescriptor| {
        row.label_keys.push(label.to_owned());
        row
    };
    vec![
        row(CPU, "Cumulative CPU time consumed by the container, in whole seconds."),
        row(CPU_PERIODS, "Number of CPU quota periods in which the container ran."),
        row(CPU_THROTTLED_PERIODS, "Number of CPU quota periods in which the container was throttled."),
        row(CPU_THROTTLED_SECONDS, "Total time the container was throttled, in whole seconds."),
        row(CPU_PERIOD, "Length of a CPU quota period, in microseconds."),
        row(CPU_QUOTA, "CPU time that the container can use in each period, in microseconds."),
        row(CPU_SHARES, "Weight of the container when CPUs are contended."),
        row(MEMORY_LIMIT, "Memory limit of the container in bytes, or 0 if it has none."),
        row(OOM_EVENTS, "Number of the container's processes that were killed for lack of memory."),
        row(MEMORY, "Current memory usage of the container, in bytes."),
        row(MEMORY_PEAK, "Peak memory usage of the container, in bytes."),
        row(FS_USAGE, "File system usage of the container excluding volumes, in bytes."),
        with_label(INTERFACE_LABEL, row(RECEIVED, "Total network bytes received by the pod.")),
        with_label(INTERFACE_LABEL, row(SENT, "Total network bytes sent by the pod.")),
        row(INSTANCES, "Current number of WebAssembly instances in the container."),
        row(messaging::OUTBOX_MESSAGES, "Number of messages in the MQTT outbox."),
        row(messaging::OUTBOX_BYTES, "Bytes of the MQTT outbox's capacity that are in use."),
        row(
            messaging::OUTBOX_AGE,
            "Age of the oldest message in the MQTT outbox in seconds, or 0 if it is empty.",
        ),
        row(messaging::OUTBOX_FAILURES, "Number of messages that the MQTT outbox failed to store."),
        row(messaging::SET_ASIDE, "Number of messages that MQTT triggers and the outbox have set aside."),
        row(
            messaging::CORRUPT_BYTES,
            "Bytes of stored MQTT messages that were skipped because they are corrupt.",
        ),
        row(messaging::TRIGGER_FAILURES, "Number of failed calls of MQTT and cron handlers."),
        row(REQUESTS_FAILED, "Number of HTTP requests that the container failed to handle."),
        with_label(
            BUCKET_LABEL,
            row(REQUESTS, "Number of HTTP requests by time to the start of the response."),
        ),
    ]
}

pub(super) fn metrics(sandbox: &Sandbox) -> cri::PodSandboxMetrics {
    let containers = sandbox.containers();
    cri::PodSandboxMetrics {
        pod_sandbox_id: sandbox.id.clone(),
        metrics: network_metrics(sandbox),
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

fn network_metrics(sandbox: &Sandbox) -> Vec<cri::Metric> {
    let pod = sandbox.config.metadata.clone().unwrap_or_default();
    let traffic = &sandbox.account.traffic;
    let labels = ["", sandbox.id.as_str(), "", "", pod.namespace.as_str(), pod.name.as_str(), INTERFACE]
        .map(str::to_owned);
    vec![
        metric(RECEIVED, cri::MetricType::Counter, &labels, traffic.received_bytes()),
        metric(SENT, cri::MetricType::Counter, &labels, traffic.sent_bytes()),
    ]
}

fn container_metrics(sandbox: &Sandbox, container: &Container) -> cri::ContainerMetrics {
    let labels = labels(sandbox, container);
    let row = |name: &str, metric_type: cri::MetricType, value| metric(name, metric_type, &labels, value);
    let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
    let account = &container.account;
    let (quota, period) = account.cpu().quota();
    let usage = container.usage();
    let written_bytes = if container.is_running() { usage.written_bytes } else { 0 };
    let mut metrics = vec![
        row(CPU, cri::MetricType::Counter, Duration::from_nanos(usage.cpu_ns).as_secs()),
        row(CPU_PERIOD, cri::MetricType::Gauge, micros(period)),
        row(CPU_SHARES, cri::MetricType::Gauge, account.cpu().shares()),
        row(MEMORY, cri::MetricType::Gauge, usage.memory_bytes),
        row(MEMORY_PEAK, cri::MetricType::Gauge, usage.memory_peak_bytes),
        row(MEMORY_LIMIT, cri::MetricType::Gauge, account.memory_limit().unwrap_or(0)),
        row(OOM_EVENTS, cri::MetricType::Counter, usage.oom_kills),
        row(FS_USAGE, cri::MetricType::Gauge, written_bytes),
        row(INSTANCES, cri::MetricType::Gauge, usage.instances),
    ];
    // As in cAdvisor, a container without a quota has no periods.
    if let Some(quota) = quota {
        metrics.extend([
            row(CPU_QUOTA, cri::MetricType::Gauge, micros(quota)),
            row(CPU_PERIODS, cri::MetricType::Counter, usage.cpu_periods),
            row(CPU_THROTTLED_PERIODS, cri::MetricType::Counter, usage.throttled_periods),
            row(CPU_THROTTLED_SECONDS, cri::MetricType::Counter, usage.throttled_seconds),
        ]);
    }
    if let Some(queues) = usage.queues {
        metrics.extend([
            row(messaging::OUTBOX_MESSAGES, cri::MetricType::Gauge, queues.outbox_messages),
            row(messaging::OUTBOX_BYTES, cri::MetricType::Gauge, queues.outbox_bytes),
            row(messaging::OUTBOX_AGE, cri::MetricType::Gauge, queues.outbox_age_seconds),
            row(messaging::OUTBOX_FAILURES, cri::MetricType::Counter, queues.outbox_failures),
            row(messaging::SET_ASIDE, cri::MetricType::Gauge, queues.set_aside_messages),
            row(messaging::CORRUPT_BYTES, cri::MetricType::Counter, queues.corrupt_bytes),
        ]);
    }
    if let Some(failures) = usage.trigger_failures {
        metrics.push(row(messaging::TRIGGER_FAILURES, cri::MetricType::Counter, failures));
    }
    // Only HTTP components have request metrics.
    if usage.requests.iter().any(|count| *count > 0) {
        metrics.push(row(REQUESTS_FAILED, cri::MetricType::Counter, usage.failed_requests));
        metrics.extend(REQUEST_BUCKETS.into_iter().zip(usage.requests).map(|((_, bucket), count)| {
            let mut metric = row(REQUESTS, cri::MetricType::Counter, count);
            metric.label_values.push(bucket.to_owned());
            metric
        }));
    }
    cri::ContainerMetrics { container_id: container.id.clone(), metrics }
}

fn metric(name: &str, metric_type: cri::MetricType, labels: &[String], value: u64) -> cri::Metric {
    cri::Metric {
        name: name.to_owned(),
        // Zero means collected live.
        timestamp: 0,
        metric_type: metric_type.into(),
        label_values: labels.to_vec(),
        value: Some(cri::UInt64Value { value }),
    }
}
