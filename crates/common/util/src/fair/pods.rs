//! Which pod a connection within this process comes from. Pods reach a server in their own process through a
//! host socket, whose address would make them look like a local administrator.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use parking_lot::Mutex;

/// The pods, by the source address of their host sockets.
static SOURCES: Mutex<BTreeMap<SocketAddr, PodOrigin>> = Mutex::new(BTreeMap::new());

/// The pod behind a connection.
#[derive(Debug, Clone)]
pub struct PodOrigin {
    /// Its namespace.
    pub namespace: Arc<str>,
    /// Its address in the pod network.
    pub ip: IpAddr,
}

/// Attributes a source address to a pod until it is dropped.
#[derive(Debug)]
pub struct PodSource(SocketAddr);

impl PodOrigin {
    /// The pod whose connection comes from `peer`, if any.
    #[must_use]
    pub fn of(peer: SocketAddr) -> Option<Self> {
        SOURCES.lock().get(&SocketAddr::new(peer.ip().to_canonical(), peer.port())).cloned()
    }

    /// Registers the address that a socket is bound to. Call it before connecting, and drop the result before
    /// closing the socket.
    #[must_use]
    pub fn register(self, source: SocketAddr) -> PodSource {
        SOURCES.lock().insert(source, self);
        PodSource(source)
    }
}

impl Drop for PodSource {
    fn drop(&mut self) {
        SOURCES.lock().remove(&self.0);
    }
}
