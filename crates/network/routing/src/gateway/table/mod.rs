//! A gateway's routing table: the common form of Ingresses and Gateway API objects, fully validated and
//! ordered. It references Services and certificates without holding endpoints or keys, so pod changes and
//! certificate renewals do not change it.
//!
//! Gateways save it as JSON in their checkpoint, so a new field needs a serde default.

mod access;

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};

pub use self::access::{Access, AuthServer, BasicAuth, ExternalAuth, RateLimits, SourceRanges};

/// A gateway's complete routing configuration.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Table {
    /// The listeners of Gateways and ListenerSets, merged by address, port and host. Those on one address and
    /// port either all use TLS or none do.
    pub listeners: Vec<Listener>,
    /// The routes of Ingresses, in the order of precedence. They are served at ports 80 and 443 of the node, after
    /// the routes of a listener that have the same host.
    pub ingress_routes: Vec<Route>,
    /// The certificates of Ingresses; of several for one host the first counts.
    pub ingress_certificates: Vec<(Host, Reference)>,
}

/// A port and the host names that it serves. A request belongs to the most specific listener whose host
/// matches, and only that one's routes are tried (listener isolation, GEP-3567).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listener {
    /// `None` for the node's own address. Another is served by the nodes that have it.
    pub address: Option<IpAddr>,
    /// The port in the spec. A node that may not bind 80 or 443 uses a substitute.
    pub port: u16,
    /// Matched against the TLS server name and the request's host.
    pub host: Host,
    /// The protocol and its routes.
    pub protocol: Protocol,
}

/// A listener's protocol and routes. More specific hosts take precedence regardless of order; within a host,
/// the first match wins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Protocol {
    /// HTTP/1.1, and HTTP/2 with prior knowledge.
    Http(Vec<Route>),
    /// HTTP/1.1 and HTTP/2 over TLS.
    Https(ServerTls, Vec<Route>),
    /// Byte streams routed by SNI. TLS is terminated if there are settings, otherwise passed through.
    Tls(Option<ServerTls>, Vec<TlsRoute>),
}

/// How TLS is terminated.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerTls {
    /// The first that is valid for the client's server name is used, or else the first.
    pub certificates: Vec<Reference>,
    /// The CAs for client certificates; if empty, none is requested.
    pub client_authorities: Vec<Reference>,
    /// Whether clients without a valid certificate are served as well (`AllowInsecureFallback`).
    pub allows_unverified_clients: bool,
}

/// A Secret or ConfigMap with `tls.crt` and `tls.key`, with `ca.crt`, or with password hashes.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Reference {
    /// Secret or ConfigMap.
    pub kind: ReferenceKind,
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
}

impl fmt::Display for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}/{}/{}", self.kind, self.namespace, self.name)
    }
}

/// What holds a certificate or password hashes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ReferenceKind {
    /// A Secret.
    Secret,
    /// A ConfigMap.
    ConfigMap,
    /// A Secret with an htpasswd file.
    PasswordFile,
    /// A Secret whose keys are users and whose values are password hashes.
    PasswordMap,
}

/// A pattern of host names, in lower case.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Host {
    /// This name.
    Exact(String),
    /// One label before this domain: `*.example.com` of an Ingress is `OneLabel("example.com")`.
    OneLabel(String),
    /// One label or more before this domain: `*.example.com` of the Gateway API.
    Subdomain(String),
    /// Every name, and requests without one.
    Any,
}

/// A request match and the rule that handles it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Route {
    /// The host to match.
    pub host: Host,
    /// The other match conditions.
    pub matcher: Matcher,
    /// The handling; shared by all routes from one rule of an object.
    #[serde(with = "shared_rule")]
    pub rule: Arc<Rule>,
}

/// Routes TLS connections by server name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TlsRoute {
    /// The server name.
    pub host: Host,
    /// Only its source and its backends' weights and Services count.
    #[serde(with = "shared_rule")]
    pub rule: Arc<Rule>,
}

/// Conditions that a request must all meet.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Matcher {
    /// Matches the path, without the query.
    pub path: PathMatch,
    /// Whether `path` ignores ASCII case. A regex has its own flag instead.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ignores_case: bool,
    /// Such as `GET`.
    pub method: Option<String>,
    /// Header matches, by lower-case name.
    pub headers: Vec<(String, ValueMatch)>,
    /// Query matches, by name. Only the first value of a repeated parameter counts.
    pub query: Vec<(String, ValueMatch)>,
}

/// A condition on the path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PathMatch {
    /// This path.
    Exact(String),
    /// This path, or one below it. It has no slash at its end, so the empty one matches all.
    Prefix(String),
    /// A string prefix, like an nginx location.
    StartsWith(String),
    /// A pattern of the `regex` crate, which includes its own anchors.
    Regex(String),
}

impl Default for PathMatch {
    fn default() -> Self {
        Self::Prefix(String::new())
    }
}

/// A condition on a header or a parameter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ValueMatch {
    /// This value.
    Exact(String),
    /// As [`PathMatch::Regex`].
    Regex(String),
}

/// How a matched request is handled.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rule {
    /// The object that defines the rule, for metrics and logs.
    pub source: RuleSource,
    /// Applied in order, until one produces a response.
    pub filters: Vec<Filter>,
    /// One is chosen by weight. If none has a weight above 0, the response is 500.
    pub backends: Vec<Backend>,
    /// The rule's timeouts.
    pub timeouts: Timeouts,
    /// Maximum request body size; larger requests get 413.
    pub body_bytes_max: Option<u64>,
    /// Cookie-based session affinity.
    pub affinity: Option<CookieAffinity>,
    /// If set, it selects between the first two backends, instead of their weights.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub canary: Option<Canary>,
    /// Checked after the rule's filters. All rules of an Ingress share it. It is saved with the [`Route`].
    #[serde(skip)]
    pub access: Option<Arc<Access>>,
}

/// Selects the requests for a rule's second backend. The first condition that applies decides, in this order.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Canary {
    /// Whether a session that began at the canary stays there. One at the primary backend always does.
    pub keeps_sessions: bool,
    /// A header that selects the canary if it matches `header_value`.
    pub header: Option<String>,
    /// If `None`, the values `always` and `never` select the canary and the primary backend.
    pub header_value: Option<ValueMatch>,
    /// A cookie with the value `always` or `never`.
    pub cookie: Option<String>,
    /// The canary's share of the remaining requests, out of `weight_total`.
    pub weight: u32,
    /// At least 100.
    pub weight_total: u32,
}

/// The kind of an object that defines rules. The alias keeps serde from borrowing it from the input.
pub type RouteKind = &'static str;

/// The object that a rule is from.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RuleSource {
    /// `Ingress`, `HTTPRoute`, `GRPCRoute` or `TLSRoute`.
    #[serde(deserialize_with = "deserialize_kind")]
    pub kind: RouteKind,
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// Its UID, which separates its traffic history from that of a deleted object with the same name.
    pub uid: String,
}

/// Timeouts. On expiry the gateway responds with 504 or aborts the response.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timeouts {
    /// From the request head to the end of the response; `None` is no limit.
    pub request: Option<Duration>,
    /// The same for one attempt at one endpoint.
    pub backend_request: Option<Duration>,
    /// For connecting to an endpoint; `None` is the gateway's default.
    pub connect: Option<Duration>,
    /// For an exchange in which no byte moves in either direction; `None` is the gateway's default.
    pub idle: Option<Duration>,
}

/// Session affinity by a cookie that names an endpoint.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CookieAffinity {
    /// The cookie's name.
    pub name: String,
    /// What follows its value in `Set-Cookie`, such as `; Path=/; HttpOnly`.
    pub attributes: String,
}

/// One of a rule's weighted backends.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backend {
    /// Its share of the requests.
    pub weight: u32,
    /// The Service port, or the response status if the backend is invalid.
    pub target: Result<ServicePort, u16>,
    /// Applied after those of the rule.
    pub filters: Vec<Filter>,
}

/// A Service port and the protocol of its endpoints.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ServicePort {
    /// Namespace of the Service; empty if `name` is a host instead.
    pub namespace: String,
    /// Name of the Service, or a host name or IP address.
    pub name: String,
    /// The port's number at the Service.
    pub port: u16,
    /// HTTP/2 instead of HTTP/1.1: with prior knowledge, or by ALPN with TLS.
    pub is_http2: bool,
    /// `None` for plain text.
    pub tls: Option<BackendTls>,
}

/// TLS to endpoints.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct BackendTls {
    /// Sent as SNI, and what the certificate must be valid for unless `subject_alt_names` has some.
    pub server_name: String,
    /// Who must have signed the certificate.
    pub trust: Trust,
    /// Host names and URIs, of which the certificate must have one.
    pub subject_alt_names: Vec<String>,
    /// The client certificate that the gateway presents.
    pub client_certificate: Option<Reference>,
}

/// How backend certificates are verified.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Trust {
    /// Against these CAs.
    Authorities(Vec<Reference>),
    /// Against the node's system roots.
    System,
    /// Not at all, like ingress-nginx with `backend-protocol: HTTPS`.
    Unverified,
}

/// A processing step for a request or its response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Filter {
    /// Changes headers of the request.
    RequestHeaders(HeaderChanges),
    /// Changes headers of the response.
    ResponseHeaders(HeaderChanges),
    /// Redirects to the request's URL with some parts replaced.
    Redirect(Redirect),
    /// Redirects to a fixed URL.
    RedirectTo {
        /// `Location`.
        url: String,
        /// 3xx.
        status: u16,
    },
    /// Redirects plain HTTP requests to HTTPS with a 308.
    RequireTls,
    /// Rewrites the request before forwarding it.
    Rewrite {
        /// Replaces the host.
        host: Option<String>,
        /// Replaces the path.
        path: Option<PathChange>,
    },
    /// Mirrors a fraction of the requests and ignores the responses.
    Mirror {
        /// The mirror backend.
        target: ServicePort,
        /// The fraction's numerator.
        numerator: u32,
        /// The fraction's denominator; never 0.
        denominator: u32,
    },
    /// Responds to preflight requests and adds CORS headers to responses (the Fetch standard).
    Cors(Cors),
}

/// Changes of headers; names are in lower case.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeaderChanges {
    /// Replace all values of the name.
    pub set: Vec<(String, String)>,
    /// Appended to existing values.
    pub add: Vec<(String, String)>,
    /// Headers to remove.
    pub remove: Vec<String>,
}

/// The parts of a URL that a redirect replaces.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Redirect {
    /// `http` or `https`.
    pub scheme: Option<String>,
    /// Without a port.
    pub host: Option<String>,
    /// Defaults to the port of `scheme` if that is set, otherwise to the listener's.
    pub port: Option<u16>,
    /// The new path; the query is preserved.
    pub path: Option<PathChange>,
    /// 3xx.
    pub status: u16,
}

/// A new path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PathChange {
    /// Replaces the whole path.
    Full(String),
    /// Replaces the part that [`PathMatch::Prefix`] matched.
    Prefix(String),
    /// A template with `$1` to `$9` for the captures of [`PathMatch::Regex`]. It may have a query.
    Template(String),
}

/// Cross-origin resource sharing. In each list `*` stands for all.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cors {
    /// Such as `https://example.com:8443`; a `*` in the host stands for one label or more.
    pub origins: Vec<String>,
    /// `Access-Control-Allow-Methods`.
    pub methods: Vec<String>,
    /// `Access-Control-Allow-Headers`.
    pub headers: Vec<String>,
    /// `Access-Control-Expose-Headers`.
    pub exposed_headers: Vec<String>,
    /// `Access-Control-Allow-Credentials`.
    pub allows_credentials: bool,
    /// `Access-Control-Max-Age`.
    pub max_age_s: u32,
}

fn deserialize_kind<'de, D: Deserializer<'de>>(deserializer: D) -> Result<RouteKind, D::Error> {
    const KINDS: &[RouteKind] = &["Ingress", "HTTPRoute", "GRPCRoute", "TLSRoute"];
    let kind = String::deserialize(deserializer)?;
    KINDS.iter().copied().find(|known| *known == kind).ok_or_else(|| D::Error::unknown_variant(&kind, KINDS))
}

/// Serializes a shared rule by value.
mod shared_rule {
    use std::sync::Arc;

    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use super::{Access, Rule};

    #[derive(Serialize, Deserialize)]
    struct Saved {
        #[serde(flatten)]
        rule: Rule,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        access: Option<Access>,
    }

    pub(super) fn serialize<S: Serializer>(rule: &Arc<Rule>, serializer: S) -> Result<S::Ok, S::Error> {
        Saved { rule: Rule::clone(rule), access: rule.access.as_deref().cloned() }.serialize(serializer)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Arc<Rule>, D::Error> {
        let Saved { mut rule, access } = Saved::deserialize(deserializer)?;
        rule.access = access.map(Arc::new);
        Ok(Arc::new(rule))
    }
}
