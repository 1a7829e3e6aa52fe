//! The node's virtual network. A pod's address exists only here: what a guest binds,
//! listens on, connects to and looks up is decided in this process, with the pod's
//! identity known, and never reaches the host's network stack.
//!
//! - Streams between pods of one node are in-memory pipes ([`Stream`]).
//! - Streams to pods of other nodes share one mutual-TLS connection per peer.
//! - A ClusterIP is an endpoint chosen at connect time from a routing snapshot that
//!   [`Fabric::sync`] replaces as a whole.
//! - A connection to a Service that scales to zero waits for an endpoint, and counts as load ([`Fabric::watch_load`]).
//! - NetworkPolicies are held to where a connection or datagram leaves a pod of this node, and where it comes
//!   to one: each node judges by the rules of its own pods. What they refuse is a refused connection. The
//!   address judged is the pod's, or the client's where it came by a node port or host port.
//! - The host reaches in through node ports and load balancers ([`Fabric::sync`] opens them), host ports
//!   ([`AttachSpec::host_ports`]) and [`Fabric::dial`]; guests reach out through host routes and, where
//!   [`Config::egress`] allows it, to addresses outside the cluster, never to the host's
//!   loopback or link-local addresses.
//! - Each node is the cluster's name server for its own pods, at the address of the Service `kube-system/kube-dns`.
//!
//! State owned: the addresses and ports of attached sandboxes, the routing snapshot, the
//! listening sockets of node ports and the tunnel. It starts no timer and no task while
//! nothing is connected.
//!
//! Modules use those of their own row and of the rows below, never the other way round:
//!
//! | layer | modules |
//! |---|---|
//! | what callers hold | `grpc`, `pod_net` |
//! | where connections and datagrams lead | `fabric` |
//! | other nodes | `tunnel` |
//! | names as messages | `dns` |
//! | what a sync says | `routes`, `policies`, `service`, `names` |
//! | pods | `pod`, `conntrack`, `resolver`, `address`, `egress` |
//! | bytes | `stream`, `datagram`, `ports`, `pipe`, `traffic`, `load`, `error` |
//!
//! Datagrams ([`DatagramSocket`]) reach pods, Services and, where egress is allowed, the world. Node ports of
//! SCTP are reported as problems, and policies for it have nothing to hold.
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod address;
mod conntrack;
mod datagram;
mod dns;
mod egress;
mod error;
mod fabric;
#[cfg(test)]
mod fixtures;
mod grpc;
mod load;
mod names;
mod pipe;
mod pod;
mod pod_net;
mod policies;
mod ports;
mod resolver;
mod routes;
mod service;
mod stream;
mod traffic;
mod tunnel;

pub use datagram::{DATAGRAM_BYTES_MAX, Datagram};
pub use egress::{Egress, forbidden_reason};
pub use error::Error;
pub use fabric::{Config, DatagramSocket, Fabric, NodePortStates};
pub use grpc::{NodeNetworkService, SYNC_BYTES_MAX, node_network_server};
pub use load::LoadWatch;
pub use pod::{AttachSpec, HostPort};
pub use pod_net::{BoundSocket, Listener, PodNet};
pub use ports::{BACKLOG_DEFAULT, BACKLOG_MAX};
pub use resolver::Resolver;
pub use stream::Stream;
pub use traffic::Traffic;
pub use tunnel::TunnelConfig;
