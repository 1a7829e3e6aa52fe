//! Autonomous nodes: nodes that are expected to disconnect and keep running their pods.
//!
//! Such a node is *away* while it sends no heartbeats. Its pods are not evicted, but marked not ready with
//! the reason [`AWAY`], so that controllers do not wait for them. The kubelet overwrites the condition when
//! it reconnects.

use k8s_openapi::api::core::v1::{Node, Pod};

use crate::{device, object};

/// The label of an autonomous node, with the value `true`. Only a [device] can have it. The device may set it on
/// itself, and never remove it.
pub const LABEL: &str = "coracle.dev/autonomous";
/// Node label, `true` or `false`: whether the node's gateway gets the certificates and keys that routes
/// reference. Nodes cannot set it.
pub const GATEWAY_CERTIFICATES: &str = "node-restriction.kubernetes.io/gateway-certificates";
/// Reason of the `Ready` condition of a pod whose node is offline.
pub const AWAY: &str = "NodeAway";

/// Whether a node has the [`LABEL`].
#[must_use]
pub fn is_autonomous(node: &Node) -> bool {
    object::label(&node.metadata, LABEL) == Some("true")
}

/// Whether a node is autonomous and offline.
#[must_use]
pub fn is_node_away(node: &Node) -> bool {
    is_autonomous(node) && is_offline(node)
}

/// Whether a node's `Ready` condition is `Unknown`.
#[must_use]
pub fn is_offline(node: &Node) -> bool {
    let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|one| one.type_ == "Ready" && one.status == "Unknown")
}

/// Whether a pod is marked as being on a node that is offline.
#[must_use]
pub fn is_pod_away(pod: &Pod) -> bool {
    object::pod_condition(pod, "Ready")
        .is_some_and(|one| one.status != "True" && one.reason.as_deref() == Some(AWAY))
}

/// Whether a pod's node is offline and its containers were last reported ready, so that it probably still serves local
/// traffic.
#[must_use]
pub fn is_serving_offline(pod: &Pod) -> bool {
    is_pod_away(pod) && object::pod_condition(pod, "ContainersReady").is_some_and(|one| one.status == "True")
}

/// Whether a node may read gateways' private keys; `label` looks up its labels. Devices can be
/// physically stolen, so an administrator must opt them in.
#[must_use]
pub fn gets_gateway_certificates<'a>(label: impl Fn(&str) -> Option<&'a str>) -> bool {
    label(GATEWAY_CERTIFICATES).map_or(label(device::LABEL) != Some("true"), |value| value == "true")
}
