//! Calls that the API server makes: to webhooks and extension servers, at a URL or behind a Service.
//!
//! The pod network exists only on the nodes, so a Service is reached through the kubelet of a node that hosts
//! one of its endpoints. There is one HTTP client per server, each with a connection pool.

mod clients;
mod connect;
mod error;
mod kubeconfig;
pub(crate) mod kubelet;
mod resolver;
mod review;

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use clients::Clients;
use coracle_api::meta::text;
use coracle_api::user::UserInfo;
use coracle_api_semantics::decode;
use futures::future::BoxFuture;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HOST};
use http::{Method, Request, Response, Uri};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use rustls::pki_types::ServerName;
use serde_json::Value;
use tokio_rustls::TlsConnector;

use crate::simulated::{SimulatedServices, Skips};

pub(crate) use connect::{ChosenBy, http1_client};
pub(crate) use coracle_util::io::Io;
pub use error::AddressError;
pub(crate) use error::{CallError, ConnectError, SendError};
pub(crate) use kubeconfig::ReviewWebhook;
pub use kubeconfig::{ConfigFile, KubeconfigError};
pub(crate) use resolver::ServiceResolver;
pub(crate) use review::{ReviewError, ReviewKind};

/// A larger response body is an error.
const RESPONSE_BYTES_MAX: usize = 8 * 1024 * 1024;
/// The status codes that client-go treats as success.
const SUCCESS_CODES: std::ops::RangeInclusive<u16> = 200..=206;
/// An error quotes at most this much of a response.
const ERROR_CHARACTERS_MAX: usize = 2048;
/// The user for the aggregator's own requests to extension servers.
const AGGREGATOR: &str = "system:kube-aggregator";

/// A remote server and its TLS settings.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Server {
    /// Its address.
    pub(crate) location: ServerLocation,
    /// The CA bundle as PEM; empty for the system roots.
    pub(crate) ca_pem: Vec<u8>,
    /// How its certificate is verified against `ca_pem`.
    pub(crate) verification: Verification,
    /// The credentials to present.
    pub(crate) auth: ServerAuth,
}

/// How a server's certificate is verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Verification {
    /// With webpki.
    Standard,
    /// With the verdicts of Go, which the CA bundles of existing webhooks and extension servers depend on.
    LikeGo,
    /// Any certificate is accepted.
    Skip,
}

impl Verification {
    /// For a webhook or extension server, given its `insecure-skip-tls-verify` setting.
    pub(crate) fn of_webhook(skip: Option<&Value>) -> Self {
        if skip == Some(&Value::Bool(true)) { Self::Skip } else { Self::LikeGo }
    }
}

/// The credentials that the API server presents to a remote server.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum ServerAuth {
    /// None, beyond any in the request itself.
    None,
    /// A client certificate and key, as PEM.
    Certificate(String, String),
    /// A bearer token.
    Token(String),
    /// A bearer token read from a file on every call, since it may be rotated.
    TokenFile(PathBuf),
    /// The front-proxy certificate, with the user in request headers.
    FrontProxy,
}

impl Server {
    /// Splits an `https` URL into a server, verified against `ca_pem`, and a path.
    ///
    /// # Errors
    /// If the URL is invalid or not `https`.
    pub(crate) fn from_url(
        url: &str,
        ca_pem: Vec<u8>,
        verification: Verification,
    ) -> Result<(Self, String), AddressError> {
        let parsed: Result<Uri, _> = url.parse();
        let url = parsed.map_err(|error| AddressError::Invalid { url: url.to_owned(), error })?;
        let Some(host) = url.host().map(str::to_owned) else { return Err(AddressError::NoHost { url }) };
        if url.scheme_str() != Some("https") {
            return Err(AddressError::NotHttps { url });
        }
        let path = url.path_and_query().map_or("/", |path| path.as_str()).to_owned();
        let location = ServerLocation::Host(host, url.port_u16().unwrap_or(443));
        Ok((Self { location, ca_pem, verification, auth: ServerAuth::None }, path))
    }
}

/// Where a server is.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum ServerLocation {
    /// The host and port of an `https` URL.
    Host(String, u16),
    /// Behind a port of a Service: namespace, name, and the port by number or name.
    Service(String, String, String),
}

impl ServerLocation {
    /// The name that the server's certificate must have.
    fn name(&self) -> String {
        match self {
            Self::Host(host, _) => host.trim_start_matches('[').trim_end_matches(']').to_owned(),
            Self::Service(namespace, name, _) => format!("{name}.{namespace}.svc"),
        }
    }

    /// Host and port, as in URLs.
    fn authority(&self) -> String {
        match self {
            Self::Host(host, port) => format!("{host}:{port}"),
            Self::Service(.., port) => format!("{}:{port}", self.name()),
        }
    }
}

/// The server and path of a `WebhookClientConfig`.
///
/// # Errors
/// If its URL or CA bundle is invalid.
pub(crate) fn parse_client_config(client_config: &Value) -> Result<(Server, String), AddressError> {
    let ca_pem = STANDARD.decode(text(client_config, "caBundle")).map_err(AddressError::CaBundle)?;
    let Some(service) = client_config.get("service").filter(|service| !service.is_null()) else {
        let (server, path) = Server::from_url(text(client_config, "url"), ca_pem, Verification::LikeGo)?;
        // client-go drops empty segments, and envtest relies on it: its URLs are `https://host//path`.
        let segments: Vec<&str> = path.split('/').filter(|segment| !segment.is_empty()).collect();
        return Ok((server, format!("/{}", segments.join("/"))));
    };
    let port = service.get("port").and_then(Value::as_u64).unwrap_or(443);
    let own = |key: &str| text(service, key).to_owned();
    let location = ServerLocation::Service(own("namespace"), own("name"), port.to_string());
    let path = format!("/{}", text(service, "path").trim_start_matches('/'));
    Ok((Server { location, ca_pem, verification: Verification::LikeGo, auth: ServerAuth::None }, path))
}

/// Calls servers; cheap to clone.
#[derive(Clone)]
pub(crate) struct Outbound {
    clients: Arc<Clients>,
    simulated: SimulatedServices,
}

impl Outbound {
    pub(crate) fn new(resolver: ServiceResolver, simulated: SimulatedServices) -> Self {
        Self { clients: Arc::new(Clients::new(resolver)), simulated }
    }

    /// Which calls to a server are to be skipped, because its pods are simulated.
    pub(crate) fn skips(&self, server: &Server) -> Skips {
        match &server.location {
            ServerLocation::Service(namespace, name, port) => self.simulated.skips(namespace, name, port),
            ServerLocation::Host(..) => Skips::default(),
        }
    }

    /// Opens a connection to a server, without TLS.
    ///
    /// # Errors
    /// If resolving or dialing fails.
    pub(crate) async fn connect(
        &self,
        location: &ServerLocation,
        chosen_by: ChosenBy,
    ) -> Result<Box<dyn Io>, ConnectError> {
        connect::open(self.clients.resolver(), location, chosen_by).await
    }

    /// A connection to an address of the pods' network, through the kubelet of a node.
    ///
    /// # Errors
    /// If the kubelet is unreachable or rejects the stream.
    pub(crate) async fn pod_connection(
        &self,
        node: &Value,
        address: IpAddr,
        port: u16,
    ) -> Result<Box<dyn Io>, ConnectError> {
        connect::pod_connection(self.clients.resolver(), node, address, port).await
    }

    /// The kubelet client.
    ///
    /// # Errors
    /// [`kubelet::Error::NotConfigured`].
    pub(crate) fn kubelets(&self) -> Result<&kubelet::Kubelets, kubelet::Error> {
        self.clients.resolver().kubelets()
    }

    /// Opens a TLS connection to a node's kubelet.
    ///
    /// # Errors
    /// If the kubelet is unreachable or fails TLS verification.
    pub(crate) async fn connect_kubelet(&self, node: &Value) -> Result<Box<dyn Io>, ConnectError> {
        let (kubelets, endpoint) = self.clients.resolver().kubelet(node)?;
        Ok(kubelet::open(kubelets, &endpoint).await?)
    }

    /// Sends a GET to a node's kubelet and parses the JSON response.
    ///
    /// # Errors
    /// If the request fails or times out.
    pub(crate) async fn get_from_kubelet(
        &self,
        node: &Value,
        path: &str,
        timeout: Duration,
    ) -> Result<Value, kubelet::ReadError> {
        let (kubelets, endpoint) = self.clients.resolver().kubelet(node)?;
        let round_trip = kubelet::get_json(kubelets, &endpoint, path, RESPONSE_BYTES_MAX);
        tokio::time::timeout(timeout, round_trip).await.unwrap_or(Err(kubelet::ReadError::Timeout))
    }

    /// Wraps a connection in TLS without verifying the server.
    ///
    /// # Errors
    /// When the handshake fails.
    pub(crate) async fn tls_unverified(
        &self,
        stream: Box<dyn Io>,
        name: &str,
    ) -> Result<Box<dyn Io>, ConnectError> {
        let tls = Arc::new(coracle_pki::tls::insecure_client(None)?);
        let name = ServerName::try_from(name.to_owned())?;
        Ok(Box::new(TlsConnector::from(tls).connect(name, stream).await?))
    }

    /// Sends a request whose URI has only path and query.
    ///
    /// # Errors
    /// If connecting or sending fails.
    pub(crate) async fn send(
        &self,
        server: &Server,
        mut request: Request<Body>,
    ) -> Result<Response<Incoming>, SendError> {
        let authority = server.location.authority();
        let path = request.uri().path_and_query().map_or("/", |path| path.as_str());
        *request.uri_mut() = format!("https://{authority}{path}").parse().map_err(http::Error::from)?;
        request.headers_mut().insert(HOST, authority.parse().map_err(http::Error::from)?);
        let response =
            self.clients.client(server)?.send_unchanged(request.map(coracle_dialer::http_client::boxed));
        Ok(response.await?)
    }

    /// Posts JSON and parses the JSON response.
    ///
    /// # Errors
    /// The failure, worded as in Go's HTTP client.
    pub(crate) fn post_json<'a>(
        &'a self,
        server: &'a Server,
        path: &str,
        body: &Value,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Value, CallError>> {
        let mark = if path.contains('?') { '&' } else { '?' };
        let path = format!("{path}{mark}timeout={}s", timeout.as_secs().max(1));
        let request = Request::post(&path).header(CONTENT_TYPE, "application/json");
        Box::pin(self.exchange(server, request, Bytes::from(body.to_string()), timeout))
    }

    /// Sends a GET and parses the JSON response.
    ///
    /// # Errors
    /// Same as [`Outbound::post_json`].
    pub(crate) fn get<'a>(
        &'a self,
        server: &'a Server,
        path: &str,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Value, CallError>> {
        Box::pin(self.exchange(server, Request::get(path), Bytes::new(), timeout))
    }

    async fn exchange(
        &self,
        server: &Server,
        request: http::request::Builder,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Value, CallError> {
        let mut request = request.header(ACCEPT, "application/json");
        if server.auth == ServerAuth::FrontProxy {
            request = request.header("x-remote-user", AGGREGATOR).header("x-remote-group", UserInfo::MASTERS);
        }
        let token = match &server.auth {
            ServerAuth::Token(token) => Some(token.clone()),
            ServerAuth::TokenFile(path) => {
                let token = coracle_util::text::read(path);
                Some(token.map_err(|source| CallError::TokenFile { path: path.clone(), source })?)
            }
            _ => None,
        };
        if let Some(token) = token {
            request = request.header(AUTHORIZATION, format!("Bearer {}", token.trim()));
        }
        let request = request.body(Body::from(body))?;
        let method = if request.method() == Method::POST { "Post" } else { "Get" };
        let call = format!("{method} \"https://{}{}\"", server.location.authority(), request.uri());
        let round_trip = async {
            let response = self.send(server, request).await?;
            let code = response.status();
            let is_text = response
                .headers()
                .get(CONTENT_TYPE)
                .is_none_or(|value| value.as_bytes().starts_with(b"text/") || value.is_empty());
            let body = Limited::new(response.into_body(), RESPONSE_BYTES_MAX).collect().await;
            Ok::<_, SendError>((code, is_text, body.map_err(SendError::Body)?.to_bytes()))
        };
        let (code, is_text, body) = match tokio::time::timeout(timeout, round_trip).await {
            Ok(Ok(response)) => response,
            Ok(Err(source)) => return Err(CallError::Send { call, source: Box::new(source) }),
            Err(_) => return Err(CallError::Timeout { call }),
        };
        if !SUCCESS_CODES.contains(&code.as_u16()) {
            let text = String::from_utf8_lossy(if is_text { &body[..] } else { b"unknown" });
            let text = text.trim().chars().take(ERROR_CHARACTERS_MAX).collect();
            return Err(CallError::HttpStatus { code, text });
        }
        Ok(decode::stored(&body)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn resolves_webhook_from_client_config() {
        let service =
            json!({"service": {"namespace": "n", "name": "s", "path": "/check"}, "caBundle": "YQ=="});
        let (server, path) = parse_client_config(&service).unwrap();
        assert_eq!((server.location.authority().as_str(), path.as_str()), ("s.n.svc:443", "/check"));
        assert_eq!(server.ca_pem, b"a");
        let url = json!({"url": "https://127.0.0.1:8443/a?b=c"});
        let (server, path) = parse_client_config(&url).unwrap();
        assert_eq!(
            (server.location, path.as_str()),
            (ServerLocation::Host("127.0.0.1".into(), 8443), "/a?b=c")
        );
        assert!(parse_client_config(&json!({"url": "https://"})).is_err());
        assert!(parse_client_config(&json!({"caBundle": "?"})).is_err());
    }

    #[test]
    fn empty_segments_of_a_url_are_dropped() {
        for (url, expected) in
            [("https://a//mutate-pod", "/mutate-pod"), ("https://a/b//c/", "/b/c"), ("https://a", "/")]
        {
            assert_eq!(parse_client_config(&serde_json::json!({ "url": url })).unwrap().1, expected);
        }
    }
}
