//! `/metrics/cadvisor`: cAdvisor's container and machine metrics, computed on scrape from CRI.
//!
//! CPU, memory, and network usage come from the sandbox statistics that every runtime has. Limits, throttling, and
//! OOM kills come from `ListPodSandboxMetrics`, where the runtime implements it. There are no cgroups, so there are
//! no series for whole pods, except for the network, or for the root.

use std::collections::HashMap;
use std::time::Duration;

use coracle_cri::messaging;
use coracle_cri::runtime::v1 as cri;
use coracle_metrics::{MetricSet as _, metrics};

use super::Stats;
use crate::convert::uid_of;
use crate::identity::PodId;
use crate::plan::{ContainerPhase, ContainerRecord};

/// Declares the set, so that the labels of a container are written once.
macro_rules! cadvisor_metrics {
    (containers { $($(#[doc = $doc:literal])+ $field:ident: $kind:ident($name:literal),)+ } $($others:tt)+) => {
        metrics! {
            pub(crate) struct CadvisorMetrics {
                $($(#[doc = $doc])+ $field: $kind($name, ["container", "id", "image", "name", "namespace", "pod"]),)+
                $($others)+
            }
        }
    };
}

cadvisor_metrics! {
    containers {
        /// CPU time used by the container in seconds.
        cpu: Counter("container_cpu_usage_seconds_total"),
        /// Number of quota periods in which a container with a CPU limit ran.
        periods: Counter("container_cpu_cfs_periods_total"),
        /// Number of quota periods in which the container reached its CPU limit.
        throttled_periods: Counter("container_cpu_cfs_throttled_periods_total"),
        /// Time that the container waited because of its CPU limit, in whole seconds.
        throttled_time: Counter("container_cpu_cfs_throttled_seconds_total"),
        /// Bytes of memory that count toward the container's limit.
        working_set: Gauge("container_memory_working_set_bytes"),
        /// Bytes of anonymous memory. For a WebAssembly container, this equals the working set.
        rss: Gauge("container_memory_rss"),
        /// Bytes of memory in use. For a WebAssembly container, this equals the working set.
        memory: Gauge("container_memory_usage_bytes"),
        /// Highest memory usage of the container in bytes.
        memory_peak: Gauge("container_memory_max_usage_bytes"),
        /// Number of the container's processes that were killed for lack of memory.
        oom_events: Counter("container_oom_events_total"),
        /// Bytes that the container stores outside its volumes.
        file_bytes: Gauge("container_fs_usage_bytes"),
        /// Number of processes in the container. Each WebAssembly instance counts as one.
        processes: Gauge("container_processes"),
        /// Length of a CPU quota period in microseconds.
        cpu_period: Gauge("container_spec_cpu_period"),
        /// CPU time that the container can use in each period, in microseconds.
        cpu_quota: Gauge("container_spec_cpu_quota"),
        /// Weight of the container when CPUs are contended.
        cpu_shares: Gauge("container_spec_cpu_shares"),
        /// Memory limit of the container in bytes, or 0 if it has none.
        memory_limit: Gauge("container_spec_memory_limit_bytes"),
        /// Start time of the container in seconds since the Unix epoch.
        start_time: Gauge("container_start_time_seconds"),
        /// Number of messages in the MQTT outbox.
        outbox_messages: Gauge("container_mqtt_outbox_messages"),
        /// Bytes of the MQTT outbox's capacity that are in use.
        outbox_bytes: Gauge("container_mqtt_outbox_bytes"),
        /// Age of the oldest message in the MQTT outbox in seconds, or 0 if it is empty.
        outbox_age_seconds: Gauge("container_mqtt_outbox_oldest_message_age_seconds"),
        /// Number of messages that the MQTT outbox failed to store.
        outbox_failures: Counter("container_mqtt_outbox_write_failures_total"),
        /// Number of messages that MQTT triggers and the outbox have set aside.
        set_aside_messages: Gauge("container_mqtt_set_aside_messages"),
        /// Bytes of stored MQTT messages that were skipped because they are corrupt.
        corrupt_bytes: Counter("container_mqtt_corrupt_bytes_total"),
        /// Number of failed calls of MQTT and cron handlers.
        trigger_failures: Counter("container_trigger_failures_total"),
    }
    /// Payload bytes received by the pod.
    received: Counter("container_network_receive_bytes_total", ["id", "interface", "name", "namespace", "pod"]),
    /// Payload bytes sent by the pod.
    sent: Counter("container_network_transmit_bytes_total", ["id", "interface", "name", "namespace", "pod"]),
    /// 1 if the container runtime failed to report statistics for this scrape, and 0 otherwise.
    scrape_error: Gauge("container_scrape_error", []),
    /// Number of CPUs that the node can use.
    cores: Gauge("machine_cpu_cores", []),
    /// Bytes of memory that the node can use.
    machine_memory: Gauge("machine_memory_bytes", []),
}

impl Stats {
    /// Collects the metrics of the machine and of all containers.
    pub(crate) async fn cadvisor_metrics(&self) -> CadvisorMetrics {
        let metrics = CadvisorMetrics::for_scrape();
        if let Ok(cores) = std::thread::available_parallelism() {
            metrics.cores.with([]).set(cores.get());
        }
        if let bytes @ 1.. = coracle_util::memory::capacity_bytes() {
            metrics.machine_memory.with([]).set(bytes);
        }
        let (stats, details) = tokio::join!(self.runtime.sandbox_stats(), self.runtime.container_metrics());
        let details =
            details.or_else(|error| if error.is_unimplemented() { Ok(HashMap::new()) } else { Err(error) });
        let error = stats.as_ref().err().or(details.as_ref().err());
        if let Some(error) = error {
            tracing::warn!(%error, "failed to get container statistics");
        }
        metrics.scrape_error.with([]).set(error.is_some());
        let details = details.unwrap_or_default();
        for sandbox in stats.iter().flatten() {
            let uid = sandbox.attributes.as_ref().and_then(|attributes| uid_of(&attributes.labels));
            if let Some(entry) = uid.and_then(|uid| self.pods.get(uid)) {
                metrics.add_pod(&entry.id, &entry.observed().containers, sandbox, &details);
            }
        }
        metrics
    }
}

impl CadvisorMetrics {
    fn add_pod(
        &self,
        pod: &PodId,
        records: &[ContainerRecord],
        sandbox: &cri::PodSandboxStats,
        details: &HashMap<String, Vec<cri::Metric>>,
    ) {
        let (Some(attributes), Some(linux)) = (&sandbox.attributes, &sandbox.linux) else { return };
        // Queries commonly select containers by the prefix of their cgroup path.
        let path = |id: &str| format!("/kubepods/pod{}/{id}", pod.uid);
        if let Some(interface) = linux.network.as_ref().and_then(|network| network.default_interface.as_ref())
        {
            let id = path(&attributes.id);
            let labels =
                [&id, &interface.name, &attributes.id, &pod.namespace, &pod.name].map(String::as_str);
            for (family, bytes) in [(&self.received, interface.rx_bytes), (&self.sent, interface.tx_bytes)] {
                if let Some(bytes) = bytes {
                    family.with(labels).add(bytes.value);
                }
            }
        }
        for record in records.iter().filter(|record| record.sandbox_id == attributes.id) {
            let id = path(&record.id);
            let labels =
                [&record.name, &id, &record.image, &record.id, &pod.namespace, &pod.name].map(String::as_str);
            let is_running = record.state == ContainerPhase::Running;
            for metric in details.get(&record.id).into_iter().flatten() {
                self.add_detail(labels, metric, is_running);
            }
            let stats = linux
                .containers
                .iter()
                .find(|stats| stats.attributes.as_ref().is_some_and(|attributes| attributes.id == record.id));
            if let Some(stats) = stats.filter(|_| is_running) {
                self.add_usage(labels, stats);
            }
            if let Some(time) = record.started_at.filter(|_| is_running) {
                self.start_time.with(labels).set(time.as_second());
            }
        }
    }

    fn add_usage(&self, labels: [&str; 6], stats: &cri::ContainerStats) {
        if let Some(used) = stats.cpu.as_ref().and_then(|cpu| cpu.usage_core_nano_seconds) {
            self.cpu.with(labels).add(Duration::from_nanos(used.value));
        }
        let memory = stats.memory.as_ref();
        for (family, bytes) in [
            (&self.working_set, memory.and_then(|memory| memory.working_set_bytes)),
            (&self.rss, memory.and_then(|memory| memory.rss_bytes)),
            (&self.memory, memory.and_then(|memory| memory.usage_bytes)),
            (&self.file_bytes, stats.writable_layer.as_ref().and_then(|layer| layer.used_bytes)),
        ] {
            if let Some(bytes) = bytes {
                family.with(labels).set(bytes.value);
            }
        }
    }

    fn add_detail(&self, labels: [&str; 6], metric: &cri::Metric, is_running: bool) {
        let Some(cri::UInt64Value { value }) = metric.value else { return };
        match metric.name.as_str() {
            // An OOM kill usually ends the container, so this series outlives the others.
            "container_oom_events_total" if is_running || value > 0 => {
                self.oom_events.with(labels).add(value)
            }
            _ if !is_running => {}
            "container_cpu_cfs_periods_total" => self.periods.with(labels).add(value),
            "container_cpu_cfs_throttled_periods_total" => self.throttled_periods.with(labels).add(value),
            "container_cpu_cfs_throttled_seconds_total" => self.throttled_time.with(labels).add(value),
            "container_memory_max_usage_bytes" => self.memory_peak.with(labels).set(value),
            "container_processes" => self.processes.with(labels).set(value),
            "container_spec_cpu_period" => self.cpu_period.with(labels).set(value),
            "container_spec_cpu_quota" => self.cpu_quota.with(labels).set(value),
            "container_spec_cpu_shares" => self.cpu_shares.with(labels).set(value),
            "container_spec_memory_limit_bytes" => self.memory_limit.with(labels).set(value),
            messaging::OUTBOX_MESSAGES => self.outbox_messages.with(labels).set(value),
            messaging::OUTBOX_BYTES => self.outbox_bytes.with(labels).set(value),
            messaging::OUTBOX_AGE => self.outbox_age_seconds.with(labels).set(value),
            messaging::OUTBOX_FAILURES => self.outbox_failures.with(labels).add(value),
            messaging::SET_ASIDE => self.set_aside_messages.with(labels).set(value),
            messaging::CORRUPT_BYTES => self.corrupt_bytes.with(labels).add(value),
            messaging::TRIGGER_FAILURES => self.trigger_failures.with(labels).add(value),
            _ => {}
        }
    }
}
