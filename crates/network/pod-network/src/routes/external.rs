//! The routes at node ports, load balancer addresses and external IPs. Services compete for those, so the tables are
//! rebuilt from all exposed Services whenever one of them changes.

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use coracle_cri::network::v1::{self as wire, Protocol};
use ipnet::IpNet;

use super::{Routes, ServiceRoutes, ips, parse_cidr, port};
use crate::error::Error;
use crate::service::PortRoute;

/// The Service ports that are reachable other than at a cluster IP.
#[derive(Debug, Default)]
pub(crate) struct ExternalRoutes {
    pub(crate) node_ports: BTreeMap<u16, Arc<PortRoute>>,
    /// UDP node ports.
    pub(crate) datagram_node_ports: BTreeMap<u16, Arc<PortRoute>>,
    /// Node ports with an unsupported protocol.
    pub(crate) unsupported_node_ports: Vec<wire::PortProblem>,
    /// Where load balancers listen on the host network: at this node's address, or at a dedicated one.
    pub(crate) load_balancers: BTreeMap<(Protocol, SocketAddr), Arc<PortRoute>>,
    /// The virtual and external IPs, which pods reach like cluster IPs.
    pub(super) claims: HashMap<(Protocol, SocketAddr), Arc<PortRoute>>,
}

/// Whether a Service has any external route.
pub(super) fn is_exposed(service: &wire::Service) -> bool {
    service.load_balancer.is_some()
        || !service.external_ips.is_empty()
        || service.ports.iter().any(|port| port.node_port != 0)
}

impl ExternalRoutes {
    /// On a conflict, load balancers take precedence over external IPs, and then the first Service wins.
    pub(super) fn build(routes: &Routes, node_address: IpAddr) -> Result<Self, Error> {
        let exposed = || {
            let all = routes.exposed.iter();
            all.filter_map(|(key, service)| Some((service, &**routes.services.get(key)?)))
        };
        let mut external = Self::default();
        for (service, own) in exposed() {
            external.add_node_ports(service, own)?;
            external.add_load_balancer(service, own, routes, node_address)?;
        }
        for (service, own) in exposed() {
            external.add_external_ips(service, own, routes)?;
        }
        Ok(external)
    }

    /// Every Service port that has claimed an address.
    pub(crate) fn service_ports_at(
        &self,
        address: IpAddr,
    ) -> impl Iterator<Item = ((Protocol, u16), &Arc<PortRoute>)> {
        let here = self.claims.iter().filter(move |((_, to), _)| to.ip() == address);
        here.map(|((protocol, to), route)| ((*protocol, to.port()), route))
    }

    fn add_node_ports(&mut self, service: &wire::Service, own: &ServiceRoutes) -> Result<(), Error> {
        for wire_port in service.ports.iter().filter(|port| port.node_port != 0) {
            let protocol = wire_port.protocol();
            let table = match protocol {
                Protocol::Tcp => &mut self.node_ports,
                Protocol::Udp => &mut self.datagram_node_ports,
                Protocol::Sctp | Protocol::Unspecified => {
                    self.unsupported_node_ports.push(unsupported_node_port(service, wire_port));
                    continue;
                }
            };
            if let Some(route) = own.ports.get(&(protocol, port(wire_port.port)?)) {
                table.insert(port(wire_port.node_port)?, Arc::clone(route));
            }
        }
        Ok(())
    }

    /// Records where this node listens for a Service's load balancer, and routes pod traffic for its virtual
    /// IPs to its endpoints. Node addresses are not redirected, so pods can still reach other listeners
    /// there.
    fn add_load_balancer(
        &mut self,
        service: &wire::Service,
        own: &ServiceRoutes,
        routes: &Routes,
        node_address: IpAddr,
    ) -> Result<(), Error> {
        let Some(balancer) = &service.load_balancer else { return Ok(()) };
        let source_ranges: Vec<IpNet> =
            balancer.source_ranges.iter().map(|range| parse_cidr(range)).collect::<Result<_, _>>()?;
        let is_here = ips(&balancer.node_addresses)?.contains(&node_address);
        let mut virtual_ips = ips(&balancer.virtual_addresses)?;
        virtual_ips.retain(|address| is_claimable(routes, address));

        for wire_port in service.ports.iter().filter(|port| port.load_balanced) {
            let protocol = wire_port.protocol();
            let number = port(wire_port.port)?;
            let Some(route) = own.ports.get(&(protocol, number)) else { continue };
            let route =
                Arc::new(PortRoute { source_ranges: source_ranges.clone(), ..PortRoute::clone(route) });
            // With a Local policy, a node without endpoints leaves the virtual IP to nodes that have some.
            let serves =
                !service.external_local || route.activation.is_some() || !route.endpoints.external.is_empty();
            for at in virtual_ips.iter().map(|address| SocketAddr::new(*address, number)) {
                self.claims.entry((protocol, at)).or_insert_with(|| Arc::clone(&route));
                if serves {
                    self.load_balancers.entry((protocol, at)).or_insert_with(|| Arc::clone(&route));
                }
            }
            if is_here {
                self.load_balancers.entry((protocol, SocketAddr::new(node_address, number))).or_insert(route);
            }
        }
        Ok(())
    }

    /// Routes a Service's `externalIPs` like its cluster IP.
    fn add_external_ips(
        &mut self,
        service: &wire::Service,
        own: &ServiceRoutes,
        routes: &Routes,
    ) -> Result<(), Error> {
        for address in ips(&service.external_ips)?.into_iter().filter(|address| is_claimable(routes, address))
        {
            for (&(protocol, number), route) in &own.ports {
                let to = SocketAddr::new(address, number);
                if routes.host_route(&to).is_none() {
                    self.claims.entry((protocol, to)).or_insert_with(|| Arc::clone(route));
                }
            }
        }
        Ok(())
    }
}

/// The cluster's own addresses cannot be claimed.
fn is_claimable(routes: &Routes, address: &IpAddr) -> bool {
    !routes.is_service_ip(address) && routes.node_by_pod_ip(address).is_none()
}

fn unsupported_node_port(service: &wire::Service, wire_port: &wire::ServicePort) -> wire::PortProblem {
    wire::PortProblem {
        namespace: service.namespace.clone(),
        service: service.name.clone(),
        protocol: wire_port.protocol,
        node_port: wire_port.node_port,
        message: "node ports support only TCP and UDP".to_owned(),
        ..wire::PortProblem::default()
    }
}
