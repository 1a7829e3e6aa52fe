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
/// The values of the `reason` label.
pub(crate) const REASONS: [(LimitKind, &str); 3] = [
    (LimitKind::Root, "node_limit"),
    (LimitKind::FairShare, "fair_share"),
    (LimitKind::Descendant, "workload_limit"),
];

/// Indexed as [`RESOURCES`] and [`REASONS`].
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct BudgetUsage {
    pub(crate) used: [u64; RESOURCES.len()],
    pub(crate) rejections: [[u64; REASONS.len()]; RESOURCES.len()],
    pub(crate) instance_starts: u64,
}

impl BudgetUsage {
    pub(crate) fn of(account: &NodeAccount) -> Self {
        let budget = account.budget();
        Self {
            used: RESOURCES.map(|(resource, _)| budget.used(resource)),
            rejections: RESOURCES
                .map(|(resource, _)| REASONS.map(|(kind, _)| budget.rejections(resource, kind))),
            instance_starts: account.instance_starts(),
        }
    }

    pub(crate) fn used(&self, resource: Resource) -> u64 {
        RESOURCES.iter().position(|(it, _)| *it == resource).map_or(0, |index| self.used[index])
    }

    pub(crate) fn add(&mut self, mut other: Self) {
        for (sum, value) in self.values().zip(other.values()) {
            *sum = sum.saturating_add(*value);
        }
    }

    fn values(&mut self) -> impl Iterator<Item = &mut u64> {
        self.used.iter_mut().chain(self.rejections.iter_mut().flatten()).chain([&mut self.instance_starts])
    }
}
