//! The listener: accepts connections, checks that they may be here, and serves etcd's
//! services, gRPC health and reflection on them; without TLS also `GET /health`.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use coracle_gather::Gather;
use futures::future::BoxFuture;
use hyper::server::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use rustls::ServerConfig;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, TcpStream},
    sync::Semaphore,
};
use tokio_rustls::{TlsAcceptor, server::TlsStream};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tonic::service::Routes;

use super::{
    auth::AuthService,
    authority::RewriteAuthority,
    calls::Dispatcher,
    cluster::ClusterService,
    health,
    kv::KvService,
    lease::LeaseService,
    maintenance::MaintenanceService,
    node::EtcdMember,
    pb::{
        DESCRIPTORS,
        etcdserverpb::{
            auth_server::AuthServer, cluster_server::ClusterServer, kv_server::KvServer,
            lease_server::LeaseServer, maintenance_server::MaintenanceServer, watch_server::WatchServer,
        },
    },
    watch::WatchService,
};
use crate::{embedded::Embedded, kv::REQUEST_BYTES_MAX};

/// Most connections at the same time; more wait in the kernel's queue.
const CONNECTIONS_MAX: usize = 8_192;
/// Most calls and streams at the same time on one connection; a client that wants more
/// waits.
const STREAMS_PER_CONNECTION_MAX: u32 = 8_192;
/// Longest time that a client may take to prove who it is.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// A connection that says nothing for so long is asked whether it is still there.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(60);
/// How long it may take to answer that.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);
/// Room for what surrounds keys and values: larger messages are refused unread (etcd's
/// allowance).
const ENVELOPE_BYTES: usize = 512 * 1024;
/// Largest headers of a call, in bytes.
const HEADERS_BYTES_MAX: u32 = 16 * 1024;
/// How long to wait after the system refused to accept a connection.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);
/// How often health is looked at.
const HEALTH_INTERVAL: Duration = Duration::from_secs(1);
/// Longest time that a stop waits for calls under way; streams are ended at once.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Where and how the API is served.
#[derive(Clone)]
pub struct Config {
    /// Where to listen; port 0 lets the system choose.
    pub listen: SocketAddr,
    /// How to prove who we are, and to ask clients who they are: without a client
    /// certificate nobody is served. `None` serves without TLS, on loopback only.
    pub tls: Option<Arc<ServerConfig>>,
    /// Where clients reach this member, for member lists; if empty, it is made of `listen`.
    pub client_urls: Vec<String>,
}

/// Why the API cannot be served. The texts say what to do.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// Plain text outside this machine.
    #[error("{0} is not a loopback address: serving the etcd API there needs TLS with client certificates")]
    TlsRequired(SocketAddr),
    /// The address cannot be had.
    #[error("cannot listen on {address}: {source}")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// What the system says.
        source: io::Error,
    },
    /// The API cannot describe itself.
    #[error("the etcd API has no description: {0}")]
    Reflection(#[from] tonic_reflection::server::Error),
}

/// The API, ready to be served.
pub struct Server {
    listener: TcpListener,
    address: SocketAddr,
    tls: Option<TlsAcceptor>,
    node: EtcdMember,
}

impl Server {
    /// Begins to listen; nothing is served until [`Self::run`].
    ///
    /// # Errors
    /// [`ServeError::PlainOutside`], [`ServeError::Listen`].
    pub async fn new(store: Arc<Embedded>, config: Config) -> Result<Self, ServeError> {
        if config.tls.is_none() && !config.listen.ip().is_loopback() {
            return Err(ServeError::TlsRequired(config.listen));
        }
        let failed = |source| ServeError::Listen { address: config.listen, source };
        let listener = TcpListener::bind(config.listen).await.map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        let scheme = if config.tls.is_some() { "https" } else { "http" };
        let client_urls = if config.client_urls.is_empty() {
            vec![format!("{scheme}://{address}")]
        } else {
            config.client_urls
        };
        let tls = config.tls.map(|tls| {
            // gRPC clients insist on it.
            let mut tls = ServerConfig::clone(&tls);
            tls.alpn_protocols = vec![b"h2".to_vec()];
            TlsAcceptor::from(Arc::new(tls))
        });
        Ok(Self { listener, address, tls, node: EtcdMember::new(store, client_urls) })
    }

    /// Where it listens.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.address
    }

    /// Serves until told to stop; then ends streams, and lets calls under way finish.
    ///
    /// # Errors
    /// [`ServeError::Reflection`].
    pub fn run(self, shutdown: CancellationToken) -> BoxFuture<'static, Result<(), ServeError>> {
        // Compiled here, not in each crate that awaits it.
        Box::pin(self.serve(shutdown))
    }

    async fn serve(self, shutdown: CancellationToken) -> Result<(), ServeError> {
        let Self { listener, tls, node, .. } = self;
        let dispatcher = build_dispatcher(&node).await?;
        let connections = TaskTracker::new();
        // Whoever is left when this returns is cut off.
        let abort = CancellationToken::new();
        let _abort = abort.clone().drop_guard();
        let accept = accept(listener, tls, (dispatcher, &node), &connections, &shutdown, &abort);
        shutdown.run_until_cancelled(accept).await;
        // Watches and other streams have no end of their own.
        node.stopping.cancel();
        connections.close();
        let _ = tokio::time::timeout(STOP_TIMEOUT, connections.wait()).await;
        Ok(())
    }
}

/// As etcd's: a member serves while somebody leads.
async fn report_health(health: &tonic_health::server::HealthReporter, node: &EtcdMember) {
    let status = match node.store.leader() {
        Some(_) => tonic_health::ServingStatus::Serving,
        None => tonic_health::ServingStatus::NotServing,
    };
    health.set_service_status("", status).await;
}

async fn build_dispatcher(node: &EtcdMember) -> Result<Dispatcher, ServeError> {
    let (health, health_service) = tonic_health::server::health_reporter();
    report_health(&health, node).await;
    let (member, stopping) = (node.clone(), node.stopping.clone());
    tokio::spawn(stopping.run_until_cancelled_owned(async move {
        loop {
            tokio::time::sleep(HEALTH_INTERVAL).await;
            report_health(&health, &member).await;
        }
    }));
    let reflection = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(DESCRIPTORS)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    let request_bytes_max = REQUEST_BYTES_MAX + ENVELOPE_BYTES;
    let kv = KvService::new(node);
    let routes = Routes::new(KvServer::new(kv.clone()).max_decoding_message_size(request_bytes_max))
        .add_service(WatchServer::new(WatchService::new(node)).max_decoding_message_size(request_bytes_max))
        .add_service(LeaseServer::new(LeaseService::new(node)))
        .add_service(ClusterServer::new(ClusterService::new(node)))
        .add_service(MaintenanceServer::new(MaintenanceService::new(node)))
        .add_service(AuthServer::new(AuthService))
        .add_service(health_service)
        .add_service(reflection().build_v1()?)
        .add_service(reflection().build_v1alpha()?);
    Ok(Dispatcher { kv, routes: routes.prepare(), request_bytes_max })
}

/// Accepts connections, and serves those that may be here. Handshakes run beside
/// each other; one that takes long holds up nobody.
async fn accept(
    listener: TcpListener,
    tls: Option<TlsAcceptor>,
    (dispatcher, node): (Dispatcher, &EtcdMember),
    connections: &TaskTracker,
    shutdown: &CancellationToken,
    abort: &CancellationToken,
) {
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let Ok(permit) = permits.clone().acquire_owned().await else { return };
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                tracing::warn!(%error, "the etcd API cannot accept a connection");
                tokio::time::sleep(ACCEPT_RETRY).await;
                continue;
            }
        };
        // Requests are small and answers awaited.
        if let Err(error) = stream.set_nodelay(true) {
            tracing::debug!(%error, "no TCP_NODELAY");
        }
        let (tls, dispatcher, node, shutdown) =
            (tls.clone(), dispatcher.clone(), node.clone(), shutdown.clone());
        connections.spawn(abort.clone().run_until_cancelled_owned(async move {
            match shutdown.run_until_cancelled(handshake(stream, tls)).await.flatten() {
                Some(Io::Plain(stream)) => serve_connection(stream, dispatcher, shutdown).await,
                Some(Io::Tls(stream)) => serve_connection(stream, dispatcher, shutdown).await,
                Some(Io::Http1(stream)) => {
                    _ = shutdown.run_until_cancelled(health::serve(stream, node)).await
                }
                None => {}
            }
            drop(permit);
        }));
    }
}

/// Serves a connection until its client leaves, or until told to stop: then it takes no more calls, and
/// finishes those under way.
async fn serve_connection(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    dispatcher: Dispatcher,
    shutdown: CancellationToken,
) {
    let connection = http2::Builder::new(TokioExecutor::new())
        .timer(TokioTimer::new())
        .max_concurrent_streams(STREAMS_PER_CONNECTION_MAX)
        .keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .max_header_list_size(HEADERS_BYTES_MAX)
        .auto_date_header(false)
        .serve_connection(TokioIo::new(Gather::new(RewriteAuthority::new(stream), true)), dispatcher);
    tokio::pin!(connection);
    let ended = tokio::select! {
        ended = &mut connection => ended,
        () = shutdown.cancelled() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "a connection of the etcd API broke");
    }
}

async fn handshake(stream: TcpStream, tls: Option<TlsAcceptor>) -> Option<Io> {
    let Some(tls) = tls else {
        // HTTP/2 begins with `PRI`, a probe with `GET`.
        let mut first = [0];
        stream.peek(&mut first).await.ok()?;
        return Some(if first == *b"G" { Io::Http1(stream) } else { Io::Plain(stream) });
    };
    match tokio::time::timeout(HANDSHAKE_TIMEOUT, tls.accept(stream)).await {
        Ok(Ok(stream)) if stream.get_ref().1.peer_certificates().is_none() => {
            tracing::warn!("a client of the etcd API has no certificate");
            None
        }
        Ok(Ok(stream)) => Some(Io::Tls(Box::new(stream))),
        Ok(Err(error)) => {
            tracing::debug!(%error, "a client of the etcd API failed its handshake");
            None
        }
        Err(_) => None,
    }
}

/// A connection that may be here.
enum Io {
    Plain(TcpStream),
    Http1(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
}
