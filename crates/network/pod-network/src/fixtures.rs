//! Fixtures shared by this crate's unit tests and fuzz targets.

use std::net::IpAddr;

use coracle_cri::network::v1::Protocol;

use crate::names::{NamedEndpoint, Names, PortNames, ServiceNames};
use crate::{AttachSpec, Config, Fabric, PodNet};

/// Parses an IP address.
pub(crate) fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

/// Creates `node-a` with one pod.
pub(crate) fn node_and_pod() -> (Fabric, PodNet) {
    let fabric = Fabric::new(Config::new("node-a", ip("127.0.0.1"))).unwrap();
    fabric.set_pod_cidr("10.128.0.0/18".parse().unwrap());
    let pod = fabric.attach(AttachSpec::default()).unwrap();
    (fabric, pod)
}

/// Services of every kind in the domain `cluster.local`.
pub(crate) fn names() -> Names {
    let port = |name: &str, protocol, port, endpoints: &[(&str, &str)]| PortNames {
        name: name.to_owned(),
        protocol,
        port,
        endpoints: endpoints
            .iter()
            .map(|(address, hostname)| NamedEndpoint {
                address: ip(address),
                port,
                hostname: (*hostname).into(),
            })
            .collect(),
    };
    let service = |address: &str, ports| ServiceNames {
        cluster_ips: address.parse().into_iter().collect(),
        ports,
        ..ServiceNames::default()
    };
    let alias =
        |target: &str| ServiceNames { external_name: Some(target.to_owned()), ..ServiceNames::default() };
    let members = [("10.128.0.2", "db-0"), ("10.128.0.3", "")];
    let mut names = Names::new("Cluster.local.", 1_700_000_000_000_000);
    names.add("default", "web", service("10.0.0.9", vec![port("http", Protocol::Tcp, 80, &[])]));
    names.add("data", "db", service("", vec![port("sql", Protocol::Tcp, 5432, &members)]));
    names.add("default", "empty", service("", Vec::new()));
    names.add("default", "out", alias("Example.org."));
    names.add("default", "inward", alias("web.default.svc.cluster.local"));
    names.add("default", "cycle", alias("cycle.default.svc.cluster.local"));
    let dns = [port("dns", Protocol::Udp, 53, &[]), port("dns-tcp", Protocol::Tcp, 53, &[])];
    names.add("kube-system", "kube-dns", service("10.0.0.10", dns.into()));
    names.set_dns_service("kube-system", "kube-dns");
    names
}
