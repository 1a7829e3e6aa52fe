//! NodeUnschedulable: a cordoned node only accepts pods that tolerate the `unschedulable` taint.

use coracle_objects::taint::tolerates;
use k8s_openapi::api::core::v1::Taint;

use crate::framework::{ClusterEvent, CycleState, EventMask, ExtensionPoints, Filter, Plugin, Rejection};
use crate::node_info::NodeInfo;
use crate::pod_info::PodInfo;

const NAME: &str = "NodeUnschedulable";
const REASON: &str = "node(s) were unschedulable";
const TAINT: &str = "node.kubernetes.io/unschedulable";

/// The plugin.
pub(super) struct NodeUnschedulable;

impl Plugin for NodeUnschedulable {
    fn name(&self) -> &'static str {
        NAME
    }

    fn register(&'static self, points: &mut ExtensionPoints) {
        points.filter.push(self);
    }

    fn interest(&self) -> EventMask {
        EventMask::NODE_ADDED | EventMask::NODE_TAINTS
    }

    fn hint(&self, pod: &PodInfo, event: &ClusterEvent<'_>) -> bool {
        match event {
            ClusterEvent::NodeAdded(node) | ClusterEvent::NodeUpdated(node, _) => fits(pod, node),
            _ => false,
        }
    }
}

impl Filter for NodeUnschedulable {
    fn filter(&self, _state: &CycleState, pod: &PodInfo, node: &NodeInfo) -> Result<(), Rejection> {
        if fits(pod, node) { Ok(()) } else { Err(Rejection::unresolvable(NAME, REASON)) }
    }
}

fn fits(pod: &PodInfo, node: &NodeInfo) -> bool {
    if !node.is_unschedulable() {
        return true;
    }
    let taint = Taint { key: TAINT.to_owned(), effect: "NoSchedule".to_owned(), ..Taint::default() };
    pod.tolerations().iter().any(|toleration| tolerates(toleration, &taint))
}

#[cfg(test)]
mod tests {
    use coracle_test_support::builders::{MakeNode, MakePod};

    use super::*;
    use crate::testing::{MakeNodeExt as _, MakePodExt as _};

    #[test]
    fn a_cordon_can_be_tolerated() {
        let cordoned = MakeNode::new("a").cordon().info();
        assert!(fits(&MakePod::new("p").info(), &MakeNode::new("a").info()));
        assert!(!fits(&MakePod::new("p").info(), &cordoned));
        let daemon = MakePod::new("p").tolerate(TAINT, "Exists", "", "NoSchedule").info();
        assert!(fits(&daemon, &cordoned));
    }
}
