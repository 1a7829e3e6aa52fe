//! Identifies the node components that open connections to pods.
//!
//! They all connect from their node's address, and so do the clients of node ports. Each component has its own range
//! of source ports, which tunnels preserve and which no pod or external client can choose.

use std::net::SocketAddr;
use std::ops::RangeInclusive;

use crate::ports::EPHEMERAL;

/// Who opened a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Peer {
    /// A gateway that proxies HTTP, and so has set the forwarding headers.
    Gateway,
    /// The kubelet of the pod's node, for probes, hooks and the `proxy` subresource.
    Kubelet,
    /// A pod or an external client, possibly through a node.
    Other,
}

impl Peer {
    pub(crate) fn source_ports(self) -> RangeInclusive<u16> {
        match self {
            Self::Gateway => 16384..=32767,
            Self::Kubelet => 61000..=65535,
            Self::Other => EPHEMERAL,
        }
    }

    /// Classifies a source address that belongs to a node.
    pub(crate) fn at_node(source: SocketAddr) -> Self {
        let mut components = [Self::Gateway, Self::Kubelet].into_iter();
        components.find(|peer| peer.source_ports().contains(&source.port())).unwrap_or(Self::Other)
    }
}
