//! Devices: filters out the [devices](coracle_objects::device) that a pod is not meant for. Admission would reject the
//! binding.

use coracle_objects::device::{Exclusion, opts_in};

use crate::framework::{ClusterEvent, CycleState, EventMask, ExtensionPoints, Filter, Plugin, Rejection};
use crate::node_info::NodeInfo;
use crate::pod_info::PodInfo;

const NAME: &str = "Devices";
const NAMESPACE: &str = "device(s) didn't serve the pod's namespace";
const TOLERATION: &str = "device(s) required a toleration with the key coracle.dev/device";

/// The plugin.
pub(super) struct Devices;

impl Plugin for Devices {
    fn name(&self) -> &'static str {
        NAME
    }

    fn register(&'static self, points: &mut ExtensionPoints) {
        points.filter.push(self);
    }

    fn interest(&self) -> EventMask {
        EventMask::NODE_ADDED | EventMask::NODE_LABELS | EventMask::NODE_TAINTS
    }

    fn hint(&self, pod: &PodInfo, event: &ClusterEvent<'_>) -> bool {
        match event {
            ClusterEvent::NodeAdded(node) | ClusterEvent::NodeUpdated(node, _) => {
                exclusion(pod, node).is_none()
            }
            _ => false,
        }
    }
}

impl Filter for Devices {
    fn filter(&self, _state: &CycleState, pod: &PodInfo, node: &NodeInfo) -> Result<(), Rejection> {
        match exclusion(pod, node) {
            None => Ok(()),
            Some(Exclusion::Namespace) => Err(Rejection::unresolvable(NAME, NAMESPACE)),
            Some(Exclusion::Toleration) => Err(Rejection::unresolvable(NAME, TOLERATION)),
        }
    }
}

fn exclusion(pod: &PodInfo, node: &NodeInfo) -> Option<Exclusion> {
    coracle_objects::device::exclusion(node.device()?, pod.namespace(), opts_in(Some(pod.tolerations())))
}
