//! `/stats/summary`: the kubelet's Summary API, `k8s.io/kubelet/pkg/apis/stats/v1alpha1`.

use std::path::Path;
use std::sync::Arc;

use coracle_cri::runtime::v1 as cri;
use jiff::Timestamp;
use serde_json::{Value, json};

use super::{ContainerUsage, Cpu, Disk, Stats, Usage, disk};
use crate::config::Config;
use crate::convert::uid_of;
use crate::pods::PodEntry;
use crate::volumes;

impl Stats {
    /// Builds the summary, optionally restricted to CPU and memory.
    pub(crate) async fn summary(&self, usage: &Usage, only_cpu_and_memory: bool) -> Value {
        let time = format_time(usage.time);
        // Not a field of the upstream API, but clients that show rates need it.
        let window = format!("{:.3}s", usage.window.as_secs_f64());
        // A runtime may not report network statistics.
        let networks = if only_cpu_and_memory {
            Vec::new()
        } else {
            self.runtime.sandbox_stats().await.unwrap_or_default()
        };
        let mut pods = Vec::new();
        for entry in self.pods.all() {
            let containers: Vec<&ContainerUsage> =
                usage.containers.iter().filter(|one| one.uid == entry.id.uid).collect();
            if containers.is_empty() {
                continue;
            }
            let mut pod = pod_stats(&entry, &containers, &time);
            pod["cpu"]["window"] = window.as_str().into();
            if !only_cpu_and_memory {
                pod["volume"] = volume_stats(&self.config, &entry, &time).await;
                if let Some(usage) = networks.iter().find_map(|stats| network_of(stats, &entry.id.uid)) {
                    pod["network"] = network(usage, &time);
                }
            }
            pods.push(pod);
        }
        let memory = usage.memory;
        let used = memory.total.saturating_sub(memory.available);
        let mut node = json!({
            "nodeName": self.config.node_name,
            "startTime": format_time(self.started_at),
            "cpu": cpu(usage.node_cpu, &time),
            "memory": {
                "time": time, "availableBytes": memory.available, "usageBytes": used, "workingSetBytes": used,
            },
        });
        node["cpu"]["window"] = window.into();
        if !only_cpu_and_memory {
            let root = file_system(disk(&self.config.state_dir), &time);
            let images = match self.runtime.image_mountpoint().await {
                Ok(mountpoint) => file_system(disk(Path::new(&mountpoint)), &time),
                Err(_) => root.clone(),
            };
            node["fs"] = root;
            node["runtime"] = json!({ "imageFs": images });
        }
        json!({ "node": node, "pods": pods })
    }
}

fn pod_stats(entry: &PodEntry, containers: &[&ContainerUsage], time: &str) -> Value {
    let observed = entry.observed();
    let started = |id: &str| {
        let record = observed.containers.iter().find(|record| record.id == id);
        record.and_then(|record| record.started_at).map(format_time)
    };
    let sum =
        |of: fn(&ContainerUsage) -> u64| containers.iter().map(|one| of(one)).fold(0, u64::saturating_add);
    let all = Cpu { total_ns: sum(|one| one.cpu.total_ns), nano_cores: sum(|one| one.cpu.nano_cores) };
    let container_stats = |one: &&ContainerUsage| {
        json!({
            "name": one.name,
            "startTime": started(&one.id),
            "cpu": cpu(one.cpu, time),
            "memory": memory(one.memory_bytes, time),
        })
    };
    json!({
        "podRef": { "name": entry.id.name, "namespace": entry.id.namespace, "uid": entry.id.uid },
        "startTime": observed.sandboxes.first().map(|sandbox| format_time(sandbox.created_at)),
        "containers": containers.iter().map(container_stats).collect::<Vec<_>>(),
        "cpu": cpu(all, time),
        "memory": memory(sum(|one| one.memory_bytes), time),
    })
}

async fn volume_stats(config: &Arc<Config>, entry: &PodEntry, time: &str) -> Value {
    let config = Arc::clone(config);
    let uid = entry.id.uid.clone();
    let pod = Arc::clone(&entry.observed().pod);
    let measured = tokio::task::spawn_blocking(move || volumes::empty_dir_usage(&config, &uid, &pod)).await;
    let volumes = measured.unwrap_or_default().into_iter();
    volumes.map(|(name, bytes)| json!({ "time": time, "name": name, "usedBytes": bytes })).collect()
}

fn network_of<'a>(stats: &'a cri::PodSandboxStats, uid: &str) -> Option<&'a cri::NetworkInterfaceUsage> {
    let is_of = stats.attributes.as_ref().is_some_and(|attributes| uid_of(&attributes.labels) == Some(uid));
    stats.linux.as_ref().filter(|_| is_of)?.network.as_ref()?.default_interface.as_ref()
}

fn network(usage: &cri::NetworkInterfaceUsage, time: &str) -> Value {
    let bytes = |value: &Option<cri::UInt64Value>| value.as_ref().map(|value| value.value);
    let received = bytes(&usage.rx_bytes);
    let sent = bytes(&usage.tx_bytes);
    json!({
        "time": time, "name": usage.name, "rxBytes": received, "txBytes": sent,
        "interfaces": [{ "name": usage.name, "rxBytes": received, "txBytes": sent }],
    })
}

fn cpu(cpu: Cpu, time: &str) -> Value {
    json!({ "time": time, "usageNanoCores": cpu.nano_cores, "usageCoreNanoSeconds": cpu.total_ns })
}

fn memory(bytes: u64, time: &str) -> Value {
    json!({ "time": time, "usageBytes": bytes, "workingSetBytes": bytes })
}

fn file_system(disk: Disk, time: &str) -> Value {
    json!({
        "time": time,
        "capacityBytes": disk.capacity,
        "availableBytes": disk.available,
        "usedBytes": disk.capacity.saturating_sub(disk.available),
        "inodes": disk.inodes,
        "inodesFree": disk.inodes_free,
        "inodesUsed": disk.inodes.saturating_sub(disk.inodes_free),
    })
}

fn format_time(time: Timestamp) -> String {
    coracle_api::time::format_seconds(time)
}
