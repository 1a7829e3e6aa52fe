//! Pod-level resource limits (KEP-2837), shared by the pod's containers. They arrive as cgroup settings:
//! `memory.max` and `cpu.max` in the sandbox's `unified` resources. Without `memory.max`, the sum of the
//! containers' memory limits applies, which kubelets send only if every container has one.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use coracle_cri::runtime::v1::PodSandboxConfig;
use coracle_pod_network::Traffic;
use coracle_util::budget::{Budget, Resource};

use super::NodeAccount;
use super::job_monitor::JobMonitor;
use super::threads::ThreadShare;
use crate::cpu::Quota;
use crate::spec::SpecError;

const MEMORY: &str = "memory.max";
const CPU: &str = "cpu.max";
/// The cgroup notation for "unlimited".
const NO_LIMIT: &str = "max";
/// A pod may hold as much of a resource as is still free, which is at most half.
const POD_WEIGHT: u64 = 1;
/// A pod's limits and usage.
#[derive(Debug, Default)]
pub struct PodAccount {
    budget: Budget,
    /// The namespace whose share of the node the pod uses.
    pub namespace: String,
    _namespace_budget: Arc<Budget>,
    /// The sum of the containers' memory limits when the pod was created, if that is the pod's limit.
    initial_sum: Option<u64>,
    network_bytes_min: u64,
    pub(crate) cpu: Arc<Quota>,
    pub(crate) threads: ThreadShare,
    /// The node's monitor.
    pub(crate) job_monitor: Arc<JobMonitor>,
    /// Shared by the pod's containers, so that the counters survive their restarts.
    pub traffic: Arc<Traffic>,
    /// The node's counter.
    pub(super) instance_starts: Arc<AtomicU64>,
}

impl PodAccount {
    /// Reads the limits from a sandbox's configuration.
    ///
    /// # Errors
    /// [`SpecError::Limit`] if a value is not in cgroup syntax.
    pub fn new(config: &PodSandboxConfig, node: &NodeAccount) -> Result<Self, SpecError> {
        let resources = config.linux.as_ref().and_then(|linux| linux.resources.as_ref());
        let value = |name: &str| resources.and_then(|resources| resources.unified.get(name));
        let mut pool =
            Self::unlimited(config.metadata.as_ref().map_or("", |metadata| &metadata.namespace), node);
        if let Some(text) = value(MEMORY) {
            pool.set_memory_limit(parse_limit(text).ok_or_else(|| invalid_limit(MEMORY, text))?);
        } else {
            let sum = resources.and_then(|resources| u64::try_from(resources.memory_limit_in_bytes).ok());
            pool.initial_sum = sum.filter(|sum| *sum > 0);
            pool.set_memory_limit(pool.initial_sum);
        }
        if let Some(text) = value(CPU) {
            let mut words = text.splitn(2, ' ');
            let quota = words.next().and_then(parse_limit).ok_or_else(|| invalid_limit(CPU, text))?;
            let period = words.next().map(str::parse).transpose().map_err(|_| invalid_limit(CPU, text))?;
            pool.cpu.set(quota.map(Duration::from_micros), period.map(Duration::from_micros));
        }
        Ok(pool)
    }

    /// An account that is limited only by its fair share of the node.
    pub fn unlimited(namespace: &str, node: &NodeAccount) -> Self {
        let parent = node.namespace(namespace);
        let budget = parent.fair_child(POD_WEIGHT);
        Self {
            budget,
            namespace: namespace.to_owned(),
            _namespace_budget: parent,
            network_bytes_min: node.pod_network_bytes_min,
            job_monitor: Arc::clone(&node.job_monitor),
            instance_starts: Arc::clone(&node.instance_starts),
            ..Self::default()
        }
    }

    /// The pod's budget.
    pub fn budget(&self) -> &Budget {
        &self.budget
    }

    /// Completes when none of the pod's blocking jobs is running. A job can outlive the guest that started it.
    pub async fn wait_for_host_calls(&self) {
        self.threads.wait_until_idle().await;
    }

    /// Follows an in-place resize, after which the containers' memory limits add up to `sum`.
    pub fn update_sum(&self, sum: u64) {
        if let Some(initial) = self.initial_sum {
            self.set_memory_limit(Some(sum.max(initial)));
        }
    }

    fn set_memory_limit(&self, bytes: Option<u64>) {
        self.budget.set_limit(Resource::Memory, bytes);
        self.budget
            .set_limit(Resource::NetworkBuffers, bytes.map(|bytes| (bytes / 4).max(self.network_bytes_min)));
    }
}

/// Parses a number, or `max` as `Some(None)`. Returns `None` if invalid.
fn parse_limit(text: &str) -> Option<Option<u64>> {
    if text == NO_LIMIT { Some(None) } else { text.parse().ok().map(Some) }
}

fn invalid_limit(name: &'static str, text: &str) -> SpecError {
    SpecError::Limit { name, text: text.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::super::Capacity;
    use super::*;
    use coracle_cri::runtime::v1::{LinuxContainerResources, LinuxPodSandboxConfig};

    fn pool(name: &str, text: &str) -> Result<PodAccount, SpecError> {
        let unified = [(name.to_owned(), text.to_owned())].into();
        let resources = Some(LinuxContainerResources { unified, ..Default::default() });
        let linux = Some(LinuxPodSandboxConfig { resources, ..Default::default() });
        PodAccount::new(
            &PodSandboxConfig { linux, ..Default::default() },
            &NodeAccount::new(Capacity::detect(1)),
        )
    }

    #[test]
    fn limits_use_cgroup_format() {
        assert_eq!(pool("memory.max", "1000").unwrap().budget.limit(Resource::Memory), Some(1000));
        assert_eq!(pool("memory.max", "max").unwrap().budget.limit(Resource::Memory), None);
        assert_eq!(pool("memory.high", "what").unwrap().budget.limit(Resource::Memory), None);
        assert!(pool("cpu.max", "50000 100000").is_ok() && pool("cpu.max", "max").is_ok());
        for (name, text) in [("memory.max", "1Gi"), ("cpu.max", "-1"), ("cpu.max", "5 x")] {
            let error = pool(name, text).unwrap_err().to_string();
            assert!(error.contains(name) && error.contains(text), "{error}");
        }
    }
}
