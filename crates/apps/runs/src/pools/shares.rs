//! Limits the share of the cluster that the runner pods of one namespace hold. This module does no I/O.
//!
//! A run is never preempted, so without this, a token that may only run a job could keep every node full for a day.

use std::collections::HashMap;
use std::sync::Arc;

use coracle_apps_types::runner;
use coracle_objects::object;
use coracle_objects::pod::node_name;
use coracle_objects::pod::resources::{Resources, allocatable_pods, pod_requests};
use k8s_openapi::api::core::v1::{Node, Pod};

use super::plan::accepts_runs;

/// A namespace may hold this many times what is still free, which is three quarters of an otherwise empty cluster.
const WEIGHT: i128 = 3;

/// Pods, thousandths of a CPU, and bytes of memory.
type Amounts = [i128; 3];

/// What the nodes that accept runs have left, and what the runner pods of each namespace hold.
#[derive(Default)]
pub(super) struct Shares {
    free: Amounts,
    held: HashMap<String, Amounts>,
}

impl Shares {
    pub(super) fn new(nodes: &[Arc<Node>], pods: &[Arc<Pod>]) -> Self {
        let mut free_by_node = HashMap::new();
        for node in nodes.iter().filter(|node| accepts_runs(node) && !is_tainted(node)) {
            if let Some(list) = node.status.as_ref().and_then(|status| status.allocatable.as_ref()) {
                free_by_node.insert(
                    object::name(&node.metadata),
                    amounts(allocatable_pods(list), &Resources::from_list(list)),
                );
            }
        }

        let mut shares = Self::default();
        for pod in pods.iter().filter(|pod| !object::is_finished(pod)) {
            let Some(free) = node_name(pod).and_then(|name| free_by_node.get_mut(name)) else { continue };
            let needed = needs(pod);
            add(free, needed, -1);
            if runner::is_runner(&pod.metadata) && !object::is_deleting(&pod.metadata) {
                add(
                    shares.held.entry(pod.metadata.namespace.clone().unwrap_or_default()).or_default(),
                    needed,
                    1,
                );
            }
        }
        for free in free_by_node.into_values() {
            add(&mut shares.free, free, 1);
        }
        shares
    }

    /// Counts a new pod, if it is within the namespace's share. The first one always is.
    pub(super) fn try_add(&mut self, namespace: &str, pod: &Pod) -> bool {
        let needed = needs(pod);
        let fits = self.fits(namespace, needed);
        if fits {
            add(&mut self.free, needed, -1);
            add(self.held.entry(namespace.to_owned()).or_default(), needed, 1);
        }
        fits
    }

    /// Whether the namespace has no room for another pod of its average size.
    pub(super) fn is_exhausted(&self, namespace: &str) -> bool {
        self.held
            .get(namespace)
            .is_some_and(|held| !self.fits(namespace, held.map(|amount| amount / held[0].max(1))))
    }

    fn fits(&self, namespace: &str, needed: Amounts) -> bool {
        let Some(held) = self.held.get(namespace) else { return true };
        let mut resources = needed.into_iter().zip(held).zip(self.free);
        resources.all(|((needed, held), free)| needed == 0 || held + needed <= WEIGHT * (free - needed))
    }
}

fn is_tainted(node: &Node) -> bool {
    node.spec
        .iter()
        .flat_map(|spec| spec.taints.iter().flatten())
        .any(|taint| taint.effect != "PreferNoSchedule")
}

/// The limits of a pod that is not stored yet become its requests.
fn needs(pod: &Pod) -> Amounts {
    let Some(spec) = &pod.spec else { return amounts(1, &Resources::default()) };
    if pod.metadata.uid.is_some() {
        return amounts(1, &pod_requests(spec));
    }
    let limits = spec.containers.first().and_then(|container| container.resources.as_ref()?.limits.as_ref());
    amounts(1, &limits.map(Resources::from_list).unwrap_or_default())
}

fn amounts(pods: i64, resources: &Resources) -> Amounts {
    [pods, resources.milli_cpu, resources.memory].map(i128::from)
}

fn add(total: &mut Amounts, amounts: Amounts, sign: i128) {
    for (total, amount) in total.iter_mut().zip(amounts) {
        *total += sign * amount;
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    // Threat model: Runs
    #[test]
    fn a_namespace_leaves_room_for_others() {
        let status = json!({"allocatable": {"pods": "100", "memory": "16Gi"}, "conditions": [{"type": "Ready", "status": "True"}]});
        let node =
            Arc::new(serde_json::from_value(json!({"metadata": {"name": "n"}, "status": status})).unwrap());
        for (limits, expected) in
            [(json!({}), [75, 18]), (json!({"memory": "1Gi"}), [12, 3]), (json!({"memory": "15Gi"}), [1, 1])]
        {
            let pod = json!({"spec": {"containers": [{"name": "a", "resources": {"limits": limits}}]}});
            let pod: Pod = serde_json::from_value(pod).unwrap();
            let mut shares = Shares::new(std::slice::from_ref(&node), &[]);
            assert!(!shares.is_exhausted("a"));
            assert_eq!(
                ["a", "b"].map(|namespace| (0..200).filter(|_| shares.try_add(namespace, &pod)).count()),
                expected
            );
            assert!(shares.is_exhausted("a"));
        }
    }
}
