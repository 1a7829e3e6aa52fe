//! A read-only view of a pod's listening sockets.

use std::net::SocketAddr;
use std::sync::Weak;

use crate::pod::Pod;
use crate::remote::RemoteNet;

/// Lists where the containers of one pod listen. It does not keep the pod alive, and is empty by default.
#[derive(Debug, Clone, Default)]
pub struct SocketTable(pub(crate) Option<Source>);

#[derive(Debug, Clone)]
pub(crate) enum Source {
    Local(Weak<Pod>),
    Remote(Weak<RemoteNet>),
}

impl SocketTable {
    /// The addresses of TCP listeners, in order.
    #[must_use]
    pub fn tcp(&self) -> Vec<SocketAddr> {
        self.list(false).unwrap_or_default()
    }

    /// The addresses of bound UDP sockets, in order.
    #[must_use]
    pub fn udp(&self) -> Vec<SocketAddr> {
        self.list(true).unwrap_or_default()
    }

    fn list(&self, is_udp: bool) -> Option<Vec<SocketAddr>> {
        match self.0.as_ref()? {
            Source::Local(pod) => Some(pod.upgrade()?.listening(is_udp)),
            Source::Remote(net) => net.upgrade()?.list_sockets(is_udp).ok(),
        }
    }
}
