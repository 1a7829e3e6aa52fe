//! Converts routing and policies to the node network API's messages. Nothing is decided here.

use coracle_cri::network::v1 as wire;
use coracle_routing::custom_dns::{CustomNames, Rewrite};
use coracle_routing::networkpolicy::{Allowance, Block, Peers, PodRules, PortRange, Rules};
use coracle_routing::services::load_balancer::LoadBalancer;
use coracle_routing::services::{Endpoint, HostRoute, NodeRouting, Port, Protocol, Routing, Service};

/// Builds a sync request from the routing and, if known, the policy rules.
pub(crate) fn request(
    routing: &Routing,
    rules: Option<&Rules>,
    generation: u64,
    cluster_domain: &str,
) -> wire::SyncRequest {
    wire::SyncRequest {
        generation,
        cluster_domain: cluster_domain.to_owned(),
        services: routing.services.iter().map(service).collect(),
        nodes: routing.nodes.iter().map(node).collect(),
        host_routes: routing.host_routes.iter().map(host_route).collect(),
        policies: rules.map(policies),
        custom_names: custom_names(&routing.custom_names),
    }
}

fn custom_names(names: &CustomNames) -> Option<wire::CustomNames> {
    let hosts = names.hosts.iter();
    (*names != CustomNames::default()).then(|| wire::CustomNames {
        rewrites: names.rewrites.iter().cloned().map(rewrite).collect(),
        hosts: hosts
            .map(|(name, ip)| wire::HostEntry { name: name.clone(), address: ip.to_string() })
            .collect(),
    })
}

fn rewrite(Rewrite { pattern, replacement, zones, continues }: Rewrite) -> wire::NameRewrite {
    wire::NameRewrite { pattern, replacement, zones, continues }
}

pub(crate) fn service(service: &Service) -> wire::Service {
    let balanced = service.load_balancer.as_ref().map_or(&[][..], |balancer| &balancer.ports);
    let timeout_ms = service.activation_timeout.map_or(0, |timeout| timeout.as_millis());
    wire::Service {
        namespace: service.namespace.clone(),
        name: service.name.clone(),
        cluster_ips: service.cluster_ips.iter().map(ToString::to_string).collect(),
        ports: service
            .ports
            .iter()
            .map(|service_port| {
                port(service_port, balanced.contains(&(service_port.protocol, service_port.port)))
            })
            .collect(),
        external_local: service.external_local,
        internal_local: service.internal_local,
        affinity_timeout_s: service.affinity_timeout_s,
        publish_not_ready: service.publish_not_ready,
        external_name: service.external_name.clone(),
        external_ips: service.external_ips.iter().map(ToString::to_string).collect(),
        is_name_server: service.is_name_server,
        activation_timeout_ms: u32::try_from(timeout_ms).unwrap_or(u32::MAX),
        load_balancer: service.load_balancer.as_ref().map(load_balancer),
    }
}

fn load_balancer(balancer: &LoadBalancer) -> wire::LoadBalancer {
    wire::LoadBalancer {
        node_addresses: balancer.node_addresses.iter().map(ToString::to_string).collect(),
        virtual_addresses: balancer.virtual_addresses.iter().map(ToString::to_string).collect(),
        source_ranges: balancer.source_ranges.iter().map(ToString::to_string).collect(),
    }
}

fn port(port: &Port, load_balanced: bool) -> wire::ServicePort {
    wire::ServicePort {
        name: port.name.clone(),
        protocol: protocol(port.protocol).into(),
        port: port.port.into(),
        node_port: port.node_port.into(),
        endpoints: port.endpoints.iter().map(endpoint).collect(),
        load_balanced,
    }
}

fn protocol(protocol: Protocol) -> wire::Protocol {
    match protocol {
        Protocol::Tcp => wire::Protocol::Tcp,
        Protocol::Udp => wire::Protocol::Udp,
        Protocol::Sctp => wire::Protocol::Sctp,
    }
}

fn endpoint(endpoint: &Endpoint) -> wire::Endpoint {
    wire::Endpoint {
        address: endpoint.address.to_string(),
        port: endpoint.port.into(),
        node: endpoint.node.clone(),
        hostname: endpoint.hostname.clone(),
        ready: endpoint.ready,
        serving: endpoint.serving,
        terminating: endpoint.terminating,
    }
}

fn node(node: &NodeRouting) -> wire::Node {
    wire::Node {
        name: node.name.clone(),
        pod_cidrs: node.pod_cidrs.iter().map(ToString::to_string).collect(),
        tunnel_address: node.tunnel_address.clone(),
        uid_prefix: node.uid_prefix.clone(),
        is_device: node.is_device,
    }
}

fn host_route(route: &HostRoute) -> wire::HostRoute {
    wire::HostRoute {
        address: route.from.ip().to_string(),
        port: route.from.port().into(),
        host_address: route.to.to_string(),
    }
}

fn policies(rules: &Rules) -> wire::Policies {
    wire::Policies {
        namespaces: rules.namespaces.clone(),
        peers: rules.peers.iter().map(peers).collect(),
        pods: rules.pods.iter().map(pod).collect(),
    }
}

fn peers(peers: &Peers) -> wire::Peers {
    wire::Peers {
        everybody: peers.everybody,
        addresses: peers.addresses.iter().map(ToString::to_string).collect(),
        blocks: peers.blocks.iter().map(block).collect(),
    }
}

fn block(block: &Block) -> wire::IpBlock {
    wire::IpBlock {
        range: block.range.to_string(),
        except: block.except.iter().map(ToString::to_string).collect(),
    }
}

fn pod(pod: &PodRules) -> wire::PodPolicy {
    wire::PodPolicy {
        namespace: pod.namespace.clone(),
        name: pod.name.clone(),
        uid: pod.uid.clone(),
        ingress: pod.ingress.as_deref().map(isolation),
        egress: pod.egress.as_deref().map(isolation),
    }
}

fn isolation(allowances: &[Allowance]) -> wire::Isolation {
    wire::Isolation { rules: allowances.iter().map(rule).collect() }
}

fn rule(allowance: &Allowance) -> wire::PolicyRule {
    wire::PolicyRule { peers: allowance.peers, ports: allowance.ports.iter().map(ports).collect() }
}

fn ports(range: &PortRange) -> wire::PortRange {
    wire::PortRange {
        protocol: protocol(range.protocol).into(),
        first: range.first.into(),
        last: range.last.into(),
    }
}
