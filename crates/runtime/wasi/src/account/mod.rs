//! Resource accounting for a container, shared by all its instances.
//!
//! Everything that the host holds for a guest is reserved from a [`Budget`] first. Budgets form a hierarchy: the
//! [`NodeAccount`], a namespace, the [`PodAccount`], and the container's [`Account`].

mod current;
mod job_monitor;
mod metrics;
mod node;
mod pod;
mod requests;
mod threads;
mod usage;

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, AtomicUsize, Ordering};

use coracle_cri::runtime::v1::LinuxContainerResources;
use coracle_util::budget::{Budget, Resource};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::cpu::Cpu;
pub use metrics::AccountMetrics;
pub use node::Capacity;
pub use node::NodeAccount;
pub use pod::PodAccount;
pub use requests::BUCKETS as REQUEST_BUCKETS;
pub(crate) use requests::RequestStats;
pub use usage::BudgetUsage;

/// A container's resource usage and limits.
#[derive(Debug)]
pub struct Account {
    budget: Budget,
    /// As in Linux, containers with higher values are killed first when the node is out of memory.
    oom_score_adj: AtomicI64,
    oom_killed: CancellationToken,
    oom_kills: AtomicU64,
    cpu: Cpu,
    pod: Arc<PodAccount>,
    requests: RequestStats,
    instances: AtomicU64,
    lent_items: AtomicUsize,
    cold_starts: AtomicU64,
    warm_starts: AtomicU64,
    /// Its child processes and blocking jobs, which can outlive the main process.
    work: TaskTracker,
}

impl Account {
    /// `memory_limit` is in bytes; zero means unlimited, as in CRI. Usage is also charged to `pod`.
    pub fn new(memory_limit: u64, pod: Arc<PodAccount>) -> Self {
        let account = Self {
            budget: pod.budget().child(),
            oom_score_adj: AtomicI64::new(0),
            oom_killed: CancellationToken::new(),
            oom_kills: AtomicU64::new(0),
            cpu: Cpu::new(Arc::clone(&pod.cpu)),
            pod,
            requests: RequestStats::default(),
            instances: AtomicU64::new(0),
            lent_items: AtomicUsize::new(0),
            cold_starts: AtomicU64::new(0),
            warm_starts: AtomicU64::new(0),
            work: TaskTracker::new(),
        };
        account.set_memory_limit(memory_limit);
        account
    }

    /// Applies the limits from a container's configuration.
    pub fn set_limits(&self, resources: &LinuxContainerResources) {
        self.set_memory_limit(u64::try_from(resources.memory_limit_in_bytes).unwrap_or(0));
        self.oom_score_adj.store(resources.oom_score_adj, Ordering::Relaxed);
        self.cpu.set_limits(resources);
    }

    pub(crate) fn set_memory_limit(&self, bytes: u64) {
        self.budget.set_limit(Resource::Memory, Some(bytes).filter(|bytes| *bytes != 0));
    }

    /// The lower of the container's and the pod's limit in bytes, if any.
    pub fn memory_limit(&self) -> Option<u64> {
        [&self.budget, self.pod.budget()].iter().filter_map(|budget| budget.limit(Resource::Memory)).min()
    }

    pub(crate) fn memory_bytes(&self) -> u64 {
        self.budget.used(Resource::Memory)
    }

    pub(crate) fn memory_peak_bytes(&self) -> u64 {
        self.budget.peak(Resource::Memory)
    }

    /// Number of the container's processes that were OOM-killed.
    pub(crate) fn oom_kills(&self) -> u64 {
        self.oom_kills.load(Ordering::Relaxed)
    }

    pub(crate) fn count_oom_kill(&self) {
        self.oom_kills.fetch_add(1, Ordering::Relaxed);
    }

    /// The container's CPU usage and limits.
    pub fn cpu(&self) -> &Cpu {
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
        self.pod.instance_starts.fetch_add(1, Ordering::Relaxed);
    }

    /// The sum of what the instances have borrowed for their [allowances](crate::store_limits::Allowance).
    pub(crate) fn lent_items(&self) -> &AtomicUsize {
        &self.lent_items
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

    /// Counts a child process or a blocking job until the result is dropped.
    pub(crate) fn track_work(&self) -> TaskTrackerToken {
        self.work.token()
    }

    /// Completes when the container has neither.
    pub(crate) async fn wait_until_idle(&self) {
        // A closed tracker still accepts work.
        self.work.close();
        self.work.wait().await;
    }

    /// The container's budget.
    pub fn budget(&self) -> &Budget {
        &self.budget
    }

    /// The account of the container's pod.
    pub fn pod(&self) -> &PodAccount {
        &self.pod
    }

    /// Canceled when the container must exit because the node is out of memory.
    pub(crate) fn oom_killed(&self) -> &CancellationToken {
        &self.oom_killed
    }

    fn oom_score_adj(&self) -> i64 {
        self.oom_score_adj.load(Ordering::Relaxed)
    }
}
