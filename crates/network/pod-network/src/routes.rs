//! The routing snapshot: one sync request, indexed for the lookups that a connect makes. It is immutable and
//! replaced atomically; building it reads no clock and touches no socket. Only per-port state (round-robin
//! position, affinity, load) is carried over, and only the endpoints of scale-to-zero Services change between
//! syncs.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use coracle_cri::network::v1::{self as wire, Protocol};
use ipnet::IpNet;

use crate::custom_names::CustomNames;
use crate::error::Error;
use crate::load::Loads;
use crate::names::{NamedEndpoint, Names, PortNames, ServiceNames};
use crate::pod::AttachSpec;
use crate::policies::{DNS_PORT, Policies, Verdict};
use crate::service::{Activation, Candidate, Endpoints, PortId, PortRoute, TrafficPolicy, usable_endpoints};

/// The fabric's routing tables.
#[derive(Debug, Default)]
pub(crate) struct Routes {
    pub(crate) generation: u64,
    pub(crate) names: Names,
    pub(crate) node_ports: BTreeMap<u16, Arc<PortRoute>>,
    /// UDP node ports.
    pub(crate) datagram_node_ports: BTreeMap<u16, Arc<PortRoute>>,
    /// Node ports with an unsupported protocol.
    pub(crate) unsupported_node_ports: Vec<wire::PortProblem>,
    /// Where load balancers listen on the host network: at this node's address, or at a dedicated one.
    pub(crate) load_balancers: BTreeMap<(Protocol, SocketAddr), Arc<PortRoute>>,
    pub(crate) policies: Arc<Policies>,
    /// Services that scale to zero, by namespace and name.
    activated: HashMap<(String, String), ActivatedService>,
    tcp_services: HashMap<SocketAddr, Arc<PortRoute>>,
    udp_services: HashMap<SocketAddr, Arc<PortRoute>>,
    service_ips: HashSet<IpAddr>,
    /// Keyed by network address; pod CIDRs do not overlap.
    nodes: BTreeMap<IpAddr, (IpNet, Arc<NodeRoute>)>,
    nodes_by_name: HashMap<String, Arc<NodeRoute>>,
    host_routes: HashMap<SocketAddr, SocketAddr>,
}

/// A Service that scales to zero.
#[derive(Debug)]
struct ActivatedService {
    activation: Activation,
    ports: Vec<(Protocol, Arc<PortRoute>)>,
}

/// The node that routes are built for.
#[derive(Clone, Copy)]
pub(crate) struct LocalNode<'a> {
    pub(crate) name: &'a str,
    pub(crate) address: IpAddr,
    pub(crate) loads: &'a Arc<Loads>,
}

/// Another node, or this one.
#[derive(Debug, Clone)]
pub(crate) struct NodeRoute {
    pub(crate) name: String,
    /// `host:port` of its tunnel; empty where it has none.
    pub(crate) tunnel_address: String,
    /// A prefix of the Node's UID; empty if unknown.
    pub(crate) uid_prefix: String,
}

impl Routes {
    /// Indexes a request for a node.
    pub(crate) fn build(
        request: &wire::SyncRequest,
        node: LocalNode<'_>,
        previous: &Self,
    ) -> Result<Self, Error> {
        let mut routes = Self {
            generation: request.generation,
            names: Names::new(&request.cluster_domain, request.generation),
            policies: match &request.policies {
                Some(policies) => Arc::new(Policies::build(policies)?),
                None => Arc::clone(&previous.policies),
            },
            ..Self::default()
        };
        routes.names.custom = if previous.names.custom.source == request.custom_names {
            Arc::clone(&previous.names.custom)
        } else {
            Arc::new(CustomNames::new(request.custom_names.as_ref()))
        };
        let states = [Protocol::Tcp, Protocol::Udp].map(|protocol| previous.states(protocol));
        for service in &request.services {
            let activation = previous.activation(service, node.loads);
            routes.add_service(service, node.name, activation, &states)?;
        }
        for node in &request.nodes {
            routes.add_node(node)?;
        }
        for route in &request.host_routes {
            let from = SocketAddr::new(ip(&route.address)?, port(route.port)?);
            let to = route.host_address.parse().map_err(|_| {
                Error::InvalidRequest(format!("invalid host address {:?}", route.host_address))
            })?;
            routes.host_routes.insert(from, to);
        }
        for service in &request.services {
            routes.add_load_balancer(service, node.address)?;
        }
        for service in &request.services {
            routes.add_external_ips(service)?;
        }
        Ok(routes)
    }

    /// Replaces the endpoints of a scale-to-zero Service. Returns `false` if there is no such Service.
    pub(crate) fn replace_endpoints(&self, service: &wire::Service, node: &str) -> Result<bool, Error> {
        let key = (service.namespace.clone(), service.name.clone());
        let Some(activated) = self.activated.get(&key) else { return Ok(false) };
        for (protocol, route) in &activated.ports {
            let mut ports = service.ports.iter();
            if let Some(port) =
                ports.find(|port| port.protocol() == *protocol && port.port == u32::from(route.id.port))
            {
                route.endpoints.store(Arc::new(endpoints(service, port, node)?));
            }
        }
        Ok(true)
    }

    /// Evaluates whether a pod may resolve names outside the cluster.
    pub(crate) fn evaluate_external_dns(&self, pod: &AttachSpec) -> Verdict {
        self.policies.evaluate_external_dns(pod, self.names.dns_service_ip())
    }

    /// The Service port at a cluster address.
    pub(crate) fn service(&self, to: &SocketAddr) -> Option<&Arc<PortRoute>> {
        self.tcp_services.get(to)
    }

    /// The UDP Service port at a cluster address.
    pub(crate) fn datagram_service(&self, to: &SocketAddr) -> Option<&Arc<PortRoute>> {
        self.udp_services.get(to)
    }

    /// The Service port behind a host socket. In order of precedence: a node port, a load balancer port, or
    /// an external IP equal to the node's address.
    pub(crate) fn service_at_host(
        &self,
        protocol: Protocol,
        node: IpAddr,
        at: SocketAddr,
    ) -> Option<&Arc<PortRoute>> {
        let (node_ports, claims) = match protocol {
            Protocol::Udp => (&self.datagram_node_ports, &self.udp_services),
            _ => (&self.node_ports, &self.tcp_services),
        };
        let node_port = node_ports.get(&at.port()).filter(|_| at.ip() == node);
        node_port.or_else(|| self.load_balancers.get(&(protocol, at))).or_else(|| claims.get(&at))
    }

    /// Every Service port at one address.
    pub(crate) fn service_ports_at(
        &self,
        address: IpAddr,
    ) -> impl Iterator<Item = ((Protocol, u16), &Arc<PortRoute>)> {
        let streams = self.tcp_services.iter().map(|(to, route)| (Protocol::Tcp, to, route));
        let datagrams = self.udp_services.iter().map(|(to, route)| (Protocol::Udp, to, route));
        let here = streams.chain(datagrams).filter(move |(_, to, _)| to.ip() == address);
        here.map(|(protocol, to, route)| ((protocol, to.port()), route))
    }

    /// Whether `address` is the cluster IP of a Service.
    pub(crate) fn is_service_ip(&self, address: &IpAddr) -> bool {
        self.service_ips.contains(address)
    }

    /// The host address that a fabric address is forwarded to.
    pub(crate) fn host_route(&self, to: &SocketAddr) -> Option<SocketAddr> {
        self.host_routes.get(to).copied()
    }

    /// Whether a fabric address is forwarded to this host address, as for an API server.
    pub(crate) fn is_host_route_target(&self, address: SocketAddr) -> bool {
        self.host_routes.values().any(|target| *target == address)
    }

    /// The node whose pod range holds the address.
    pub(crate) fn node_by_pod_ip(&self, address: &IpAddr) -> Option<&Arc<NodeRoute>> {
        let (_, (range, node)) = self.nodes.range(..=*address).next_back()?;
        range.contains(address).then_some(node)
    }

    /// Whether `address` is the one that a node has in its own pod range.
    pub(crate) fn is_node_address(&self, address: IpAddr) -> bool {
        let range = self.nodes.range(..=address).next_back().map(|(_, (range, _))| *range);
        range.is_some_and(|range| crate::address::IpAllocator::new(range).node_ip() == address)
    }

    /// The node whose tunnel listens at `address`, which its pods know as the node's IP.
    pub(crate) fn node_by_ip(&self, address: IpAddr) -> Option<&Arc<NodeRoute>> {
        let is_there =
            |node: &NodeRoute| node.tunnel_address.parse().is_ok_and(|at: SocketAddr| at.ip() == address);
        self.nodes.values().map(|(_, node)| node).find(|node| is_there(node))
    }

    /// The node of this name.
    pub(crate) fn node(&self, name: &str) -> Option<&Arc<NodeRoute>> {
        self.nodes_by_name.get(name)
    }

    /// The routes of one protocol, whose round-robin position and session affinity the next snapshot inherits.
    fn states(&self, protocol: Protocol) -> HashMap<&PortId, &Arc<PortRoute>> {
        let (services, node_ports) = match protocol {
            Protocol::Udp => (&self.udp_services, &self.datagram_node_ports),
            _ => (&self.tcp_services, &self.node_ports),
        };
        services.values().chain(node_ports.values()).map(|route| (&route.id, route)).collect()
    }

    fn add_service(
        &mut self,
        service: &wire::Service,
        node: &str,
        activation: Option<Activation>,
        [tcp_states, udp_states]: &[HashMap<&PortId, &Arc<PortRoute>>; 2],
    ) -> Result<(), Error> {
        let cluster_ips = ips(&service.cluster_ips)?;
        self.names.add(&service.namespace, &service.name, service_names(service, &cluster_ips)?);
        if service.is_name_server {
            self.names.set_dns_service(&service.namespace, &service.name);
        }
        self.service_ips.extend(&cluster_ips);
        if !service.external_name.is_empty() {
            return Ok(());
        }
        let mut ports = Vec::new();
        for wire_port in &service.ports {
            match Protocol::try_from(wire_port.protocol) {
                Ok(Protocol::Tcp) => {}
                Ok(Protocol::Udp) => {
                    let route = Arc::new(port_route(service, wire_port, node, udp_states)?);
                    ports.push((Protocol::Udp, Arc::clone(&route)));
                    let at = |address: &IpAddr| ((*address, route.id.port).into(), Arc::clone(&route));
                    self.udp_services.extend(cluster_ips.iter().map(at));
                    if wire_port.node_port != 0 {
                        self.datagram_node_ports.insert(port(wire_port.node_port)?, route);
                    }
                    continue;
                }
                Ok(Protocol::Sctp) => {
                    self.unsupported_node_ports.extend(unsupported_node_port(service, wire_port));
                    continue;
                }
                Ok(Protocol::Unspecified) | Err(_) => {
                    let number = wire_port.protocol;
                    return Err(Error::InvalidRequest(format!("unknown protocol {number}")));
                }
            }
            if cluster_ips.is_empty() && wire_port.node_port == 0 {
                continue;
            }
            let route = port_route(service, wire_port, node, tcp_states)?;
            let route = Arc::new(PortRoute { activation: activation.clone(), ..route });
            ports.push((Protocol::Tcp, Arc::clone(&route)));
            for address in &cluster_ips {
                self.tcp_services.insert((*address, route.id.port).into(), Arc::clone(&route));
            }
            if wire_port.node_port != 0 {
                self.node_ports.insert(port(wire_port.node_port)?, route);
            }
        }
        if let Some(activation) = activation {
            let key = (service.namespace.clone(), service.name.clone());
            self.activated.insert(key, ActivatedService { activation, ports });
        }
        Ok(())
    }

    /// Builds a Service's activation for the next snapshot, reusing its load counter.
    fn activation(&self, service: &wire::Service, loads: &Arc<Loads>) -> Option<Activation> {
        if service.activation_timeout_ms == 0 {
            return None;
        }
        let load = match self.activated.get(&(service.namespace.clone(), service.name.clone())) {
            Some(before) => Arc::clone(&before.activation.load),
            None => loads.counter(&service.namespace, &service.name),
        };
        Some(Activation { timeout: Duration::from_millis(service.activation_timeout_ms.into()), load })
    }

    /// Records where this node listens for a Service's load balancer, and routes pod traffic for its virtual
    /// IPs to its endpoints. Node addresses are not redirected, so pods can still reach other listeners
    /// there.
    fn add_load_balancer(&mut self, service: &wire::Service, node_address: IpAddr) -> Result<(), Error> {
        let (Some(balancer), Some(cluster_ip)) = (&service.load_balancer, service.cluster_ips.first()) else {
            return Ok(());
        };
        let source_ranges: Vec<IpNet> =
            balancer.source_ranges.iter().map(|range| parse_cidr(range)).collect::<Result<_, _>>()?;
        let is_here = ips(&balancer.node_addresses)?.contains(&node_address);
        let mut virtual_ips = ips(&balancer.virtual_addresses)?;
        virtual_ips.retain(|address| !self.is_service_ip(address) && self.node_by_pod_ip(address).is_none());
        for wire_port in service.ports.iter().filter(|port| port.load_balanced) {
            let protocol = wire_port.protocol();
            let number = port(wire_port.port)?;
            let table = match protocol {
                Protocol::Tcp => &mut self.tcp_services,
                Protocol::Udp => &mut self.udp_services,
                Protocol::Sctp | Protocol::Unspecified => continue,
            };
            let Some(route) = table.get(&SocketAddr::new(ip(cluster_ip)?, number)) else { continue };
            let route =
                Arc::new(PortRoute { source_ranges: source_ranges.clone(), ..PortRoute::clone(route) });
            // With a Local policy, a node without endpoints leaves the virtual IP to nodes that have some.
            let serves = !service.external_local
                || route.activation.is_some()
                || !route.endpoints.load().external.is_empty();
            for at in virtual_ips.iter().map(|address| SocketAddr::new(*address, number)) {
                table.entry(at).or_insert_with(|| Arc::clone(&route));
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

    /// Routes a Service's `externalIPs` like its cluster IP. The cluster's own addresses cannot be claimed,
    /// and on a conflict the first Service wins.
    fn add_external_ips(&mut self, service: &wire::Service) -> Result<(), Error> {
        let Some(cluster_ip) = service.cluster_ips.first() else { return Ok(()) };
        let cluster_ip = ip(cluster_ip)?;
        for external_ip in &service.external_ips {
            let external_ip = ip(external_ip)?;
            if self.service_ips.contains(&external_ip) || self.node_by_pod_ip(&external_ip).is_some() {
                continue;
            }
            for wire_port in &service.ports {
                let number = port(wire_port.port)?;
                let from = SocketAddr::new(cluster_ip, number);
                let to = SocketAddr::new(external_ip, number);
                if self.host_routes.contains_key(&to) {
                    continue;
                }
                for table in [&mut self.tcp_services, &mut self.udp_services] {
                    if let Some(route) = table.get(&from).cloned() {
                        table.entry(to).or_insert(route);
                    }
                }
            }
        }
        Ok(())
    }

    fn add_node(&mut self, node: &wire::Node) -> Result<(), Error> {
        let route = Arc::new(NodeRoute {
            name: node.name.clone(),
            tunnel_address: node.tunnel_address.clone(),
            uid_prefix: node.uid_prefix.clone(),
        });
        self.nodes_by_name.insert(node.name.clone(), Arc::clone(&route));
        for text in &node.pod_cidrs {
            let range = parse_cidr(text)?;
            self.nodes.insert(range.network(), (range, Arc::clone(&route)));
        }
        Ok(())
    }
}

fn port_route(
    service: &wire::Service,
    wire_port: &wire::ServicePort,
    node: &str,
    states: &HashMap<&PortId, &Arc<PortRoute>>,
) -> Result<PortRoute, Error> {
    let id = PortId {
        namespace: service.namespace.clone(),
        service: service.name.clone(),
        port: port(wire_port.port)?,
    };
    Ok(PortRoute {
        is_name_server: service.is_name_server && id.port == DNS_PORT,
        endpoints: Arc::new(ArcSwap::from_pointee(endpoints(service, wire_port, node)?)),
        activation: None,
        source_ranges: Vec::new(),
        external_policy: TrafficPolicy::local_if(service.external_local),
        affinity: Duration::from_secs(service.affinity_timeout_s.into()),
        state: states.get(&id).map(|route| Arc::clone(&route.state)).unwrap_or_default(),
        id,
    })
}

fn endpoints(service: &wire::Service, wire_port: &wire::ServicePort, node: &str) -> Result<Endpoints, Error> {
    // When pods start on demand, waiting for a new one is safer than using a terminating one.
    let scales_to_zero = service.activation_timeout_ms > 0;
    let candidates = wire_port
        .endpoints
        .iter()
        .filter(|endpoint| !(scales_to_zero && endpoint.terminating))
        .map(|endpoint| candidate(endpoint, node, service.publish_not_ready))
        .collect::<Result<Vec<_>, _>>()?;
    Ok(Endpoints {
        internal: usable_endpoints(&candidates, TrafficPolicy::local_if(service.internal_local)),
        external: usable_endpoints(&candidates, TrafficPolicy::local_if(service.external_local)),
    })
}

fn candidate(endpoint: &wire::Endpoint, node: &str, publish_not_ready: bool) -> Result<Candidate, Error> {
    Ok(Candidate {
        address: SocketAddr::new(ip(&endpoint.address)?, port(endpoint.port)?),
        local: endpoint.node == node,
        ready: endpoint.ready || publish_not_ready,
        serving: endpoint.serving,
        terminating: endpoint.terminating,
    })
}

/// Builds a Service's DNS data. A headless Service without ports lists its endpoints under port 0.
fn service_names(service: &wire::Service, cluster_ips: &[IpAddr]) -> Result<ServiceNames, Error> {
    let endpoint = |endpoint: &wire::Endpoint| -> Result<NamedEndpoint, Error> {
        let hostname = endpoint.hostname.to_ascii_lowercase().into();
        Ok(NamedEndpoint { address: ip(&endpoint.address)?, port: port_or_zero(endpoint.port)?, hostname })
    };
    let port = |port: &wire::ServicePort| -> Result<PortNames, Error> {
        let endpoints = port.endpoints.iter().filter(|one| one.ready || service.publish_not_ready);
        Ok(PortNames {
            name: port.name.to_ascii_lowercase(),
            protocol: port.protocol(),
            port: port_or_zero(port.port)?,
            endpoints: endpoints.map(endpoint).collect::<Result<_, _>>()?,
        })
    };
    Ok(ServiceNames {
        cluster_ips: cluster_ips.to_vec(),
        external_name: Some(service.external_name.clone()).filter(|name| !name.is_empty()),
        ports: service.ports.iter().map(port).collect::<Result<_, _>>()?,
    })
}

fn unsupported_node_port(
    service: &wire::Service,
    wire_port: &wire::ServicePort,
) -> Option<wire::PortProblem> {
    (wire_port.node_port != 0).then(|| wire::PortProblem {
        namespace: service.namespace.clone(),
        service: service.name.clone(),
        protocol: wire_port.protocol,
        node_port: wire_port.node_port,
        message: "node ports support only TCP and UDP".to_owned(),
        ..wire::PortProblem::default()
    })
}

fn ip(text: &str) -> Result<IpAddr, Error> {
    text.parse().map_err(|_| Error::InvalidRequest(format!("invalid IP address {text:?}")))
}

fn ips(texts: &[String]) -> Result<Vec<IpAddr>, Error> {
    texts.iter().map(|text| ip(text)).collect()
}

fn parse_cidr(text: &str) -> Result<IpNet, Error> {
    text.parse().map_err(|_| Error::InvalidRequest(format!("invalid CIDR {text:?}")))
}

fn port(number: u32) -> Result<u16, Error> {
    match port_or_zero(number)? {
        0 => Err(Error::InvalidRequest("invalid port 0".to_owned())),
        port => Ok(port),
    }
}

/// Converts a port number, allowing 0 for no port.
fn port_or_zero(number: u32) -> Result<u16, Error> {
    u16::try_from(number).map_err(|_| Error::InvalidRequest(format!("invalid port {number}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::names::Answer;

    fn request() -> wire::SyncRequest {
        wire::SyncRequest {
            generation: 7,
            cluster_domain: "cluster.local".into(),
            services: vec![wire::Service {
                namespace: "default".into(),
                name: "web".into(),
                cluster_ips: vec!["10.0.0.9".into()],
                ports: vec![wire::ServicePort {
                    name: "http".into(),
                    protocol: Protocol::Tcp.into(),
                    port: 80,
                    node_port: 30080,
                    endpoints: vec![wire::Endpoint {
                        address: "10.128.0.5".into(),
                        port: 8080,
                        node: "a".into(),
                        ready: true,
                        serving: true,
                        ..wire::Endpoint::default()
                    }],
                    load_balanced: false,
                }],
                ..wire::Service::default()
            }],
            nodes: vec![
                wire::Node {
                    name: "a".into(),
                    pod_cidrs: vec!["10.128.0.0/18".into()],
                    ..wire::Node::default()
                },
                wire::Node {
                    name: "b".into(),
                    pod_cidrs: vec!["10.128.64.0/18".into()],
                    tunnel_address: "127.0.0.2:4000".into(),
                    ..wire::Node::default()
                },
            ],
            host_routes: vec![wire::HostRoute {
                address: "10.127.255.1".into(),
                port: 6443,
                host_address: "127.0.0.1:7000".into(),
            }],
            ..wire::SyncRequest::default()
        }
    }

    fn build(request: &wire::SyncRequest) -> Result<Routes, Error> {
        rebuild(request, &Routes::default())
    }

    fn rebuild(request: &wire::SyncRequest, previous: &Routes) -> Result<Routes, Error> {
        let node = LocalNode { name: "a", address: [127, 0, 0, 1].into(), loads: &Arc::default() };
        Routes::build(request, node, previous)
    }

    #[test]
    fn builds_routes_from_sync_request() {
        let routes = build(&request()).unwrap();
        let web = routes.service(&"10.0.0.9:80".parse().unwrap()).unwrap();
        assert_eq!(web.endpoints.load().internal, ["10.128.0.5:8080".parse().unwrap()]);
        assert!(routes.service(&"10.0.0.9:81".parse().unwrap()).is_none());
        assert!(routes.is_service_ip(&"10.0.0.9".parse().unwrap()));
        assert!(routes.node_ports.contains_key(&30080));
        let host = routes.host_route(&"10.127.255.1:6443".parse().unwrap());
        assert_eq!(host, Some("127.0.0.1:7000".parse().unwrap()));
        let node =
            |address: &str| routes.node_by_pod_ip(&address.parse().unwrap()).map(|node| node.name.as_str());
        assert_eq!(node("10.128.0.5"), Some("a"));
        assert_eq!(node("10.128.127.255"), Some("b"));
        assert_eq!(node("10.128.128.0"), None);
        assert_eq!(node("1.1.1.1"), None);
        assert_eq!(node("fd00::1"), None);
        assert_eq!(routes.node_by_ip("127.0.0.2".parse().unwrap()).unwrap().name, "b");
        assert!(routes.node_by_ip("127.0.0.3".parse().unwrap()).is_none());
    }

    #[test]
    fn external_ips_cannot_claim_cluster_addresses() {
        let mut request = request();
        let external_ip = ["192.0.2.7", "10.0.0.9", "10.128.0.5", "10.127.255.1"];
        request.services[0].external_ips = external_ip.map(String::from).to_vec();
        request.services[0].ports[0].port = 6443;
        let routes = build(&request).unwrap();
        let leads = |to: &str| routes.service(&to.parse().unwrap()).is_some();
        assert!(leads("192.0.2.7:6443") && leads("10.0.0.9:6443") && !leads("192.0.2.7:80"));
        assert!(!leads("10.128.0.5:6443") && !leads("10.127.255.1:6443"));
        let outside: Vec<_> =
            routes.service_ports_at("192.0.2.7".parse().unwrap()).map(|(port, _)| port).collect();
        assert_eq!(outside, [(Protocol::Tcp, 6443)]);
        assert!(
            !routes.is_service_ip(&"192.0.2.7".parse().unwrap()),
            "other ports of the address are unaffected"
        );
    }

    #[test]
    fn names_resolve_to_published_endpoints() {
        let mut request = request();
        request.services[0].cluster_ips.clear();
        for (ready, publish_not_ready, is_found) in
            [(true, false, true), (false, false, false), (false, true, true)]
        {
            request.services[0].publish_not_ready = publish_not_ready;
            request.services[0].ports[0].endpoints[0].ready = ready;
            let routes = build(&request).unwrap();
            let found = routes.names.resolve("_http._tcp.web.default.svc.cluster.local").answer;
            assert_eq!(matches!(found, Answer::Hosts(hosts) if hosts[0].port == 8080), is_found);
        }
    }

    #[test]
    fn port_state_survives_a_sync() {
        let first = build(&request()).unwrap();
        let second = rebuild(&request(), &first).unwrap();
        let at = "10.0.0.9:80".parse().unwrap();
        let old = first.service(&at).unwrap();
        let new = second.service(&at).unwrap();
        assert!(Arc::ptr_eq(&old.state, &new.state));

        let mut udp = request();
        udp.services[0].ports[0].protocol = Protocol::Udp.into();
        let third = rebuild(&udp, &second).unwrap();
        let fourth = rebuild(&udp, &third).unwrap();
        let [before, after] = [&third, &fourth].map(|routes| &routes.datagram_service(&at).unwrap().state);
        assert!(Arc::ptr_eq(before, after) && !Arc::ptr_eq(before, &old.state));
    }

    #[test]
    fn local_traffic_policy_uses_only_local_endpoints() {
        let mut request = request();
        request.services[0].external_local = true;
        request.services[0].ports[0].endpoints[0].node = "b".into();
        let routes = build(&request).unwrap();
        let web = &routes.node_ports[&30080];
        assert_eq!(web.endpoints.load().internal.len(), 1);
        assert!(web.endpoints.load().external.is_empty());
    }

    #[test]
    fn routes_are_separate_per_protocol() {
        let mut request = request();
        request.services[0].ports[0].protocol = Protocol::Sctp.into();
        let routes = build(&request).unwrap();
        assert!(routes.node_ports.is_empty() && routes.datagram_node_ports.is_empty());
        assert_eq!(routes.unsupported_node_ports[0].node_port, 30080);
        request.services[0].ports[0].protocol = Protocol::Udp.into();
        let routes = build(&request).unwrap();
        assert!(routes.node_ports.is_empty() && routes.unsupported_node_ports.is_empty());
        assert!(routes.datagram_node_ports.contains_key(&30080));
        let at = "10.0.0.9:80".parse().unwrap();
        assert!(routes.service(&at).is_none());
        assert_eq!(routes.datagram_service(&at).unwrap().endpoints.load().internal.len(), 1);
    }

    #[test]
    fn rejects_invalid_sync_requests() {
        let breakers: [fn(&mut wire::SyncRequest); 6] = [
            |request| request.services[0].cluster_ips[0] = "ten".into(),
            |request| request.services[0].ports[0].port = 70_000,
            |request| request.services[0].ports[0].protocol = 9,
            |request| request.services[0].ports[0].endpoints[0].address = String::new(),
            |request| request.nodes[0].pod_cidrs[0] = "10.0.0.0".into(),
            |request| request.host_routes[0].host_address = "here".into(),
        ];
        for (index, breaker) in breakers.iter().enumerate() {
            let mut request = request();
            breaker(&mut request);
            assert!(matches!(build(&request), Err(Error::InvalidRequest(_))), "{index}");
        }
    }
}
