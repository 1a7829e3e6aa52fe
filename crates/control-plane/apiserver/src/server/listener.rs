//! The TLS accept loop.
//!
//! One task accepts; each connection runs in a separate task: TLS handshake, identity of the client
//! certificate (already verified against the cluster CA by rustls), then HTTP/1.1 or HTTP/2. The identity
//! travels as a typed request extension ([`Peer`]). A connection that negotiates the node uplink protocol
//! goes to the hub, and its streams to the API are served like connections. Connections are limited by a
//! [`Gate`]; this module never looks into a request.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use coracle_api::user::UserInfo;
use coracle_authorization::node_access::node_of;
use coracle_http_server::{Account, Body, Limits, MemoryLimits, MemoryPool, RequestBody};
use coracle_pki::tls::not_after;
use coracle_uplink::{Caller, Hub};
use coracle_util::coalesce::Coalescing;
use coracle_util::fair::{self, Client, Gate, Socket};
use coracle_util::io::{BoxIo, ReadAhead};
use futures::future::BoxFuture;
use http::Request;
use jiff::Timestamp;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::LazyConfigAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tower::Service;

use crate::authentication::certificate_user;
use crate::request::{ClientConnection, Peer};
use crate::server::config::{Config, TlsSelector};
use crate::server::router::Router;
use crate::server::uplinks::Uplinks;

/// Maximum connections that fill buffers; see [`fair::Limits::buffering`].
const BUFFERING_MAX: usize = 256;
/// How often an uplink's certificate is rechecked. Deleting a Node also closes its uplink immediately.
const UPLINK_CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// The TLS handshake timeout inside an uplink, where the node is authenticated and the link may be poor.
const UPLINK_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(60);

/// Accepts connections until `shutdown`, then lets those that are open finish for as long
/// as [`Limits::drain`](super::config::Limits::drain) allows.
pub(crate) async fn serve(
    listener: TcpListener,
    tls: Arc<rustls::ServerConfig>,
    router: Router,
    config: &Config,
    shutdown: &CancellationToken,
) {
    let limits = &config.limits;
    let tasks = TaskTracker::new();
    let gate = Gate::new(fair::Limits {
        connections: limits.connections,
        per_client: limits.connections_per_client as usize,
        buffering: Some(BUFFERING_MAX),
        buffering_per_client: usize::MAX,
    });
    let http = Limits { streams: limits.streams_per_connection, ..Limits::API_SERVER };
    let shared = Arc::new(Shared {
        tls,
        tls_selector: config.tls_selector.clone(),
        memory: MemoryPool::new(MemoryLimits::API_SERVER),
        http,
        http_in_uplinks: Limits { ping_interval: None, ..http },
        hub: config.kubelets.hub.clone(),
        uplinks: Uplinks::default(),
        tasks: tasks.clone(),
        router,
        handshake_timeout: limits.handshake_timeout,
        shutdown: shutdown.clone(),
        force_close: CancellationToken::new(),
    });
    let accepting = async {
        loop {
            let (stream, address) = fair::accept(&listener).await;
            if let Some((socket, address, client)) =
                ClientConnection::admit(&gate, &shared.memory, stream, address)
            {
                tasks.spawn(connection(shared.clone(), socket, address, client));
            }
        }
    };
    tokio::select! {
        () = accepting => {}
        () = shutdown.cancelled() => {}
    }
    drop(listener);
    tasks.close();
    if tokio::time::timeout(limits.drain, tasks.wait()).await.is_err() {
        tracing::debug!(open = tasks.len(), "closing remaining connections");
        shared.force_close.cancel();
        tasks.wait().await;
    }
}

/// What every connection needs.
struct Shared {
    tls: Arc<rustls::ServerConfig>,
    tls_selector: Option<TlsSelector>,
    memory: MemoryPool,
    http: Limits,
    /// Without pings: an uplink has its own heartbeat, and its link may be metered.
    http_in_uplinks: Limits,
    hub: Hub,
    uplinks: Uplinks,
    tasks: TaskTracker,
    router: Router,
    handshake_timeout: Duration,
    /// Starts graceful shutdown.
    shutdown: CancellationToken,
    /// Closes connections immediately.
    force_close: CancellationToken,
}

async fn connection(shared: Arc<Shared>, socket: Socket, address: SocketAddr, client: ClientConnection) {
    if let Err(error) = socket.with_stream(|stream| stream.set_nodelay(true)) {
        tracing::trace!(%address, %error, "failed to set TCP_NODELAY");
    }
    let accepting = Box::pin(handshake(&shared, socket, address));
    let Some(mut accepted) = finish_handshake(&shared, shared.handshake_timeout, address, accepting).await
    else {
        return;
    };
    if accepted.protocol == Protocol::Uplink {
        // Boxed, or it would enlarge every connection's future.
        return Box::pin(serve_uplink(shared, accepted, &client)).await;
    }
    let account = client.account.clone();
    accepted.peer.connection = Some(Arc::new(client));
    serve_http(&shared, shared.http, account, accepted).await;
}

async fn serve_uplink(
    shared: Arc<Shared>,
    Accepted { stream, peer, .. }: Accepted,
    client: &ClientConnection,
) {
    let caller = match peer.certificate.as_deref() {
        _ if shared.router.is_revoked(&peer).await => {
            Caller::Refused("this Node was deleted; join again with a new token".to_owned())
        }
        Some(user) if user.in_group(UserInfo::MASTERS) => Caller::Server,
        Some(user) if let Some(node) = node_of(&user.name, &user.groups) => Caller::Node(node.to_owned()),
        _ => Caller::Refused("only nodes can open an uplink connection".to_owned()),
    };
    // Uplinks count per node, since thousands of devices may share one carrier address.
    let _uplink = match &caller {
        Caller::Node(node) => {
            let Some(slot) = shared.uplinks.try_acquire(node) else { return };
            Some(slot)
        }
        Caller::Server | Caller::Refused(_) => None,
    };
    if let Some(user) = peer.certificate.as_deref().filter(|_| !matches!(caller, Caller::Refused(_))) {
        client.identify(user);
    }
    let for_api = Arc::clone(&shared);
    let address = peer.address;
    let node = peer.certificate.as_deref().map(|user| user.name.clone()).unwrap_or_default();
    let api = move |stream| {
        let shared = Arc::clone(&for_api);
        let node = node.clone();
        for_api.tasks.spawn(async move {
            let handshake = Box::pin(accept_tls(&shared, stream, address));
            if let Some(accepted) =
                finish_handshake(&shared, UPLINK_HANDSHAKE_TIMEOUT, address, handshake).await
            {
                // Pods have no certificates, so they do not use their node's share.
                let user = accepted.peer.certificate.as_deref().map_or("", |user| user.name.as_str());
                let account =
                    shared.memory.account(Client::new(format!("uplink {node} {user}"), address.ip()));
                serve_http(&shared, shared.http_in_uplinks, account, accepted).await;
            }
        });
    };
    let lapsed = async {
        loop {
            tokio::time::sleep(UPLINK_CHECK_INTERVAL).await;
            if peer.not_after_s < Timestamp::now().as_second() || shared.router.is_revoked(&peer).await {
                return;
            }
        }
    };
    tokio::select! {
        () = shared.hub.serve(stream, caller, Box::new(api)) => {}
        () = lapsed => {}
        () = shared.shutdown.cancelled() => {}
    }
}

async fn serve_http(
    shared: &Shared,
    limits: Limits,
    account: Account,
    Accepted { stream, peer, protocol }: Accepted,
) {
    let address = peer.address;
    let outbox = Arc::clone(&peer.outbox);
    let router = shared.router.clone();
    let got_request = Arc::new(AtomicBool::new(false));
    let has_request = got_request.clone();
    let handler = coracle_http_server::handler(move |request: Request<RequestBody>| {
        got_request.store(true, Ordering::Relaxed);
        let mut request = request.map(Body::new);
        request.extensions_mut().insert(peer.clone());
        let mut router = router.clone();
        let client = peer.connection.clone();
        async move {
            let Ok(response) = router.call(request).await;
            if let Some(client) = client {
                client.default_to_anonymous();
            }
            response
        }
    });
    let is_http2 = protocol == Protocol::Http2;
    let stream = Box::new(Coalescing::new(stream, is_http2));
    let serving = coracle_http_server::serve(stream, handler, limits, Some(account), &shared.shutdown);
    let first_is_late = async {
        tokio::time::sleep(shared.handshake_timeout).await;
        if is_http2 || has_request.load(Ordering::Relaxed) {
            std::future::pending().await
        }
    };
    tokio::select! {
        () = serving => {}
        () = first_is_late => tracing::debug!(%address, "timed out waiting for the first request"),
        () = outbox.overdue() => tracing::debug!(%address, "timed out sending a response"),
        () = shared.force_close.cancelled() => {}
    }
}

/// A connection whose handshake is done.
struct Accepted {
    stream: BoxIo,
    peer: Peer,
    protocol: Protocol,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Protocol {
    Http1,
    Http2,
    Uplink,
}

/// The handshake is boxed, or its TLS state would remain part of the connection's task, in several copies.
async fn finish_handshake(
    shared: &Shared,
    timeout: Duration,
    address: SocketAddr,
    handshake: BoxFuture<'_, io::Result<Accepted>>,
) -> Option<Accepted> {
    let done = shared.shutdown.run_until_cancelled(tokio::time::timeout(timeout, handshake)).await?;
    let done = done.unwrap_or_else(|elapsed| Err(elapsed.into()));
    if let Err(error) = &done {
        tracing::debug!(%address, %error, "TLS handshake failed");
        shared.router.count_handshake_error();
    }
    done.ok()
}

/// Accepts TLS, or plain HTTP from a local browser, which would warn about the cluster's certificate.
/// Loopback traffic never leaves the machine.
async fn handshake(shared: &Shared, stream: Socket, address: SocketAddr) -> io::Result<Accepted> {
    let is_loopback = |address: SocketAddr| address.ip().to_canonical().is_loopback();
    let is_local = is_loopback(address) && is_loopback(stream.with_stream(TcpStream::local_addr)?);
    // A method begins with a letter, a TLS record with its type.
    if shared.router.serves_browsers() && is_local && stream.peek().await?.is_ascii_uppercase() {
        return Ok(Accepted {
            stream: Box::new(stream),
            peer: peer(address, None),
            protocol: Protocol::Http1,
        });
    }
    accept_tls(shared, Box::new(ReadAhead::new(stream)), address).await
}

async fn accept_tls(shared: &Shared, stream: BoxIo, address: SocketAddr) -> io::Result<Accepted> {
    let start = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), stream).await?;
    let selected = shared.tls_selector.as_ref().and_then(|select| select(&start.client_hello()));
    let stream = start.into_stream(selected.unwrap_or_else(|| shared.tls.clone())).await?;

    let tls = stream.get_ref().1;
    let protocol = match tls.alpn_protocol() {
        Some(b"h2") => Protocol::Http2,
        Some(coracle_uplink::ALPN) => Protocol::Uplink,
        _ => Protocol::Http1,
    };
    Ok(Accepted { peer: peer(address, Some(tls)), stream: Box::new(stream), protocol })
}

fn peer(address: SocketAddr, tls: Option<&rustls::ServerConnection>) -> Peer {
    let leaf = tls.and_then(|tls| tls.peer_certificates()?.first());
    Peer {
        address,
        certificate: leaf.and_then(certificate_user).map(Arc::new),
        not_after_s: leaf.and_then(not_after).unwrap_or(0),
        is_plain: tls.is_none(),
        connection: None,
        outbox: Arc::default(),
    }
}
