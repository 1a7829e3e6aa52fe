//! Resource usage of containers and the machine, measured on demand.
//!
//! A rate needs two samples. The previous request's sample is the first; if it is missing or too old, a new
//! one is taken a moment earlier. Nothing is sampled in the background.

mod cadvisor;
mod claims;
mod machine;
mod resource;
mod state;
mod summary;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use coracle_cri::runtime::v1 as cri;
use jiff::Timestamp;
use tokio::sync::Mutex;
use tokio::time::Instant;

pub(crate) use cadvisor::CadvisorMetrics;
pub(crate) use claims::ClaimMetrics;
pub(crate) use machine::{Disk, Memory, disk, memory, pid_availability};
pub(crate) use resource::{ResourceMetrics, UsageMetrics};
pub(crate) use state::{StateMetrics, StateSource};

use crate::config::Config;
use crate::convert::container_name;
use crate::cri::{CallError, Runtime};
use crate::pods::PodManager;

/// Minimum window of a rate; requests within it get the cached result.
const WINDOW_MIN: Duration = Duration::from_secs(1);
/// Maximum window of a rate.
const WINDOW_MAX: Duration = Duration::from_secs(60);

/// Measures what the node and its pods use.
pub(crate) struct Stats {
    config: Arc<Config>,
    runtime: Runtime,
    pods: Arc<PodManager>,
    /// When this kubelet started.
    started_at: Timestamp,
    last: Mutex<LastMeasurement>,
}

/// The latest sample and the usage computed from it.
#[derive(Default)]
struct LastMeasurement {
    sample: Option<Sample>,
    usage: Option<Arc<Usage>>,
}

/// Cumulative CPU time at one instant.
struct Sample {
    at: Instant,
    node_cpu_ns: u64,
    containers: HashMap<String, u64>,
}

/// Resource usage of the machine and its containers.
#[derive(Debug)]
pub(crate) struct Usage {
    /// When it was measured.
    pub(crate) time: Timestamp,
    /// The window over which rates are computed.
    pub(crate) window: Duration,
    /// The machine's CPU usage.
    pub(crate) node_cpu: Cpu,
    /// The machine's memory.
    pub(crate) memory: Memory,
    /// Running containers.
    pub(crate) containers: Vec<ContainerUsage>,
}

/// CPU usage.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Cpu {
    /// Cumulative CPU time, in nanoseconds.
    pub(crate) total_ns: u64,
    /// Current rate, in nanocores.
    pub(crate) nano_cores: u64,
}

/// A container's resource usage.
#[derive(Debug)]
pub(crate) struct ContainerUsage {
    /// The runtime's id.
    pub(crate) id: String,
    /// Its name in the pod.
    pub(crate) name: String,
    /// The pod's uid.
    pub(crate) uid: String,
    /// Its CPU usage.
    pub(crate) cpu: Cpu,
    /// Bytes of memory.
    pub(crate) memory_bytes: u64,
    /// Bytes in its writable layer.
    pub(crate) layer_bytes: u64,
}

impl Stats {
    pub(crate) fn new(config: Arc<Config>, runtime: Runtime, pods: Arc<PodManager>) -> Self {
        Self { config, runtime, pods, started_at: Timestamp::now(), last: Mutex::default() }
    }

    /// Measures the current usage.
    ///
    /// # Errors
    /// If the runtime call fails.
    pub(crate) async fn usage(&self) -> Result<Arc<Usage>, CallError> {
        let mut last = self.last.lock().await;
        let age = last.sample.as_ref().map(|sample| sample.at.elapsed());
        if let (Some(usage), Some(age)) = (&last.usage, age)
            && age < WINDOW_MIN
        {
            return Ok(Arc::clone(usage));
        }
        let first = match last.sample.take().filter(|sample| sample.at.elapsed() <= WINDOW_MAX) {
            Some(sample) => sample,
            None => {
                let (sample, _) = sample(&self.runtime).await?;
                tokio::time::sleep(WINDOW_MIN).await;
                sample
            }
        };
        let (second, containers) = sample(&self.runtime).await?;
        let usage = Arc::new(usage_between(&first, &second, containers));
        *last = LastMeasurement { sample: Some(second), usage: Some(Arc::clone(&usage)) };
        Ok(usage)
    }
}

async fn sample(runtime: &Runtime) -> Result<(Sample, Vec<cri::ContainerStats>), CallError> {
    let stats = runtime.container_stats().await?;
    let cpu = |one: &cri::ContainerStats| {
        Some((one.attributes.as_ref()?.id.clone(), one.cpu.as_ref()?.usage_core_nano_seconds.as_ref()?.value))
    };
    let containers = stats.iter().filter_map(cpu).collect();
    Ok((Sample { at: Instant::now(), node_cpu_ns: machine::cpu_ns(), containers }, stats))
}

fn usage_between(first: &Sample, second: &Sample, stats: Vec<cri::ContainerStats>) -> Usage {
    let window = second.at.duration_since(first.at);
    let rate = |before: u64, after: u64| {
        let spent = u128::from(after.saturating_sub(before)) * 1_000_000_000;
        u64::try_from(spent / window.as_nanos().max(1)).unwrap_or(u64::MAX)
    };
    let container = |stats: cri::ContainerStats| {
        let attributes = stats.attributes?;
        let total_ns = second.containers.get(&attributes.id).copied().unwrap_or(0);
        // A new container has used all its CPU time since the first sample.
        let before = first.containers.get(&attributes.id).copied().unwrap_or(0);
        let memory = stats.memory?;
        let bytes = memory.working_set_bytes.or(memory.usage_bytes).map_or(0, |bytes| bytes.value);
        Some(ContainerUsage {
            name: container_name(&attributes.labels).unwrap_or_default().to_owned(),
            uid: crate::convert::uid_of(&attributes.labels)?.to_owned(),
            id: attributes.id,
            cpu: Cpu { total_ns, nano_cores: rate(before, total_ns) },
            memory_bytes: bytes,
            layer_bytes: stats
                .writable_layer
                .and_then(|layer| layer.used_bytes)
                .map_or(0, |bytes| bytes.value),
        })
    };
    let node_cpu =
        Cpu { total_ns: second.node_cpu_ns, nano_cores: rate(first.node_cpu_ns, second.node_cpu_ns) };
    Usage {
        time: Timestamp::now(),
        window,
        node_cpu,
        memory: memory(),
        containers: stats.into_iter().filter_map(container).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn computes_rates_between_samples() {
        let at = Instant::now();
        let sample = |seconds: u64, node: u64, cpu: u64| Sample {
            at: at + Duration::from_secs(seconds),
            node_cpu_ns: node,
            containers: HashMap::from([("c".to_owned(), cpu)]),
        };
        let value = |value| Some(cri::UInt64Value { value });
        let stats = cri::ContainerStats {
            attributes: Some(cri::ContainerAttributes {
                id: "c".into(),
                labels: crate::convert::uid_selector("u"),
                ..Default::default()
            }),
            memory: Some(cri::MemoryUsage { working_set_bytes: value(7), ..Default::default() }),
            ..Default::default()
        };
        let first = sample(0, 0, 1_000_000_000);
        let second = sample(2, 4_000_000_000, 2_000_000_000);
        let usage = usage_between(&first, &second, vec![stats]);
        assert_eq!(usage.node_cpu.nano_cores, 2_000_000_000, "two cores");
        let container = &usage.containers[0];
        assert_eq!(container.cpu, Cpu { total_ns: 2_000_000_000, nano_cores: 500_000_000 });
        assert_eq!((container.uid.as_str(), container.memory_bytes), ("u", 7));
    }
}
