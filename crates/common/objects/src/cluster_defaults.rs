//! Cluster settings that servers and agents must agree on.

use std::net::Ipv4Addr;
use std::ops::RangeInclusive;

use ipnet::Ipv4Net;

/// DNS suffix of the cluster.
pub const CLUSTER_DOMAIN: &str = "cluster.local";
/// The default range for pod IPs, which has a /24 for each of 8,192 nodes.
pub const CLUSTER_CIDR: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 192, 0, 0), 11);
/// The servers' addresses in the cluster network.
pub const SERVER_CIDR: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 127, 255, 0), 24);
/// The default range for cluster IPs.
pub const SERVICE_CIDR: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 47, 0, 0), 16);
/// The range for node ports.
pub const NODE_PORTS: RangeInclusive<u16> = 30_000..=32_767;

/// The conventional offset of the DNS Service in the Service range.
const DNS_OFFSET: u32 = 10;

/// The address of the cluster's name server.
#[must_use]
pub fn name_server_ip(service_cidr: Ipv4Net) -> Ipv4Addr {
    Ipv4Addr::from(u32::from(service_cidr.network()).saturating_add(DNS_OFFSET))
}

/// A node with at most this pod capacity gets a /24 pod CIDR, Kubernetes' default.
pub const SMALL_NODE_PODS: u32 = 250;

/// Lifetime of a certificate unless a shorter one is requested, in seconds.
pub const CERTIFICATE_LIFETIME_S: i64 = 365 * 24 * 60 * 60;
