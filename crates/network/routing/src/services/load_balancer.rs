//! What nodes do for a Service of type LoadBalancer: they listen at the addresses and ports that its status has.
//!
//! The status is all that the controller and the nodes share. `ipMode: Proxy` marks the address of a node, and
//! `ipMode: VIP` one that the Service has for itself (KEP-1860).

use std::net::IpAddr;

use coracle_objects::object;
use ipnet::IpNet;
use k8s_openapi::api::core::v1::{LoadBalancerIngress, Service};
use serde::{Deserialize, Serialize};

use crate::services::{Protocol, port_number, protocol};

/// The `loadBalancerClass` that means the same as none.
pub const CLASS: &str = "coracle.dev/load-balancer";
/// The `ipMode` of a node's address.
pub const NODE_ADDRESS: &str = "Proxy";
/// The `ipMode` of an address from the configured range.
pub const VIRTUAL_ADDRESS: &str = "VIP";
/// The older form of `spec.loadBalancerSourceRanges`, with commas.
const SOURCE_RANGES: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";

/// Where nodes listen for one Service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadBalancer {
    /// Each node listens at its own, if that is among them.
    pub node_addresses: Vec<IpAddr>,
    /// Every node listens at these.
    pub virtual_addresses: Vec<IpAddr>,
    /// The ports assigned to the Service.
    pub ports: Vec<(Protocol, u16)>,
    /// The allowed client CIDRs; empty allows all.
    #[serde(with = "crate::cidr::list")]
    pub source_ranges: Vec<IpNet>,
}

impl LoadBalancer {
    /// `None` unless the Service is ours and has ports. Source ranges that cannot be parsed allow no clients.
    #[must_use]
    pub fn of(service: &Service) -> Option<Self> {
        if !is_ours(service) {
            return None;
        }
        let ingress = ingress(service);
        let addresses = |mode: &str| {
            let entries = ingress.iter().filter(|entry| entry.ip_mode.as_deref() == Some(mode));
            entries.filter_map(|entry| entry.ip.as_ref()?.parse().ok()).collect()
        };
        let ports = ingress.first()?.ports.iter().flatten().filter(|port| port.error.is_none());
        Some(Self {
            node_addresses: addresses(NODE_ADDRESS),
            virtual_addresses: addresses(VIRTUAL_ADDRESS),
            ports: ports
                .filter_map(|port| Some((protocol(Some(&port.protocol))?, port_number(port.port)?)))
                .collect(),
            source_ranges: source_ranges(service)?,
        })
    }
}

/// Whether a Service is of type LoadBalancer, and of no other class than ours.
#[must_use]
pub fn is_ours(service: &Service) -> bool {
    service.spec.as_ref().is_some_and(|spec| {
        spec.type_.as_deref() == Some("LoadBalancer")
            && spec.load_balancer_class.as_deref().is_none_or(|class| class == CLASS)
    })
}

/// `status.loadBalancer.ingress`.
pub fn ingress(service: &Service) -> &[LoadBalancerIngress] {
    let status = service.status.as_ref().and_then(|status| status.load_balancer.as_ref());
    status.and_then(|status| status.ingress.as_deref()).unwrap_or_default()
}

fn source_ranges(service: &Service) -> Option<Vec<IpNet>> {
    let listed = service.spec.as_ref()?.load_balancer_source_ranges.as_deref().unwrap_or_default();
    let annotated = object::annotation(&service.metadata, SOURCE_RANGES).filter(|_| listed.is_empty());
    let texts =
        listed.iter().map(String::as_str).chain(annotated.into_iter().flat_map(|text| text.split(',')));
    let texts = texts.map(str::trim).filter(|text| !text.is_empty());
    texts.take(super::limits::SOURCE_RANGES_MAX).map(|text| text.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn of(metadata: Value, mut spec: Value) -> Option<LoadBalancer> {
        spec["type"] = "LoadBalancer".into();
        let ports = json!([{"port": 53, "protocol": "UDP"}, {"port": 80, "protocol": "TCP", "error": "a/B"}]);
        let status =
            json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.1", "ipMode": "Proxy", "ports": ports}]}});
        LoadBalancer::of(
            &serde_json::from_value(json!({"metadata": metadata, "spec": spec, "status": status})).unwrap(),
        )
    }

    #[test]
    fn nodes_serve_valid_ports_of_managed_class() {
        let expected = LoadBalancer {
            node_addresses: vec!["192.0.2.1".parse().unwrap()],
            ports: vec![(Protocol::Udp, 53)],
            ..Default::default()
        };
        assert_eq!(of(json!({}), json!({"loadBalancerClass": CLASS})), Some(expected));
        assert_eq!(of(json!({}), json!({"loadBalancerClass": "example.com/other"})), None);
    }

    #[test]
    fn source_ranges_field_overrides_annotation() {
        for (listed, annotated, expected) in [
            (json!([" 10.0.0.0/8"]), "11.0.0.0/8", Some("[10.0.0.0/8]")),
            (json!([]), "11.0.0.0/8, 12.0.0.0/8", Some("[11.0.0.0/8, 12.0.0.0/8]")),
            (json!([]), "anybody", None),
        ] {
            let found = of(
                json!({"annotations": {SOURCE_RANGES: annotated}}),
                json!({"loadBalancerSourceRanges": listed}),
            );
            assert_eq!(found.map(|balancer| format!("{:?}", balancer.source_ranges)).as_deref(), expected);
        }
    }
}
