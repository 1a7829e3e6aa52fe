//! Devices: nodes that can be stolen, and are therefore trusted only with the pods that are meant for them.
//!
//! The server marks a Node as a device when it creates it for a [device token](crate::node_grant). NodeRestriction
//! keeps the device from changing anything that this module reads, and its certificates die with that Node.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::{Node, Taint, Toleration};

use crate::object;
use crate::taint::tolerates;
use crate::well_known::load_report_prefix;

/// The label of a device, with the value `true`.
pub const LABEL: &str = "coracle.dev/device";
/// The key of a device's `NoSchedule` taint. If an administrator removes it, pods need no toleration.
pub const TAINT: &str = "coracle.dev/device";
/// Device annotation: the only namespaces whose pods it may run, separated by commas.
pub const NAMESPACES: &str = "coracle.dev/namespaces";
/// Device annotation: the IP address that an administrator publishes for it.
pub const PUBLIC_ADDRESS: &str = "coracle.dev/public-address";

/// Labels that describe a machine's platform. A device reports them itself, so they say nothing about its purpose.
pub const PLATFORM_LABELS: [&str; 4] =
    ["kubernetes.io/os", "kubernetes.io/arch", "beta.kubernetes.io/os", "beta.kubernetes.io/arch"];
/// The label with a node's name.
pub const HOSTNAME_LABEL: &str = "kubernetes.io/hostname";

/// The Leases in which each component of a device may report its load. Writes to further ones get 403.
const LOAD_REPORTS_MAX: usize = 10;

/// Why a pod may not run on a device.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exclusion {
    /// The device does not serve the pod's namespace.
    Namespace,
    /// The pod has no toleration that names the [`TAINT`].
    Toleration,
}

/// Whether a node has the [`LABEL`].
#[must_use]
pub fn is_device(node: &Node) -> bool {
    object::label(&node.metadata, LABEL) == Some("true")
}

/// Why a pod in `namespace` may not run on a node; `None` if it may, or if the node is not a device. `is_opted_in` is
/// the result of [`opts_in`].
#[must_use]
pub fn exclusion(node: &Node, namespace: &str, is_opted_in: bool) -> Option<Exclusion> {
    if !is_device(node) {
        return None;
    }
    if object::annotation(&node.metadata, NAMESPACES).is_some_and(|list| !is_listed(list, namespace)) {
        return Some(Exclusion::Namespace);
    }

    let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    (!is_opted_in && taints.any(|taint| taint.key == TAINT)).then_some(Exclusion::Toleration)
}

/// Whether a pod's tolerations name the [`TAINT`]. One without a key does not count: many charts tolerate every taint.
#[must_use]
pub fn opts_in(tolerations: Option<&[Toleration]>) -> bool {
    let mut tolerations = tolerations.into_iter().flatten();
    tolerations.any(|toleration| toleration.key.as_deref() == Some(TAINT) && tolerates(toleration, &taint()))
}

/// Whether the value of [`NAMESPACES`] contains a namespace.
#[must_use]
pub fn is_listed(list: &str, namespace: &str) -> bool {
    list.split(',').any(|listed| listed.trim() == namespace)
}

/// Whether a Lease is one in which a device's gateway or proxy reports its load.
#[must_use]
pub fn is_own_load_report(node: &str, lease: &str) -> bool {
    let Some((prefix, page)) = lease.rsplit_once('-') else { return false };
    (0..LOAD_REPORTS_MAX).any(|index| index.to_string() == page)
        && ["gateway", "kube-proxy"]
            .into_iter()
            .any(|component| prefix == load_report_prefix(component, node))
}

/// The taint of a new device.
#[must_use]
pub fn taint() -> Taint {
    Taint { key: TAINT.to_owned(), effect: "NoSchedule".to_owned(), ..Taint::default() }
}

/// The toleration with which a pod opts in.
#[must_use]
pub fn toleration() -> Toleration {
    Toleration { key: Some(TAINT.to_owned()), operator: Some("Exists".to_owned()), ..Toleration::default() }
}

/// A node's addresses of one type, such as `InternalIP`, to which others may be sent. A device's own report is ignored:
/// its only address is its [`PUBLIC_ADDRESS`].
#[must_use]
pub fn trusted_addresses(node: &Node, address_type: &str) -> Vec<IpAddr> {
    if is_device(node) {
        return Vec::from_iter(public_address(node));
    }
    let reported = node.status.iter().flat_map(|status| status.addresses.iter().flatten());
    reported
        .filter(|address| address.type_ == address_type)
        .filter_map(|address| address.address.parse().ok())
        .collect()
}

/// A device's [`PUBLIC_ADDRESS`], if it is valid.
#[must_use]
pub fn public_address(node: &Node) -> Option<IpAddr> {
    object::annotation(&node.metadata, PUBLIC_ADDRESS)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn device(annotations: Value) -> Node {
        let metadata = json!({"labels": {LABEL: "true"}, "annotations": annotations});
        let status = json!({"addresses": [{"type": "InternalIP", "address": "192.0.2.66"}]});
        serde_json::from_value(json!({"metadata": metadata, "spec": {"taints": [taint()]}, "status": status}))
            .unwrap()
    }

    // Threat model: Device placement
    #[test]
    fn pods_need_a_named_toleration_and_a_served_namespace() {
        let blanket = Toleration { key: None, ..toleration() };
        assert!(opts_in(Some(&[toleration()])));
        assert!(!opts_in(Some(&[blanket])));

        let mut node = device(json!({NAMESPACES: "a, b"}));
        assert_eq!(exclusion(&node, "b", true), None);
        assert_eq!(exclusion(&node, "b", false), Some(Exclusion::Toleration));
        assert_eq!(exclusion(&node, "ab", true), Some(Exclusion::Namespace));
        assert_eq!(exclusion(&device(json!({})), "c", true), None);
        assert_eq!(exclusion(&device(json!({NAMESPACES: ""})), "c", true), Some(Exclusion::Namespace));

        node.spec = None;
        assert_eq!(exclusion(&node, "b", false), None);
        assert_eq!(exclusion(&node, "c", false), Some(Exclusion::Namespace));
    }

    // Threat model: Device addresses
    #[test]
    fn only_administrators_choose_the_address_of_a_device() {
        let addresses = |node: &Node| format!("{:?}", trusted_addresses(node, "InternalIP"));
        assert_eq!(addresses(&device(json!({}))), "[]");

        let mut node = device(json!({PUBLIC_ADDRESS: "192.0.2.1"}));
        assert_eq!(addresses(&node), "[192.0.2.1]");
        node.metadata.labels = None;
        assert_eq!(addresses(&node), "[192.0.2.66]");
    }
}
