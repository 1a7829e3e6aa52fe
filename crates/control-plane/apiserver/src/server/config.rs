//! The API server's configuration and limits.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use coracle_api::ServedApis;
use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use coracle_pki::tls::Identity;
use coracle_pki::tokens::{Signer, Verifier};
use futures::future::BoxFuture;
use http::request::Parts;
use http::{Method, Request, Response, StatusCode};
use serde_json::Value;

pub use crate::admission::{WriteGuard, admission_plugins, opt_in_admission_plugins};
pub use crate::audit::{AuditConfig, LogConfig, Policy as AuditPolicy};
pub use crate::authentication::{
    Authentication, Configuration as AuthenticationConfiguration, IssuerConfig, TokenAuthenticator,
};
pub use crate::outbound::ConfigFile;
pub use crate::outbound::kubelet::Kubelets;
pub use crate::registry::StoreShares;
pub use crate::registry::{EVENT_TTL_S, InvalidServiceRanges, ServiceRanges};
pub use crate::server::embedding::{Access, AuthenticationMethod, Backend};
pub use crate::storage::{Encryption, EncryptionError};

/// A JSON endpoint outside the Kubernetes API, handled by the embedding application.
///
/// It is authenticated and authorized like any non-resource path: roles list it under `nonResourceURLs`, with
/// the lower-case method as the verb.
pub trait Extension: Send + Sync {
    /// The path, without a trailing slash.
    fn path(&self) -> &str;

    /// Handles an authorized request. `body` is null if there was none.
    ///
    /// # Errors
    /// The status to return to the client.
    fn handle(
        &self,
        method: Method,
        user: UserInfo,
        body: Value,
    ) -> BoxFuture<'_, Result<(StatusCode, Value), Status>>;
}

/// A handler from the embedding application with its own paths and protocol, such as an image registry. Bodies
/// are streamed both ways, and there is no deadline.
pub trait Mount: Send + Sync {
    /// Whether it handles `path`. Must be `false` for Kubernetes API paths.
    fn serves(&self, path: &str) -> bool;

    /// Whether it is also served on the dedicated port for mounts.
    fn uses_dedicated_port(&self) -> bool {
        false
    }

    /// Whether a request holds little while it waits. It then counts as a stream, of which a user can have far more.
    fn is_long_running(&self, _method: &Method, _path: &str) -> bool {
        false
    }

    /// Whether the audit policy applies to a request.
    fn is_audited(&self, _user: &UserInfo, _method: &Method) -> bool {
        true
    }

    /// Handles a request, including its authorization.
    fn handle<'a>(&'a self, access: &'a dyn Access, request: Request<Body>) -> BoxFuture<'a, Response<Body>>;

    /// The response to invalid credentials.
    fn unauthorized(&self) -> Response<Body>;
}

/// The embedding application's handler for browsers: the web console. Requests reach it unauthenticated. With one
/// configured, the server also accepts token-authenticated plain HTTP on loopback.
pub trait Frontend: Send + Sync {
    /// Whether it handles this request.
    fn serves(&self, parts: &Parts) -> bool;

    /// Handles a request. There is no deadline.
    fn handle(&self, backend: Arc<dyn Backend>, request: Request<Body>) -> BoxFuture<'_, Response<Body>>;
}

/// Chooses the TLS settings of a connection in place of [`Config::tls`], or returns `None` to use those.
pub type TlsSelector =
    Arc<dyn Fn(&rustls::server::ClientHello<'_>) -> Option<Arc<rustls::ServerConfig>> + Send + Sync>;

/// Settings of one API server.
#[derive(Clone)]
pub struct Config {
    /// Where to accept TLS connections. Port 0 lets the system choose; see
    /// [`crate::Handle::local_addr`].
    pub listen: SocketAddr,
    /// TLS settings: server certificate, and verification of optional client certificates against the cluster
    /// CA (`coracle_pki::tls::server`).
    pub tls: Arc<rustls::ServerConfig>,
    /// Serves further host names with separate certificates.
    pub tls_selector: Option<TlsSelector>,
    /// The client CA certificate, as PEM. Published to pods and extension servers.
    pub ca_pem: String,
    /// Signs the tokens of `serviceaccounts/token`; its issuer is also the default audience.
    pub token_signer: Signer,
    /// Verifies those tokens.
    pub token_verifier: Verifier,
    /// The transport to kubelets.
    pub kubelets: Kubelets,
    /// This server's credentials for extension servers.
    pub front_proxy: FrontProxy,
    /// Address of the servers in the cluster's network; what `default/kubernetes` points to.
    pub server_fabric_ip: Ipv4Addr,
    /// Where nodes and other servers reach this server on its host, at the port that it listens on
    /// (kube-apiserver's `--advertise-address`).
    pub advertise_address: IpAddr,
    /// The ranges of cluster IPs; `default/kubernetes` takes the first address.
    pub service_ranges: ServiceRanges,
    /// Whether to create `kube-system/kube-dns`, on which Coracle nodes serve DNS.
    pub has_name_server: bool,
    /// Whether to serve `apps.coracle.dev` and `upgrade.coracle.dev`.
    pub has_apps: bool,
    /// The Kubernetes release to report, and the built-in resources and fields to serve.
    pub served_apis: ServedApis,
    /// The Event TTL, in seconds.
    pub event_ttl_s: i64,
    /// What one tenant may put into the store.
    pub store_shares: StoreShares,
    /// Those of [`admission_plugins`] that do not run.
    pub disabled_admission_plugins: Vec<String>,
    /// Whether to calculate the status of a new ResourceQuota, as Kubernetes' quota controller does.
    pub initializes_quotas: bool,
    /// Allows all authenticated requests (`--authorization-mode=AlwaysAllow`); for tests.
    pub always_allow: bool,
    /// The Services whose webhooks and APIServices are skipped.
    pub simulated_services: crate::simulated::SimulatedServices,
    /// The range of node ports.
    pub node_ports: RangeInclusive<u16>,
    /// The compaction interval, which is also how much history is kept. `None` if the store compacts itself.
    pub compact_every: Option<Duration>,
    /// Connection and request limits.
    pub limits: Limits,
    /// Authenticators in addition to client certificates and the cluster's own tokens.
    pub authentication: Authentication,
    /// The kubeconfig of the authorization webhook, consulted when no role allows a request.
    pub authorization_webhook: Option<ConfigFile>,
    /// Which kinds are encrypted in the store, and with what.
    pub encryption: Encryption,
    /// The audit settings; `None` disables auditing.
    pub audit: Option<AuditConfig>,
    /// Additional JSON endpoints.
    pub extensions: Vec<Arc<dyn Extension>>,
    /// The clock for object timestamps.
    pub clock: coracle_util::clock::Clock,
    /// Fault injection for tests. `None` also disables namespace reset.
    pub faults: Option<crate::faults::Faults>,
    /// A further check of writes.
    pub write_guard: Option<Arc<dyn WriteGuard>>,
    /// Handlers with their own paths and protocols.
    pub mounts: Vec<Arc<dyn Mount>>,
    /// An optional second listener that serves only the mounts.
    pub mount_listen: Option<SocketAddr>,
    /// The web console.
    pub frontend: Option<Arc<dyn Frontend>>,
    /// The registry that is served at `/metrics`. The API server adds its own metrics while it runs.
    pub metrics: coracle_metrics::Registry,
}

/// The client certificate that makes extension servers trust this server's `X-Remote-*` headers.
#[derive(Clone)]
pub struct FrontProxy {
    /// The CA that signed its certificate, as PEM. Published to extension servers.
    pub ca_pem: String,
    /// Its certificate, whose common name is [`FrontProxy::NAME`].
    pub identity: Arc<Identity>,
}

impl FrontProxy {
    /// The only entry of `requestheader-allowed-names`.
    pub const NAME: &str = "front-proxy-client";
}

impl std::fmt::Debug for Config {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Config")
            .field("listen", &self.listen)
            .field("service_ranges", &self.service_ranges)
            .field("limits", &self.limits)
            .finish_non_exhaustive()
    }
}

/// Connection and request limits. Each field documents what happens when it is exceeded.
#[derive(Debug, Clone)]
pub struct Limits {
    /// Open connections. Beyond it those of the heaviest client are closed, idle ones first. Administrators
    /// and nodes have a reserve on top.
    pub connections: usize,
    /// Open connections of one user at one address (IPv6: its /64 network). Beyond it a new one replaces an
    /// idle one, or is closed.
    pub connections_per_client: u32,
    /// Concurrent streams per HTTP/2 connection. Beyond it the client waits.
    pub streams_per_connection: u32,
    /// Requests in flight, divided among priority levels (kube-apiserver's `--max-requests-inflight` plus
    /// `--max-mutating-requests-inflight`). Beyond a level's share they are queued; if the queue is
    /// full: 429.
    pub requests_in_flight: usize,
    /// How long a request that neither watches nor streams may take. Beyond it: 504.
    pub request_timeout: Duration,
    /// How long a client may take for the TLS handshake, and then for the head of its first
    /// request. Beyond it the connection is closed.
    pub handshake_timeout: Duration,
    /// How long open connections may take to finish once the server stops. Beyond it they
    /// are cut.
    pub drain: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections: 10_000,
            connections_per_client: 2_000,
            streams_per_connection: 250,
            requests_in_flight: 600,
            request_timeout: Duration::from_secs(60),
            handshake_timeout: Duration::from_secs(10),
            drain: Duration::from_millis(1500),
        }
    }
}

/// How often the history of an external etcd is compacted, as by kube-apiserver.
pub const COMPACT_EVERY: Duration = Duration::from_secs(300);
/// Issuer of ServiceAccount tokens and default audience of the API server.
pub const TOKEN_ISSUER: &str = "https://kubernetes.default.svc.cluster.local";
