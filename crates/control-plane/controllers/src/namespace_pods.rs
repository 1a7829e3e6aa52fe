//! Counts the pods of a namespace that do not run, which limit what its workloads may create.

use coracle_client::Informer;
use coracle_objects::object;
use k8s_openapi::api::core::v1::Pod;

use crate::pod_creation::{NamespacePods, is_backlogged};

/// Indexes of pods by namespace.
const BACKLOGGED: &str = "backlogged";
const FINISHED: &str = "finished";

/// Adds the indexes that [`count`] needs.
pub(crate) fn index(pods: &Informer<Pod>) {
    let namespace_if = |pod: &Pod, is_member: bool| {
        pod.metadata.namespace.iter().filter(|_| is_member).cloned().collect::<Vec<_>>()
    };
    pods.add_index(BACKLOGGED, move |pod| namespace_if(pod, is_backlogged(pod)));
    pods.add_index(FINISHED, move |pod| namespace_if(pod, object::is_finished(pod) && !is_backlogged(pod)));
}

pub(crate) fn count(pods: &Informer<Pod>, namespace: &str) -> NamespacePods {
    NamespacePods {
        backlogged: pods.bucket_len(BACKLOGGED, namespace),
        finished: pods.bucket_len(FINISHED, namespace),
    }
}
