//! Metrics of the node's resource budget. Nodes in one process share it, and so report the same values. Metrics of
//! single containers reach the kubelet through CRI instead.

use coracle_metrics::{MetricSet as _, metrics};

use super::NodeAccount;
use super::usage::{BudgetUsage, REASONS, RESOURCES, WORKER_RESOURCES};

metrics! {
    /// A snapshot of a [`NodeAccount`].
    pub struct AccountMetrics {
        /// Amount of a resource that guests hold. `memory`, `volume_memory`, and `network_buffers` are in bytes, and
        /// `descriptors` and `instances` are counts.
        used: Gauge("coracle_runtime_budget_used", ["resource"]),
        /// Amount of a resource that all guests of the node can hold together.
        limit: Gauge("coracle_runtime_budget_limit", ["resource"]),
        /// Fraction of its `descriptors` or `instances` that the fullest worker process uses.
        worker_ratio: Gauge("coracle_runtime_worker_budget_ratio", ["resource"]),
        /// Number of rejected reservations, by the limit that was reached: the node's (`node_limit`), a pod's or
        /// namespace's share of it (`fair_share`), or a pod's or container's own (`workload_limit`).
        rejections: Counter("coracle_runtime_budget_rejections_total", ["resource", "reason"]),
        /// Number of WebAssembly instances created.
        instance_starts: Counter("coracle_runtime_instance_starts_total", []),
    }
}

impl AccountMetrics {
    /// Combines the limits of `account` with the `usage` of all processes that run the node's guests.
    pub fn of(account: &NodeAccount, usage: &BudgetUsage) -> Self {
        let metrics = Self::for_scrape();
        let budget = account.budget();
        for (index, (resource, name)) in RESOURCES.into_iter().enumerate() {
            metrics.used.with([name]).set(usage.used[index]);
            if let Some(limit) = budget.limit(resource) {
                metrics.limit.with([name]).set(limit);
            }
            for ((_, reason), count) in REASONS.into_iter().zip(usage.rejections[index]) {
                metrics.rejections.with([name, reason]).add(count);
            }
        }
        for ((_, name), ratio) in WORKER_RESOURCES.into_iter().zip(usage.worker_ratios) {
            metrics.worker_ratio.with([name]).set(ratio);
        }
        metrics.instance_starts.with([]).add(usage.instance_starts);
        metrics
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use coracle_metrics::Exposition;

    use coracle_util::budget::Resource;

    use super::*;
    use crate::account::{Account, Capacity, PodAccount};

    #[test]
    fn reports_a_full_worker_on_a_node_with_spare_capacity() {
        let account =
            |instances| NodeAccount::new(Capacity { memory_bytes: 1000, descriptors: 100, instances });
        let mut usage = BudgetUsage::default();
        let worker = account(10);
        for (count, expected) in [(4, 0.5), (2, 0.5), (8, 1.0)] {
            let _held = worker.namespace("a").reserve(Resource::InstanceSlots, count).unwrap();
            usage.add(BudgetUsage::of_worker(&worker));
            let text = Exposition::of(&AccountMetrics::of(&account(100), &usage)).encode();
            assert!(
                text.contains(&format!(r#"worker_budget_ratio{{resource="instances"}} {expected}"#)),
                "{text}"
            );
        }
    }

    #[test]
    fn reports_usage_limits_and_rejections() {
        let node = NodeAccount::new(Capacity { memory_bytes: 1000, descriptors: 100, instances: 10 });
        let container = Account::new(300, Arc::new(PodAccount::unlimited("a", &node)));
        let _held = container.budget().reserve(Resource::Memory, 200).unwrap();
        assert!(container.budget().reserve(Resource::Memory, 101).is_err());
        assert!(container.budget().reserve(Resource::Descriptors, 51).is_err());
        container.add_instance();
        let text = Exposition::of(&AccountMetrics::of(&node, &BudgetUsage::of(&node))).encode();
        for line in [
            r#"coracle_runtime_budget_used{resource="memory"} 200"#,
            r#"coracle_runtime_budget_limit{resource="volume_memory"} 500"#,
            r#"coracle_runtime_budget_rejections_total{resource="memory",reason="workload_limit"} 1"#,
            r#"coracle_runtime_budget_rejections_total{resource="memory",reason="node_limit"} 0"#,
            r#"coracle_runtime_budget_rejections_total{resource="descriptors",reason="fair_share"} 1"#,
            "coracle_runtime_instance_starts_total 1",
        ] {
            assert!(text.lines().any(|found| found == line), "{line}\n{text}");
        }
    }
}
