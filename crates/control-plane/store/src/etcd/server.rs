//! The listener: accepts and authenticates connections, and serves etcd's services, gRPC health and
//! reflection. Without TLS it also serves `GET /health` and `GET /metrics`.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use coracle_http_server::{Handler, Limits as HttpLimits};
use coracle_util::coalesce::Coalescing;
use coracle_util::fair::{Gate, Limits, Socket};
use futures::future::BoxFuture;
use rustls::ServerConfig;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::service::Routes;

use super::auth::AuthService;
use super::authority::RewriteAuthority;
use super::cluster::ClusterService;
use super::dispatch::Dispatcher;
use super::health;
use super::kv::KvService;
use super::lease::LeaseService;
use super::maintenance::MaintenanceService;
use super::meter::Meter;
use super::node::EtcdMember;
use super::pb::DESCRIPTORS;
use super::pb::etcdserverpb::cluster_server::ClusterServer;
use super::pb::etcdserverpb::kv_server::KvServer;
use super::pb::etcdserverpb::lease_server::LeaseServer;
use super::pb::etcdserverpb::maintenance_server::MaintenanceServer;
use super::pb::etcdserverpb::watch_server::WatchServer;
use super::watch::WatchService;
use crate::embedded::Embedded;
use crate::kv::REQUEST_BYTES_MAX;
use crate::metrics::GrpcMetrics;

/// Maximum number of concurrent connections. Beyond it, those of the heaviest client are closed.
const CONNECTIONS_MAX: usize = 8_192;
/// Timeout for the TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Allowance for encoding overhead on top of keys and values, as in etcd. Larger messages are rejected
/// unread.
const ENVELOPE_BYTES: usize = 512 * 1024;
/// How often the gRPC health status is updated.
const HEALTH_INTERVAL: Duration = Duration::from_secs(1);
/// How long shutdown waits for in-flight calls. Streams are ended at once.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Where and how the API is served.
#[derive(Clone)]
pub struct Config {
    /// Where to listen; port 0 lets the system choose.
    pub listen: SocketAddr,
    /// The mutual TLS configuration. Clients without a certificate are rejected. `None` serves without TLS,
    /// on loopback only.
    pub tls: Option<Arc<ServerConfig>>,
    /// The client URLs advertised in member lists. If empty, derived from `listen`.
    pub client_urls: Vec<String>,
}

/// An error starting the server. The messages tell the user what to do.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// Serving without TLS was requested on a non-loopback address.
    #[error("serving the etcd API on non-loopback address {0} requires TLS with client certificates")]
    TlsRequired(SocketAddr),
    /// The address cannot be bound.
    #[error("failed to listen on {address}: {source}")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The reflection service cannot be built.
    #[error("failed to set up gRPC reflection for the etcd API: {0}")]
    Reflection(#[from] tonic_reflection::server::Error),
}

/// An etcd API server with a bound listener.
pub struct Server {
    listener: TcpListener,
    address: SocketAddr,
    tls: Option<TlsAcceptor>,
    node: EtcdMember,
}

impl Server {
    /// Binds the listener. Nothing is served until [`Self::run`].
    ///
    /// # Errors
    /// [`ServeError::TlsRequired`], [`ServeError::Listen`].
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
            // gRPC clients require ALPN.
            let mut tls = ServerConfig::clone(&tls);
            tls.alpn_protocols = vec![b"h2".to_vec()];
            TlsAcceptor::from(Arc::new(tls))
        });
        Ok(Self { listener, address, tls, node: EtcdMember::new(store, client_urls) })
    }

    /// The bound address.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.address
    }

    /// Serves until `shutdown` is canceled, then ends streams and drains in-flight calls.
    ///
    /// # Errors
    /// [`ServeError::Reflection`].
    pub fn run(self, shutdown: CancellationToken) -> BoxFuture<'static, Result<(), ServeError>> {
        Box::pin(self.run_inner(shutdown))
    }

    async fn run_inner(self, shutdown: CancellationToken) -> Result<(), ServeError> {
        let Self { listener, tls, node, .. } = self;
        let dispatcher = build_dispatcher(&node).await?;
        let connections = TaskTracker::new();
        // Abort the remaining connections on return.
        let abort = CancellationToken::new();
        let _abort = abort.clone().drop_guard();
        let accept = accept(listener, tls, (dispatcher, &node), &connections, &shutdown, &abort);
        shutdown.run_until_cancelled(accept).await;
        // Watches and other streams never finish unless they are closed.
        node.stopping.cancel();
        connections.close();
        let _ = tokio::time::timeout(STOP_TIMEOUT, connections.wait()).await;
        Ok(())
    }
}

/// Reports `SERVING` while there is a leader, as etcd does.
async fn report_health(health: &tonic_health::server::HealthReporter, node: &EtcdMember) {
    let status = match node.store.leader() {
        Some(_) => tonic_health::ServingStatus::Serving,
        None => tonic_health::ServingStatus::NotServing,
    };
    health.set_service_status("", status).await;
}

async fn health_loop(health: tonic_health::server::HealthReporter, node: EtcdMember) {
    while node.stopping.run_until_cancelled(tokio::time::sleep(HEALTH_INTERVAL)).await.is_some() {
        report_health(&health, &node).await;
    }
}

async fn build_dispatcher(node: &EtcdMember) -> Result<Dispatcher, ServeError> {
    let (health, health_service) = tonic_health::server::health_reporter();
    report_health(&health, node).await;
    tokio::spawn(health_loop(health, node.clone()));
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
        .add_service(AuthService)
        .add_service(health_service)
        .add_service(reflection().build_v1()?)
        .add_service(reflection().build_v1alpha()?);
    let meter = Arc::new(Meter::new(node.store.grpc_metrics.get_or_init(GrpcMetrics::default).clone()));
    Ok(Dispatcher { kv, routes: routes.prepare(), request_bytes_max, meter })
}

/// Accepts, authenticates and serves connections. Handshakes run concurrently, so a slow one does not block
/// others.
async fn accept(
    listener: TcpListener,
    tls: Option<TlsAcceptor>,
    (dispatcher, node): (Dispatcher, &EtcdMember),
    connections: &TaskTracker,
    shutdown: &CancellationToken,
    abort: &CancellationToken,
) {
    let gate = Gate::new(Limits::connections(CONNECTIONS_MAX));
    loop {
        let (stream, from) = gate.accept(&listener).await;
        // Requests are small and latency-sensitive.
        if let Err(error) = stream.with_stream(|stream| stream.set_nodelay(true)) {
            tracing::debug!(%error, "failed to set TCP_NODELAY");
        }
        let tls = tls.clone();
        let dispatcher = dispatcher.clone();
        let node = node.clone();
        let shutdown = shutdown.clone();
        connections.spawn(abort.clone().run_until_cancelled_owned(async move {
            let ticket = stream.ticket().clone();
            let io = shutdown.run_until_cancelled(handshake(stream, tls)).await.flatten();
            if let Some(Io::Http2(_)) = io {
                // Every client of this API has full access to the store.
                ticket.reserve_or_assign(&from.ip().to_string(), from.ip());
            }
            match io {
                Some(Io::Http2(stream)) => serve_connection(stream, dispatcher, shutdown).await,
                Some(Io::Http1(stream)) => {
                    _ = shutdown.run_until_cancelled(health::serve(stream, node)).await
                }
                None => {}
            }
        }));
    }
}

/// Serves a connection until the client closes it. On shutdown, stops accepting calls and finishes those in
/// flight.
async fn serve_connection(stream: MaybeTlsStream, dispatcher: Dispatcher, shutdown: CancellationToken) {
    let stream = Box::new(Coalescing::new(RewriteAuthority::new(stream), true));
    let handler: Handler = Box::new(move |request| dispatcher.call(request));
    coracle_http_server::serve(stream, handler, HttpLimits::ETCD, None, &shutdown).await;
}

async fn handshake(stream: Socket, tls: Option<TlsAcceptor>) -> Option<Io> {
    let Some(tls) = tls else {
        // HTTP/2 begins with `PRI`, a probe with `GET`.
        let first = stream.peek().await.ok()?;
        return Some(if first == b'G' { Io::Http1(stream) } else { Io::Http2(Either::Left(stream)) });
    };
    match tokio::time::timeout(HANDSHAKE_TIMEOUT, tls.accept(stream)).await {
        Ok(Ok(stream)) if stream.get_ref().1.peer_certificates().is_none() => {
            tracing::warn!("rejected etcd API client without a certificate");
            None
        }
        Ok(Ok(stream)) => Some(Io::Http2(Either::Right(Box::new(stream)))),
        Ok(Err(error)) => {
            tracing::debug!(%error, "etcd API TLS handshake failed");
            None
        }
        Err(_) => None,
    }
}

/// An accepted connection after its handshake.
enum Io {
    Http1(Socket),
    Http2(MaybeTlsStream),
}

/// A connection with or without TLS.
type MaybeTlsStream = Either<Socket, Box<TlsStream<Socket>>>;
