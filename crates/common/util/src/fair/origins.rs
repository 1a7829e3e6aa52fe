//! Who is behind a connection within this process. Pods, and the clients of a gateway, reach a server in the same
//! process through a host socket, whose address would make them look like a local administrator.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::net::TcpSocket;

/// The origins, by the source address of their host sockets.
static SOURCES: Mutex<BTreeMap<SocketAddr, Origin>> = Mutex::new(BTreeMap::new());

/// The client on whose behalf this process opens a connection.
#[derive(Debug, Clone)]
pub struct Origin {
    /// Its namespace, if it is a pod.
    pub namespace: Option<Arc<str>>,
    /// Its address. That of a pod is in the pod network.
    pub ip: IpAddr,
}

/// Attributes a source address to an [`Origin`] until it is dropped.
#[derive(Debug)]
pub struct OriginGuard(SocketAddr);

impl Origin {
    /// The origin of the connection that comes from `peer`, if this process opened it for another client.
    #[must_use]
    pub fn of(peer: SocketAddr) -> Option<Self> {
        SOURCES.lock().get(&SocketAddr::new(peer.ip().to_canonical(), peer.port())).cloned()
    }

    /// Creates the socket for a connection to `server`. It is bound to the server's own IP address, so that its
    /// source is known before it connects. Drop the guard before closing the socket.
    ///
    /// # Errors
    /// [`io::ErrorKind::AddrNotAvailable`] if the server is on another machine.
    pub fn bind(self, server: SocketAddr) -> io::Result<(TcpSocket, OriginGuard)> {
        let socket = if server.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
        // Close with a reset. In `TIME_WAIT`, the port would be unavailable to the whole machine for a minute.
        socket.set_zero_linger()?;
        socket.bind(SocketAddr::new(server.ip(), 0))?;

        let source = socket.local_addr()?;
        SOURCES.lock().insert(source, self);
        Ok((socket, OriginGuard(source)))
    }
}

impl Drop for OriginGuard {
    fn drop(&mut self) {
        SOURCES.lock().remove(&self.0);
    }
}
