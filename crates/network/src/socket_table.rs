//! A read-only view of a pod's listening sockets.

use std::net::SocketAddr;
use std::sync::Weak;

use crate::pod::Pod;

/// Maximum addresses listed per protocol, since a guest can request the list repeatedly. Others are omitted.
const LISTED_MAX: usize = 1024;

/// Lists where the containers of one pod listen. It does not keep the pod alive, and is empty by default.
#[derive(Debug, Clone, Default)]
pub struct SocketTable(pub(crate) Weak<Pod>);

impl SocketTable {
    /// The addresses of TCP listeners, in order.
    #[must_use]
    pub fn tcp(&self) -> Vec<SocketAddr> {
        self.0.upgrade().map(|pod| pod.ports.listening(LISTED_MAX)).unwrap_or_default()
    }

    /// The addresses of bound UDP sockets, in order.
    #[must_use]
    pub fn udp(&self) -> Vec<SocketAddr> {
        self.0.upgrade().map(|pod| pod.datagram_ports.listening(LISTED_MAX)).unwrap_or_default()
    }
}
