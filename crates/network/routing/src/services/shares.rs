//! Limits each namespace to a share of the routing update that every node receives.

use std::collections::HashMap;

use coracle_objects::work::WorkLimit;

use super::{Routing, Service};

/// The share of one namespace in a routing update, in bytes. A node rejects an update of more than 32 MiB as a whole.
const NAMESPACE_BYTES_MAX: usize = 8 << 20;
/// The size of a port, an address or an endpoint in a routing update, without names.
const ENTRY_BYTES: usize = 32;

/// How much of its share each namespace uses, for changes of single Services.
#[derive(Debug, Default)]
pub struct NamespaceShares {
    used_bytes: HashMap<String, usize>,
}

impl NamespaceShares {
    /// The shares in a routing that enforces them.
    pub fn of(routing: &Routing) -> Self {
        let mut used_bytes = HashMap::new();
        for namespace in routing.services.chunk_by(|a, b| a.namespace == b.namespace) {
            used_bytes.insert(namespace[0].namespace.clone(), namespace.iter().map(update_bytes).sum());
        }
        // Any change in such a namespace can alter which of its Services are routed.
        used_bytes.extend(routing.unrouted.iter().map(|(namespace, _)| (namespace.clone(), usize::MAX)));
        Self { used_bytes }
    }

    /// Records that `new` replaces `old`. Returns `false`, and records nothing, if the namespace exceeds its share
    /// before or afterward.
    pub fn try_replace(&mut self, namespace: &str, old: Option<&Service>, new: Option<&Service>) -> bool {
        let before = self.used_bytes.get(namespace).copied().unwrap_or(0);
        let others = before.saturating_sub(old.map_or(0, update_bytes));
        let after = others.saturating_add(new.map_or(0, update_bytes));
        if before.max(after) > NAMESPACE_BYTES_MAX {
            return false;
        }
        if after == 0 {
            self.used_bytes.remove(namespace);
        } else {
            self.used_bytes.insert(namespace.to_owned(), after);
        }
        true
    }
}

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

    fn service(namespace: &str, name: &str, ports: usize) -> Service {
        let port = Port {
            name: String::new(),
            protocol: Protocol::Tcp,
            port: 1,
            node_port: 0,
            endpoints: Vec::new(),
        };
        Service {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            ports: vec![port; ports],
            external_ips: vec![[192, 0, 2, 1].into(); 199],
            ..Service::default()
        }
    }

    #[test]
    fn single_changes_stay_within_the_share() {
        let [large, small] = [1000, 500].map(|ports| service("a", "web", ports));
        let mut routing = Routing { services: vec![large.clone()], ..Routing::default() };
        let mut shares = NamespaceShares::of(&routing);
        assert!(!shares.try_replace("a", None, Some(&small)));
        assert!(shares.try_replace("b", None, Some(&large)));
        assert!(shares.try_replace("a", Some(&large), Some(&small)));
        assert!(shares.try_replace("a", None, Some(&small)));
        assert!(!shares.try_replace("a", None, Some(&small)));

        routing.unrouted.push(("a".to_owned(), "other".to_owned()));
        assert!(!NamespaceShares::of(&routing).try_replace("a", Some(&large), None));
    }

    // Threat model: Routing state; Blocked routing updates
    #[test]
    fn a_namespace_loses_its_largest_services_first() {
        let mut services =
            [service("a", "large", 1000), service("a", "small", 500), service("b", "large", 1000)];
        assert_eq!(enforce_namespace_shares(&mut services), [("a".to_owned(), "large".to_owned())]);
        assert_eq!(services.map(|service| service.ports.len()), [0, 500, 1000]);
    }
}
