//! Decoded objects without spare capacity. JSON does not say how long a list is, so each is given room for at least
//! four items; with containers and volumes of kilobytes each, that is more than half of a pod.

use std::any::Any;

use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use k8s_openapi::api::core::v1::{Pod, PodSpec};

/// Shrinks the lists with large items, in the kinds that a cluster has thousands of.
pub(super) fn compact(object: &mut dyn Any) {
    if let Some(Pod { status: Some(status), .. }) = object.downcast_mut() {
        shrink(&mut status.conditions);
        shrink(&mut status.container_statuses);
        shrink(&mut status.init_container_statuses);
    }
    let Some(spec) = pod_spec(object) else { return };
    spec.containers.shrink_to_fit();
    shrink(&mut spec.init_containers);
    shrink(&mut spec.volumes);
}

fn pod_spec(object: &mut dyn Any) -> Option<&mut PodSpec> {
    if object.is::<Deployment>() {
        object.downcast_mut::<Deployment>()?.spec.as_mut()?.template.spec.as_mut()
    } else if object.is::<ReplicaSet>() {
        object.downcast_mut::<ReplicaSet>()?.spec.as_mut()?.template.as_mut()?.spec.as_mut()
    } else {
        object.downcast_mut::<Pod>()?.spec.as_mut()
    }
}

fn shrink<T>(list: &mut Option<Vec<T>>) {
    if let Some(list) = list {
        list.shrink_to_fit();
    }
}
