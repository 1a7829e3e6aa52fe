//! The progress of a DaemonSet's rollout on each node, as the CLI and the console show it.
//!
//! It is derived from namespaced objects only, so users need no permission to read Nodes.

use std::collections::BTreeMap;

use coracle_objects::object;
use k8s_openapi::api::apps::v1::{ControllerRevision, DaemonSet};
use k8s_openapi::api::core::v1::Pod;
use serde::Serialize;

use crate::{NodeUpdate, REVISION_LABEL, classify, crash_in_rollout, is_unconfirmed};

/// Annotation of a DaemonSet: the number of offline nodes that have no pod, if there are any. A DaemonSet's status has
/// no field for it, so the controller writes the annotation together with the status.
pub const NODES_OFFLINE: &str = "coracle.dev/offline-nodes-without-pod";

/// The number in the [`NODES_OFFLINE`] annotation.
#[must_use]
pub fn offline_count(set: &DaemonSet) -> usize {
    object::annotation(&set.metadata, NODES_OFFLINE).and_then(|count| count.parse().ok()).unwrap_or(0)
}

/// Sets or removes the [`NODES_OFFLINE`] annotation.
pub fn set_offline_count(set: &mut DaemonSet, count: usize) {
    if count > 0 {
        set.metadata.annotations.get_or_insert_default().insert(NODES_OFFLINE.to_owned(), count.to_string());
    } else if let Some(annotations) = &mut set.metadata.annotations {
        annotations.remove(NODES_OFFLINE);
    }
}

/// Why a node's containers are waiting, such as an unreachable registry.
fn waiting_message(pods: &[&Pod]) -> Option<String> {
    let statuses = pods.iter().filter_map(|pod| pod.status.as_ref());
    statuses
        .flat_map(|status| status.init_container_statuses.iter().chain(&status.container_statuses).flatten())
        .find_map(|container| container.state.as_ref()?.waiting.as_ref()?.message.clone())
}

/// The number of nodes in each state, and the nodes themselves.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct RolloutStatus {
    /// Whether the controller has processed the latest spec. Until then, no node counts as updated or failed.
    pub observed: bool,
    /// Nodes that run the current revision.
    pub updated: usize,
    /// Nodes that are waiting or updating. Includes those without a pod, which `nodes` does not list.
    pub pending: usize,
    /// Offline nodes that are not known to run the current revision. Also includes those without a pod.
    pub offline: usize,
    /// Nodes that have no disk space for the current revision.
    pub deferred: usize,
    /// Nodes on which the current revision failed.
    pub failed: usize,
    /// The nodes that have a pod, sorted by state and name. Failed nodes come first.
    pub nodes: Vec<NodeStatus>,
}

/// The progress on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct NodeStatus {
    /// The name of the Node.
    pub name: String,
    /// `Deferred`, `Failed`, `Offline`, `Pending` or `Updated`.
    pub state: &'static str,
    /// The cause of a failure or delay; otherwise empty.
    pub message: String,
}

impl RolloutStatus {
    /// Describes the rollout of `set`. Revisions and pods of other controllers are ignored.
    #[must_use]
    pub fn new(set: &DaemonSet, revisions: &[&ControllerRevision], pods: &[&Pod]) -> Self {
        let uid = object::uid(&set.metadata);
        let reported = set.status.clone().unwrap_or_default();
        let observed = reported.observed_generation >= set.metadata.generation;
        let revisions =
            revisions.iter().filter(|one| observed && object::is_controlled_by(&one.metadata, uid));
        let hash = revisions
            .max_by_key(|one| one.revision)
            .and_then(|one| object::label(&one.metadata, REVISION_LABEL));
        let mut by_node = BTreeMap::<&str, Vec<&Pod>>::new();
        for &pod in pods.iter().filter(|pod| object::is_controlled_by(&pod.metadata, uid)) {
            if let Some(node) = coracle_objects::pod::node_name(pod) {
                by_node.entry(node).or_default().push(pod);
            }
        }

        let without_pod =
            usize::try_from(reported.desired_number_scheduled).unwrap_or(0).saturating_sub(by_node.len());
        let offline = offline_count(set).min(without_pod);
        let mut status = Self { observed, pending: without_pod - offline, offline, ..Self::default() };

        // A past crash matters only while it keeps the revision from other nodes.
        let is_incomplete = observed
            && by_node.values().flatten().any(|pod| object::label(&pod.metadata, REVISION_LABEL) != hash);
        for (name, pods) in by_node {
            let crash =
                pods.iter().filter(|pod| !is_unconfirmed(pod)).find_map(|pod| crash_in_rollout(set, pod));
            let update = match crash {
                Some(message) if is_incomplete => NodeUpdate::Failed(message.to_owned()),
                _ => classify(&pods, hash.unwrap_or_default()),
            };
            let (count, state, message) = match update {
                NodeUpdate::Updated => (&mut status.updated, "Updated", String::new()),
                NodeUpdate::Pending => {
                    (&mut status.pending, "Pending", waiting_message(&pods).unwrap_or_default())
                }
                NodeUpdate::Offline => (&mut status.offline, "Offline", String::new()),
                NodeUpdate::Deferred(message) => (&mut status.deferred, "Deferred", message),
                NodeUpdate::Failed(message) => (&mut status.failed, "Failed", message),
            };
            *count += 1;
            status.nodes.push(NodeStatus { name: name.to_owned(), state, message });
        }
        status.nodes.sort_by_key(|node| (node.state != "Failed", node.state));
        status
    }
}

/// A label selector that matches at least the pods and revisions of `set`.
#[must_use]
pub fn label_selector(set: &DaemonSet) -> String {
    let labels = set.spec.selector.match_labels.iter().flatten();
    let terms: Vec<String> =
        labels.map(|(key, value)| format!("{key}={value}")).chain([REVISION_LABEL.to_owned()]).collect();
    terms.join(",")
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn explains_why_a_node_is_pending() {
        let set = from_value(json!({"metadata": {"uid": "s"}})).unwrap();
        let pod = json!({"metadata": {"ownerReferences": [{"uid": "s", "controller": true}]}, "spec": {"nodeName": "a"},
            "status": {"containerStatuses": [{"state": {"waiting": {"message": "no route"}}}]}});
        let status = RolloutStatus::new(&set, &[], &[&from_value(pod).unwrap()]);
        assert_eq!((status.pending, status.nodes[0].message.as_str()), (1, "no route"));
    }

    #[test]
    fn counts_offline_nodes_and_nodes_without_a_pod() {
        let meta = |hash| json!({"labels": {REVISION_LABEL: hash}, "ownerReferences": [{"uid": "s", "controller": true}]});
        let revisions = [(2, "new"), (1, "old")]
            .map(|(number, hash)| from_value(json!({"metadata": meta(hash), "revision": number})).unwrap());
        let pods = [("a", "new", "True"), ("b", "old", "True"), ("c", "old", "False")].map(|(node, hash, ready)| {
            let conditions = json!([{"type": "Ready", "status": ready, "reason": coracle_objects::autonomy::AWAY}]);
            from_value(json!({"metadata": meta(hash), "spec": {"nodeName": node}, "status": {"conditions": conditions}})).unwrap()
        });
        for (generation, expected) in [(2, (1, 2, 1)), (3, (0, 3, 1))] {
            let status = json!({"observedGeneration": 2, "desiredNumberScheduled": 4});
            let set =
                from_value(json!({"metadata": {"uid": "s", "generation": generation}, "status": status}))
                    .unwrap();
            let status = RolloutStatus::new(&set, &revisions.each_ref(), &pods.each_ref());
            assert_eq!((status.updated, status.pending, status.offline), expected);
        }
    }
}
