//! Rolling updates of a DaemonSet.

use coracle_objects::action::Plan;
use coracle_objects::autonomy::is_autonomous;
use coracle_objects::object;
use coracle_objects::reason::Reason;
use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::{Cx, NewPod, NodePods, PodChanges};

impl<'a> Cx<'a> {
    /// Resolves `maxSurge` and `maxUnavailable` to node counts.
    fn limits(&self, node_pods: &[NodePods<'a>]) -> (usize, usize) {
        let desired = node_pods.iter().filter(|entry| entry.fit.is_desired).count();
        let desired = i32::try_from(desired).unwrap_or(i32::MAX);
        let strategy = self.spec.update_strategy.as_ref();
        let rolling = strategy.and_then(|strategy| strategy.rolling_update.clone()).unwrap_or_default();
        let scaled = |value: Option<IntOrString>, default: i32| {
            let count =
                object::resolve_int_or_percent(&value.unwrap_or(IntOrString::Int(default)), desired, true);
            usize::try_from(count).unwrap_or(0)
        };
        let surge = scaled(rolling.max_surge, 0);
        let unavailable = scaled(rolling.max_unavailable, 1);
        // If both were zero, the rollout could not progress.
        (surge, if surge == 0 { unavailable.max(1) } else { unavailable })
    }

    pub(super) fn is_rolling(&self) -> bool {
        let strategy = self.spec.update_strategy.as_ref();
        strategy.and_then(|strategy| strategy.type_.as_deref()) != Some("OnDelete")
    }

    pub(super) fn surges(&self) -> bool {
        let strategy = self.spec.update_strategy.as_ref().filter(|_| self.is_rolling());
        let rolling = strategy.and_then(|strategy| strategy.rolling_update.as_ref());
        match rolling.and_then(|rolling| rolling.max_surge.as_ref()) {
            None | Some(IntOrString::Int(0)) => false,
            Some(IntOrString::String(text)) => text != "0%",
            Some(_) => true,
        }
    }

    /// Returns the excess pods of one node. Two are allowed only during a surge, while the old pod is
    /// ready and the new one is not available.
    pub(super) fn excess_pods(&self, running: &[&'a Pod], plan: &mut Plan) -> Vec<&'a Pod> {
        if running.len() <= 1 {
            return Vec::new();
        }
        if let Some(excess) = self.settle_replacement(running) {
            return excess;
        }
        if !self.surges() {
            return running[1..].to_vec();
        }
        let new = running.iter().copied().find(|pod| self.is_updated(pod));
        let old = running.iter().copied().find(|pod| !self.is_updated(pod));
        let keeps_old = match (old, new) {
            (Some(old), Some(new)) => object::is_ready(old) && !self.is_available(new, plan),
            _ => new.is_none(),
        };
        let kept = [new, old.filter(|_| keeps_old)];
        let is_kept = |pod: &Pod| kept.iter().flatten().any(|one| one.metadata.uid == pod.metadata.uid);
        running.iter().copied().filter(|pod| !is_kept(pod)).collect()
    }

    /// The next steps of a rollout.
    pub(super) fn rolling_update(&self, node_pods: &[NodePods<'a>], plan: &mut Plan) -> PodChanges<'a> {
        if !self.is_rolling() {
            return PodChanges::default();
        }
        let (surge, unavailable) = self.limits(node_pods);
        let limit = if surge > 0 { surge } else { unavailable };
        let budget = limit.saturating_sub(self.exposed_devices(node_pods, plan));
        let mut changes = PodChanges::default();
        if surge > 0 {
            changes
                .create
                .extend(self.surge(node_pods, budget, plan).into_iter().map(|node| (node, NewPod::Current)));
            changes.delete = self.retire_misscheduled(node_pods, plan);
        } else {
            changes.delete = self.replace(node_pods, budget, plan);
        }
        if !changes.is_empty() {
            return changes;
        }
        let updating = node_pods.iter().filter(|entry| entry.is_ordinary()).filter(|entry| {
            entry.active().next().is_none()
                || entry.active().any(|pod| self.is_updated(pod) && !self.is_available(pod, plan))
        });
        let budget = budget.saturating_sub(updating.count());
        self.replace_on_devices(node_pods, budget, plan)
    }

    /// Old pods to delete: all unavailable ones, and others within `maxUnavailable`.
    fn replace(&self, node_pods: &[NodePods<'a>], unavailable: usize, plan: &mut Plan) -> Vec<&'a Pod> {
        let mut down = 0;
        let mut broken = Vec::new();
        let mut healthy = Vec::new();
        for entry in node_pods.iter().filter(|entry| entry.is_ordinary() || entry.is_misscheduled()) {
            match entry.active().next() {
                None => down += 1,
                Some(pod) if self.is_updated(pod) => down += usize::from(!self.is_available(pod, plan)),
                Some(pod) if self.is_available(pod, plan) => healthy.push(pod),
                Some(pod) => broken.push(pod),
            }
        }
        let budget = unavailable.saturating_sub(down + broken.len());
        if !broken.is_empty() || !healthy.is_empty() {
            plan.add_reason(Reason::PodsAreOutdated {
                pods: broken.len() + healthy.len(),
                nodes_without: down,
            });
        }
        broken.extend(healthy.into_iter().take(budget));
        broken
    }

    /// Old pods on nodes that get no surge pod: all unavailable ones, and others while enough pods are available.
    fn retire_misscheduled(&self, node_pods: &[NodePods<'a>], plan: &mut Plan) -> Vec<&'a Pod> {
        let desired = node_pods.iter().filter(|entry| entry.fit.is_desired).count();
        let serving = node_pods.iter().filter(|entry| entry.active().any(|pod| self.is_available(pod, plan)));
        let spare = serving.count().saturating_sub(desired);

        let misscheduled = node_pods.iter().filter(|entry| entry.is_misscheduled());
        let old = misscheduled.flat_map(NodePods::active).filter(|pod| !self.is_updated(pod));
        let (healthy, mut broken): (Vec<_>, Vec<_>) = old.partition(|pod| self.is_available(pod, plan));
        broken.extend(healthy.into_iter().take(spare));
        broken
    }

    /// Nodes that get a surge pod: all whose old pod is unavailable, and others within `maxSurge`.
    fn surge(&self, node_pods: &[NodePods<'a>], surge: usize, plan: &mut Plan) -> Vec<&'a Node> {
        let mut surging = 0;
        let mut broken = Vec::new();
        let mut healthy = Vec::new();
        for entry in node_pods.iter().filter(|entry| entry.is_ordinary()) {
            let updated = entry.pods.iter().any(|pod| self.is_updated(pod));
            let Some(old) = entry.active().find(|pod| !self.is_updated(pod)) else { continue };
            match (updated, self.is_available(old, plan)) {
                (true, _) => surging += 1,
                (false, true) => healthy.push(entry.node),
                (false, false) => broken.push(entry.node),
            }
        }
        let budget = surge.saturating_sub(surging);
        broken.extend(healthy.into_iter().take(budget));
        broken
    }
}

impl NodePods<'_> {
    /// Whether the node is eligible and is updated as in Kubernetes.
    pub(super) fn is_ordinary(&self) -> bool {
        self.fit.should_run && !is_autonomous(self.node)
    }

    /// Whether a node that is not autonomous has a pod, but would not get a new one.
    fn is_misscheduled(&self) -> bool {
        !self.fit.should_run && !is_autonomous(self.node) && !self.pods.is_empty()
    }
}
