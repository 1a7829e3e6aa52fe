//! Which nodes should run a daemon pod, and how a pod is pinned to one.

use coracle_objects::autonomy::{is_autonomous, is_node_away};
use coracle_objects::device;
use coracle_objects::node_selector::{matches_required, named_nodes};
use coracle_objects::taint::tolerates;
use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::{
    Affinity, Node, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, Pod, PodSpec, PodTemplateSpec,
    Toleration,
};

/// Tolerations added to every daemon pod: key and effect.
const DAEMON_TOLERATIONS: [(&str, &str); 6] = [
    ("node.kubernetes.io/not-ready", "NoExecute"),
    ("node.kubernetes.io/unreachable", "NoExecute"),
    ("node.kubernetes.io/disk-pressure", "NoSchedule"),
    ("node.kubernetes.io/memory-pressure", "NoSchedule"),
    ("node.kubernetes.io/pid-pressure", "NoSchedule"),
    ("node.kubernetes.io/unschedulable", "NoSchedule"),
];
/// Also tolerated by pods with `hostNetwork`.
const NO_NETWORK: (&str, &str) = ("node.kubernetes.io/network-unavailable", "NoSchedule");
/// The taints of a node that is offline or reconnecting.
const OFFLINE_TAINTS: [&str; 2] = ["node.kubernetes.io/unreachable", "node.kubernetes.io/not-ready"];

/// A node's eligibility for a daemon pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Eligibility {
    /// A new pod should be created there.
    pub(super) should_run: bool,
    /// The node counts in the status. An autonomous node also does while it is offline.
    pub(super) is_desired: bool,
    /// An existing pod may keep running.
    pub(super) may_keep_running: bool,
}

/// A template's pod spec with the default DaemonSet tolerations, not yet pinned to a node.
pub(super) fn daemon_spec(template: &PodTemplateSpec) -> PodSpec {
    let mut spec = template.spec.clone().unwrap_or_default();
    let host = spec.host_network == Some(true);
    let tolerations = spec.tolerations.get_or_insert_default();
    for (key, effect) in DAEMON_TOLERATIONS.into_iter().chain(host.then_some(NO_NETWORK)) {
        let toleration = Toleration {
            key: Some(key.to_owned()),
            operator: Some("Exists".to_owned()),
            effect: Some(effect.to_owned()),
            ..Toleration::default()
        };
        if !tolerations.contains(&toleration) {
            tolerations.push(toleration);
        }
    }
    spec
}

/// Checks `node`'s eligibility for a pod of `set` with `spec`, which must include the daemon tolerations.
pub(super) fn check_eligibility(set: &DaemonSet, spec: &PodSpec, node: &Node) -> Eligibility {
    let named = spec.node_name.as_deref().filter(|name| !name.is_empty());
    let namespace = set.metadata.namespace.as_deref().unwrap_or_default();
    if named.is_some_and(|name| Some(name) != node.metadata.name.as_deref())
        || !matches_required(spec, node)
        || device::exclusion(node, namespace, device::opts_in(spec.tolerations.as_deref())).is_some()
    {
        return Eligibility { should_run: false, is_desired: false, may_keep_running: false };
    }
    let taints = node.spec.as_ref().and_then(|spec| spec.taints.as_deref()).unwrap_or_default();
    let has_untolerated = |effects: &[&str], ignored: &[&str]| {
        taints.iter().filter(|taint| effects.contains(&taint.effect.as_str())).any(|taint| {
            let tolerations = spec.tolerations.iter().flatten();
            !ignored.contains(&taint.key.as_str())
                && !tolerations.into_iter().any(|one| tolerates(one, taint))
        })
    };
    // Skip offline autonomous nodes even if all taints are tolerated: a rollout would wait for them.
    let should_run = !has_untolerated(&["NoSchedule", "NoExecute"], &[]) && !is_node_away(node);
    let is_desired = should_run
        || (is_autonomous(node) && !has_untolerated(&["NoSchedule", "NoExecute"], &OFFLINE_TAINTS));
    Eligibility { should_run, is_desired, may_keep_running: !has_untolerated(&["NoExecute"], &[]) }
}

/// Pins a pod to `node`. Replaces the template's required node affinity, which was already checked.
pub(super) fn pin_to_node(spec: &mut PodSpec, node: &str) {
    let rule = NodeSelectorRequirement {
        key: "metadata.name".to_owned(),
        operator: "In".to_owned(),
        values: Some(vec![node.to_owned()]),
    };
    let term = NodeSelectorTerm { match_expressions: None, match_fields: Some(vec![rule]) };
    let affinity: &mut Affinity = spec.affinity.get_or_insert_default();
    affinity.node_affinity.get_or_insert_default().required_during_scheduling_ignored_during_execution =
        Some(NodeSelector { node_selector_terms: vec![term] });
}

/// The node that a daemon pod is bound or pinned to.
pub(super) fn target_node(pod: &Pod) -> Option<&str> {
    let spec = pod.spec.as_ref()?;
    let bound = spec.node_name.as_deref().filter(|name| !name.is_empty());
    bound.or_else(|| named_nodes(spec)?.first().copied())
}
