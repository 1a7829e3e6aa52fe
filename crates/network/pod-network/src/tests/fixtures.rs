//! Fixtures: a node, its pods, and the Services and policies of a sync request.

use std::net::{IpAddr, SocketAddr, TcpListener};

use coracle_cri::network::v1::{
    Endpoint, Isolation, Peers, PodPolicy, Policies, PolicyRule, Protocol, Service, ServicePort,
};

use crate::{AttachSpec, Config, Fabric, PodNet};

/// Parses an IP address.
pub fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

/// An unused host port. Rarely, another process could take it first.
pub fn free_port() -> u16 {
    TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port()
}

/// `node-a` at 127.0.0.1.
pub fn fabric() -> Fabric {
    fabric_with(Config::new("node-a", ip("127.0.0.1")))
}

/// A node whose pods have addresses of 10.128.0.0/18.
pub fn fabric_with(config: Config) -> Fabric {
    let fabric = Fabric::new(config).unwrap();
    fabric.set_pod_cidr("10.128.0.0/18".parse().unwrap());
    fabric
}

/// A pod of the namespace `default`.
pub fn pod(name: &str) -> AttachSpec {
    AttachSpec {
        sandbox_id: name.to_owned(),
        namespace: "default".to_owned(),
        pod_name: name.to_owned(),
        pod_uid: name.to_owned(),
        hostname: name.to_owned(),
        ..AttachSpec::default()
    }
}

/// Attaches a pod in the namespace `default`.
pub fn attach(fabric: &Fabric, name: &str) -> PodNet {
    fabric.attach(pod(name)).unwrap()
}

/// A ready endpoint on `node-a`.
pub fn endpoint(address: SocketAddr) -> Endpoint {
    Endpoint {
        address: address.ip().to_string(),
        port: address.port().into(),
        node: "node-a".to_owned(),
        ready: true,
        serving: true,
        ..Endpoint::default()
    }
}

/// The Service `default/web`, with one port at 10.0.0.9.
pub fn web(protocol: Protocol, port: u32, endpoints: Vec<Endpoint>) -> Service {
    let port = ServicePort { protocol: protocol.into(), port, endpoints, ..ServicePort::default() };
    Service {
        namespace: "default".to_owned(),
        name: "web".to_owned(),
        cluster_ips: vec!["10.0.0.9".to_owned()],
        ports: vec![port],
        ..Service::default()
    }
}

/// Policies for the namespace `default`. Each pod has an ingress and an egress peer set, or `None` if not
/// isolated. Set 0 is empty, and each further set holds one of `addresses`.
pub fn policies(addresses: &[IpAddr], pods: &[(&str, Option<u32>, Option<u32>)]) -> Policies {
    let set = |address: &IpAddr| Peers { addresses: vec![address.to_string()], ..Peers::default() };
    let only = |peers| Isolation { rules: vec![PolicyRule { peers, ports: Vec::new() }] };
    let held = pods.iter().map(|&(name, ingress, egress)| PodPolicy {
        namespace: "default".to_owned(),
        name: name.to_owned(),
        uid: name.to_owned(),
        ingress: ingress.map(only),
        egress: egress.map(only),
    });
    Policies {
        namespaces: vec!["default".to_owned()],
        peers: [Peers::default()].into_iter().chain(addresses.iter().map(set)).collect(),
        pods: held.collect(),
    }
}
