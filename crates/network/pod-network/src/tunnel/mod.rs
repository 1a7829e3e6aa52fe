//! Node-to-node tunnels: one mutual-TLS connection per peer carries pod streams in both directions, whichever
//! side dialed. It is direct or relayed by the servers (`path`), and closed when idle. Peers are
//! authenticated in `identity`; the fabric authorizes their streams.

mod cork;
mod datagrams;
mod identity;
mod link;
mod path;
mod wire;

use std::collections::HashMap;
use std::fmt;
use std::net::{SocketAddr, TcpListener as StdTcpListener};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use coracle_dialer::Relay;
use coracle_util::fair::{Gate, Limits};
use coracle_util::io::ReadAhead;
use parking_lot::Mutex;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc};
use tokio_rustls::{TlsAcceptor, TlsConnector};
use tokio_util::sync::CancellationToken;

use self::datagrams::TunneledDatagram;
pub(crate) use self::datagrams::{DATAGRAMS, read_datagram};
pub(crate) use self::identity::Identity;
pub(crate) use self::link::{Link, LinkStream};
use self::path::{Path, Peer};
pub(crate) use self::wire::{Header, Verdict, splice};
use crate::error::Error;
use crate::routes::{NodeRoute, Routes};

/// Maximum concurrent handshakes at the port. A further one replaces the oldest of the heaviest client.
const DIRECT_HANDSHAKES_MAX: usize = 1024;
/// Maximum concurrent handshakes through the relay, which servers limit per node; further ones wait.
const HANDSHAKES_MAX: usize = 64;
/// How long a direct handshake, or the header of a stream, may take.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// A peer that has not responded to a header by then may have moved to another server. Longer than a
/// NetworkPolicy denial takes.
const VERDICT_OVERDUE: Duration = Duration::from_secs(4);
/// TCP keepalive: idle time, probe interval and probe count.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(5);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
const KEEPALIVE_PROBES: u32 = 5;
/// `TCP_USER_TIMEOUT`, as long as the keepalive total. No probes are sent while data is unacknowledged, and
/// the kernel would retransmit for 15 minutes: requests to a node that has lost power must fail in time to be
/// retried elsewhere.
#[cfg(target_os = "linux")]
const TCP_USER_TIMEOUT_MS: u32 = 15_000;

/// Mutual TLS between nodes. Both configurations must trust only the cluster's CA; the
/// server's must demand a client certificate. A node's certificate has the common name
/// `system:node:<name>`, and the node name as a DNS name for peers that dial it.
#[derive(Clone)]
pub struct TunnelConfig {
    /// Where this node accepts tunnels; port 0 chooses one. `None` opens no port.
    pub listen: Option<SocketAddr>,
    /// The relay through the servers, for nodes that cannot connect directly.
    pub uplink: Option<Arc<dyn Relay>>,
    /// For accepted connections.
    pub server: Arc<rustls::ServerConfig>,
    /// For dialed connections.
    pub client: Arc<rustls::ClientConfig>,
}

impl fmt::Debug for TunnelConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TunnelConfig({:?})", self.listen)
    }
}

/// Handles an inbound stream, given the peer's identity.
type StreamHandler = dyn Fn(Arc<Identity>, LinkStream) + Send + Sync;

/// This node's end of all tunnels.
pub(crate) struct Tunnels {
    address: Option<SocketAddr>,
    listener: Mutex<Option<(StdTcpListener, SocketAddr)>>,
    uplink: Option<Arc<dyn Relay>>,
    /// Provides the peers' advertised tunnel addresses.
    routes: ArcSwap<Routes>,
    acceptor: TlsAcceptor,
    connector: TlsConnector,
    peers: Mutex<HashMap<String, Peer>>,
    /// Every link that may still be open, including those no longer used for new streams.
    links: Mutex<Vec<(Arc<Identity>, Link)>>,
    /// The outgoing datagram queue for each node.
    senders: Mutex<HashMap<String, mpsc::Sender<TunneledDatagram>>>,
    receive: Arc<StreamHandler>,
    stop: CancellationToken,
}

impl Tunnels {
    /// Binds the listener. The port chosen for port 0 is reported by [`Tunnels::address`].
    pub(crate) fn bind(address: SocketAddr) -> Result<(StdTcpListener, SocketAddr), Error> {
        let open = || {
            let listener = coracle_util::listen::tcp(address)?;
            listener.set_nonblocking(true)?;
            let bound = listener.local_addr()?;
            Ok((listener, bound))
        };
        open().map_err(|source| Error::Listen { address, source })
    }

    pub(crate) fn new(
        config: &TunnelConfig,
        listener: Option<(StdTcpListener, SocketAddr)>,
        receive: impl Fn(Arc<Identity>, LinkStream) + Send + Sync + 'static,
        stop: CancellationToken,
    ) -> Self {
        Self {
            address: listener.as_ref().map(|(_, address)| *address),
            listener: Mutex::new(listener),
            uplink: config.uplink.clone(),
            routes: ArcSwap::default(),
            acceptor: TlsAcceptor::from(Arc::clone(&config.server)),
            connector: TlsConnector::from(Arc::clone(&config.client)),
            peers: Mutex::default(),
            links: Mutex::default(),
            senders: Mutex::default(),
            receive: Arc::new(receive),
            stop,
        }
    }

    pub(crate) fn address(&self) -> Option<SocketAddr> {
        self.address
    }

    pub(crate) fn uplink(&self) -> Option<&Arc<dyn Relay>> {
        self.uplink.as_ref()
    }

    /// Applies new routes, closing the tunnels and dropping the state of nodes that have left the cluster.
    pub(crate) fn update_routes(&self, routes: &Arc<Routes>) {
        let links = self.links.lock();
        let before = self.routes.swap(Arc::clone(routes));
        // A peer that is in neither snapshot may just have joined.
        let is_gone = |peer: &Identity| {
            peer.is_replaced_in(routes) || (peer.is_known_node(&before) && !peer.is_known_node(routes))
        };
        links.iter().filter(|(peer, _)| is_gone(peer)).for_each(|(_, link)| link.close());
        drop(links);
        self.peers.lock().retain(|name, _| routes.node(name).is_some());
        self.senders.lock().retain(|name, _| routes.node(name).is_some());
    }

    /// Accepts peers until `shutdown`.
    pub(crate) async fn accept(self: &Arc<Self>, shutdown: &CancellationToken) -> Result<(), Error> {
        let listener = self.listener.lock().take().map(|(listener, address)| {
            TcpListener::from_std(listener).map_err(|source| Error::Listen { address, source })
        });
        let listener = listener.transpose()?;
        let direct = async {
            let Some(listener) = listener else { return };
            let gate = Gate::new(Limits::connections(DIRECT_HANDSHAKES_MAX));
            loop {
                let (socket, from) = gate.accept(&listener).await;
                // It fails only if the connection has been shed, which the handshake notices.
                let _ = socket.with_stream(|stream| {
                    tune_socket(stream);
                    Ok(())
                });
                let ticket = socket.ticket().clone();
                let identified = move |node: &str| ticket.reserve_or_assign(node, from.ip());
                tokio::spawn(Arc::clone(self).accept_peer(
                    Box::new(ReadAhead::new(socket)),
                    Path::Direct,
                    identified,
                ));
            }
        };
        let relayed = async {
            let (Some(uplink), handshakes) = (&self.uplink, Arc::new(Semaphore::new(HANDSHAKES_MAX))) else {
                return;
            };
            let mut incoming = uplink.accept_tunnels();
            while let (Ok(permit), Some(stream)) =
                (Arc::clone(&handshakes).acquire_owned().await, incoming.recv().await)
            {
                tokio::spawn(
                    Arc::clone(self).accept_peer(stream, Path::Relayed, move |_: &str| drop(permit)),
                );
            }
        };
        shutdown.run_until_cancelled(async { tokio::join!(direct, relayed, shutdown.cancelled()) }).await;
        Ok(())
    }

    /// Opens a stream to a pod of another node.
    pub(crate) async fn connect(
        self: &Arc<Self>,
        node: &NodeRoute,
        header: Header,
    ) -> Result<LinkStream, Error> {
        let to = header.destination;
        let unreachable = |reason: String| Error::Unreachable { to, reason };
        // A link may close just as it is picked, so retry once with a new one.
        let mut stream = None;
        for _ in 0..2 {
            let link = self.get_or_dial_link(node).await.map_err(unreachable)?;
            stream = link.open().await;
            if stream.is_some() {
                break;
            }
        }
        let lost = || unreachable(format!("lost the tunnel to node {}", node.name));
        let mut stream = stream.ok_or_else(lost)?;
        stream.write_all(&header.encode()).await.map_err(|_| lost())?;
        let overdue = async {
            tokio::time::sleep(VERDICT_OVERDUE).await;
            self.redial_if_relayed(node);
            std::future::pending().await
        };
        let verdict = tokio::select! {
            verdict = Verdict::read(&mut stream) => verdict.map_err(|_| lost())?,
            never = overdue => never,
        };
        match verdict {
            Verdict::Connected => Ok(stream),
            Verdict::Refused => Err(Error::ConnectionRefused(to)),
            Verdict::DeniedByPolicy => Err(Error::DeniedByPolicy(to)),
            Verdict::TimedOut => Err(Error::TimedOut(to)),
            Verdict::Unreachable => Err(unreachable(format!("no such pod on node {}", node.name))),
            Verdict::Denied => {
                Err(Error::AccessDenied { to, reason: "the remote node rejected the source address".into() })
            }
        }
    }
}

/// Disables Nagle's algorithm for small frames, and enables dead peer detection.
fn tune_socket(socket: &TcpStream) {
    use rustix::net::sockopt;
    // All of these are best effort.
    let _ = socket.set_nodelay(true);
    let _ = sockopt::set_socket_keepalive(socket, true);
    let _ = sockopt::set_tcp_keepidle(socket, KEEPALIVE_IDLE);
    let _ = sockopt::set_tcp_keepintvl(socket, KEEPALIVE_INTERVAL);
    let _ = sockopt::set_tcp_keepcnt(socket, KEEPALIVE_PROBES);
    #[cfg(target_os = "linux")]
    let _ = sockopt::set_tcp_user_timeout(socket, TCP_USER_TIMEOUT_MS);
}
