//! An attached sandbox: what is known of it, its address, its ports.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio_util::sync::DropGuard;

use crate::conntrack::ConntrackTable;
use crate::datagram::Datagram;
use crate::ports::Ports;
use crate::resolver::Resolver;
use crate::stream::Stream;

/// Connections of a pod to the name server, and questions that it has that one ask others, at a time. Beyond it both
/// are refused, so that other pods find room.
pub(crate) const DNS_CONCURRENCY_MAX: usize = 64;

/// A sandbox that joins the network.
#[derive(Debug, Clone, Default)]
pub struct AttachSpec {
    /// Unique among the attached sandboxes.
    pub sandbox_id: String,
    /// Namespace of the pod.
    pub namespace: String,
    /// Name of the pod.
    pub pod_name: String,
    /// Uid of the pod. With namespace and name it is what NetworkPolicies know the pod by.
    pub pod_uid: String,
    /// The pod's host name.
    pub hostname: String,
    /// Further names of its own address, such as the host name with its domain.
    pub other_hostnames: Vec<String>,
    /// How it completes names; `None` for the way of its namespace.
    pub resolver: Option<Resolver>,
    /// What further names mean to the pod, whatever they mean in the cluster.
    pub aliases: Vec<(String, IpAddr)>,
    /// The address to take, as a restarted runtime does; `None` for a fresh one.
    pub address: Option<IpAddr>,
    /// Ports of the host network that lead to the pod.
    pub host_ports: Vec<HostPort>,
    /// Whether the pod has the host's network: where it listens on TCP the host does, and it may connect to
    /// whatever the host may, loopback too.
    pub host_network: bool,
}

/// A port of the host network that leads to a pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HostPort {
    /// The address to listen at; the node's own where it is `None` or unspecified, so that nodes
    /// of one machine do not collide.
    pub address: Option<IpAddr>,
    /// The port to listen at.
    pub port: u16,
    /// The pod's port.
    pub pod_port: u16,
    /// Whether it is for UDP, and not for TCP.
    pub is_udp: bool,
}

impl HostPort {
    /// The address that a node with `node_ip` listens at for it.
    pub(crate) fn bind_address(&self, node_ip: IpAddr) -> IpAddr {
        self.address.filter(|address| !address.is_unspecified()).unwrap_or(node_ip)
    }
}

/// An attached sandbox.
#[derive(Debug)]
pub(crate) struct Pod {
    pub(crate) spec: AttachSpec,
    pub(crate) ip: IpAddr,
    pub(crate) ports: Arc<Ports<Box<Stream>>>,
    /// Those for datagrams, which are others.
    pub(crate) datagram_ports: Arc<Ports<Datagram>>,
    /// Empty where no policy concerns the pod.
    pub(crate) conntrack: ConntrackTable,
    /// Places for what the pod has the name server ask others, and for its connections to it.
    pub(crate) dns_permits: Arc<Semaphore>,
    /// Keep its host ports open.
    pub(crate) host_ports: Mutex<Vec<DropGuard>>,
}

impl Pod {
    pub(crate) fn new(spec: AttachSpec, ip: IpAddr) -> Self {
        let (ports, datagram_ports) = (Ports::new(), Ports::new());
        let conntrack = ConntrackTable::default();
        let dns_permits = Arc::new(Semaphore::new(DNS_CONCURRENCY_MAX));
        Self { spec, ip, ports, datagram_ports, conntrack, dns_permits, host_ports: Mutex::default() }
    }

    /// Whether somebody in the pod has a socket at an address: for datagrams, or for connections.
    pub(crate) fn listens(&self, to: SocketAddr, is_udp: bool) -> bool {
        match is_udp {
            true => self.datagram_ports.listener(to.ip(), to.port()).is_some(),
            false => self.ports.listener(to.ip(), to.port()).is_some(),
        }
    }

    /// Whether the address means the pod itself when the pod uses it.
    pub(crate) fn owns(&self, address: IpAddr) -> bool {
        address == self.ip || address.is_loopback() || address.is_unspecified()
    }

    /// The address under which the pod itself is met at `to`, one of its own: connecting
    /// to the unspecified address is connecting to loopback.
    pub(crate) fn loopback_if_unspecified(to: IpAddr) -> IpAddr {
        match to {
            IpAddr::V4(v4) if v4.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
            IpAddr::V6(v6) if v6.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
            other => other,
        }
    }
}
