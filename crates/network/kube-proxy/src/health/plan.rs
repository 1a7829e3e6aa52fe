//! The response at a Service's `healthCheckNodePort`: the node's number of ready endpoints.
//!
//! With `externalTrafficPolicy: Local`, only nodes with ready endpoints serve a Service, so load balancers
//! probe each node. The response matches kube-proxy's.

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};

use coracle_routing::services::SERVICE_NAME;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use serde::{Deserialize, Serialize};

/// The response at one port.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthCheck {
    /// The Service's namespace.
    pub namespace: String,
    /// Its name.
    pub service: String,
    /// How many ready endpoints the node has.
    pub local_endpoints: usize,
}

/// A node's health check responses, by port.
pub fn health_checks<S, E>(services: &[S], slices: &[E], node_name: &str) -> BTreeMap<u16, HealthCheck>
where
    S: Borrow<Service>,
    E: Borrow<EndpointSlice>,
{
    let mut checks = BTreeMap::new();
    for service in services {
        let (service, Some(port)) = (service.borrow(), health_check_port(service.borrow())) else { continue };
        let namespace = service.metadata.namespace.clone().unwrap_or_default();
        let name = service.metadata.name.clone().unwrap_or_default();
        let is_service_slice = |slice: &&EndpointSlice| {
            let labels = slice.metadata.labels.as_ref();
            slice.metadata.namespace.as_ref() == Some(&namespace)
                && labels.and_then(|labels| labels.get(SERVICE_NAME)) == Some(&name)
        };
        // Slices may repeat an endpoint while it moves from one to the other.
        let local: BTreeSet<&str> = slices
            .iter()
            .map(Borrow::borrow)
            .filter(is_service_slice)
            .flat_map(|slice| ready_on(slice, node_name))
            .collect();
        checks.insert(port, HealthCheck { namespace, service: name, local_endpoints: local.len() });
    }
    checks
}

/// The port at which a Service needs a health check, if any.
pub fn health_check_port(service: &Service) -> Option<u16> {
    let spec = service.spec.as_ref()?;
    let needs_check = spec.type_.as_deref() == Some("LoadBalancer")
        && spec.external_traffic_policy.as_deref() == Some("Local");
    spec.health_check_node_port
        .filter(|_| needs_check)
        .and_then(|port| u16::try_from(port).ok())
        .filter(|port| *port > 0)
}

fn ready_on<'a>(slice: &'a EndpointSlice, node_name: &str) -> impl Iterator<Item = &'a str> {
    let endpoints = slice.endpoints.iter().flatten().filter(move |endpoint| {
        let is_ready = endpoint.conditions.as_ref().and_then(|conditions| conditions.ready).unwrap_or(true);
        is_ready && endpoint.node_name.as_deref() == Some(node_name)
    });
    endpoints.filter_map(|endpoint| endpoint.addresses.first().map(String::as_str))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn service(kind: &str, policy: &str, port: i32) -> Service {
        serde_json::from_value(json!({
            "metadata": {"name": "web", "namespace": "ns"},
            "spec": {"type": kind, "externalTrafficPolicy": policy, "healthCheckNodePort": port},
        }))
        .unwrap()
    }

    fn slice(service: &str, endpoints: &[(&str, &str, Option<bool>)]) -> EndpointSlice {
        let endpoints: Vec<_> = endpoints
            .iter()
            .map(|(ip, node, ready)| json!({"addresses": [ip], "nodeName": node, "conditions": {"ready": ready}}))
            .collect();
        serde_json::from_value(json!({
            "metadata": {"name": "s", "namespace": "ns", "labels": {SERVICE_NAME: service}},
            "addressType": "IPv4", "endpoints": endpoints, "ports": [],
        }))
        .unwrap()
    }

    #[test]
    fn a_node_counts_its_own_ready_endpoints() {
        let slices = [
            slice("web", &[("10.1.0.1", "a", None), ("10.1.0.2", "a", Some(false)), ("10.1.0.3", "b", None)]),
            slice("web", &[("10.1.0.1", "a", Some(true)), ("10.1.0.4", "a", Some(true))]),
            slice("other", &[("10.1.0.5", "a", None)]),
        ];
        let services = [service("LoadBalancer", "Local", 30100)];
        let count = |node| health_checks(&services, &slices, node)[&30100].local_endpoints;
        assert_eq!((count("a"), count("b"), count("c")), (2, 1, 0));
    }

    #[test]
    fn checks_only_load_balancers_with_local_traffic_policy() {
        for (kind, policy, port) in
            [("LoadBalancer", "Cluster", 30100), ("NodePort", "Local", 30100), ("LoadBalancer", "Local", 0)]
        {
            assert!(health_checks::<_, EndpointSlice>(&[service(kind, policy, port)], &[], "a").is_empty());
        }
    }
}
