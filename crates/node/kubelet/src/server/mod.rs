//! The node API: container logs, commands in containers, runs, streams into the pods' network, pods and health, over
//! mutual TLS.
//!
//! Clients must present a certificate from the cluster CA that names the API server or an administrator, or
//! a bearer token that [`tokens`] accepts. All other requests are rejected before they reach a handler.

mod connect;
mod container_logs;
mod databases;
mod image_config;
mod local;
mod log_files;
mod modules;
mod monitoring;
mod runs;
mod stores;
mod streams;
mod tokens;
mod volumes;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Extension, Json, Router};
use coracle_dialer::LocalKubelet;
use coracle_http_server::{Limits as HttpLimits, router_handler};
use coracle_uplink::{Incoming, Port};
use coracle_util::fair::{Gate, Limits, Ticket};
use coracle_util::io::BoxIo;
use k8s_openapi::api::core::v1::Pod;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use self::tokens::Reviewer;
use crate::config::Config;
use crate::cri::Runtime;
use crate::error::Error;
use crate::events::EventRecorder;
use crate::pods::PodManager;
use crate::probes::Prober;
use crate::static_pods::MirrorPods;
use crate::stats::Stats;

/// Maximum concurrent connections to the port. Beyond it, those of the heaviest client are closed.
const CONNECTIONS_MAX: usize = 1024;
/// Maximum connections of unauthorized clients that fill buffers; see [`Limits::buffering`].
const BUFFERING_MAX: usize = 16;
/// Timeout of the TLS handshake; generous enough for a bad link.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);
/// User names in the API server's client certificate.
const API_SERVERS: [&str; 2] = ["system:apiserver-kubelet-client", "kube-apiserver-kubelet-client"];
/// The group of administrators.
const MASTERS: &str = "system:masters";

/// The client's identity.
#[derive(Debug, Clone)]
enum Peer {
    /// No certificate.
    Anonymous,
    /// A certificate signed by the cluster CA.
    Authenticated { name: String, groups: Vec<String> },
}

impl Peer {
    /// Whether it is the API server or an administrator.
    fn is_authorized(&self) -> bool {
        let Self::Authenticated { name, groups } = self else { return false };
        API_SERVERS.contains(&name.as_str()) || groups.iter().any(|group| group == MASTERS)
    }
}

/// A connection, with its ticket and source unless a server opened it through the uplink.
type Accepted = (BoxIo, Option<(Ticket, IpAddr)>);

/// The kubelet components that the node API's handlers use.
pub(crate) struct Host {
    pub(crate) client: kube::Client,
    pub(crate) config: Arc<Config>,
    pub(crate) runtime: Runtime,
    pub(crate) events: EventRecorder,
    pub(crate) pods: Arc<PodManager>,
    pub(crate) mirrors: Arc<MirrorPods>,
    pub(crate) prober: Arc<Prober>,
    pub(crate) stats: Arc<Stats>,
}

/// Where connections to the node API come from: a port, the uplink, or both.
pub(crate) struct Server {
    _pod_access: Option<LocalKubelet>,
    listener: Option<TcpListener>,
    port: u16,
    incoming: Option<Incoming>,
}

impl Server {
    /// Binds the port, if one is configured.
    pub(crate) fn bind(config: &Config) -> Result<Self, Error> {
        let incoming = config.uplink.as_ref().map(|uplink| uplink.listen(Port::Kubelet));
        let Some(port) = config.node_api_port else {
            return Ok(Self { _pod_access: None, listener: None, port: 0, incoming });
        };
        let address = SocketAddr::new(config.node_ip, port);
        let failed = |source| Error::Listen { address, source };
        let listener = coracle_util::listen::tcp(address).map_err(failed)?;
        listener.set_nonblocking(true).map_err(failed)?;
        let listener = TcpListener::from_std(listener).map_err(failed)?;
        let port = listener.local_addr().map_err(failed)?.port();
        let _pod_access = LocalKubelet::register(SocketAddr::new(config.node_ip, port));
        Ok(Self { _pod_access, listener: Some(listener), port, incoming })
    }

    /// The bound port; 0 if there is none.
    pub(crate) fn port(&self) -> u16 {
        self.port
    }

    async fn accept(&mut self, gate: &Gate) -> Accepted {
        let accepted = async { Some(gate.accept(self.listener.as_ref()?).await) };
        let offered = async { self.incoming.as_mut()?.recv().await };
        tokio::select! {
            Some((socket, from)) = accepted => {
                // The small events of a run must not wait for an acknowledgment. This fails only on a closed socket.
                let _ = socket.with_stream(|stream| stream.set_nodelay(true));
                let direct = (socket.ticket().clone(), from.ip());
                (Box::new(socket) as BoxIo, Some(direct))
            }
            Some(stream) = offered => (stream, None),
            else => std::future::pending().await,
        }
    }

    /// Serves until shutdown.
    pub(crate) async fn run(mut self, host: Arc<Host>, shutdown: CancellationToken) {
        crate::volumes::databases::remove_leftovers(&host.config.state_dir);
        if let Err(error) = crate::volumes::node_stores::finish_deletion(&host.config.state_dir) {
            tracing::warn!(%error, "failed to remove deleted key-value stores");
        }
        let acceptor = TlsAcceptor::from(Arc::clone(&host.config.tls));
        let _local = AbortOnDropHandle::new(tokio::spawn(local::serve(Arc::clone(&host))));
        let router = router(host);
        let gate =
            Gate::new(Limits { buffering: Some(BUFFERING_MAX), ..Limits::connections(CONNECTIONS_MAX) });
        while let Some(accepted) = shutdown.run_until_cancelled(self.accept(&gate)).await {
            let connection = serve(accepted, acceptor.clone(), router.clone());
            let shutdown = shutdown.clone();
            tokio::spawn(async move {
                tokio::select! {
                    () = shutdown.cancelled() => {}
                    () = connection => {}
                }
            });
        }
    }
}

async fn serve((stream, direct): Accepted, acceptor: TlsAcceptor, router: Router) {
    let stream = match tokio::time::timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => {
            tracing::debug!(%error, "kubelet API TLS handshake failed");
            return;
        }
        Err(_) => return,
    };
    let certificate = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
    let peer = match certificate.and_then(coracle_pki::Subject::from_certificate) {
        Some(subject) => Peer::Authenticated { name: subject.user, groups: subject.groups },
        None => Peer::Anonymous,
    };
    if let (Some((ticket, address)), Peer::Authenticated { name, .. }) = (direct, &peer)
        && peer.is_authorized()
    {
        ticket.reserve_or_assign(name, address);
    }
    let limits = if peer.is_authorized() { HttpLimits::KUBELET } else { HttpLimits::KUBELET_UNAUTHORIZED };
    let handler = router_handler(router.layer(Extension(peer)));
    coracle_http_server::serve(Box::new(stream), handler, limits, None, &CancellationToken::new()).await;
}

fn router(host: Arc<Host>) -> Router {
    let reviewer = Arc::new(Reviewer::new(host.client.clone(), host.config.node_name.clone()));
    Router::new()
        .route("/healthz", get(|| async { "ok" }))
        .route("/pods", get(pods))
        .route("/metrics", get(monitoring::metrics))
        .route("/metrics/cadvisor", get(monitoring::cadvisor_metrics))
        .route("/metrics/resource", get(monitoring::resource_metrics))
        .route("/metrics/probes", get(monitoring::probe_metrics))
        .route("/stats/summary", get(monitoring::summary))
        .route("/traffic", get(monitoring::traffic))
        .route("/modules/{namespace}/{pod}", get(modules::serve))
        .route("/volumes/{name}", get(volumes::save).put(volumes::restore))
        .route("/volumes/{name}/digest", get(volumes::digest))
        .route("/volumes/{name}/sql", post(volumes::sql))
        .route("/imageConfig", get(image_config::serve))
        .route("/configz", get(monitoring::configz))
        .route("/stores", get(stores::list))
        .route("/stores/{*name}", axum::routing::delete(stores::delete))
        .route("/containerLogs/{namespace}/{pod}/{container}", get(container_logs::serve))
        .route("/retainedLogs/{namespace}/{group}/{container}", get(container_logs::serve_retained))
        .route("/logs", get(log_files::serve))
        .route("/logs/", get(log_files::serve))
        .route("/logs/{*path}", get(log_files::serve))
        .route("/connect/{address}/{port}", get(connect::serve))
        .route("/exec/{*container}", get(streams::exec).post(streams::exec))
        .route("/attach/{*container}", get(streams::attach).post(streams::attach))
        .route("/portForward/{*pod}", get(streams::port_forward).post(streams::port_forward))
        .route(runs::PATH, post(runs::forward).with_state(host.runtime.channel()))
        .layer(middleware::from_fn_with_state(reviewer, authorize))
        .with_state(host)
}

/// Allows only the API server, administrators and authorized tokens.
async fn authorize(
    State(reviewer): State<Arc<Reviewer>>,
    Extension(peer): Extension<Peer>,
    request: Request,
    next: Next,
) -> Response {
    match &peer {
        Peer::Anonymous => {
            let (head, body) = request.into_parts();
            if let Err(rejection) = reviewer.authorize(&head).await {
                return rejection.into_response();
            }
            next.run(Request::from_parts(head, body)).await
        }
        Peer::Authenticated { .. } if peer.is_authorized() => next.run(request).await,
        Peer::Authenticated { name, .. } => {
            let text = format!("Forbidden (user={name}, resource=nodes, subresource=proxy)\n");
            (StatusCode::FORBIDDEN, text).into_response()
        }
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct PodList {
    kind: &'static str,
    api_version: &'static str,
    metadata: Value,
    #[serde(with = "coracle_json::vec")]
    items: Vec<Pod>,
}

async fn pods(State(host): State<Arc<Host>>) -> Json<PodList> {
    let items = host.pods.all().iter().map(|entry| Pod::clone(&entry.observed().pod)).collect();
    Json(PodList { kind: "PodList", api_version: "v1", metadata: json!({}), items })
}

#[cfg(test)]
mod tests;
