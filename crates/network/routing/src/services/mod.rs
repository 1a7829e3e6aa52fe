//! Service routing: computes a node's routing state from Services, EndpointSlices and Nodes. The result is
//! sorted, so equal clusters give equal values and irrelevant changes leave it unchanged.
//!
//! This decides which endpoints a port has, as kube-proxy and cluster DNS see it. The node's network picks
//! one per connection, by the conditions passed on here. Invalid addresses and ports are skipped without
//! affecting the rest.

pub mod activation;
pub mod directory;
pub mod limits;
pub mod load_balancer;
mod shares;

use std::borrow::Borrow;
use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use coracle_objects::autonomy::is_autonomous;
use coracle_objects::device::is_device;
use coracle_objects::object::is_deleting;
use coracle_objects::well_known::{HOST_ADDRESS, TUNNEL_ADDRESS};
use ipnet::IpNet;
use k8s_openapi::api::core::v1 as core;
use k8s_openapi::api::discovery::v1 as discovery;
use serde::{Deserialize, Serialize};

use self::load_balancer::LoadBalancer;
pub use self::shares::NamespaceShares;
use crate::custom_dns::{self, CustomNames};
use crate::services::activation::Activation;

/// On an EndpointSlice: the Service it belongs to.
pub const SERVICE_NAME: &str = "kubernetes.io/service-name";
/// Labels of Services that this proxy must not serve.
const SKIP_PROXY_LABELS: [&str; 2] = ["service.kubernetes.io/service-proxy-name", HEADLESS];
/// On an EndpointSlice, this label means that its endpoints are only for DNS.
const HEADLESS: &str = "service.kubernetes.io/headless";
/// Namespace and name of the cluster DNS Service.
const NAME_SERVER: (&str, &str) = (custom_dns::NAMESPACE, custom_dns::SERVICE);
/// Namespace and name of the API server's Service and EndpointSlice.
const API_SERVER: (&str, &str) = ("default", "kubernetes");
/// The default session affinity timeout, as in Kubernetes.
const AFFINITY_TIMEOUT_DEFAULT_S: u32 = 10_800;

/// A node's complete routing state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Routing {
    /// Sorted by namespace and name.
    pub services: Vec<Service>,
    /// Sorted by name.
    pub nodes: Vec<NodeRouting>,
    /// Sorted by address and port.
    pub host_routes: Vec<HostRoute>,
    /// The namespaces and names of the Services that have no ports here, because their namespace has too many.
    pub unrouted: Vec<(String, String)>,
    /// Additions to cluster DNS.
    pub custom_names: CustomNames,
}

/// One Service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Service {
    /// Namespace of the Service.
    pub namespace: String,
    /// Name of the Service.
    pub name: String,
    /// Empty for a headless Service and for an ExternalName.
    pub cluster_ips: Vec<IpAddr>,
    /// `spec.externalIPs`; empty for a headless Service.
    pub external_ips: Vec<IpAddr>,
    /// In the Service's order. A headless Service without ports, or with none that its pods have, gets a
    /// final port 0 that carries its endpoints for DNS.
    pub ports: Vec<Port>,
    /// `externalTrafficPolicy: Local`.
    pub external_local: bool,
    /// `internalTrafficPolicy: Local`.
    pub internal_local: bool,
    /// Seconds of `sessionAffinity: ClientIP`; 0 for none.
    pub affinity_timeout_s: u32,
    /// `publishNotReadyAddresses`.
    pub publish_not_ready: bool,
    /// Target of an ExternalName Service, else empty.
    pub external_name: String,
    /// Whether the node's network serves DNS at this Service: true for `kube-system/kube-dns`, unless users
    /// back it with their own name servers.
    pub is_name_server: bool,
    /// How long a connection waits for an endpoint, where the Service scales to zero.
    pub activation_timeout: Option<Duration>,
    /// What nodes do as the Service's load balancer.
    pub load_balancer: Option<LoadBalancer>,
}

/// One port of a Service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Port {
    /// May be empty.
    pub name: String,
    /// Transport protocol.
    pub protocol: Protocol,
    /// The port at the cluster addresses.
    pub port: u16,
    /// 0 when there is none.
    pub node_port: u16,
    /// Sorted by address and port, without duplicates.
    pub endpoints: Vec<Endpoint>,
}

/// A transport protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Protocol {
    /// TCP, the default.
    Tcp,
    /// UDP.
    Udp,
    /// SCTP.
    Sctp,
}

/// One endpoint of a port.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    /// The address.
    pub address: IpAddr,
    /// The port at the address; 0 only under a port 0.
    pub port: u16,
    /// The node that runs it; may be empty.
    pub node: String,
    /// Its DNS hostname under a headless Service; may be empty.
    pub hostname: String,
    /// Whether it accepts new connections.
    pub ready: bool,
    /// Like `ready`, but regardless of termination.
    pub serving: bool,
    /// Whether it is terminating.
    pub terminating: bool,
}

/// Length of the Node uid prefix sent to every device. Uids are random, and a node cannot choose its own.
const UID_PREFIX_CHARS: usize = 8;
/// A prefix that matches no uid.
const REVOKED: &str = "-";

/// A node that has pod addresses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRouting {
    /// Name of the Node.
    pub name: String,
    /// Ranges of its pods' addresses.
    #[serde(with = "crate::cidr::list")]
    pub pod_cidrs: Vec<IpNet>,
    /// `host:port` of its tunnel; empty when it has none.
    pub tunnel_address: String,
    /// A prefix of the Node's uid, which distinguishes its certificates from those of earlier Nodes of that
    /// name. For a Node being deleted it matches no uid, so that its certificates are revoked when servers
    /// reject them, not only once its finalizers are removed.
    pub uid_prefix: String,
    /// Whether it is a [device](coracle_objects::device).
    pub is_device: bool,
}

/// Maps a fabric address to a socket of the host network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct HostRoute {
    /// The address in the cluster.
    pub from: SocketAddr,
    /// The socket of the host network.
    pub to: SocketAddr,
}

impl Routing {
    /// Adapts the routing for an autonomous node; see [`Service::prefer_local`].
    pub fn prefer_local(&mut self, node: &str) {
        self.services.iter_mut().for_each(|service| service.prefer_local(node));
    }

    /// Removes the ports of the largest Services in each namespace that exceeds its share of a routing update.
    pub fn enforce_namespace_shares(&mut self) {
        self.unrouted.extend(shares::enforce_namespace_shares(&mut self.services));
    }

    /// The Service with this namespace and name.
    pub fn service(&self, namespace: &str, name: &str) -> Option<&Service> {
        self.services.get(self.position(namespace, name).ok()?)
    }

    /// Adds or replaces a Service, or with `None` removes it. It must not be a [system Service](is_system_service).
    pub fn set_service(&mut self, namespace: &str, name: &str, service: Option<Service>) {
        match (self.position(namespace, name), service) {
            (Ok(index), Some(service)) => self.services[index] = service,
            (Ok(index), None) => drop(self.services.remove(index)),
            (Err(index), Some(service)) => self.services.insert(index, service),
            (Err(_), None) => {}
        }
    }

    /// The cluster DNS address, if the node's network serves it.
    pub fn name_server(&self) -> Option<IpAddr> {
        self.services.iter().find(|service| service.is_name_server)?.cluster_ips.first().copied()
    }

    fn position(&self, namespace: &str, name: &str) -> Result<usize, usize> {
        self.services
            .binary_search_by(|service| (&*service.namespace, &*service.name).cmp(&(namespace, name)))
    }
}

impl Service {
    /// Whether nodes may have to listen on the host network for it.
    pub fn is_exposed(&self) -> bool {
        self.load_balancer.is_some()
            || !self.external_ips.is_empty()
            || self.ports.iter().any(|port| port.node_port != 0)
    }

    /// Adapts the Service for an autonomous node, which may be disconnected at any time. Its serving local
    /// endpoints count as ready even if the cluster marked it away, and a port with ready local endpoints
    /// drops all others. A headless Service keeps all endpoints for DNS.
    pub fn prefer_local(&mut self, node: &str) {
        for port in &mut self.ports {
            for endpoint in port.endpoints.iter_mut().filter(|one| one.node == node) {
                endpoint.ready |= endpoint.serving && !endpoint.terminating;
            }
            if !self.cluster_ips.is_empty() && port.endpoints.iter().any(|one| one.node == node && one.ready)
            {
                port.endpoints.retain(|one| one.node == node);
            }
        }
    }
}

/// Computes the routing state of a cluster.
pub fn routing<S, E, N>(services: &[S], slices: &[E], nodes: &[N]) -> Routing
where
    S: Borrow<core::Service>,
    E: Borrow<discovery::EndpointSlice>,
    N: Borrow<core::Node>,
{
    let slices: Vec<&discovery::EndpointSlice> = slices.iter().map(Borrow::borrow).collect();
    let by_service = slices_by_service(&slices);
    let mut routing = Routing {
        services: services.iter().filter_map(|one| service(one.borrow(), &by_service, None)).collect(),
        nodes: nodes.iter().filter_map(|one| node_routing(one.borrow())).collect(),
        host_routes: slices.iter().flat_map(|slice| host_routes(slice)).collect(),
        unrouted: Vec::new(),
        custom_names: services.iter().find_map(|one| custom_names(one.borrow())).unwrap_or_default(),
    };
    routing.services.sort_by(|a, b| (&a.namespace, &a.name).cmp(&(&b.namespace, &b.name)));
    routing.enforce_namespace_shares();
    routing.nodes.sort_by(|a, b| a.name.cmp(&b.name));
    routing.host_routes.sort_unstable();
    routing.host_routes.dedup();
    routing
}

/// The routing of one Service, as [`routing`] has it.
pub fn service_routing<E: Borrow<discovery::EndpointSlice>>(
    object: &core::Service,
    slices: &[E],
) -> Option<Service> {
    let slices: Vec<&discovery::EndpointSlice> = slices.iter().map(Borrow::borrow).collect();
    service(object, &slices_by_service(&slices), None)
}

/// Like [`service_routing`], but without the other ports and their endpoints.
pub fn port_routing<E: Borrow<discovery::EndpointSlice>>(
    object: &core::Service,
    slices: &[E],
    port: u16,
) -> Option<Service> {
    let slices: Vec<&discovery::EndpointSlice> = slices.iter().map(Borrow::borrow).collect();
    service(object, &slices_by_service(&slices), Some(port))
}

/// Whether a Service or EndpointSlice of this name affects more of [`Routing`] than one of its `services`.
pub fn is_system_service(namespace: &str, name: &str) -> bool {
    [NAME_SERVER, API_SERVER].contains(&(namespace, name))
}

/// Namespace and name of the Service that a slice belongs to.
pub fn service_of_slice(slice: &discovery::EndpointSlice) -> Option<(&str, &str)> {
    let name = slice.metadata.labels.as_ref()?.get(SERVICE_NAME)?;
    Some((slice.metadata.namespace.as_deref().unwrap_or_default(), name))
}

/// A slice's key (`namespace/name` of its Service) in the index called [`SERVICE_NAME`].
pub fn slice_index_keys(slice: &discovery::EndpointSlice) -> Vec<String> {
    service_of_slice(slice).map(|(namespace, name)| format!("{namespace}/{name}")).into_iter().collect()
}

/// Whether a change of a Node can change the routing: most do not, since every heartbeat
/// changes its status.
pub fn affects_routing(old: &core::Node, new: &core::Node) -> bool {
    node_routing(old) != node_routing(new) || is_autonomous(old) != is_autonomous(new)
}

fn custom_names(service: &core::Service) -> Option<CustomNames> {
    let key = (service.metadata.namespace.as_deref()?, service.metadata.name.as_deref()?);
    (key == NAME_SERVER).then(|| CustomNames::of(service))
}

type Slices<'a> = HashMap<(&'a str, &'a str), Vec<&'a discovery::EndpointSlice>>;

fn slices_by_service<'a>(slices: &[&'a discovery::EndpointSlice]) -> Slices<'a> {
    let mut all = Slices::new();
    for &slice in slices {
        if let Some(service) = service_of_slice(slice) {
            all.entry(service).or_default().push(slice);
        }
    }
    all
}

fn service(object: &core::Service, slices: &Slices<'_>, only_port: Option<u16>) -> Option<Service> {
    let spec = object.spec.as_ref()?;
    let name = object.metadata.name.as_deref()?;
    let namespace = object.metadata.namespace.as_deref()?;
    let mut service = Service {
        namespace: namespace.to_owned(),
        name: name.to_owned(),
        external_local: is(&spec.external_traffic_policy, "Local"),
        internal_local: is(&spec.internal_traffic_policy, "Local"),
        affinity_timeout_s: affinity_timeout_s(spec),
        publish_not_ready: spec.publish_not_ready_addresses.unwrap_or(false),
        ..Service::default()
    };
    if is(&spec.type_, "ExternalName") {
        service.external_name = spec.external_name.clone()?;
        return Some(service);
    }
    service.cluster_ips = cluster_ips(spec);
    let labels = object.metadata.labels.as_ref();
    let is_skipped = labels.is_some_and(|all| SKIP_PROXY_LABELS.iter().any(|label| all.contains_key(*label)));
    if is_skipped && !service.cluster_ips.is_empty() {
        // DNS still resolves to the cluster IP; the other proxy serves it and the node ports.
        return Some(service);
    }
    if !service.cluster_ips.is_empty() {
        let claimed = spec.external_ips.iter().flatten().take(limits::EXTERNAL_IPS_MAX);
        service.external_ips = claimed.filter_map(|text| text.parse().ok()).collect();
        service.activation_timeout = Activation::of(object).map(|activation| activation.timeout);
        service.load_balancer = LoadBalancer::of(object);
    }
    let is_used = |slice: &&discovery::EndpointSlice| {
        service.cluster_ips.is_empty()
            || slice.metadata.labels.as_ref().is_none_or(|all| !all.contains_key(HEADLESS))
    };
    let slices: Vec<_> =
        slices.get(&(namespace, name)).into_iter().flatten().copied().filter(is_used).collect();
    let slices = slices.as_slice();
    let ports = spec.ports.as_deref().unwrap_or_default();
    let endpoints_max = limits::endpoints_per_port(spec);
    let routed = ports
        .iter()
        .take(limits::PORTS_MAX)
        .filter(|port| only_port.is_none_or(|only| port.port == i32::from(only)));
    service.ports = routed.filter_map(|port| service_port(port, slices, endpoints_max)).collect();
    // Pods that have none of the ports still get DNS records.
    if service.cluster_ips.is_empty() && service.ports.iter().all(|port| port.endpoints.is_empty()) {
        let endpoints = endpoints(slices, endpoints_max, |_| Some(0));
        if ports.is_empty() || !endpoints.is_empty() {
            let name = String::new();
            let protocol = Protocol::Tcp;
            service.ports.push(Port { name, protocol, port: 0, node_port: 0, endpoints });
        }
    }
    let is_unserved = spec.selector.as_ref().is_none_or(BTreeMap::is_empty) && slices.is_empty();
    service.is_name_server = (namespace, name) == NAME_SERVER && is_unserved;
    Some(service)
}

fn cluster_ips(spec: &core::ServiceSpec) -> Vec<IpAddr> {
    let listed = spec.cluster_ips.as_deref().unwrap_or_default();
    let texts = if listed.is_empty() { spec.cluster_ip.as_slice() } else { listed };
    texts.iter().filter_map(|text| text.parse().ok()).collect()
}

fn affinity_timeout_s(spec: &core::ServiceSpec) -> u32 {
    if !is(&spec.session_affinity, "ClientIP") {
        return 0;
    }
    spec.session_affinity_config
        .as_ref()
        .and_then(|config| config.client_ip.as_ref())
        .and_then(|client| client.timeout_seconds)
        .and_then(|seconds| u32::try_from(seconds).ok())
        .filter(|seconds| *seconds > 0)
        .unwrap_or(AFFINITY_TIMEOUT_DEFAULT_S)
}

fn service_port(
    port: &core::ServicePort,
    slices: &[&discovery::EndpointSlice],
    endpoints_max: usize,
) -> Option<Port> {
    let protocol = protocol(port.protocol.as_deref())?;
    let name = port.name.as_deref().unwrap_or_default();
    let target = |slice: &discovery::EndpointSlice| {
        slice
            .ports
            .iter()
            .flatten()
            .take(limits::PORTS_MAX)
            .find(|candidate| {
                candidate.name.as_deref().unwrap_or_default() == name
                    && self::protocol(candidate.protocol.as_deref()) == Some(protocol)
            })
            .and_then(|found| port_number(found.port?))
    };
    Some(Port {
        name: name.to_owned(),
        protocol,
        port: port_number(port.port)?,
        node_port: port.node_port.and_then(port_number).unwrap_or(0),
        endpoints: endpoints(slices, endpoints_max, target),
    })
}

/// The endpoints of all slices that have the port. The same address and port may be in two
/// slices for a while, when one is being moved; the ready one counts.
fn endpoints(
    slices: &[&discovery::EndpointSlice],
    endpoints_max: usize,
    target: impl Fn(&discovery::EndpointSlice) -> Option<u16>,
) -> Vec<Endpoint> {
    let mut all: BTreeMap<(IpAddr, u16), Endpoint> = BTreeMap::new();
    for slice in slices {
        let Some(port) = target(slice) else { continue };
        for object in slice.endpoints.iter().flatten().take(endpoints_max.saturating_sub(all.len())) {
            // Further addresses of an endpoint are the same endpoint; the first is its main one.
            let address = object.addresses.first().and_then(|text| text.parse().ok());
            let Some(address) = address else { continue };
            let endpoint = endpoint(object, address, port);
            let known = all.get(&(address, port));
            if known.is_none_or(|known| endpoint.ready && !known.ready) {
                all.insert((address, port), endpoint);
            }
        }
    }
    all.into_values().collect()
}

/// Converts an endpoint. Unset conditions default to ready, serving if ready, and not terminating.
fn endpoint(object: &discovery::Endpoint, address: IpAddr, port: u16) -> Endpoint {
    let conditions = object.conditions.as_ref();
    let condition = |pick: fn(&discovery::EndpointConditions) -> Option<bool>| conditions.and_then(pick);
    let ready = condition(|all| all.ready).unwrap_or(true);
    Endpoint {
        address,
        port,
        node: object.node_name.clone().unwrap_or_default(),
        hostname: object.hostname.clone().unwrap_or_default(),
        ready,
        serving: condition(|all| all.serving).unwrap_or(ready),
        terminating: condition(|all| all.terminating).unwrap_or(false),
    }
}

/// Extracts a Node's routing data; `None` while it has no pod CIDR.
pub fn node_routing(object: &core::Node) -> Option<NodeRouting> {
    let spec = object.spec.as_ref()?;
    let listed = spec.pod_cidrs.as_deref().unwrap_or_default();
    let texts = if listed.is_empty() { spec.pod_cidr.as_slice() } else { listed };
    let pod_cidrs: Vec<IpNet> = texts.iter().filter_map(|text| text.parse().ok()).collect();
    if pod_cidrs.is_empty() {
        return None;
    }
    let annotations = object.metadata.annotations.as_ref();
    let uid = object.metadata.uid.as_deref().unwrap_or_default();
    let uid = if is_deleting(&object.metadata) { REVOKED } else { uid };
    Some(NodeRouting {
        name: object.metadata.name.clone()?,
        pod_cidrs,
        tunnel_address: annotations.and_then(|all| all.get(TUNNEL_ADDRESS)).cloned().unwrap_or_default(),
        uid_prefix: uid.chars().take(UID_PREFIX_CHARS).collect(),
        is_device: is_device(object),
    })
}

/// Only the slice that the API server keeps for itself may lead out of the cluster: anyone
/// who may write some EndpointSlice could otherwise reach the host's loopback.
fn host_routes(slice: &discovery::EndpointSlice) -> Vec<HostRoute> {
    let meta = &slice.metadata;
    if meta.namespace.as_deref().zip(meta.name.as_deref()) != Some(API_SERVER) {
        return Vec::new();
    }
    let hosts = meta.annotations.as_ref().and_then(|all| all.get(HOST_ADDRESS));
    let hosts = hosts.map(String::as_str).unwrap_or_default();
    // The n-th address of the endpoints leads to the n-th host.
    let addresses = slice.endpoints.iter().flatten().flat_map(|endpoint| &endpoint.addresses);
    let servers: Vec<(IpAddr, SocketAddr)> = addresses
        .zip(hosts.split(','))
        .filter_map(|(address, host)| Some((address.parse().ok()?, host.parse().ok()?)))
        .collect();
    let ports = slice.ports.iter().flatten().filter_map(|port| port_number(port.port?));
    ports
        .flat_map(|port| servers.iter().map(move |(ip, to)| HostRoute { from: (*ip, port).into(), to: *to }))
        .collect()
}

pub(crate) fn protocol(text: Option<&str>) -> Option<Protocol> {
    match text.unwrap_or("TCP") {
        "TCP" => Some(Protocol::Tcp),
        "UDP" => Some(Protocol::Udp),
        "SCTP" => Some(Protocol::Sctp),
        _ => None,
    }
}

pub(crate) fn port_number(port: i32) -> Option<u16> {
    u16::try_from(port).ok().filter(|port| *port != 0)
}

fn is(field: &Option<String>, value: &str) -> bool {
    field.as_deref() == Some(value)
}

#[cfg(test)]
mod tests {
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

    use super::*;

    fn meta(namespace: &str, name: &str) -> ObjectMeta {
        ObjectMeta {
            namespace: Some(namespace.into()).filter(|text: &String| !text.is_empty()),
            name: Some(name.into()),
            ..ObjectMeta::default()
        }
    }

    fn web() -> core::Service {
        core::Service {
            metadata: meta("default", "web"),
            spec: Some(core::ServiceSpec {
                type_: Some("NodePort".into()),
                cluster_ip: Some("10.0.0.9".into()),
                cluster_ips: Some(vec!["10.0.0.9".into()]),
                ports: Some(vec![core::ServicePort {
                    name: Some("http".into()),
                    port: 80,
                    node_port: Some(30080),
                    ..core::ServicePort::default()
                }]),
                ..core::ServiceSpec::default()
            }),
            status: None,
        }
    }

    fn edit(mut service: core::Service, change: impl FnOnce(&mut core::ServiceSpec)) -> core::Service {
        change(service.spec.as_mut().unwrap());
        service
    }

    fn at(address: &str) -> discovery::Endpoint {
        discovery::Endpoint {
            addresses: vec![address.into()],
            node_name: Some("node-a".into()),
            ..discovery::Endpoint::default()
        }
    }

    fn conditions(ready: bool, serving: Option<bool>, terminating: bool) -> discovery::EndpointConditions {
        discovery::EndpointConditions { ready: Some(ready), serving, terminating: Some(terminating) }
    }

    fn slice(
        name: &str,
        port: Option<(&str, i32)>,
        all: Vec<discovery::Endpoint>,
    ) -> discovery::EndpointSlice {
        let mut metadata = meta("default", name);
        metadata.labels = Some([(SERVICE_NAME.to_owned(), "web".to_owned())].into());
        discovery::EndpointSlice {
            address_type: "IPv4".into(),
            endpoints: Some(all),
            metadata,
            ports: port.map(|(name, port)| {
                vec![discovery::EndpointPort {
                    name: Some(name.into()),
                    port: Some(port),
                    ..discovery::EndpointPort::default()
                }]
            }),
        }
    }

    fn of(services: &[core::Service], slices: &[discovery::EndpointSlice]) -> Routing {
        routing::<_, _, core::Node>(services, slices, &[])
    }

    #[test]
    fn endpoints_come_from_the_slices_of_the_service_and_port() {
        let slices = [
            slice("web-1", Some(("http", 8080)), vec![at("10.128.0.3"), at("10.128.0.2"), at("no")]),
            slice("web-2", Some(("other", 9)), vec![at("10.128.0.9")]),
        ];
        let routing = of(&[web()], &slices);
        let port = &routing.services[0].ports[0];
        assert_eq!((port.port, port.node_port), (80, 30080));
        let found: Vec<String> =
            port.endpoints.iter().map(|one| format!("{}:{}", one.address, one.port)).collect();
        assert_eq!(found, ["10.128.0.2:8080", "10.128.0.3:8080"]);
        assert!(port.endpoints.iter().all(|one| one.ready && one.serving && !one.terminating));
    }

    #[test]
    fn propagates_conditions_and_prefers_ready_duplicate() {
        let mut leaving = at("10.128.0.2");
        leaving.conditions = Some(conditions(false, Some(true), true));
        let mut starting = at("10.128.0.3");
        starting.conditions = Some(conditions(false, None, false));
        let slices = [
            slice("web-1", Some(("http", 8080)), vec![leaving, starting]),
            slice("web-2", Some(("http", 8080)), vec![at("10.128.0.3")]),
        ];
        let routing = of(&[web()], &slices);
        let flags: Vec<_> = routing.services[0].ports[0]
            .endpoints
            .iter()
            .map(|one| (one.ready, one.serving, one.terminating))
            .collect();
        assert_eq!(flags, [(false, true, true), (true, true, false)]);
    }

    #[test]
    fn nodes_serve_dns_unless_overridden() {
        let mut dns = web();
        dns.metadata = meta("kube-system", "kube-dns");
        let routing = of(&[web(), dns.clone()], &[]);
        assert!(!routing.services[0].is_name_server && routing.services[1].is_name_server);
        assert_eq!(routing.name_server(), Some("10.0.0.9".parse().unwrap()));

        let selecting =
            edit(dns.clone(), |spec| spec.selector = Some([("k8s-app".into(), "dns".into())].into()));
        assert_eq!(of(&[selecting], &[]).name_server(), None);
        let mut slice = slice("dns-1", Some(("http", 53)), vec![at("10.128.0.2")]);
        slice.metadata.namespace = Some("kube-system".into());
        slice.metadata.labels = Some([(SERVICE_NAME.to_owned(), "kube-dns".to_owned())].into());
        assert_eq!(of(&[dns], &[slice]).name_server(), None);
    }

    #[test]
    fn policies_and_affinity() {
        let plain = &of(&[web()], &[]).services[0];
        assert!(!plain.external_local && !plain.internal_local && plain.affinity_timeout_s == 0);
        let service = edit(web(), |spec| {
            spec.external_traffic_policy = Some("Local".into());
            spec.internal_traffic_policy = Some("Local".into());
            spec.session_affinity = Some("ClientIP".into());
        });
        let special = &of(&[service], &[]).services[0];
        assert!(special.external_local && special.internal_local);
        assert_eq!(special.affinity_timeout_s, 10_800);
    }

    #[test]
    fn service_of_another_proxy_gets_only_dns() {
        for label in SKIP_PROXY_LABELS {
            let mut service = web();
            service.metadata.labels = Some([(label.to_owned(), "other".to_owned())].into());
            let slices = [slice("web-1", Some(("http", 8080)), vec![at("10.128.0.2")])];
            let found = &of(&[service], &slices).services[0];
            assert!(found.ports.is_empty() && found.cluster_ips.len() == 1, "{label}");
        }
    }

    #[test]
    fn headless_slice_gets_no_traffic() {
        let mut slices = [slice("web-1", Some(("http", 8080)), vec![at("10.128.0.2")])];
        let count = |slices: &[_]| of(&[web()], slices).services[0].ports[0].endpoints.len();
        assert_eq!(count(&slices), 1);
        slices[0].metadata.labels.get_or_insert_default().insert(HEADLESS.to_owned(), String::new());
        assert_eq!(count(&slices), 0);
    }

    #[test]
    fn external_addresses_require_cluster_ip() {
        let claim =
            |spec: &mut core::ServiceSpec| spec.external_ips = Some(vec!["192.0.2.7".into(), "x".into()]);
        let claiming = edit(web(), claim);
        let headless = edit(claiming.clone(), |spec| {
            spec.cluster_ip = Some("None".into());
            spec.cluster_ips = None;
        });
        assert_eq!(of(&[claiming], &[]).services[0].external_ips, ["192.0.2.7".parse::<IpAddr>().unwrap()]);
        assert!(of(&[headless], &[]).services[0].external_ips.is_empty());
    }

    #[test]
    fn headless_and_external_names() {
        let headless = edit(web(), |spec| {
            spec.cluster_ip = Some("None".into());
            spec.cluster_ips = Some(vec!["None".into()]);
        });
        let portless = edit(headless.clone(), |spec| spec.ports = None);
        let mut member = at("10.128.0.2");
        member.hostname = Some("web-0".into());
        let slices = [slice("web-1", None, vec![member])];
        for one in [headless, portless] {
            let routing = of(&[one], &slices);
            let service = &routing.services[0];
            assert!(service.cluster_ips.is_empty());
            let last = service.ports.last().unwrap();
            assert_eq!((last.port, &*last.endpoints[0].hostname), (0, "web-0"));
        }

        let outside = edit(web(), |spec| {
            spec.type_ = Some("ExternalName".into());
            spec.external_name = Some("example.org".into());
        });
        let routing = of(&[outside], &[]);
        assert_eq!(routing.services[0].external_name, "example.org");
        assert!(routing.services[0].cluster_ips.is_empty() && routing.services[0].ports.is_empty());
    }

    fn a_node(name: &str, cidr: Option<&str>) -> core::Node {
        core::Node {
            metadata: meta("", name),
            spec: Some(core::NodeSpec { pod_cidr: cidr.map(Into::into), ..core::NodeSpec::default() }),
            status: None,
        }
    }

    #[test]
    fn terminating_node_retains_route_and_loses_key() {
        let uid = "0f3c9a1e-5b7d-4c2a-9e61-8d4f7a2b3c5d";
        let mut living = a_node("a", Some("10.128.0.0/18"));
        living.metadata.uid = Some(uid.to_owned());
        let mut held = living.clone();
        held.metadata.deletion_timestamp = serde_json::from_str(r#""2026-01-01T00:00:00Z""#).unwrap();
        let fits = |object| uid.starts_with(&node_routing(object).unwrap().uid_prefix);
        assert!(fits(&living) && !fits(&held) && affects_routing(&living, &held));
    }

    #[test]
    fn nodes_need_a_pod_range() {
        let mut far = a_node("b", Some("10.128.64.0/18"));
        far.metadata.annotations = Some([(TUNNEL_ADDRESS.to_owned(), "127.0.0.2:9".to_owned())].into());
        let nodes = [far.clone(), a_node("a", Some("10.128.0.0/18")), a_node("new", None)];
        let routing = routing::<core::Service, discovery::EndpointSlice, _>(&[], &[], &nodes);
        let names: Vec<_> = routing.nodes.iter().map(|node| node.name.as_str()).collect();
        assert_eq!(names, ["a", "b"]);
        assert_eq!(routing.nodes[1].tunnel_address, "127.0.0.2:9");

        let mut beat = far.clone();
        beat.status = Some(core::NodeStatus::default());
        assert!(!affects_routing(&far, &beat));
        let mut successor = far.clone();
        successor.metadata.uid = Some("0f3c9a1e-7b52-4d6e-9a44-1c2d3e4f5a6b".to_owned());
        assert!(affects_routing(&far, &successor));
        assert_eq!(node_routing(&successor).unwrap().uid_prefix, "0f3c9a1e");
        beat.metadata.annotations = None;
        assert!(affects_routing(&far, &beat));
    }

    #[test]
    fn only_api_server_slice_routes_to_host() {
        let annotated = |namespace: &str, name: &str| {
            let mut slice = slice(name, Some(("https", 6443)), vec![at("10.127.255.1")]);
            slice.metadata.namespace = Some(namespace.into());
            slice.metadata.annotations =
                Some([(HOST_ADDRESS.to_owned(), "127.0.0.1:7000".to_owned())].into());
            slice
        };
        let routing = of(&[], &[annotated("default", "kubernetes")]);
        assert_eq!(
            routing.host_routes,
            [HostRoute { from: "10.127.255.1:6443".parse().unwrap(), to: "127.0.0.1:7000".parse().unwrap() }]
        );
        let mut two = annotated("default", "kubernetes");
        two.endpoints = Some(vec![at("10.127.255.1"), at("10.127.255.2")]);
        let host = "127.0.0.1:7000,127.0.0.1:7001".to_owned();
        two.metadata.annotations = Some([(HOST_ADDRESS.to_owned(), host)].into());
        assert_eq!(of(&[], &[two]).host_routes.iter().map(|r| r.to.port()).collect::<Vec<_>>(), [7000, 7001]);
        let others = [annotated("default", "mine"), annotated("other", "kubernetes")];
        assert!(of(&[], &others).host_routes.is_empty());
    }

    #[test]
    fn autonomous_node_uses_local_endpoints() {
        // Node, ready, serving.
        type Row = (&'static str, bool, bool);
        let ready_at = |is_headless: bool, rows: &[Row]| {
            let endpoint = |&(node, ready, serving): &Row| Endpoint {
                address: [10, 128, 0, 1].into(),
                port: 80,
                node: node.into(),
                hostname: String::new(),
                ready,
                serving,
                terminating: false,
            };
            let endpoints = rows.iter().map(endpoint).collect();
            let port =
                Port { name: String::new(), protocol: Protocol::Tcp, port: 80, node_port: 0, endpoints };
            let cluster_ips = if is_headless { Vec::new() } else { vec![[10, 0, 0, 9].into()] };
            let mut service = Service { cluster_ips, ports: vec![port], ..Service::default() };
            service.prefer_local("a");
            service.ports[0]
                .endpoints
                .iter()
                .filter(|one| one.ready)
                .map(|one| one.node.as_str())
                .collect::<String>()
        };
        assert_eq!(ready_at(false, &[("a", true, true), ("b", true, true)]), "a");
        assert_eq!(ready_at(false, &[("a", false, true), ("b", true, true)]), "a", "the node was offline");
        assert_eq!(ready_at(false, &[("a", false, false), ("b", true, true), ("c", false, true)]), "b");
        assert_eq!(ready_at(true, &[("a", false, true), ("b", true, true)]), "ab");
    }

    #[test]
    fn bounds_ports_times_endpoints() {
        let ports: Vec<_> =
            (1..=2000).map(|n| serde_json::json!({"name": format!("p{n}"), "port": n})).collect();
        let endpoints: Vec<_> =
            (0..200).map(|n| serde_json::json!({"addresses": [format!("10.128.0.{n}")]})).collect();
        let metadata = serde_json::json!({"namespace": "n", "name": "s", "labels": {SERVICE_NAME: "s"}});
        let object =
            serde_json::json!({"metadata": metadata, "spec": {"clusterIP": "10.96.0.9", "ports": ports}});
        let slice = serde_json::json!({"metadata": metadata, "ports": ports, "endpoints": endpoints});
        let object: core::Service = serde_json::from_value(object).unwrap();
        let slice: discovery::EndpointSlice = serde_json::from_value(slice).unwrap();
        let routed = service_routing(&object, &[slice]).unwrap();
        assert_eq!((routed.ports.len(), routed.ports[0].endpoints.len()), (1000, 50));
        let message = limits::exceeded(object.spec.as_ref().unwrap(), 0).unwrap();
        assert_eq!(message, "only 1000 of the Service's 2000 ports are used");
    }
}
