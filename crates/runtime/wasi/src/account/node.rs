//! The budget of all guests in this process, and the OOM killer that enforces its memory limit.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use coracle_http_server::MemoryLimits;
use coracle_util::budget::{Budget, Resource};
use parking_lot::Mutex;

use super::Account;
use super::job_monitor::JobMonitor;

/// Memory that is always left for Coracle and the operating system, in bytes. An eighth of the total is added.
const RESERVED_BYTES_MIN: u64 = 96 << 20;
/// A namespace may hold this many times what is still free, which is at most four fifths of a resource.
const NAMESPACE_WEIGHT: u64 = 4;

/// The smallest limit on a pod's network buffers, in bytes. It allows for 1,024 connections under pressure.
const NETWORK_BYTES_MIN: u64 = 8 << 20;

/// The same where the node relays connections to workers, which takes kernel buffers too.
const RELAYED_NETWORK_BYTES_MIN: u64 = 32 << 20;

/// What guests can use on this machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Capacity {
    /// Memory, in bytes.
    pub memory_bytes: u64,
    /// Open files and host sockets.
    pub descriptors: u64,
    /// Concurrent instances.
    pub instances: u64,
}

impl Capacity {
    /// Derives the capacity from this process's limits, given the size of the instance pool.
    pub fn detect(instances: u32) -> Self {
        let files = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
        let memory = Some(coracle_util::memory::capacity_bytes()).filter(|bytes| *bytes > 0);
        Self::new(memory.unwrap_or(u64::MAX), files.unwrap_or(u64::MAX), instances.into())
    }

    fn new(memory_bytes: u64, files: u64, instances: u64) -> Self {
        let reserved = (RESERVED_BYTES_MIN + memory_bytes / 8).min(memory_bytes / 2);
        Self { memory_bytes: memory_bytes - reserved, descriptors: files / 2, instances }
    }

    fn volume_bytes(&self) -> u64 {
        self.memory_bytes / 2
    }

    /// The memory that the clients of all HTTP components in a process can hold, beyond
    /// [`CONNECTION_BYTES`](Self::CONNECTION_BYTES) for each connection.
    #[must_use]
    pub fn client_bytes(&self) -> u64 {
        (self.memory_bytes / 16).min(MemoryLimits::COMPONENTS.total_bytes as u64)
    }

    /// The most that a connection takes without counting against [`Self::client_bytes`], with a margin.
    pub const CONNECTION_BYTES: u64 = 128 << 10;

    /// How many single-instance pods can run, even if all are in one namespace.
    #[must_use]
    pub fn pods(&self) -> u32 {
        u32::try_from((self.instances.saturating_mul(3) / 4).max(1)).unwrap_or(u32::MAX)
    }
}

/// The root of the budget hierarchy: node, namespace, pod, container.
#[derive(Debug)]
pub struct NodeAccount {
    /// What all guests can hold together.
    pub capacity: Capacity,
    budget: Budget,
    namespaces: Mutex<HashMap<String, Weak<Budget>>>,
    containers: Arc<Mutex<Vec<Weak<Account>>>>,
    pub(crate) job_monitor: Arc<JobMonitor>,
    pub(super) instance_starts: Arc<AtomicU64>,
    pub(super) pod_network_bytes_min: u64,
}

impl NodeAccount {
    /// Creates the account of a process that runs guests.
    pub fn new(capacity: Capacity) -> Self {
        let budget = Budget::default();
        let containers = Arc::<Mutex<Vec<Weak<Account>>>>::default();
        for (resource, limit) in [
            (Resource::Memory, capacity.memory_bytes),
            (Resource::VolumeMemory, capacity.volume_bytes()),
            (Resource::NetworkBuffers, capacity.memory_bytes / 8),
            (Resource::Descriptors, capacity.descriptors),
            (Resource::InstanceSlots, capacity.instances),
        ] {
            budget.set_limit(resource, Some(limit));
        }
        let running = Arc::clone(&containers);
        budget.set_reclaimer(Box::new(move |requester, bytes| reclaim(&running.lock(), requester, bytes)));
        Self {
            capacity,
            budget,
            namespaces: Mutex::default(),
            job_monitor: Arc::new(JobMonitor::new(Arc::clone(&containers))),
            containers,
            instance_starts: Arc::default(),
            pod_network_bytes_min: NETWORK_BYTES_MIN,
        }
    }

    /// The account of a node whose guests run in workers. It pays for their connections and shared code.
    pub fn for_workers(capacity: Capacity) -> Self {
        Self { pod_network_bytes_min: RELAYED_NETWORK_BYTES_MIN, ..Self::new(capacity) }
    }

    /// The node's own budget, for what pods share.
    pub fn budget(&self) -> &Budget {
        &self.budget
    }

    /// How much of a fairly shared resource is used, relative to what a single namespace can hold.
    pub(crate) fn namespace_ratio(&self, resource: Resource) -> f64 {
        let limit = self.budget.limit(resource).unwrap_or(u64::MAX);
        self.budget.used(resource) as f64 / (limit - limit / (NAMESPACE_WEIGHT + 1)).max(1) as f64
    }

    /// Number of instances ever created in any pod.
    pub(crate) fn instance_starts(&self) -> u64 {
        self.instance_starts.load(Ordering::Relaxed)
    }

    /// The budget of a namespace, which exists while it has pods.
    pub(crate) fn namespace(&self, name: &str) -> Arc<Budget> {
        let mut namespaces = self.namespaces.lock();
        namespaces.get(name).and_then(Weak::upgrade).unwrap_or_else(|| {
            namespaces.retain(|_, budget| budget.strong_count() > 0);
            let budget = Arc::new(self.budget.fair_child(NAMESPACE_WEIGHT));
            namespaces.insert(name.to_owned(), Arc::downgrade(&budget));
            budget
        })
    }

    /// Kills containers of the lowest QoS class until `bytes` will be free. The next class may be in another worker.
    pub fn kill_lowest_class(&self, bytes: u64) {
        let mut containers: Vec<_> = self.containers.lock().iter().filter_map(Weak::upgrade).collect();
        // Those that are already dying count first.
        containers.sort_by_cached_key(|container| {
            std::cmp::Reverse((container.oom_killed().is_cancelled(), oom_rank(container)))
        });
        let lowest = containers.iter().map(|container| container.oom_score_adj()).max();
        let mut released = 0;
        for victim in containers.iter().filter(|container| Some(container.oom_score_adj()) == lowest) {
            if released < bytes {
                released += victim.memory_bytes();
                victim.oom_killed().cancel();
            }
        }
    }

    /// Lowers the limit of memory-backed volumes by the `bytes` that those of other processes take.
    pub fn set_foreign_volume_bytes(&self, bytes: u64) {
        self.budget
            .set_limit(Resource::VolumeMemory, Some(self.capacity.volume_bytes().saturating_sub(bytes)));
    }

    /// Makes a container a candidate for the OOM killer.
    pub(crate) fn register(&self, account: &Arc<Account>) {
        let mut containers = self.containers.lock();
        if containers.len() == containers.capacity() {
            containers.retain(|container| container.strong_count() > 0);
        }
        containers.push(Arc::downgrade(account));
    }
}

/// Containers with a higher rank are killed first.
fn oom_rank(account: &Account) -> (i64, u64, u64) {
    (account.oom_score_adj(), account.pod().budget().used(Resource::Memory), account.memory_bytes())
}

/// Kills containers until `missing` bytes will be free: lowest QoS class first, and within a class the pod that uses
/// the most. Kills none and returns `false` if the requester's own turn would come first.
fn reclaim(containers: &[Weak<Account>], requester: &Budget, missing: u64) -> bool {
    let (dying, mut candidates): (Vec<_>, Vec<_>) = containers
        .iter()
        .filter_map(Weak::upgrade)
        .partition(|container| container.oom_killed().is_cancelled());
    let is_requester = |account: &Account| requester.is_within(account.pod().budget());
    if !candidates.iter().any(|account| is_requester(account)) {
        // Its QoS class is unknown, as when a pod starts or code is loaded.
        candidates.retain(|account| account.memory_limit().is_none());
    }
    candidates.sort_by_cached_key(|account| std::cmp::Reverse(oom_rank(account)));
    let mut released: u64 = dying.iter().map(|account| account.memory_bytes()).sum();
    let mut victims = Vec::new();
    for candidate in candidates.iter().take_while(|account| !is_requester(account)) {
        if released < missing && candidate.memory_bytes() > 0 {
            released += candidate.memory_bytes();
            victims.push(candidate);
        }
    }
    if released >= missing {
        victims.iter().for_each(|victim| victim.oom_killed().cancel());
    }
    released >= missing
}

#[cfg(test)]
mod tests {
    use coracle_cri::runtime::v1::{LinuxContainerResources, PodSandboxConfig};

    use super::super::PodAccount;
    use super::*;

    #[test]
    fn reserves_memory_and_descriptors_for_coracle() {
        for (total_mib, guests_mib) in [(128, 64), (256, 128), (1024, 800), (8192, 7072)] {
            let capacity = Capacity::new(total_mib << 20, 1024, 100);
            assert_eq!((capacity.memory_bytes >> 20, capacity.descriptors), (guests_mib, 512));
        }
    }

    #[test]
    fn every_advertised_pod_gets_an_instance() {
        let node = NodeAccount::new(Capacity::new(1 << 30, 1024, 100));
        let pods =
            (0..node.capacity.pods()).map(|_| PodAccount::new(&PodSandboxConfig::default(), &node).unwrap());
        let held: Vec<_> = pods.map(|pod| (pod.budget().reserve(Resource::InstanceSlots, 1), pod)).collect();
        assert!(held.len() == 75 && held.iter().all(|(slot, _)| slot.is_ok()));
    }

    // Threat model: Noisy neighbors
    #[test]
    fn kills_in_qos_order_and_never_for_a_lower_class() {
        let node = NodeAccount::new(Capacity { memory_bytes: 100, descriptors: 0, instances: 0 });
        let [small, large, burstable, guaranteed] = [1000, 1000, 999, -997].map(|oom_score_adj| {
            let pod = PodAccount::new(&PodSandboxConfig::default(), &node).unwrap();
            let account = Arc::new(Account::new(0, Arc::new(pod)));
            account.set_limits(&LinuxContainerResources { oom_score_adj, ..Default::default() });
            node.register(&account);
            account
        });
        let reserve = |account: &Account, bytes| account.budget().reserve(Resource::Memory, bytes);
        let killed = || [&small, &large, &burstable].map(|account| account.oom_killed().is_cancelled());
        let _held = [(&small, 10), (&large, 30), (&burstable, 60)]
            .map(|(account, bytes)| reserve(account, bytes).unwrap());

        assert!(reserve(&large, 1).is_err() && reserve(&burstable, 41).is_err());
        assert_eq!(killed(), [false; 3]);
        let _more = [reserve(&guaranteed, 20).unwrap(), reserve(&guaranteed, 10).unwrap()];
        assert_eq!(killed(), [false, true, false]);
        drop(reserve(&guaranteed, 20).unwrap());
        assert_eq!(killed(), [true; 3]);
    }

    #[test]
    fn starting_pod_cannot_kill_a_container_within_its_limit() {
        let node = NodeAccount::new(Capacity { memory_bytes: 100, descriptors: 0, instances: 0 });
        let running = Arc::new(Account::new(100, Arc::new(PodAccount::unlimited("a", &node))));
        node.register(&running);
        let _held = running.budget().reserve(Resource::Memory, 100).unwrap();
        assert!(PodAccount::unlimited("b", &node).budget().reserve(Resource::Memory, 1).is_err());
        assert!(!running.oom_killed().is_cancelled());
    }
}
