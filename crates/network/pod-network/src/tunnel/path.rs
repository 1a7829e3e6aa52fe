//! Chooses between a direct and a relayed tunnel to a peer.
//!
//! The peer's address is dialed first, and the servers' relay a moment later. While a tunnel is relayed,
//! each node that knows the other's address probes it periodically, so a direct tunnel forms even if only one
//! of them is reachable. Existing streams stay on their tunnel. TLS is end to end either way.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use coracle_util::backoff::Backoff;
use coracle_util::io::{BoxIo, ReadAhead};
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::identity::Identity;
use super::link::{Link, Mode};
use super::{HANDSHAKE_TIMEOUT, Tunnels, tune_socket};
use crate::routes::NodeRoute;

/// How long the direct dial runs before the relay is dialed in parallel.
const HEAD_START: Duration = Duration::from_millis(300);
/// Timeout for a relayed handshake, which crosses two possibly poor links. A connect times out earlier, but
/// the next one can use the tunnel.
const RELAYED_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(40);
/// How often a direct dial is retried while a relayed tunnel gets new streams.
const PROBE_INTERVAL: Duration = Duration::from_secs(60);
/// Backoff after a failed dial, doubling up to the maximum. Meanwhile connects fail immediately with the last
/// error.
const RETRY_MIN: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(5);

/// How a tunnel reaches the peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Path {
    Direct,
    Relayed,
}

/// The connection state for one peer node.
pub(super) type Peer = watch::Sender<PeerState>;

#[derive(Default)]
pub(super) struct PeerState {
    link: Option<(Link, Path)>,
    is_dialling: bool,
    /// The link is relayed and unresponsive: a new one is dialed and, on success, replaces it.
    is_suspect: bool,
    /// When a direct dial was last attempted.
    probed_at: Option<Instant>,
    failure: Option<Failure>,
}

struct Failure {
    address: String,
    backoff: Backoff,
    retry_at: Instant,
    reason: String,
}

impl PeerState {
    fn live_link(&self) -> Option<&(Link, Path)> {
        self.link.as_ref().filter(|(link, _)| !link.is_closed())
    }

    /// Whether it is time to dial: for a tunnel, or for a better one.
    fn needs_dial(&self, address: &str, now: Instant) -> bool {
        match self.live_link() {
            _ if self.is_dialling => false,
            Some((_, Path::Direct)) => false,
            Some(_) if self.is_suspect => true,
            Some(_) => !address.is_empty() && self.probed_at.is_none_or(|at| now >= at + PROBE_INTERVAL),
            None => self.failure.as_ref().is_none_or(|last| last.address != address || now >= last.retry_at),
        }
    }

    fn record_failure(&mut self, address: &str, reason: String) {
        let last = self.failure.take().filter(|last| last.address == address);
        let mut backoff = last.map_or_else(|| Backoff::new(RETRY_MIN, RETRY_MAX), |last| last.backoff);
        let retry_at = Instant::now() + backoff.next_delay();
        self.failure = Some(Failure { address: address.to_owned(), backoff, retry_at, reason });
    }
}

impl Tunnels {
    /// A live link to the node, dialed if there is none.
    pub(super) async fn get_or_dial_link(self: &Arc<Self>, node: &NodeRoute) -> Result<Link, String> {
        let peer = self.peer(&node.name);
        self.dial_if_due(&peer, node);
        let mut states = peer.subscribe();
        let state = states.wait_for(|state| state.live_link().is_some() || !state.is_dialling).await;
        let state = state.map_err(|error| error.to_string())?;
        match (state.live_link(), &state.failure) {
            (Some((link, _)), _) => Ok(link.clone()),
            (None, Some(failure)) => Err(failure.reason.clone()),
            (None, None) => Err(format!("lost the tunnel to node {}", node.name)),
        }
    }

    /// Completes the handshake of an inbound connection and registers its link.
    pub(super) async fn accept_peer(
        self: Arc<Self>,
        socket: BoxIo,
        path: Path,
        identified: impl FnOnce(&str),
    ) {
        let accepted = with_handshake_timeout(path, async {
            let socket = self.acceptor.accept(socket).await?;
            Ok((Identity::from_certificates(socket.get_ref().1.peer_certificates())?, socket))
        });
        let (identity, socket) = match accepted.await {
            Ok(accepted) => accepted,
            Err(error) => return debug!(?path, %error, "tunnel handshake failed"),
        };
        let name = identity.name.clone();
        identified(&name);
        self.register_link(identity, Box::new(socket), Mode::Server, path);
        if let Some(node) = self.routes.load().node(&name) {
            self.dial_if_due(&self.peer(&name), node);
        }
    }

    /// Dials again if the link is relayed. Servers take half a minute to notice that a node has left them.
    pub(super) fn redial_if_relayed(self: &Arc<Self>, node: &NodeRoute) {
        let peer = self.peer(&node.name);
        peer.send_modify(|state| {
            let is_due = state.probed_at.is_none_or(|at| at.elapsed() >= RETRY_MAX);
            state.is_suspect |= is_due && matches!(state.live_link(), Some((_, Path::Relayed)));
        });
        self.dial_if_due(&peer, node);
    }

    fn peer(&self, name: &str) -> Peer {
        self.peers.lock().entry(name.to_owned()).or_default().clone()
    }

    /// Dials in a separate task, which continues if the caller is canceled.
    fn dial_if_due(self: &Arc<Self>, peer: &Peer, node: &NodeRoute) {
        let is_due = peer.send_if_modified(|state| {
            let now = Instant::now();
            let is_due = state.needs_dial(&node.tunnel_address, now);
            if is_due {
                state.is_dialling = true;
                state.probed_at = Some(now);
            }
            is_due
        });
        if !is_due {
            return;
        }
        let tunnels = Arc::clone(self);
        let peer = peer.clone();
        let node = node.clone();
        tokio::spawn(async move {
            let dialled = tunnels.stop.run_until_cancelled(tunnels.dial(&peer, &node)).await;
            peer.send_modify(|state| {
                state.is_dialling = false;
                state.is_suspect = false;
                match dialled {
                    Some(Err(reason)) => state.record_failure(&node.tunnel_address, reason),
                    _ => state.failure = None,
                }
            });
        });
    }

    async fn dial(&self, peer: &Peer, node: &NodeRoute) -> Result<(), String> {
        let name = &node.name;
        let address = &node.tunnel_address;
        let direct_ended = CancellationToken::new();
        let direct = async {
            let _ended = direct_ended.clone().drop_guard();
            if address.is_empty() {
                return Err(format!("node {name} advertises no tunnel address"));
            }
            let dialled = with_handshake_timeout(Path::Direct, async {
                let socket = TcpStream::connect(address).await?;
                tune_socket(&socket);
                self.handshake(node, Box::new(ReadAhead::new(socket)), Path::Direct).await
            });
            dialled.await.map_err(|error| format!("failed to reach node {name} at {address}: {error}"))
        };
        let relayed = async {
            let uplink = self.uplink.as_ref()?;
            direct_ended.run_until_cancelled(tokio::time::sleep(HEAD_START)).await;
            let has_link = |state: &PeerState| {
                state.live_link().is_some_and(|(_, path)| *path == Path::Direct || !state.is_suspect)
            };
            if has_link(&peer.borrow()) {
                return Some(Ok(()));
            }
            let dialled = with_handshake_timeout(Path::Relayed, async {
                let stream = uplink.open_tunnel(name).await?;
                self.handshake(node, stream, Path::Relayed).await
            });
            Some(dialled.await)
        };
        match tokio::join!(direct, relayed) {
            (Ok(()), _) | (_, Some(Ok(()))) => Ok(()),
            (Err(direct), None) => Err(direct),
            (Err(direct), Some(Err(relayed))) => Err(format!("{direct}; relay through servers: {relayed}")),
        }
    }

    async fn handshake(&self, node: &NodeRoute, socket: BoxIo, path: Path) -> io::Result<()> {
        let server_name =
            ServerName::try_from(coracle_pki::nodes::serving_name(&node.name)).map_err(io::Error::other)?;
        let socket = self.connector.connect(server_name, socket).await?;
        let identity = Identity::from_certificates(socket.get_ref().1.peer_certificates())?;
        if !identity.matches(node) {
            let reason = format!("the peer certificate belongs to a different node, {}", identity.name);
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, reason));
        }
        self.register_link(identity, Box::new(socket), Mode::Client, path);
        Ok(())
    }

    /// Starts a link and uses it for new streams, unless it is relayed and a direct one exists. The newer
    /// link wins a tie: a peer that redials knows that the older one is dead.
    fn register_link(&self, identity: Identity, socket: BoxIo, mode: Mode, path: Path) {
        debug!(peer = identity.name, ?path, "opened tunnel");
        let identity = Arc::new(identity);
        let receive = Arc::clone(&self.receive);
        let from = Arc::clone(&identity);
        let link = Link::start(socket, mode, move |stream| receive(Arc::clone(&from), stream), &self.stop);
        {
            // Route updates take the same lock, so either they see this link or we see their routes.
            let mut links = self.links.lock();
            links.retain(|(_, link)| !link.is_closed());
            links.push((Arc::clone(&identity), link.clone()));
            // The routes may be stale, so keep the link open: its streams wait for the next sync.
            if identity.is_replaced_in(&self.routes.load()) {
                return;
            }
        }
        self.peer(&identity.name).send_modify(|state| {
            if path == Path::Direct || !matches!(state.live_link(), Some((_, Path::Direct))) {
                state.link = Some((link, path));
            }
        });
    }
}

/// Applies the handshake timeout of `path`.
async fn with_handshake_timeout<T>(
    path: Path,
    handshake: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let limit = if path == Path::Direct { HANDSHAKE_TIMEOUT } else { RELAYED_HANDSHAKE_TIMEOUT };
    timeout(limit, handshake).await.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
}
