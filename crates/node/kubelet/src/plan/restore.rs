//! Decides which of a device's pods are newer than a restored cluster. See [`coracle_objects::restore`].

use std::sync::Arc;

use coracle_device_rollout::{self as rollout, REVISION_LABEL};
use coracle_objects::object;
use k8s_openapi::api::core::v1::Pod;

/// The `known` pods that should keep running, but for which the server has `listed` neither the pod nor an equivalent.
#[must_use]
pub fn unlisted<'a>(known: &'a [Arc<Pod>], listed: &[Arc<Pod>]) -> Vec<&'a Pod> {
    let is_long_running = |pod: &Pod| {
        let policy = pod.spec.as_ref().and_then(|spec| spec.restart_policy.as_deref());
        object::is_active(pod) && policy.is_none_or(|policy| policy == "Always")
    };
    // A replacement would start only after its predecessor, which is an older version.
    let is_next = |pod: &Pod| object::is_active(pod) && !listed.iter().any(|old| rollout::replaces(pod, old));
    let is_listed = |pod: &Pod| {
        listed.iter().any(|other| {
            other.metadata.uid == pod.metadata.uid || (is_next(other) && is_equivalent(pod, other))
        })
    };
    known.iter().map(Arc::as_ref).filter(|pod| is_long_running(pod) && !is_listed(pod)).collect()
}

/// Whether two pods are the same version of one workload. A ReplicaSet's name identifies its version.
fn is_equivalent(first: &Pod, second: &Pod) -> bool {
    fn version(pod: &Pod) -> Option<(Option<&str>, &str, &str, Option<&str>)> {
        let owner = object::controller_of(&pod.metadata)?;
        let revision = object::label(&pod.metadata, REVISION_LABEL);
        Some((pod.metadata.namespace.as_deref(), &owner.kind, &owner.name, revision))
    }
    version(first).is_some() && version(first) == version(second)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn daemon(uid: &str, revision: &str, replaces: Option<&str>) -> Arc<Pod> {
        let owner = json!({"apiVersion": "apps/v1", "kind": "DaemonSet", "name": "web", "uid": "set", "controller": true});
        let annotations = replaces.map(|uid| json!({(rollout::REPLACES): uid}));
        let metadata = json!({
            "uid": uid, "labels": {(REVISION_LABEL): revision}, "annotations": annotations, "ownerReferences": [owner],
        });
        Arc::new(serde_json::from_value(json!({"metadata": metadata})).unwrap())
    }

    #[test]
    fn pod_is_listed_if_the_server_has_its_version() {
        let known = [daemon("a", "v2", None)];
        for (listed, expected) in [
            (vec![], 1),
            (vec![daemon("a", "v2", None)], 0),
            (vec![daemon("b", "v1", None)], 1),
            (vec![daemon("b", "v2", None)], 0),
            (vec![daemon("b", "v1", None), daemon("c", "v2", Some("b"))], 1),
        ] {
            assert_eq!(unlisted(&known, &listed).len(), expected, "{listed:?}");
        }
    }

    #[test]
    fn jobs_are_not_kept() {
        let job =
            serde_json::from_value(json!({"spec": {"restartPolicy": "Never", "containers": []}})).unwrap();
        assert!(unlisted(&[Arc::new(job)], &[]).is_empty());
    }
}
