//! Forwards ports of the machine to a node's address, as a container engine does for kind's `extraPortMappings`.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use anyhow::Context as _;
use coracle_gateway::{FALLBACK_PORTS, Settings};
use coracle_util::fair::accept;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

/// Maximum open connections per mapping, each of which takes two descriptors. Others wait in the backlog.
const CONNECTIONS_MAX: usize = 4096;
/// Maximum UDP clients per mapping, each of which takes a socket. A new one replaces the least recently active.
const SESSIONS_MAX: usize = 256;
const DATAGRAM_BYTES_MAX: usize = 65_535;

/// A port of the machine that is forwarded to a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PortMapping {
    /// The address to listen on.
    pub listen: SocketAddr,
    /// The port at the node's address: a node port, a host port or a port of the gateway.
    pub node_port: u16,
    /// Whether the protocol is UDP instead of TCP.
    pub is_udp: bool,
}

impl PortMapping {
    /// Listens, and forwards to `node_ip` until `stop`. A privileged port only causes a warning, because many config
    /// files map ports 80 and 443 for tests that do not use them.
    pub(crate) async fn start(
        self,
        node_ip: IpAddr,
        gateway: &Settings,
        stop: CancellationToken,
    ) -> anyhow::Result<()> {
        let target = SocketAddr::new(node_ip, self.node_port);
        // Where loopback has a single address, the node itself listens there.
        if target == self.listen {
            return Ok(());
        }
        let fallback = gateway_port(gateway, self.node_port).map(|port| SocketAddr::new(node_ip, port));
        match self.bind(target, fallback).await {
            Ok((address, forward)) => {
                if self.listen.port() == 0 {
                    tracing::warn!("no host port is set; mapping {address} to node port {}", self.node_port);
                }
                tokio::spawn(stop.run_until_cancelled_owned(forward));
            }
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                tracing::warn!(
                    "ignoring the port mapping for {}: {error}; use a host port above 1023",
                    self.listen
                );
            }
            Err(error) => {
                return Err(error).with_context(|| format!("failed to map host port {}", self.listen));
            }
        }
        Ok(())
    }

    async fn bind(
        self,
        target: SocketAddr,
        fallback: Option<SocketAddr>,
    ) -> io::Result<(SocketAddr, BoxFuture<'static, ()>)> {
        if self.is_udp {
            let socket = UdpSocket::bind(self.listen).await?;
            return Ok((socket.local_addr()?, forward_udp(Arc::new(socket), target).boxed()));
        }
        let listener = TcpListener::bind(self.listen).await?;
        Ok((listener.local_addr()?, forward_tcp(listener, target, fallback).boxed()))
    }
}

/// Where the gateway serves `port` if it does not listen on that port itself.
fn gateway_port(gateway: &Settings, port: u16) -> Option<u16> {
    let (_, fallback) = FALLBACK_PORTS.into_iter().find(|(privileged, _)| *privileged == port)?;
    let configured = if port == 80 { gateway.http_port } else { gateway.https_port };
    Some(configured.filter(|port| *port != 0).unwrap_or(fallback))
}

async fn forward_tcp(listener: TcpListener, target: SocketAddr, fallback: Option<SocketAddr>) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            Some(_) = connections.join_next() => {}
            (client, _) = accept(&listener), if connections.len() < CONNECTIONS_MAX => {
                connections.spawn(relay(client, target, fallback));
            }
        }
    }
}

async fn relay(mut client: TcpStream, target: SocketAddr, fallback: Option<SocketAddr>) -> io::Result<()> {
    let mut node = match (TcpStream::connect(target).await, fallback) {
        (Err(_), Some(fallback)) if client.local_addr()? != fallback => TcpStream::connect(fallback).await?,
        (connected, _) => connected?,
    };
    client.set_nodelay(true)?;
    node.set_nodelay(true)?;
    tokio::io::copy_bidirectional(&mut client, &mut node).await.map(drop)
}

/// The socket from which one client's datagrams are sent to the node.
struct Session {
    socket: Arc<UdpSocket>,
    used_at: Instant,
    _replies: AbortOnDropHandle<()>,
}

async fn forward_udp(listener: Arc<UdpSocket>, target: SocketAddr) {
    let mut sessions = HashMap::<SocketAddr, Session>::new();
    let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
    // Any error drops one datagram.
    loop {
        let Ok((length, client)) = listener.recv_from(&mut buffer).await else { continue };
        let session = match sessions.remove(&client) {
            Some(session) => session,
            None => match Session::open(Arc::clone(&listener), client, target).await {
                Ok(session) => session,
                Err(_) => continue,
            },
        };
        let _ = session.socket.send(&buffer[..length]).await;
        if sessions.len() >= SESSIONS_MAX
            && let Some(oldest) =
                sessions.iter().min_by_key(|(_, session)| session.used_at).map(|(client, _)| *client)
        {
            sessions.remove(&oldest);
        }
        sessions.insert(client, Session { used_at: Instant::now(), ..session });
    }
}

impl Session {
    async fn open(listener: Arc<UdpSocket>, client: SocketAddr, target: SocketAddr) -> io::Result<Self> {
        let socket = Arc::new(UdpSocket::bind((target.ip(), 0)).await?);
        socket.connect(target).await?;
        let node = Arc::clone(&socket);
        let replies = tokio::spawn(async move {
            let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
            loop {
                // An error reports that an earlier datagram found the port closed.
                if let Ok(length) = node.recv(&mut buffer).await {
                    let _ = listener.send_to(&buffer[..length], client).await;
                }
            }
        });
        Ok(Self { socket, used_at: Instant::now(), _replies: AbortOnDropHandle::new(replies) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn follows_the_gateway_to_its_configured_ports() {
        let gateway = Settings { http_port: Some(65_080), ..Settings::default() };
        assert_eq!([80, 443, 81].map(|port| gateway_port(&gateway, port)), [Some(65_080), Some(8443), None]);
    }

    #[tokio::test]
    async fn returns_udp_replies_to_their_clients() {
        let bind = || UdpSocket::bind("127.0.0.1:0");
        let listener = bind().await.unwrap();
        let node = bind().await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(forward_udp(Arc::new(listener), node.local_addr().unwrap()));
        let clients = [bind().await.unwrap(), bind().await.unwrap()];
        let mut buffer = [0];
        for (index, client) in (0..).zip(&clients) {
            client.send_to(&[index], address).await.unwrap();
            let (_, from) = node.recv_from(&mut buffer).await.unwrap();
            node.send_to(&[buffer[0] + 10], from).await.unwrap();
            assert_eq!(client.recv_from(&mut buffer).await.unwrap(), (1, address));
            assert_eq!(buffer, [index + 10]);
        }
    }
}
