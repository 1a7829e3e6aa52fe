//! Resource accounting for a container: memory against its limit, and CPU. Shared by all its instances.

mod memory;
mod pod;
mod requests;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use coracle_cri::runtime::v1::LinuxContainerResources;
use coracle_network::Traffic;

use crate::cpu::Cpu;
use memory::MemoryBudget;
pub(crate) use pod::PodAccount;
pub(crate) use requests::RequestStats;

/// A container's resource usage and limits.
#[derive(Debug)]
pub(crate) struct Account {
    memory: MemoryBudget,
    memory_peak_bytes: AtomicU64,
    oom_kills: AtomicU64,
    cpu: Cpu,
    pod: Arc<PodAccount>,
    requests: RequestStats,
    instances: AtomicU64,
    cold_starts: AtomicU64,
    warm_starts: AtomicU64,
    traffic: Arc<Traffic>,
}

impl Account {
    /// `memory_limit` is in bytes; zero means unlimited, as in CRI. Usage is also charged to `pod`.
    pub(crate) fn new(memory_limit: u64, pod: Arc<PodAccount>) -> Self {
        let account = Self {
            memory: MemoryBudget::default(),
            memory_peak_bytes: AtomicU64::new(0),
            oom_kills: AtomicU64::new(0),
            cpu: Cpu::new(Arc::clone(&pod.cpu)),
            pod,
            requests: RequestStats::default(),
            instances: AtomicU64::new(0),
            cold_starts: AtomicU64::new(0),
            warm_starts: AtomicU64::new(0),
            traffic: Arc::default(),
        };
        account.set_memory_limit(memory_limit);
        account
    }

    /// Applies the limits from a container's configuration.
    pub(crate) fn set_limits(&self, resources: &LinuxContainerResources) {
        self.set_memory_limit(u64::try_from(resources.memory_limit_in_bytes).unwrap_or(0));
        self.cpu.set_limits(resources);
    }

    pub(crate) fn set_memory_limit(&self, bytes: u64) {
        self.memory.set_limit(Some(bytes).filter(|bytes| *bytes != 0));
    }

    /// The lower of the container's and the pod's limit in bytes, if any.
    pub(crate) fn memory_limit(&self) -> Option<u64> {
        self.memory.limit().into_iter().chain(self.pod.memory.limit()).min()
    }

    pub(crate) fn memory_bytes(&self) -> u64 {
        self.memory.used()
    }

    pub(crate) fn memory_peak_bytes(&self) -> u64 {
        self.memory_peak_bytes.load(Ordering::Relaxed)
    }

    /// Number of the container's processes that were OOM-killed.
    pub(crate) fn oom_kills(&self) -> u64 {
        self.oom_kills.load(Ordering::Relaxed)
    }

    pub(crate) fn count_oom_kill(&self) {
        self.oom_kills.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn cpu(&self) -> &Cpu {
        &self.cpu
    }

    pub(crate) fn requests(&self) -> &RequestStats {
        &self.requests
    }

    /// Number of live instances.
    pub(crate) fn instances(&self) -> u64 {
        self.instances.load(Ordering::Relaxed)
    }

    pub(crate) fn add_instance(&self) {
        self.instances.fetch_add(1, Ordering::Relaxed);
        self.cold_starts.fetch_add(1, Ordering::Relaxed);
    }

    /// Number of instances ever created.
    pub(crate) fn cold_starts(&self) -> u64 {
        self.cold_starts.load(Ordering::Relaxed)
    }

    /// Number of requests that reused an idle instance.
    pub(crate) fn warm_starts(&self) -> u64 {
        self.warm_starts.load(Ordering::Relaxed)
    }

    pub(crate) fn count_warm_start(&self) {
        self.warm_starts.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn remove_instance(&self) {
        self.instances.fetch_sub(1, Ordering::Relaxed);
    }

    /// Network traffic counters of the container's instances.
    pub(crate) fn traffic(&self) -> &Arc<Traffic> {
        &self.traffic
    }

    /// Charges `bytes` to the container and its pod. Returns `false` if either limit would be exceeded.
    pub(crate) fn charge(&self, bytes: u64) -> bool {
        let Some(used) = self.memory.charge(bytes) else { return false };
        if self.pod.memory.charge(bytes).is_none() {
            self.memory.release(bytes);
            return false;
        }
        self.memory_peak_bytes.fetch_max(used, Ordering::Relaxed);
        true
    }

    pub(crate) fn release(&self, bytes: u64) {
        self.memory.release(bytes);
        self.pod.memory.release(bytes);
    }
}
