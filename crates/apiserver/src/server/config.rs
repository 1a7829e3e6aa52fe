//! What the API server is told at start, and the limits it keeps.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use coracle_pki::tls::Identity;
use coracle_pki::tokens::{Signer, Verifier};
use futures::future::BoxFuture;
use http::request::Parts;
use http::{Method, Request, Response, StatusCode};
use ipnet::Ipv4Net;
use serde_json::Value;

pub use crate::admission::{PolicyRuntime, admission_plugins};
pub use crate::audit::{AuditConfig, LogConfig};
pub use crate::authentication::{Authentication, TokenAuthenticator};
pub use crate::metrics::OtherMetrics;
pub use crate::outbound::ConfigFile;
pub use crate::outbound::kubelet::Kubelets;
pub use crate::registry::EVENT_TTL_S;
pub use crate::server::router::{Access, AuthenticationMethod, Backend};
pub use crate::storage::{Encryption, EncryptionError};

/// A path beside the Kubernetes API that the program around this server answers.
///
/// It is authenticated and authorised as every path that is no resource: roles name it under
/// `nonResourceURLs`, with the method in lower case as the verb.
pub trait Extension: Send + Sync {
    /// The path, without a slash at its end.
    fn path(&self) -> &str;

    /// Answers a request whose user may make it. `body` is JSON, null when there was none.
    ///
    /// # Errors
    /// What the client is told.
    fn handle(
        &self,
        method: Method,
        user: UserInfo,
        body: Value,
    ) -> BoxFuture<'_, Result<(StatusCode, Value), Status>>;
}

/// A component of the program around this server that answers paths of its own, in forms of its own, such
/// as an image registry. Bodies are streamed both ways, and there is no deadline.
pub trait Mount: Send + Sync {
    /// Whether a path is its own. None of the Kubernetes API may be.
    fn serves(&self, path: &str) -> bool;

    /// Answers a request. The component decides what its user must be allowed.
    fn handle<'a>(&'a self, access: Access<'a>, request: Request<Body>) -> BoxFuture<'a, Response<Body>>;

    /// The answer to credentials that prove nothing.
    fn unauthorized(&self) -> Response<Body>;
}

/// A component of the program around this server that answers browsers: the web console. It gets their requests
/// unauthenticated. A server that has one also takes plain HTTP from loopback, from those who show a token.
pub trait Frontend: Send + Sync {
    /// Whether a request is its own.
    fn serves(&self, parts: &Parts) -> bool;

    /// Answers it. There is no deadline.
    fn handle(&self, backend: Backend, request: Request<Body>) -> BoxFuture<'_, Response<Body>>;
}

/// Settings of one API server.
#[derive(Clone)]
pub struct Config {
    /// Where to accept TLS connections. Port 0 lets the system choose; see
    /// [`crate::Handle::local_addr`].
    pub listen: SocketAddr,
    /// TLS settings: server certificate, and verification of optional client certificates
    /// against the cluster's authority (`coracle_pki::tls::server`).
    pub tls: Arc<rustls::ServerConfig>,
    /// The authority of client certificates, PEM. Published to pods and extension servers.
    pub ca_pem: String,
    /// Signs the tokens of `serviceaccounts/token`; its issuer is also the default audience.
    pub token_signer: Signer,
    /// Believes those tokens.
    pub token_verifier: Verifier,
    /// How this server gets to kubelets.
    pub kubelets: Kubelets,
    /// How extension servers know this server.
    pub front_proxy: FrontProxy,
    /// Address of the masters in the cluster's network; what `default/kubernetes` points to.
    pub master_fabric_ip: Ipv4Addr,
    /// Where nodes and other masters reach this server on its host, at the port that it listens on
    /// (kube-apiserver's `--advertise-address`).
    pub advertise_address: IpAddr,
    /// Where cluster IPs come from; `default/kubernetes` takes the first.
    pub service_cidr: Ipv4Net,
    /// Whether `kube-system/kube-dns` is made: where nodes of Coracle answer for names.
    pub has_name_server: bool,
    /// How long an Event is kept, in seconds.
    pub event_ttl_s: i64,
    /// Those of [`admission_plugins`] that do not run.
    pub disabled_admission_plugins: Vec<String>,
    /// Everybody who is authenticated may do everything (`--authorization-mode=AlwaysAllow`); for tests.
    pub always_allow: bool,
    /// Where node ports come from.
    pub node_ports: RangeInclusive<u16>,
    /// How often the store's history is compacted, leaving the last such span. `None` where
    /// the store does so itself.
    pub compact_every: Option<Duration>,
    /// Limits on what clients may ask at a time.
    pub limits: Limits,
    /// Who is believed besides client certificates and the cluster's own tokens.
    pub authentication: Authentication,
    /// The kubeconfig of a server that answers SubjectAccessReviews, which is asked where roles do
    /// not allow something.
    pub authorization_webhook: Option<ConfigFile>,
    /// Runs admission policies that are WebAssembly components; `None` where none can be run.
    pub policies: Option<Arc<dyn PolicyRuntime>>,
    /// Which kinds are encrypted in the store, and with what.
    pub encryption: Encryption,
    /// What is written down about requests; `None` is nothing.
    pub audit: Option<AuditConfig>,
    /// Each answers a path of its own.
    pub extensions: Vec<Arc<dyn Extension>>,
    /// The time that objects are stamped with.
    pub clock: coracle_clock::Clock,
    /// What tests make go wrong; `None` where nothing can be, and no namespace can be reset.
    pub faults: Option<crate::faults::Faults>,
    /// Components that answer paths of their own.
    pub mounts: Vec<Arc<dyn Mount>>,
    /// Where those paths alone are served as well, if anywhere.
    pub mount_listen: Option<SocketAddr>,
    /// Answers browsers.
    pub frontend: Option<Arc<dyn Frontend>>,
    /// Appends the figures of what else runs in this process to `/metrics`, in the OpenMetrics
    /// text format.
    pub other_metrics: Option<OtherMetrics>,
}

/// How this server proves itself to extension servers, which then believe it on whose behalf it asks.
#[derive(Clone)]
pub struct FrontProxy {
    /// The authority that signed its certificate, PEM. Published to extension servers.
    pub ca_pem: String,
    /// Its certificate, whose common name is [`FrontProxy::NAME`].
    pub identity: Arc<Identity>,
}

impl FrontProxy {
    /// The only name that extension servers are told to believe.
    pub const NAME: &str = "front-proxy-client";
}

impl std::fmt::Debug for Config {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Config")
            .field("listen", &self.listen)
            .field("service_cidr", &self.service_cidr)
            .field("limits", &self.limits)
            .finish_non_exhaustive()
    }
}

/// Limits on what clients may ask at a time. What happens beyond each is said with it.
#[derive(Debug, Clone)]
pub struct Limits {
    /// Open connections. Beyond it no connection is accepted until one closes; clients wait
    /// in the system's accept queue.
    pub connections: usize,
    /// Open connections of one client, by its address (IPv6: its /64 network). Beyond it new ones are
    /// closed at once.
    pub connections_per_client: u32,
    /// Requests of one HTTP/2 connection under way at a time. Beyond it the client waits.
    pub streams_per_connection: u32,
    /// Requests under way at a time, shared out among priority levels (kube-apiserver's
    /// `--max-requests-inflight` and `--max-mutating-requests-inflight` together). Beyond a
    /// level's part they wait in queues, and beyond those: 429.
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
