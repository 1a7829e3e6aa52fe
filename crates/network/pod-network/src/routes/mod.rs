//! The routing snapshot: the synced state, indexed for the lookups that a connect makes. It is immutable and
//! replaced atomically; building it reads no clock and touches no socket. Only per-port state (round-robin
//! position, affinity, load) is carried over.
//!
//! Services are in persistent maps, so a snapshot that differs in one Service shares the others with its predecessor.

mod external;

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use coracle_cri::network::v1::{self as wire, Protocol};
use ipnet::IpNet;
use rpds::{HashTrieMapSync, RedBlackTreeMapSync};

use self::external::ExternalRoutes;
use crate::custom_names::CustomNames;
use crate::error::Error;
use crate::load::Loads;
use crate::names::{NamedEndpoint, Names, PortNames, ServiceNames};
use crate::pod::AttachSpec;
use crate::policies::{DNS_PORT, Policies, Verdict};
use crate::service::{Activation, Candidate, Endpoints, PortId, PortRoute, TrafficPolicy, usable_endpoints};

/// The fabric's routing tables. Cheap to clone.
#[derive(Debug, Default, Clone)]
pub(crate) struct Routes {
    pub(crate) generation: u64,
    pub(crate) names: Names,
    pub(crate) policies: Arc<Policies>,
    /// Derived from `exposed`.
    pub(crate) external: Arc<ExternalRoutes>,
    services: HashTrieMapSync<ServiceKey, Arc<ServiceRoutes>>,
    by_cluster_ip: HashTrieMapSync<IpAddr, Arc<ServiceRoutes>>,
    /// The Services with node ports or addresses other than cluster IPs, in their order of precedence.
    exposed: RedBlackTreeMapSync<ServiceKey, wire::Service>,
    topology: Arc<Topology>,
}

/// The namespace and name of a Service.
type ServiceKey = (String, String);

/// The routes of one Service.
#[derive(Debug)]
struct ServiceRoutes {
    cluster_ips: Vec<IpAddr>,
    ports: BTreeMap<(Protocol, u16), Arc<PortRoute>>,
    /// `None` unless the Service scales to zero.
    activation: Option<Activation>,
    /// Whether it has a cluster IP, and each port has a ready endpoint on this node.
    has_local_endpoints: bool,
}

/// Where the addresses that belong to no Service lead.
#[derive(Debug, Default)]
struct Topology {
    /// Keyed by network address; pod CIDRs do not overlap.
    nodes: BTreeMap<IpAddr, (IpNet, Arc<NodeRoute>)>,
    nodes_by_name: HashMap<String, Arc<NodeRoute>>,
    host_routes: HashMap<SocketAddr, SocketAddr>,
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
    /// Whether it is a device, whose claims about addresses outside its pod ranges are not trusted.
    pub(crate) is_device: bool,
    /// The address that it has in its first pod range.
    pub(crate) own_address: Option<IpAddr>,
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
            topology: Arc::new(Topology::build(request)?),
            ..Self::default()
        };
        routes.names.custom = if previous.names.custom.source == request.custom_names {
            Arc::clone(&previous.names.custom)
        } else {
            Arc::new(CustomNames::new(request.custom_names.as_ref()))
        };
        for service in &request.services {
            routes.add_service(service, node, previous)?;
        }
        routes.external = Arc::new(ExternalRoutes::build(&routes, node.address)?);
        Ok(routes)
    }

    /// These routes with one Service added, replaced or deleted.
    pub(crate) fn with_service(
        &self,
        request: &wire::SyncServiceRequest,
        node: LocalNode<'_>,
    ) -> Result<Self, Error> {
        let mut routes = Self { generation: request.generation, ..self.clone() };
        routes.names.set_generation(request.generation);

        let key = (request.namespace.clone(), request.name.clone());
        routes.remove_service(&key);
        if let Some(service) = &request.service {
            routes.add_service(service, node, self)?;
        }
        if self.exposed.contains_key(&key) || routes.exposed.contains_key(&key) {
            routes.external = Arc::new(ExternalRoutes::build(&routes, node.address)?);
        }
        Ok(routes)
    }

    /// Evaluates whether a pod may resolve names outside the cluster.
    pub(crate) fn evaluate_external_dns(&self, pod: &AttachSpec) -> Verdict {
        self.policies.evaluate_external_dns(pod, self.names.dns_service_ip())
    }

    /// The Service port at a cluster address.
    pub(crate) fn service(&self, to: &SocketAddr) -> Option<&Arc<PortRoute>> {
        self.service_port(Protocol::Tcp, *to)
    }

    /// The UDP Service port at a cluster address.
    pub(crate) fn datagram_service(&self, to: &SocketAddr) -> Option<&Arc<PortRoute>> {
        self.service_port(Protocol::Udp, *to)
    }

    /// The Service port behind a host socket. In order of precedence: a node port, a load balancer port, or
    /// an external IP equal to the node's address.
    pub(crate) fn service_at_host(
        &self,
        protocol: Protocol,
        node: IpAddr,
        at: SocketAddr,
    ) -> Option<&Arc<PortRoute>> {
        let node_ports = match protocol {
            Protocol::Udp => &self.external.datagram_node_ports,
            _ => &self.external.node_ports,
        };
        if at.ip() == node
            && let Some(route) = node_ports.get(&at.port())
        {
            return Some(route);
        }
        self.external.load_balancers.get(&(protocol, at)).or_else(|| self.service_port(protocol, at))
    }

    /// Whether each port of a Service with a cluster IP has a ready endpoint on this node.
    pub(crate) fn has_local_endpoints(&self, namespace: &str, name: &str) -> bool {
        let key: ServiceKey = (namespace.to_owned(), name.to_owned());
        self.services.get(&key).is_some_and(|service| service.has_local_endpoints)
    }

    /// Whether `address` is the cluster IP of a Service.
    pub(crate) fn is_service_ip(&self, address: &IpAddr) -> bool {
        self.by_cluster_ip.contains_key(address)
    }

    /// The host address that a fabric address is forwarded to.
    pub(crate) fn host_route(&self, to: &SocketAddr) -> Option<SocketAddr> {
        self.topology.host_routes.get(to).copied()
    }

    /// Whether a fabric address is forwarded to this host address, as for an API server.
    pub(crate) fn is_host_route_target(&self, address: SocketAddr) -> bool {
        self.topology.host_routes.values().any(|target| *target == address)
    }

    /// The node whose pod range holds the address.
    pub(crate) fn node_by_pod_ip(&self, address: &IpAddr) -> Option<&Arc<NodeRoute>> {
        let (_, (range, node)) = self.topology.nodes.range(..=*address).next_back()?;
        range.contains(address).then_some(node)
    }

    /// Whether `address` is the one that a node has in its own pod range.
    pub(crate) fn is_node_address(&self, address: IpAddr) -> bool {
        let range = self.topology.nodes.range(..=address).next_back().map(|(_, (range, _))| *range);
        range.is_some_and(|range| crate::address::IpAllocator::new(range).node_ip() == address)
    }

    /// The node whose tunnel listens at `address`, which its pods know as the node's IP. It is never a device, which
    /// could advertise any address.
    pub(crate) fn node_by_ip(&self, address: IpAddr) -> Option<&Arc<NodeRoute>> {
        let is_there =
            |node: &NodeRoute| node.tunnel_address.parse().is_ok_and(|at: SocketAddr| at.ip() == address);
        self.topology.nodes.values().map(|(_, node)| node).find(|node| !node.is_device && is_there(node))
    }

    /// The node of this name.
    pub(crate) fn node(&self, name: &str) -> Option<&Arc<NodeRoute>> {
        self.topology.nodes_by_name.get(name)
    }

    /// A cluster IP takes precedence over any claim to it.
    fn service_port(&self, protocol: Protocol, to: SocketAddr) -> Option<&Arc<PortRoute>> {
        match self.by_cluster_ip.get(&to.ip()) {
            Some(service) => service.ports.get(&(protocol, to.port())),
            None => self.external.claims.get(&(protocol, to)),
        }
    }

    fn add_service(
        &mut self,
        service: &wire::Service,
        node: LocalNode<'_>,
        previous: &Self,
    ) -> Result<(), Error> {
        let key = (service.namespace.clone(), service.name.clone());
        let before = previous.services.get(&key).map(Arc::as_ref);
        let routes = Arc::new(ServiceRoutes::build(service, node, before)?);

        self.names.add(&service.namespace, &service.name, service_names(service, &routes.cluster_ips)?);
        if service.is_name_server {
            self.names.set_dns_service(&service.namespace, &service.name);
        }
        for address in &routes.cluster_ips {
            self.by_cluster_ip.insert_mut(*address, Arc::clone(&routes));
        }
        if external::is_exposed(service) {
            self.exposed.insert_mut(key.clone(), service.clone());
        }
        self.services.insert_mut(key, routes);
        Ok(())
    }

    fn remove_service(&mut self, key: &ServiceKey) {
        let Some(removed) = self.services.get(key).cloned() else { return };
        for address in &removed.cluster_ips {
            // A newer Service may have the address already.
            if self.by_cluster_ip.get(address).is_some_and(|owner| Arc::ptr_eq(owner, &removed)) {
                self.by_cluster_ip.remove_mut(address);
            }
        }
        let (namespace, name) = key;
        self.names.remove(namespace, name);
        self.exposed.remove_mut(key);
        self.services.remove_mut(key);
    }
}

impl ServiceRoutes {
    /// The load counter, round-robin positions and session affinity are inherited from `before`.
    fn build(service: &wire::Service, node: LocalNode<'_>, before: Option<&Self>) -> Result<Self, Error> {
        let activation = (service.activation_timeout_ms > 0).then(|| Activation {
            timeout: Duration::from_millis(service.activation_timeout_ms.into()),
            load: match before.and_then(|before| before.activation.as_ref()) {
                Some(activation) => Arc::clone(&activation.load),
                None => node.loads.counter(&service.namespace, &service.name),
            },
        });
        let is_local = |endpoint: &wire::Endpoint| endpoint.ready && endpoint.node == node.name;
        let has_local_endpoints = !service.cluster_ips.is_empty()
            && service.ports.iter().all(|port| port.endpoints.iter().any(is_local));
        let mut routes = Self {
            cluster_ips: ips(&service.cluster_ips)?,
            ports: BTreeMap::new(),
            activation,
            has_local_endpoints,
        };
        if !service.external_name.is_empty() {
            return Ok(routes);
        }

        for wire_port in &service.ports {
            let protocol = match Protocol::try_from(wire_port.protocol) {
                Ok(protocol @ (Protocol::Tcp | Protocol::Udp)) => protocol,
                Ok(Protocol::Sctp) => continue,
                Ok(Protocol::Unspecified) | Err(_) => {
                    return Err(Error::InvalidRequest(format!("unknown protocol {}", wire_port.protocol)));
                }
            };
            if routes.cluster_ips.is_empty() && wire_port.node_port == 0 {
                continue;
            }
            let number = port(wire_port.port)?;
            let earlier = before.and_then(|before| before.ports.get(&(protocol, number)));
            let route = PortRoute {
                id: PortId {
                    namespace: service.namespace.clone(),
                    service: service.name.clone(),
                    port: number,
                },
                is_name_server: service.is_name_server && number == DNS_PORT,
                endpoints: Arc::new(endpoints(service, wire_port, node.name)?),
                activation: if protocol == Protocol::Tcp { routes.activation.clone() } else { None },
                source_ranges: Vec::new(),
                external_policy: TrafficPolicy::local_if(service.external_local),
                affinity: Duration::from_secs(service.affinity_timeout_s.into()),
                state: earlier.map(|route| Arc::clone(&route.state)).unwrap_or_default(),
            };
            routes.ports.insert((protocol, number), Arc::new(route));
        }
        Ok(routes)
    }
}

impl Topology {
    fn build(request: &wire::SyncRequest) -> Result<Self, Error> {
        let mut topology = Self::default();
        for node in &request.nodes {
            topology.add_node(node)?;
        }
        for route in &request.host_routes {
            let from = SocketAddr::new(ip(&route.address)?, port(route.port)?);
            let to = route.host_address.parse().map_err(|_| {
                Error::InvalidRequest(format!("invalid host address {:?}", route.host_address))
            })?;
            topology.host_routes.insert(from, to);
        }
        Ok(topology)
    }

    fn add_node(&mut self, node: &wire::Node) -> Result<(), Error> {
        let first_range = node.pod_cidrs.first().map(|text| parse_cidr(text)).transpose()?;
        let route = Arc::new(NodeRoute {
            name: node.name.clone(),
            tunnel_address: node.tunnel_address.clone(),
            uid_prefix: node.uid_prefix.clone(),
            is_device: node.is_device,
            own_address: first_range.map(|range| crate::address::IpAllocator::new(range).node_ip()),
        });
        self.nodes_by_name.insert(node.name.clone(), Arc::clone(&route));
        for text in &node.pod_cidrs {
            let range = parse_cidr(text)?;
            self.nodes.insert(range.network(), (range, Arc::clone(&route)));
        }
        Ok(())
    }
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
        assert_eq!(web.endpoints.internal, ["10.128.0.5:8080".parse().unwrap()]);
        assert!(routes.service(&"10.0.0.9:81".parse().unwrap()).is_none());
        assert!(routes.is_service_ip(&"10.0.0.9".parse().unwrap()));
        assert!(routes.external.node_ports.contains_key(&30080));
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
            routes.external.service_ports_at("192.0.2.7".parse().unwrap()).map(|(port, _)| port).collect();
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

    fn with_service(routes: &Routes, name: &str, service: Option<&wire::Service>) -> Routes {
        let request = wire::SyncServiceRequest {
            namespace: "default".into(),
            name: name.into(),
            service: service.map(|service| wire::Service { name: name.into(), ..service.clone() }),
            ..wire::SyncServiceRequest::default()
        };
        let node = LocalNode { name: "a", address: [127, 0, 0, 1].into(), loads: &Arc::default() };
        routes.with_service(&request, node).unwrap()
    }

    #[test]
    fn one_service_is_replaced_in_all_tables() {
        let first = build(&request()).unwrap();
        let at = "10.0.0.9:80".parse().unwrap();
        let mut web = request().services.remove(0);
        web.ports[0].endpoints.clear();
        let second = with_service(&first, "web", Some(&web));
        assert!(second.service(&at).unwrap().endpoints.internal.is_empty());
        assert!(second.external.node_ports[&30080].endpoints.external.is_empty());
        assert!(!second.names.has_endpoints("default", "web"));
        assert!(Arc::ptr_eq(&first.service(&at).unwrap().state, &second.service(&at).unwrap().state));
        assert_eq!(first.service(&at).unwrap().endpoints.internal.len(), 1, "snapshots are immutable");

        let third = with_service(&second, "web", None);
        assert!(third.service(&at).is_none() && third.external.node_ports.is_empty());
        assert!(matches!(third.names.resolve("default.svc.cluster.local").answer, Answer::NxDomain));
    }

    #[test]
    fn reused_cluster_ip_outlives_its_former_service() {
        let mut service = request().services.remove(0);
        service.ports[0].node_port = 0;
        let first = build(&request()).unwrap();
        let second = with_service(&first, "next", Some(&service));
        assert!(Arc::ptr_eq(&first.external, &second.external));
        let third = with_service(&second, "web", None);
        assert_eq!(third.service(&"10.0.0.9:80".parse().unwrap()).unwrap().id.service, "next");
    }

    #[test]
    fn local_traffic_policy_uses_only_local_endpoints() {
        let mut request = request();
        request.services[0].external_local = true;
        request.services[0].ports[0].endpoints[0].node = "b".into();
        let routes = build(&request).unwrap();
        let web = &routes.external.node_ports[&30080];
        assert_eq!(web.endpoints.internal.len(), 1);
        assert!(web.endpoints.external.is_empty());
    }

    #[test]
    fn routes_are_separate_per_protocol() {
        let mut request = request();
        request.services[0].ports[0].protocol = Protocol::Sctp.into();
        let routes = build(&request).unwrap();
        assert!(routes.external.node_ports.is_empty() && routes.external.datagram_node_ports.is_empty());
        assert_eq!(routes.external.unsupported_node_ports[0].node_port, 30080);
        request.services[0].ports[0].protocol = Protocol::Udp.into();
        let routes = build(&request).unwrap();
        assert!(routes.external.node_ports.is_empty() && routes.external.unsupported_node_ports.is_empty());
        assert!(routes.external.datagram_node_ports.contains_key(&30080));
        let at = "10.0.0.9:80".parse().unwrap();
        assert!(routes.service(&at).is_none());
        assert_eq!(routes.datagram_service(&at).unwrap().endpoints.internal.len(), 1);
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
