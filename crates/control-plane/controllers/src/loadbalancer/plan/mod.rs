//! Assigns addresses to Services of type LoadBalancer: either those of the Ready nodes, with each port held
//! by one Service, or one per Service from a configured range. Nodes interpret the status in
//! [`coracle_routing::services::load_balancer`].
//!
//! All such Services are planned together, and their statuses are the only state. A Service keeps its ports
//! and address; free ones go to the oldest Service that requests them. There is no finalizer, since nothing
//! outside the cluster needs cleaning up.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use coracle_objects::action::{Plan, Severity, Write};
use coracle_objects::device::trusted_addresses;
use coracle_objects::object;
use coracle_objects::well_known::ACTIVATION;
use coracle_routing::services::load_balancer::{NODE_ADDRESS, VIRTUAL_ADDRESS, ingress, is_ours};
use ipnet::Ipv4Net;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{LoadBalancerIngress, LoadBalancerStatus, Node, PortStatus, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};

/// Label that excludes a Node from load balancing.
const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";
/// The condition of a Service whose address or ports could not all be assigned.
const CONDITION: &str = "LoadBalancerError";
/// Errors of a port in the status.
const PORT_IN_USE: &str = "coracle.dev/PortInUse";
const UNSUPPORTED_PROTOCOL: &str = "coracle.dev/UnsupportedProtocol";

/// What the decision depends on.
#[derive(Debug, Clone, Default)]
pub struct Snapshot {
    /// Every Service that [`is_relevant`], with its slices.
    pub services: Vec<(Arc<Service>, Vec<Arc<EndpointSlice>>)>,
    /// Every Node.
    pub nodes: Vec<Arc<Node>>,
    /// The address pool; `None` uses the nodes' addresses.
    pub range: Option<Ipv4Net>,
}

/// Whether a Service is ours, or was and still has our condition.
#[must_use]
pub fn is_relevant(service: &Service) -> bool {
    is_ours(service) || condition(service).is_some()
}

/// The address at which a node is a load balancer; `None` for one that is not Ready, is excluded, or has no
/// [trusted address](trusted_addresses).
#[must_use]
pub fn node_address(node: &Node) -> Option<IpAddr> {
    if object::label(&node.metadata, EXCLUDED).is_some() || object::is_deleting(&node.metadata) {
        return None;
    }
    let status = node.status.as_ref()?;
    status
        .conditions
        .iter()
        .flatten()
        .find(|condition| condition.type_ == "Ready" && condition.status == "True")?;
    trusted_addresses(node, "InternalIP").first().copied()
}

/// Brings the statuses of all load balancers up to date.
#[must_use]
pub fn plan(snapshot: &Snapshot, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let (mut ours, former): (Vec<_>, Vec<_>) =
        snapshot.services.iter().partition(|(service, _)| is_ours(service));
    for (service, _) in former {
        let is_others = service.spec.as_ref().is_some_and(|spec| spec.load_balancer_class.is_some());
        let ingress = if is_others { ingress(service).to_vec() } else { Vec::new() };
        publish(&mut plan, service, Assignment { ingress, problem: None }, now);
    }
    ours.sort_by_key(|(service, _)| (service.metadata.creation_timestamp.clone(), full_name(service)));
    let mut allocator = Allocator::new(snapshot, ours.iter().map(|(service, _)| &**service));
    for (service, slices) in ours {
        let assignment = match snapshot.range {
            _ if snapshot.nodes.is_empty() => without_nodes(service),
            Some(range) => allocator.in_range(service, range),
            None => allocator.on_nodes(service, slices),
        };
        publish(&mut plan, service, assignment, now);
    }
    plan
}

/// The ingress entries assigned to a Service.
struct Assignment {
    ingress: Vec<LoadBalancerIngress>,
    /// The condition's reason and message, if something could not be assigned.
    problem: Option<(&'static str, String)>,
}

impl Assignment {
    fn no_address(message: String) -> Self {
        Self { ingress: Vec::new(), problem: Some(("AddressUnavailable", message)) }
    }
}

/// The holder (`namespace/name`) of each node port and pool address.
struct Allocator<'a> {
    /// The addresses of the eligible nodes, by name.
    nodes: BTreeMap<&'a str, IpAddr>,
    ports: HashMap<(String, i32), String>,
    addresses: HashMap<Ipv4Addr, String>,
}

impl<'a> Allocator<'a> {
    /// Reserves the ports and addresses that `services` hold and still request.
    fn new(snapshot: &'a Snapshot, services: impl Iterator<Item = &'a Service>) -> Self {
        let nodes = snapshot.nodes.iter();
        let nodes =
            nodes.filter_map(|node| Some((object::name(&node.metadata), node_address(node)?))).collect();
        let mut allocator = Self { nodes, ports: HashMap::new(), addresses: HashMap::new() };
        for service in services {
            let Some(entry) = ingress(service).first() else { continue };
            let served = entry.ports.as_deref().unwrap_or_default();
            for port in ports(service).into_iter().filter(|port| served.contains(port)) {
                allocator.ports.entry((port.protocol, port.port)).or_insert_with(|| full_name(service));
            }
            if let Some(address) = kept_address(service) {
                allocator.addresses.entry(address).or_insert_with(|| full_name(service));
            }
        }
        allocator
    }

    fn on_nodes(&mut self, service: &Service, slices: &[Arc<EndpointSlice>]) -> Assignment {
        let requested = requested_address(service);
        let is_requested = |address: &IpAddr| requested.is_none_or(|text| text.parse() == Ok(*address));
        if let Some(requested) = requested.filter(|_| !self.nodes.values().any(is_requested)) {
            return Assignment::no_address(format!(
                "loadBalancerIP {requested} is not the address of a Ready node"
            ));
        }
        let name = full_name(service);
        let mut ports = ports(service);
        let mut conflicts = Vec::new();
        for port in ports.iter_mut().filter(|port| port.error.is_none()) {
            let holder = self.ports.entry((port.protocol.clone(), port.port)).or_insert_with(|| name.clone());
            if *holder != name {
                conflicts.push(format!("port {}/{} is in use by Service {holder}", port.port, port.protocol));
                port.error = Some(PORT_IN_USE.to_owned());
            }
        }
        let nodes = self
            .nodes
            .iter()
            .filter(|(node, address)| is_requested(address) && serves(service, slices, node));
        let addresses: BTreeSet<IpAddr> = nodes.map(|(_, address)| *address).collect();
        assign(addresses, NODE_ADDRESS, &ports, conflicts)
    }

    fn in_range(&mut self, service: &Service, range: Ipv4Net) -> Assignment {
        let name = full_name(service);
        let is_own =
            |address: &Ipv4Addr| range.contains(address) && self.addresses.get(address) == Some(&name);
        let address = match (kept_address(service).filter(is_own), requested_address(service)) {
            (Some(kept), _) => Ok(kept),
            (None, Some(text)) => {
                let address = text.parse().ok().filter(|address: &Ipv4Addr| range.contains(address));
                address.ok_or_else(|| format!("loadBalancerIP {text} is not in the range {range}"))
            }
            (None, None) => {
                let free = range.hosts().find(|address| !self.addresses.contains_key(address));
                free.ok_or_else(|| format!("no free address in range {range}"))
            }
        };
        let address = match address {
            Ok(address) => address,
            Err(message) => return Assignment::no_address(message),
        };
        let holder = self.addresses.entry(address).or_insert_with(|| name.clone());
        if *holder != name {
            return Assignment::no_address(format!("loadBalancerIP {address} is in use by Service {holder}"));
        }
        assign([address.into()].into(), VIRTUAL_ADDRESS, &ports(service), Vec::new())
    }
}

/// Without nodes, assigns nothing and only removes the addresses of former nodes.
fn without_nodes(service: &Service) -> Assignment {
    let mut ingress = ingress(service).to_vec();
    ingress.retain(|entry| entry.ip_mode.as_deref() != Some(NODE_ADDRESS) || entry.ports.is_none());
    Assignment { ingress, problem: None }
}

/// Builds the ingress entries. A Service with no usable port stays pending.
fn assign(
    addresses: BTreeSet<IpAddr>,
    mode: &str,
    ports: &[PortStatus],
    mut problems: Vec<String>,
) -> Assignment {
    let unsupported = ports.iter().filter(|port| port.error.as_deref() == Some(UNSUPPORTED_PROTOCOL));
    problems.extend(
        unsupported.map(|port| format!("port {}/{} is neither TCP nor UDP", port.port, port.protocol)),
    );
    let is_served = ports.iter().any(|port| port.error.is_none());
    let entry = |address: IpAddr| LoadBalancerIngress {
        ip: Some(address.to_string()),
        ip_mode: Some(mode.to_owned()),
        ports: Some(ports.to_vec()),
        hostname: None,
    };
    Assignment {
        ingress: addresses.into_iter().filter(|_| is_served).map(entry).collect(),
        problem: (!problems.is_empty()).then(|| ("PortUnavailable", problems.join("; "))),
    }
}

/// Whether a node serves a Service. `externalTrafficPolicy: Local` requires a ready endpoint on the node,
/// unless the Service scales to zero.
fn serves(service: &Service, slices: &[Arc<EndpointSlice>], node: &str) -> bool {
    let policy = service.spec.as_ref().and_then(|spec| spec.external_traffic_policy.as_deref());
    if policy != Some("Local") || object::annotation(&service.metadata, ACTIVATION).is_some() {
        return true;
    }
    slices.iter().flat_map(|slice| slice.endpoints.iter().flatten()).any(|endpoint| {
        let is_ready = endpoint.conditions.as_ref().and_then(|conditions| conditions.ready).unwrap_or(true);
        is_ready && endpoint.node_name.as_deref() == Some(node)
    })
}

/// Writes an assignment to the status if it changed, and records events for the changes.
fn publish(plan: &mut Plan, service: &Service, assignment: Assignment, now: Timestamp) {
    let has_moved = assignment.ingress != ingress(service);
    let reported = condition(service).map(|condition| condition.message.as_str());
    let has_new_problem = assignment.problem.as_ref().map(|(_, message)| message.as_str()) != reported;
    if !has_moved && !has_new_problem {
        return;
    }
    let addresses: Vec<&str> = assignment.ingress.iter().filter_map(|entry| entry.ip.as_deref()).collect();
    let addresses = addresses.join(", ");
    let mut updated = service.clone();
    let status = updated.status.get_or_insert_default();
    status.load_balancer =
        Some(LoadBalancerStatus { ingress: Some(assignment.ingress).filter(|ingress| !ingress.is_empty()) });
    if has_new_problem {
        let conditions = status.conditions.get_or_insert_default();
        conditions.retain(|condition| condition.type_ != CONDITION);
        conditions.extend(assignment.problem.iter().map(|(reason, message)| Condition {
            type_: CONDITION.to_owned(),
            status: "True".to_owned(),
            reason: (*reason).to_owned(),
            message: message.clone(),
            last_transition_time: Time(now),
            observed_generation: None,
        }));
    }
    plan.write(Write::update_status(&updated));
    if has_moved && !addresses.is_empty() {
        let message = format!("Assigned load balancer addresses: {addresses}");
        plan.event(object::reference(service), Severity::Normal, "EnsuredLoadBalancer", message);
    }
    if let Some((_, message)) = assignment.problem.filter(|_| has_new_problem) {
        plan.event(object::reference(service), Severity::Warning, "SyncLoadBalancerFailed", message);
    }
}

/// A Service's port statuses, before conflicts are checked.
fn ports(service: &Service) -> Vec<PortStatus> {
    let ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
    let ports = ports.map(|port| {
        let protocol = port.protocol.clone().unwrap_or_else(|| "TCP".to_owned());
        let error = (protocol != "TCP" && protocol != "UDP").then(|| UNSUPPORTED_PROTOCOL.to_owned());
        PortStatus { port: port.port, protocol, error }
    });
    ports.collect()
}

/// A Service's current address, unless it requests another.
fn kept_address(service: &Service) -> Option<Ipv4Addr> {
    let address = ingress(service).first()?.ip.as_deref()?;
    requested_address(service).is_none_or(|requested| requested == address).then(|| address.parse().ok())?
}

fn requested_address(service: &Service) -> Option<&str> {
    service.spec.as_ref()?.load_balancer_ip.as_deref().filter(|text| !text.is_empty())
}

fn condition(service: &Service) -> Option<&Condition> {
    service.status.as_ref()?.conditions.iter().flatten().find(|condition| condition.type_ == CONDITION)
}

fn full_name(service: &Service) -> String {
    format!(
        "{}/{}",
        service.metadata.namespace.as_deref().unwrap_or_default(),
        object::name(&service.metadata)
    )
}
