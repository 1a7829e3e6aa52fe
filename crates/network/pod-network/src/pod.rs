//! An attached sandbox: its spec, address and ports.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, OnceLock};

use coracle_util::budget::Budget;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::conntrack::ConntrackTable;
use crate::datagram::Datagram;
use crate::port_owners::HostListener;
use crate::ports::Ports;
use crate::proxied_names::ProxiedNames;
use crate::resolver::Resolver;
use crate::stream::Stream;

/// Per-pod limit on name server connections and in-flight upstream queries combined. Further ones are
/// refused, so that other pods are not starved.
pub(crate) const DNS_CONCURRENCY_MAX: usize = 64;
/// Concurrent lookups of a pod through the host's resolver. Further ones wait.
const LOOKUPS_MAX: usize = 8;

/// Maximum addresses listed per protocol, since a guest can request the list repeatedly. Others are omitted.
const LISTED_MAX: usize = 1024;

/// Describes a sandbox to attach to the network.
#[derive(Debug, Clone, Default)]
pub struct AttachSpec {
    /// Unique among the attached sandboxes.
    pub sandbox_id: String,
    /// Namespace of the pod.
    pub namespace: String,
    /// Name of the pod.
    pub pod_name: String,
    /// UID of the pod. With namespace and name, it identifies the pod for NetworkPolicies.
    pub pod_uid: String,
    /// The pod's host name.
    pub hostname: String,
    /// Other names that resolve to the pod's address, such as its FQDN.
    pub other_hostnames: Vec<String>,
    /// Search domains and `ndots`; `None` for the namespace's defaults.
    pub resolver: Option<Resolver>,
    /// Host aliases, which take precedence over cluster DNS.
    pub aliases: Vec<(String, IpAddr)>,
    /// A specific address, as after a runtime restart; `None` allocates a new one.
    pub address: Option<IpAddr>,
    /// Host ports that forward to the pod.
    pub host_ports: Vec<HostPort>,
    /// Whether the pod uses `hostNetwork`: its TCP listeners are also opened on the host, and it may connect
    /// to anything the host can, including loopback.
    pub host_network: bool,
}

/// A port on the host network that forwards to a pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HostPort {
    /// The address to listen at; the node's own where it is `None` or unspecified, so that nodes
    /// of one machine do not collide.
    pub address: Option<IpAddr>,
    /// The port to listen at.
    pub port: u16,
    /// The pod's port.
    pub pod_port: u16,
    /// UDP if `true`, otherwise TCP.
    pub is_udp: bool,
}

impl HostPort {
    /// The address to bind on the node with `node_ip`.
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
    /// UDP ports, a separate space from TCP's.
    pub(crate) datagram_ports: Arc<Ports<Datagram>>,
    /// Empty if no policy applies to the pod.
    pub(crate) conntrack: ConntrackTable,
    /// Limits the pod's upstream DNS queries and name server connections.
    pub(crate) dns_permits: Arc<Semaphore>,
    /// Limits the pod's lookups through the host's resolver.
    pub(crate) lookup_permits: Arc<Semaphore>,
    /// Empty unless the node has a proxy.
    pub(crate) proxied_names: Mutex<ProxiedNames>,
    /// Guards that keep the host ports open.
    pub(crate) host_ports: Mutex<Vec<HostListener>>,
    /// What its sockets are charged to.
    pub(crate) budget: OnceLock<Budget>,
}

impl Pod {
    pub(crate) fn new(spec: AttachSpec, ip: IpAddr) -> Self {
        let ports = Ports::new();
        let datagram_ports = Ports::new();
        let conntrack = ConntrackTable::default();
        let dns_permits = Arc::new(Semaphore::new(DNS_CONCURRENCY_MAX));
        Self {
            spec,
            ip,
            ports,
            datagram_ports,
            conntrack,
            dns_permits,
            lookup_permits: Arc::new(Semaphore::new(LOOKUPS_MAX)),
            proxied_names: Mutex::new(ProxiedNames::new()),
            host_ports: Mutex::default(),
            budget: OnceLock::new(),
        }
    }

    /// The pod's budget; unlimited unless one was set.
    pub(crate) fn budget(&self) -> Budget {
        self.budget.get().cloned().unwrap_or_default()
    }

    /// The addresses of its UDP sockets (`is_udp`) or TCP listeners, in order.
    pub(crate) fn listening(&self, is_udp: bool) -> Vec<SocketAddr> {
        if is_udp { self.datagram_ports.listening(LISTED_MAX) } else { self.ports.listening(LISTED_MAX) }
    }

    /// Whether the pod has a UDP socket (`is_udp`) or a TCP listener at `to`.
    pub(crate) fn is_listening_at(&self, to: SocketAddr, is_udp: bool) -> bool {
        match is_udp {
            true => self.datagram_ports.listener(to.ip(), to.port()).is_some(),
            false => self.ports.listener(to.ip(), to.port()).is_some(),
        }
    }

    /// Whether `address` refers to the pod itself, from inside the pod.
    pub(crate) fn is_own_address(&self, address: IpAddr) -> bool {
        address == self.ip || address.is_loopback() || address.is_unspecified()
    }

    /// Maps the unspecified address to loopback, as connecting to it does. Other addresses are unchanged.
    pub(crate) fn loopback_if_unspecified(to: IpAddr) -> IpAddr {
        match to {
            IpAddr::V4(v4) if v4.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
            IpAddr::V6(v6) if v6.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
            other => other,
        }
    }
}
