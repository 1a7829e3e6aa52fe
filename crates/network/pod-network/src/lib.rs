//! The node's virtual network. A pod's address exists only here: what a guest binds,
//! listens on, connects to and looks up is decided in this process, with the pod's
//! identity known, and never reaches the host's network stack.
//!
//! - Streams between pods of one node are in-memory pipes ([`Stream`]).
//! - A guest in a worker process uses [`PodNet::remote`], and the node relays its traffic ([`PodNet::serve`]).
//! - Streams to pods of other nodes share one mutual-TLS connection per peer.
//! - A ClusterIP is an endpoint chosen at connect time from a routing snapshot that
//!   [`Fabric::sync`] replaces as a whole.
//! - A connection to a Service that scales to zero waits for an endpoint, and counts as load ([`Fabric::watch_load`]).
//! - NetworkPolicies are enforced on egress from and ingress to this node's pods: each node applies the rules
//!   of its own pods. A denial shows as a refused connection. Policies see the pod's address, or the client's
//!   for traffic through a node port or host port.
//! - A container can be restricted to a list of hosts ([`PodNet::with_allowed_hosts`]).
//! - The host reaches in through node ports and load balancers ([`Fabric::sync`] opens them), host ports
//!   ([`AttachSpec::host_ports`]) and [`Fabric::dial`]; guests reach out through host routes and, where
//!   [`Config::egress`] allows it, to addresses outside the cluster, never to the host's
//!   loopback or link-local addresses. TCP connections to them use the node's HTTP proxy ([`Config::proxies`]).
//! - Each node is the cluster's name server for its own pods, at the address of the Service `kube-system/kube-dns`.
//!
//! State owned: the addresses and ports of attached sandboxes, the routing snapshot, the
//! listening sockets of node ports and the tunnel. It starts no timer and no task while
//! nothing is connected.
//!
//! A module may depend only on its own row and the rows below:
//!
//! | layer | modules |
//! |---|---|
//! | public interfaces | `grpc`, `pod_net` |
//! | a pod's sockets, in the node and in a worker | `local_net`, `remote` |
//! | routing of connections and datagrams | `fabric` |
//! | other nodes | `tunnel` |
//! | DNS messages | `dns` |
//! | state set by a sync | `routes`, `policies`, `service`, `names`, `custom_names` |
//! | pods | `pod`, `conntrack`, `resolver`, `proxied_names`, `address`, `egress` |
//! | data transport | `stream`, `datagram`, `ports`, `pipe`, `socket_pair`, `traffic`, `load`, `error` |
//!
//! UDP ([`DatagramSocket`]) reaches pods, Services and, if egress is allowed, external hosts. SCTP is
//! unsupported: its node ports are reported as problems, and policies for it have no effect.
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod address;
mod conntrack;
mod custom_names;
mod datagram;
mod dns;
mod drain;
mod egress;
mod error;
mod fabric;
mod filter;
#[cfg(any(test, feature = "fuzz"))]
mod fixtures;
mod grpc;
mod load;
mod local_net;
mod names;
mod peer;
mod pipe;
mod pod;
mod pod_lookup;
mod pod_net;
mod policies;
mod port_owners;
mod ports;
mod proxied_names;
mod remote;
mod resolver;
mod routes;
mod service;
mod socket_pair;
mod socket_table;
mod stream;
#[cfg(test)]
mod tests;
mod traffic;
mod tunnel;
mod usage;

pub use coracle_allowed_hosts as allowed_hosts;
pub use coracle_dialer::connect_untrusted;
pub use coracle_util::io::BoxIo;
pub use datagram::{DATAGRAM_BYTES_MAX, Datagram};
pub use egress::Egress;
pub use error::Error;
#[cfg(any(test, feature = "fuzz"))]
pub use fabric::fuzz;
pub use fabric::{Config, Fabric, IngressVerdict, NodePortStates};
pub use filter::DestinationFilter;
pub use grpc::{DENIED_BY_POLICY, SYNC_BYTES_MAX, node_network_routes};
pub use load::LoadWatch;
pub use peer::Peer;
pub use pod::{AttachSpec, HostPort};
pub use pod_net::{BoundSocket, DatagramSocket, Listener, PodNet};
pub use ports::{BACKLOG_DEFAULT, BACKLOG_MAX};
pub use resolver::Resolver;
pub use socket_table::SocketTable;
pub use stream::Stream;
pub use traffic::Traffic;
pub use tunnel::TunnelConfig;
pub use usage::{ServiceKey, ServiceRef, ServiceUsage};
