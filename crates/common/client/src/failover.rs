//! An HTTP service that fails over between API servers and detects dead connections.
//!
//! HTTP/2 connections use pings, as in client-go; HTTP/1.1 relies on TCP keep-alive. A request is retried on
//! the next server only if it cannot have had an effect: connecting failed, it is read-only, or it got a 503.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use coracle_dialer::Dialer;
use coracle_dialer::http_client::Client as HttpClient;
use futures::future::BoxFuture;
use http::uri::{Authority, Scheme};
use http::{Request, Response, StatusCode, Uri};
use http_body::{Frame, SizeHint};
use hyper::body::Incoming;
use hyper_rustls::{DefaultServerNameResolver, FixedServerNameResolver, HttpsConnector, ResolveServerName};
use hyper_util::client::legacy::Builder;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use kube::client::Body;
use rustls::pki_types::ServerName;
use tokio::sync::OwnedSemaphorePermit;
use tokio_util::sync::WaitForCancellationFutureOwned;
use tower::{BoxError, Service};

use crate::api_servers::ApiServers;
use crate::connections::Connections;
use crate::metrics::ClientMetrics;

/// Idle time after which a connection is pinged.
const PING_INTERVAL: Duration = Duration::from_secs(2);
/// Time to wait for the ping's reply, so that failover takes under five seconds.
const PING_TIMEOUT: Duration = Duration::from_millis(2500);
/// Timeout for the response headers. The server itself times requests out after 60 s.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(75);

/// Sends requests to the API servers of one cluster. Clones share connections.
#[derive(Clone)]
pub(crate) struct Failover {
    servers: ApiServers,
    connections: Arc<Connections<HttpClient>>,
    metrics: Option<ClientMetrics>,
}

impl Failover {
    /// Server certificates are verified against `server_name` if given, else against the host connected to.
    pub(crate) fn new(
        servers: ApiServers,
        mut tls: rustls::ClientConfig,
        server_name: Option<ServerName<'static>>,
    ) -> Self {
        let dialer = servers.dialer();
        // An uplink has its own heartbeat, which covers all its streams.
        let ping_interval = matches!(dialer, Dialer::Tcp { .. }).then_some(PING_INTERVAL);
        tls.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        let names: Arc<dyn ResolveServerName + Send + Sync> = match server_name {
            Some(name) => Arc::new(FixedServerNameResolver::new(name)),
            None => Arc::new(DefaultServerNameResolver::default()),
        };
        let inner = HttpsConnector::new(dialer, tls, false, names);
        let connector = TimeoutConnector { inner, servers: servers.clone() };
        // Each of hyper's clients has one HTTP/2 connection to a server.
        let connections = Connections::new(move || {
            let mut builder = Builder::new(TokioExecutor::new());
            builder
                .timer(TokioTimer::new())
                .pool_timer(TokioTimer::new())
                .http2_keep_alive_interval(ping_interval)
                .http2_keep_alive_timeout(PING_TIMEOUT);
            HttpClient::from_builder(&builder, connector.clone())
        });
        Self { servers, connections: Arc::new(connections), metrics: None }
    }

    /// Records each attempt in `metrics`, labeled with the server that it was sent to.
    pub(crate) fn with_metrics(self, metrics: Option<ClientMetrics>) -> Self {
        Self { metrics, ..self }
    }

    /// Tries the servers in order and returns the first usable response.
    async fn send(self, request: Request<Body>) -> Result<Response<ResponseBody>, BoxError> {
        let (parts, body) = request.into_parts();
        let is_watch = parts.uri.query().is_some_and(|query| query.split('&').any(|one| one == "watch=true"));
        let mut body = Some(body);
        let candidates = self.servers.candidates();
        let mut unavailable = None;
        for (at, server) in candidates.iter().enumerate() {
            let next = if at + 1 < candidates.len() { body.as_ref().and_then(Body::try_clone) } else { None };
            let Some(sent) = std::mem::replace(&mut body, next) else { break };
            let mut request = Request::new(sent);
            *request.method_mut() = parts.method.clone();
            *request.uri_mut() = at_server(&parts.uri, server)?;
            *request.headers_mut() = parts.headers.clone();
            let (client, stream) = self.connections.acquire()?;
            let started = Instant::now();
            let result = attempt(&client, request, server).await;
            if let Some(metrics) = &self.metrics {
                metrics.record(&parts.method, server.as_str(), started, &result);
            }
            match result {
                Ok(response) if response.status() == StatusCode::SERVICE_UNAVAILABLE => {
                    unavailable = Some(ResponseBody::wrap(response, stream, &self.servers, server, false));
                }
                Ok(response) => {
                    self.servers.record_success(server);
                    return Ok(ResponseBody::wrap(response, stream, &self.servers, server, is_watch));
                }
                Err(failure) => {
                    self.servers.record_failure(server);
                    if !failure.is_unsent && !parts.method.is_safe() {
                        // An earlier server's 503 would tell the caller that the request had no effect.
                        return Err(failure.error);
                    }
                    if body.is_none() {
                        return unavailable.ok_or(failure.error);
                    }
                }
            }
        }
        unavailable.ok_or_else(|| "no API server is configured".into())
    }
}

async fn attempt(
    client: &HttpClient,
    request: Request<Body>,
    server: &Authority,
) -> Result<Response<Incoming>, Failure> {
    let response = client.send_unchanged(request.map(coracle_dialer::http_client::boxed));
    match tokio::time::timeout(RESPONSE_TIMEOUT, response).await {
        Ok(Ok(response)) => Ok(response),
        Ok(Err(error)) => Err(Failure { is_unsent: error.is_connect(), error: error.into() }),
        Err(_) => {
            let error = format!("{server} did not respond within {}s", RESPONSE_TIMEOUT.as_secs());
            Err(Failure { is_unsent: false, error: error.into() })
        }
    }
}

/// A transport error, and whether the request is known not to have been sent.
struct Failure {
    is_unsent: bool,
    error: BoxError,
}

impl Service<Request<Body>> for Failover {
    type Response = Response<ResponseBody>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Response<ResponseBody>, BoxError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        Box::pin(self.clone().send(request))
    }
}

/// The same path at another server.
fn at_server(uri: &Uri, server: &Authority) -> Result<Uri, http::uri::InvalidUriParts> {
    let mut parts = uri.clone().into_parts();
    parts.scheme.get_or_insert(Scheme::HTTPS);
    parts.authority = Some(server.clone());
    Uri::from_parts(parts)
}

/// A response body. A watch's body ends with an error on failover.
pub(crate) struct ResponseBody {
    body: Incoming,
    /// Holds the stream slot on its connection.
    _stream: OwnedSemaphorePermit,
    servers: ApiServers,
    server: Authority,
    failed_over: Option<Pin<Box<WaitForCancellationFutureOwned>>>,
}

impl ResponseBody {
    fn wrap(
        response: Response<Incoming>,
        stream: OwnedSemaphorePermit,
        servers: &ApiServers,
        server: &Authority,
        is_watch: bool,
    ) -> Response<Self> {
        let failed_over = is_watch.then(|| Box::pin(servers.failover_token(server).cancelled_owned()));
        response.map(|body| Self {
            body,
            _stream: stream,
            servers: servers.clone(),
            server: server.clone(),
            failed_over,
        })
    }
}

impl http_body::Body for ResponseBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if let Some(over) = &mut self.failed_over
            && over.as_mut().poll(context).is_ready()
        {
            return Poll::Ready(Some(Err("switched to another API server".into())));
        }
        let frame = std::task::ready!(Pin::new(&mut self.body).poll_frame(context));
        Poll::Ready(frame.map(|frame| {
            frame.map_err(|error| {
                self.servers.record_failure(&self.server);
                error.into()
            })
        }))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Applies the server list's connect timeout, including TLS, to a connector.
#[derive(Clone)]
struct TimeoutConnector<C> {
    inner: C,
    servers: ApiServers,
}

impl<C> Service<Uri> for TimeoutConnector<C>
where
    C: Service<Uri, Error = BoxError>,
    C::Future: Send + 'static,
    C::Response: Send,
{
    type Response = C::Response;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<C::Response, BoxError>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let limit = self.servers.connect_timeout();
        let connecting = tokio::time::timeout(limit, self.inner.call(uri));
        Box::pin(async move {
            let timed_out = |_| format!("connection timed out after {}s", limit.as_secs()).into();
            connecting.await.unwrap_or_else(|elapsed| Err(timed_out(elapsed)))
        })
    }
}

#[cfg(test)]
mod tests {
    use coracle_metrics::{Component, Registry};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    /// Starts a server that reads one request, sends `response`, and closes the connection.
    async fn server(response: &'static str) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("https://{}", listener.local_addr().unwrap());
        tokio::spawn(async move {
            let mut stream = listener.accept().await.unwrap().0;
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n") {
                request.push(stream.read_u8().await.unwrap());
            }
            stream.write_all(response.as_bytes()).await.unwrap();
        });
        url
    }

    #[tokio::test]
    async fn write_with_unknown_outcome_is_not_reported_as_unavailable() {
        for (method, status) in [("GET", Some(503)), ("POST", None)] {
            let urls =
                [server("HTTP/1.1 503 Unavailable\r\ncontent-length: 0\r\n\r\n").await, server("").await];
            let tls =
                rustls::ClientConfig::builder_with_provider(Arc::new(coracle_pki::tls::ring_provider()));
            let tls = tls.with_safe_default_protocol_versions().unwrap();
            let tls = tls.with_root_certificates(rustls::RootCertStore::empty()).with_no_client_auth();
            let registry = Registry::default();
            let metrics = ClientMetrics::register(&registry, Component::Proxy);
            let failover =
                Failover::new(ApiServers::new(&urls).unwrap(), tls, None).with_metrics(Some(metrics.clone()));
            let request =
                Request::builder().method(method).uri("http://cluster/").body(Body::empty()).unwrap();
            assert_eq!(failover.send(request).await.ok().map(|response| response.status().as_u16()), status);
            let text = registry.scrape(None).await.unwrap();
            for (code, url) in ["503", "<error>"].into_iter().zip(&urls) {
                let host = url.trim_start_matches("https://");
                let labels = format!(r#"code="{code}",host="{host}",method="{method}",component="proxy""#);
                assert!(text.contains(&format!("rest_client_requests_total{{{labels}}} 1\n")), "{text}");
            }
        }
    }
}
