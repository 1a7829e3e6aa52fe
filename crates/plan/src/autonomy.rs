//! Autonomous nodes: those that are expected to lose their link, and to run their pods meanwhile.
//!
//! Such a node is *away* while it is silent. Its pods are not evicted then. They are marked as not ready with the reason
//! [`AWAY`], which tells controllers not to wait for them; the kubelet overwrites that when it is back.

use k8s_openapi::api::core::v1::{Node, Pod};

use crate::object;

/// The label of an autonomous node, with the value `true`. A node may set it on itself, and never remove it.
pub const LABEL: &str = "coracle.dev/autonomous";
/// On a Node, `true` or `false`: whether its gateway gets the certificates and keys that routes name. Nodes cannot set it.
pub const GATEWAY_CERTIFICATES: &str = "node-restriction.kubernetes.io/gateway-certificates";
/// Reason of the `Ready` condition of a pod whose node is away.
pub const AWAY: &str = "NodeAway";

/// Whether a node has the [`LABEL`].
#[must_use]
pub fn is_autonomous(node: &Node) -> bool {
    object::label(&node.metadata, LABEL) == Some("true")
}

/// Whether a node is autonomous and silent.
#[must_use]
pub fn is_node_away(node: &Node) -> bool {
    let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    is_autonomous(node) && conditions.any(|one| one.type_ == "Ready" && one.status == "Unknown")
}

/// Whether a pod is marked as being on a node that is away.
#[must_use]
pub fn is_pod_away(pod: &Pod) -> bool {
    object::pod_condition(pod, "Ready")
        .is_some_and(|one| one.status != "True" && one.reason.as_deref() == Some(AWAY))
}

/// Whether a pod is away and its containers were ready when it was last heard of: it probably serves its own node.
#[must_use]
pub fn is_serving_offline(pod: &Pod) -> bool {
    is_pod_away(pod) && object::pod_condition(pod, "ContainersReady").is_some_and(|one| one.status == "True")
}

/// Whether a node may read gateways' private keys; `label` looks up its labels. Autonomous nodes stand where they can be
/// stolen, so they may not unless an administrator says so.
#[must_use]
pub fn gets_gateway_certificates<'a>(label: impl Fn(&str) -> Option<&'a str>) -> bool {
    label(GATEWAY_CERTIFICATES).map_or(label(LABEL) != Some("true"), |value| value == "true")
}
