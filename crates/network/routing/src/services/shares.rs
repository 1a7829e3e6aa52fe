//! Limits each namespace to a share of the routing update that every node receives.

use coracle_objects::work::WorkLimit;

use super::Service;

/// The share of one namespace in a routing update, in bytes. A node rejects an update of more than 32 MiB as a whole.
const NAMESPACE_BYTES_MAX: usize = 8 << 20;
/// The size of a port, an address or an endpoint in a routing update, without names.
const ENTRY_BYTES: usize = 32;

/// Removes the ports of the largest Services in each namespace that exceeds its share, and returns their namespaces
/// and names. `services` must be sorted by namespace.
pub(super) fn enforce_namespace_shares(services: &mut [Service]) -> Vec<(String, String)> {
    let mut unrouted = Vec::new();
    for namespace in services.chunk_by_mut(|a, b| a.namespace == b.namespace) {
        let mut sized: Vec<_> =
            namespace.iter_mut().map(|service| (update_bytes(service), service)).collect();
        sized.sort_by_key(|(bytes, _)| *bytes);
        let mut limit = WorkLimit::new(NAMESPACE_BYTES_MAX);
        for (_, service) in sized.into_iter().filter(|(bytes, _)| !limit.charge(*bytes)) {
            service.ports = Vec::new();
            service.external_ips = Vec::new();
            service.load_balancer = None;
            unrouted.push((service.namespace.clone(), service.name.clone()));
        }
    }
    unrouted
}

fn update_bytes(service: &Service) -> usize {
    let endpoints = service.ports.iter().flat_map(|port| &port.endpoints);
    let ranges = service.load_balancer.as_ref().map_or(0, |balancer| balancer.source_ranges.len());
    let entries = service.ports.len() * (1 + service.external_ips.len()) + ranges;
    entries * ENTRY_BYTES
        + endpoints.map(|endpoint| ENTRY_BYTES + endpoint.node.len() + endpoint.hostname.len()).sum::<usize>()
}

#[cfg(test)]
mod tests {
    use super::super::{Port, Protocol};
    use super::*;

    #[test]
    fn a_namespace_loses_its_largest_services_first() {
        let port = Port {
            name: String::new(),
            protocol: Protocol::Tcp,
            port: 1,
            node_port: 0,
            endpoints: Vec::new(),
        };
        let service = |namespace: &str, name: &str, ports| Service {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            ports: vec![port.clone(); ports],
            external_ips: vec![[192, 0, 2, 1].into(); 199],
            ..Service::default()
        };
        let mut services =
            [service("a", "large", 1000), service("a", "small", 500), service("b", "large", 1000)];
        assert_eq!(enforce_namespace_shares(&mut services), [("a".to_owned(), "large".to_owned())]);
        assert_eq!(services.map(|service| service.ports.len()), [0, 500, 1000]);
    }
}
