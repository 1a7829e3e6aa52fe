//! What several components need to know about a pod: its node, health, host ports, resources and status reasons.

pub mod health;
pub mod reason;
pub mod resources;

use k8s_openapi::api::core::v1::{Container, Pod, PodSpec};

/// A port of the host.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct HostPort {
    /// The host's address; empty for all of them.
    pub ip: String,
    /// `TCP`, `UDP` or `SCTP`.
    pub protocol: String,
    /// The port.
    pub port: i32,
}

impl HostPort {
    /// Whether two pods of a node cannot have these at the same time.
    #[must_use]
    pub fn conflicts(&self, other: &HostPort) -> bool {
        self.port == other.port && self.protocol == other.protocol && ips_conflict(&self.ip, &other.ip)
    }
}

/// A pod's `spec.nodeName`, if set.
pub fn node_name(pod: &Pod) -> Option<&str> {
    pod.spec.as_ref()?.node_name.as_deref().filter(|name| !name.is_empty())
}

/// The ports of the host that a pod needs.
#[must_use]
pub fn host_ports(spec: &PodSpec) -> Vec<HostPort> {
    let is_sidecar = |container: &&Container| container.restart_policy.as_deref() == Some("Always");
    let sidecars = spec.init_containers.iter().flatten().filter(is_sidecar);
    let host_network = spec.host_network.unwrap_or(false);
    spec.containers
        .iter()
        .chain(sidecars)
        .flat_map(|container| container.ports.iter().flatten())
        .filter_map(|port| {
            let default = host_network.then_some(port.container_port);
            let number = port.host_port.filter(|number| *number > 0).or(default)?;
            let ip = port.host_ip.as_deref().filter(|ip| *ip != "0.0.0.0").unwrap_or_default();
            Some(HostPort {
                ip: ip.to_owned(),
                protocol: port.protocol.clone().unwrap_or_else(|| "TCP".to_owned()),
                port: number,
            })
        })
        .collect()
}

/// Whether two host IPs overlap; an empty one is the wildcard.
pub fn ips_conflict(one: &str, other: &str) -> bool {
    one.is_empty() || other.is_empty() || one == other
}

/// The safe sysctls, each with the minor version that first allowed it.
pub const SAFE_SYSCTLS: [(&str, u32); 12] = [
    ("kernel.shm_rmid_forced", 0),
    ("net.ipv4.ip_local_port_range", 0),
    ("net.ipv4.tcp_syncookies", 0),
    ("net.ipv4.ping_group_range", 0),
    ("net.ipv4.ip_unprivileged_port_start", 0),
    ("net.ipv4.ip_local_reserved_ports", 27),
    ("net.ipv4.tcp_keepalive_time", 29),
    ("net.ipv4.tcp_fin_timeout", 29),
    ("net.ipv4.tcp_keepalive_intvl", 29),
    ("net.ipv4.tcp_keepalive_probes", 29),
    ("net.ipv4.tcp_rmem", 32),
    ("net.ipv4.tcp_wmem", 32),
];

/// Whether a sysctl is in the safe set, which affects only the pod.
pub fn is_safe_sysctl(name: &str) -> bool {
    SAFE_SYSCTLS.iter().any(|(allowed, _)| *allowed == name)
}

/// Whether a pod is a mirror pod.
#[must_use]
pub fn is_mirror(pod: &Pod) -> bool {
    crate::object::annotation(&pod.metadata, crate::well_known::MIRROR).is_some()
}
