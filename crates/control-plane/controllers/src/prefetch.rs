//! Has autonomous nodes download a workload's next version before a controller stops the current one.

use std::collections::BTreeSet;
use std::sync::Arc;

use coracle_client::Informer;
use coracle_device_rollout::{PREFETCHED, prefetched_message};
use coracle_json::ToJson as _;
use coracle_objects::action::{Plan, Write};
use coracle_objects::autonomy::is_autonomous;
use coracle_objects::object;
use coracle_objects::pod::node_name;
use coracle_objects::well_known::PREFETCH;
use k8s_openapi::api::core::v1::{Container, Node, Pod, PodSpec};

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
    if !is_on_device || !object::is_active(pod) || !object::is_ready(pod) {
        return false;
    }
    let request = pod.spec.as_ref().zip(next).and_then(|(current, next)| request(current, next));
    let text = match request.as_ref().map(PodSpec::to_json).transpose() {
        Ok(text) => text,
        Err(error) => {
            plan.write(Write::unencodable(pod, &error));
            return true;
        }
    };
    if object::annotation(&pod.metadata, PREFETCH) != text.as_deref() {
        let mut changed = pod.clone();
        let annotations = changed.metadata.annotations.get_or_insert_default();
        annotations.remove(PREFETCH);
        annotations.extend(text.map(|text| (PREFETCH.to_owned(), text)));
        // The Deployment controller's role does not allow patching pods.
        plan.write(Write::update(&changed));
    }
    let reported = object::pod_condition(pod, PREFETCHED).filter(|one| one.status == "True");
    request
        .is_some_and(|request| reported.is_none_or(|one| one.message != Some(prefetched_message(&request))))
}

/// The containers of `next` whose images the node may lack.
fn request(current: &PodSpec, next: &PodSpec) -> Option<PodSpec> {
    // A node can read only the Secrets of its pods, so such a pull could never succeed.
    let readable = current.image_pull_secrets.as_deref().unwrap_or_default();
    if next.image_pull_secrets.iter().flatten().any(|secret| !readable.contains(secret)) {
        return None;
    }
    let needed = all_containers(next).filter(|new| {
        new.image_pull_policy.as_deref() == Some("Always")
            || all_containers(current).all(|old| old.image != new.image)
    });
    let containers: Vec<Container> = needed
        .map(|new| Container {
            name: new.name.clone(),
            image: new.image.clone(),
            image_pull_policy: new.image_pull_policy.clone(),
            ..Container::default()
        })
        .collect();
    (!containers.is_empty()).then(|| PodSpec { containers, ..PodSpec::default() })
}

fn all_containers(spec: &PodSpec) -> impl Iterator<Item = &Container> {
    spec.init_containers.iter().flatten().chain(&spec.containers)
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::PodCondition;

    use super::*;
    use crate::testing::{MakePod, template};

    #[test]
    fn ready_pod_on_a_device_waits_for_the_requested_images() {
        let devices = BTreeSet::from(["device".to_owned()]);
        let next = template(&[], "v2").spec;
        for (node, reported, waits) in
            [("device", "v2", false), ("device", "v3", true), ("server", "v3", false)]
        {
            let condition = PodCondition {
                type_: PREFETCHED.to_owned(),
                status: "True".to_owned(),
                message: template(&[], reported).spec.as_ref().map(prefetched_message),
                ..PodCondition::default()
            };
            let pod = MakePod::new("web").node(node).ready(0).with(|pod| {
                pod.status.get_or_insert_default().conditions.get_or_insert_default().push(condition);
            });
            let mut plan = Plan::default();
            assert_eq!(sync(&pod.build(), next.as_ref(), &devices, &mut plan), waits, "{node} {reported}");
            assert_eq!(plan.writes().count(), usize::from(node == "device"));
        }
    }
}
