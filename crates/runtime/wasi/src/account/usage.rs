//! A snapshot of the root budget of one process. A node adds those of its workers to its own.

use coracle_util::budget::{LimitKind, Resource};
use serde::{Deserialize, Serialize};

use super::NodeAccount;

/// The values of the `resource` label.
pub(crate) const RESOURCES: [(Resource, &str); 5] = [
    (Resource::Memory, "memory"),
    (Resource::VolumeMemory, "volume_memory"),
    (Resource::NetworkBuffers, "network_buffers"),
    (Resource::Descriptors, "descriptors"),
    (Resource::InstanceSlots, "instances"),
];
/// The resources that a worker can run out of while the node has more.
pub(crate) const WORKER_RESOURCES: [(Resource, &str); 2] =
    [(Resource::Descriptors, "descriptors"), (Resource::InstanceSlots, "instances")];
/// The values of the `reason` label.
pub(crate) const REASONS: [(LimitKind, &str); 3] = [
    (LimitKind::Root, "node_limit"),
    (LimitKind::FairShare, "fair_share"),
    (LimitKind::Descendant, "workload_limit"),
];

/// Indexed as `RESOURCES` and `REASONS`.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct BudgetUsage {
    pub(crate) used: [u64; RESOURCES.len()],
    pub(crate) rejections: [[u64; REASONS.len()]; RESOURCES.len()],
    pub(crate) instance_starts: u64,
    /// How full the fullest worker is. Indexed as [`WORKER_RESOURCES`].
    pub(crate) worker_ratios: [f64; WORKER_RESOURCES.len()],
}

impl BudgetUsage {
    /// Takes a snapshot of `account`.
    pub fn of(account: &NodeAccount) -> Self {
        let budget = account.budget();
        Self {
            used: RESOURCES.map(|(resource, _)| budget.used(resource)),
            rejections: RESOURCES
                .map(|(resource, _)| REASONS.map(|(kind, _)| budget.rejections(resource, kind))),
            instance_starts: account.instance_starts(),
            worker_ratios: Default::default(),
        }
    }

    /// Like [`Self::of`], but also records how full the worker is.
    pub fn of_worker(account: &NodeAccount) -> Self {
        Self {
            worker_ratios: WORKER_RESOURCES.map(|(resource, _)| account.namespace_ratio(resource)),
            ..Self::of(account)
        }
    }

    /// What remains when the process has exited.
    pub fn counters(&self) -> Self {
        Self { rejections: self.rejections, instance_starts: self.instance_starts, ..Self::default() }
    }

    /// The amount of `resource` that guests hold.
    pub fn used(&self, resource: Resource) -> u64 {
        RESOURCES.iter().position(|(known, _)| *known == resource).map_or(0, |index| self.used[index])
    }

    /// Adds the usage of another process.
    pub fn add(&mut self, mut other: Self) {
        for (highest, ratio) in self.worker_ratios.iter_mut().zip(other.worker_ratios) {
            *highest = highest.max(ratio).min(1.0);
        }
        for (sum, value) in self.values().zip(other.values()) {
            *sum = sum.saturating_add(*value);
        }
    }

    fn values(&mut self) -> impl Iterator<Item = &mut u64> {
        self.used.iter_mut().chain(self.rejections.iter_mut().flatten()).chain([&mut self.instance_starts])
    }
}
