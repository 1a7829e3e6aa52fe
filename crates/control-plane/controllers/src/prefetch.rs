//! Has autonomous nodes download a workload's next version before a controller stops the current one.

use std::collections::BTreeSet;
use std::sync::Arc;

use coracle_client::Informer;
use coracle_device_rollout::prefetch::{self, Progress};
use coracle_objects::action::Plan;
use coracle_objects::autonomy::is_autonomous;
use coracle_objects::object;
use coracle_objects::pod::node_name;
use coracle_objects::well_known::APP_LABEL;
use k8s_openapi::api::core::v1::{Node, Pod, PodSpec};

/// The names of the autonomous nodes that run any of `pods`.
pub(crate) fn devices(nodes: &Informer<Node>, pods: &[Arc<Pod>]) -> BTreeSet<String> {
    let names = pods.iter().filter_map(|pod| node_name(pod));
    names
        .filter(|name| nodes.get(None, name).is_some_and(|node| is_autonomous(&node)))
        .map(str::to_owned)
        .collect()
}

/// Requests the images of `next` on a pod's node, or withdraws the request if there is no next version. Returns
/// whether the pod must keep running. Pods that are not ready, which includes those on offline nodes, need not.
pub(crate) fn sync(pod: &Pod, next: Option<&PodSpec>, devices: &BTreeSet<String>, plan: &mut Plan) -> bool {
    let is_on_device = node_name(pod).is_some_and(|name| devices.contains(name));
    // The App controller prefetches for its own pods.
    let belongs_to_app = object::label(&pod.metadata, APP_LABEL).is_some();
    if !is_on_device || belongs_to_app {
        return false;
    }
    prefetch::sync(pod, next, plan) != Progress::Done
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{MakePod, template};

    #[test]
    fn only_pods_on_devices_that_belong_to_no_app_wait() {
        let devices = BTreeSet::from(["device".to_owned()]);
        let next = template(&[], "v2").spec;
        for (node, label, waits) in
            [("device", "app", true), ("server", "app", false), ("device", APP_LABEL, false)]
        {
            let labels = Some([(label.to_owned(), "web".to_owned())].into());
            let pod =
                MakePod::new("web").node(node).ready(0).with(|pod| pod.metadata.labels = labels).build();

            let mut plan = Plan::default();
            assert_eq!(sync(&pod, next.as_ref(), &devices, &mut plan), waits, "{node} {label}");
            assert_eq!(plan.writes().count(), usize::from(waits));
        }
    }
}
