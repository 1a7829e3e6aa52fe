//! The routing table of a gateway: what Ingresses and the objects of the Gateway API mean, in one form. Nothing
//! in it is left to be validated or ordered. It names Services and certificates without holding endpoints or
//! keys, so that it stays the same while pods come and go and certificates are renewed.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// Everything that a gateway routes by.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Table {
    /// Those of Gateways and ListenerSets. No two have the same address, port and host: the routes of such are
    /// merged. All of one address and port have TLS, or none.
    pub listeners: Vec<Listener>,
    /// The routes of Ingresses, in the order of precedence. They are served at ports 80 and 443 of the node, after
    /// the routes of a listener that have the same host.
    pub ingress_routes: Vec<Route>,
    /// The certificates of Ingresses; of several for one host the first counts.
    pub ingress_certificates: Vec<(Host, Reference)>,
}

/// A port and the host names that it answers for. A request belongs to the most specific listener whose host
/// matches, and only that one's routes are tried (listener isolation, GEP-3567).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listener {
    /// `None` for the node's own address. Another is served by the nodes that have it.
    pub address: Option<IpAddr>,
    /// As the object says it; where a node may not open 80 or 443, others stand for them.
    pub port: u16,
    /// Compared with the server name of TLS, and with the host of requests.
    pub host: Host,
    /// What is spoken there, and where it leads.
    pub protocol: Protocol,
}

/// What a listener speaks. Routes of a more specific host go first, whatever their order here; of those of one
/// host, the first that matches counts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Protocol {
    /// HTTP/1.1, and HTTP/2 with prior knowledge.
    Http(Vec<Route>),
    /// HTTP/1.1 and HTTP/2 over TLS.
    Https(ServerTls, Vec<Route>),
    /// Byte streams by server name. Without settings TLS is passed through, with them it ends at the gateway.
    Tls(Option<ServerTls>, Vec<TlsRoute>),
}

/// How TLS is terminated.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServerTls {
    /// The first that is valid for the client's server name is used, or else the first.
    pub certificates: Vec<Reference>,
    /// Authorities of client certificates; with none, clients are not asked for one.
    pub client_authorities: Vec<Reference>,
    /// Whether clients without a valid certificate are served as well (`AllowInsecureFallback`).
    pub allows_unverified_clients: bool,
}

/// A Secret or ConfigMap with `tls.crt` and `tls.key`, or with `ca.crt`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Reference {
    /// Which of the two.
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

/// What holds a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum ReferenceKind {
    /// A Secret.
    Secret,
    /// A ConfigMap.
    ConfigMap,
}

/// A pattern of host names, in lower case.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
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

/// Requests of one shape, and what is done with them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Route {
    /// The host that they name.
    pub host: Host,
    /// What else they must have.
    pub matcher: Matcher,
    /// What is done; shared by the routes that one rule of an object makes.
    pub rule: Arc<Rule>,
}

/// TLS connections for a server name, and where they lead.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsRoute {
    /// The server name.
    pub host: Host,
    /// Only its source and its backends' weights and Services count.
    pub rule: Arc<Rule>,
}

/// Conditions that a request must all meet.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Matcher {
    /// Of the path without its query.
    pub path: PathMatch,
    /// Such as `GET`.
    pub method: Option<String>,
    /// By name in lower case.
    pub headers: Vec<(String, ValueMatch)>,
    /// By name; of a parameter that is repeated the first counts.
    pub query: Vec<(String, ValueMatch)>,
}

/// A condition on the path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PathMatch {
    /// This path.
    Exact(String),
    /// This path, or one below it. It has no slash at its end, so the empty one matches all.
    Prefix(String),
    /// Any that begins with this text, as a location of nginx does.
    StartsWith(String),
    /// One in which this expression of the `regex` crate finds something; it has its own anchors.
    Regex(String),
}

impl Default for PathMatch {
    fn default() -> Self {
        Self::Prefix(String::new())
    }
}

/// A condition on a header or a parameter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ValueMatch {
    /// This value.
    Exact(String),
    /// As [`PathMatch::Regex`].
    Regex(String),
}

/// What is done with a request.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rule {
    /// The object that says so, for metrics and logs.
    pub source: Source,
    /// Applied in order; one that answers ends it.
    pub filters: Vec<Filter>,
    /// One is chosen by weight. Without any of weight above 0 the answer is 500.
    pub backends: Vec<Backend>,
    /// Limits of time.
    pub timeouts: Timeouts,
    /// Bytes of a request's body; beyond them the answer is 413.
    pub body_bytes_max: Option<u64>,
    /// Keeps a client with its endpoint.
    pub affinity: Option<CookieAffinity>,
}

/// The object that a rule is from.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Source {
    /// `Ingress`, `HTTPRoute`, `GRPCRoute` or `TLSRoute`.
    pub kind: &'static str,
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
}

/// Limits of time, beyond which the answer is 504, or is broken off.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Timeouts {
    /// From the request's head to the end of the answer; `None` is no limit.
    pub request: Option<Duration>,
    /// The same for one try at one endpoint.
    pub backend_request: Option<Duration>,
    /// For a connection to an endpoint; `None` is the gateway's default.
    pub connect: Option<Duration>,
    /// For an exchange in which no byte moves in either direction; `None` is the gateway's default.
    pub idle: Option<Duration>,
}

/// Session affinity by a cookie that names an endpoint.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CookieAffinity {
    /// The cookie's name.
    pub name: String,
    /// What follows its value in `Set-Cookie`, such as `; Path=/; HttpOnly`.
    pub attributes: String,
}

/// One of the places that a rule leads to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Backend {
    /// Its share of the requests.
    pub weight: u32,
    /// Where; or the status code that its share gets, since it leads nowhere.
    pub target: Result<ServicePort, u16>,
    /// Applied after those of the rule.
    pub filters: Vec<Filter>,
}

/// A port of a Service, and how its endpoints are spoken to.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ServicePort {
    /// Namespace of the Service.
    pub namespace: String,
    /// Name of the Service.
    pub name: String,
    /// The port's number at the Service.
    pub port: u16,
    /// HTTP/2 instead of HTTP/1.1: with prior knowledge, or by ALPN with TLS.
    pub is_http2: bool,
    /// `None` for plain text.
    pub tls: Option<BackendTls>,
}

/// TLS to endpoints.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct BackendTls {
    /// Sent as SNI, and what the certificate must be valid for unless `subject_alt_names` has some.
    pub server_name: String,
    /// Who must have signed the certificate.
    pub trust: Trust,
    /// Host names and URIs, of which the certificate must have one.
    pub subject_alt_names: Vec<String>,
    /// What the gateway proves itself with.
    pub client_certificate: Option<Reference>,
}

/// Whose certificates are accepted.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Trust {
    /// Those of these authorities.
    Authorities(Vec<Reference>),
    /// Those of the authorities that the node's system knows.
    System,
    /// Anybody's, as ingress-nginx has it for `backend-protocol: HTTPS`.
    Unverified,
}

/// A step on a request's way, or on that of its answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Filter {
    /// Changes headers of the request.
    RequestHeaders(HeaderChanges),
    /// Changes headers of the answer.
    ResponseHeaders(HeaderChanges),
    /// Answers with a redirect to the request's URL with some parts replaced.
    Redirect(Redirect),
    /// Answers with a redirect to this URL, as it is.
    RedirectTo {
        /// `Location`.
        url: String,
        /// 3xx.
        status: u16,
    },
    /// Answers requests that came without TLS with a 308 to their URL with it.
    RequireTls,
    /// Changes what the backend is asked for.
    Rewrite {
        /// Instead of the request's.
        host: Option<String>,
        /// Instead of the request's.
        path: Option<PathChange>,
    },
    /// Sends a copy of some requests elsewhere, and ignores the answer.
    Mirror {
        /// Where to.
        target: ServicePort,
        /// So many …
        numerator: u32,
        /// … of so many, which is not 0.
        denominator: u32,
    },
    /// Answers preflight requests, and adds to answers what browsers need (the Fetch standard).
    Cors(Cors),
}

/// Changes of headers; names are in lower case.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HeaderChanges {
    /// Replace all values of the name.
    pub set: Vec<(String, String)>,
    /// Follow the values that are there.
    pub add: Vec<(String, String)>,
    /// Go.
    pub remove: Vec<String>,
}

/// The parts of a URL that a redirect replaces.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Redirect {
    /// `http` or `https`.
    pub scheme: Option<String>,
    /// Without a port.
    pub host: Option<String>,
    /// Without one: that of `scheme` if there is one, else the listener's.
    pub port: Option<u16>,
    /// The query stays.
    pub path: Option<PathChange>,
    /// 3xx.
    pub status: u16,
}

/// A new path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PathChange {
    /// This one.
    Full(String),
    /// This in the place of what [`PathMatch::Prefix`] has matched.
    Prefix(String),
    /// This, with `$1` to `$9` for what [`PathMatch::Regex`] has captured. It may have a query.
    Template(String),
}

/// Cross-origin resource sharing. In each list `*` stands for all.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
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
