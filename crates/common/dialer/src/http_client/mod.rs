//! The shared HTTP/1.1 client for outbound requests, such as those to registries, ACME servers and OIDC issuers.
//!
//! Callers supply the TLS configuration and the limits. Redirects are not followed, and a proxy is used only
//! if the caller's connector uses one. For Kubernetes API requests, see `coracle-client`.
//!
//! Callers that need other settings, such as HTTP/2, use [`Client::from_builder`], so that hyper's pooling client
//! is compiled only in this crate.

mod connector;

use std::path::Path;
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderValue, Request, Response, Uri, header};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
pub use hyper::body::Incoming;
use hyper::rt::{Read, Write};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy;
use hyper_util::client::legacy::connect::{Connection, HttpConnector};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use rustls::ClientConfig;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::UnixStream;
use tower::util::{MapErr, MapResponse};
use tower::{BoxError, Service};

use self::connector::{Connector, Io, Pooled};

/// Idle time after which a pooled connection is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
const USER_AGENT: &str = concat!("coracle/", env!("CARGO_PKG_VERSION"));

/// A request body. See [`full`] for bodies that are in memory.
pub type Body = UnsyncBoxBody<Bytes, std::io::Error>;

/// A request failed. An error status in the response is not a failure.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A connection, TLS or protocol error, described by its root cause.
    #[error("{0}")]
    Transport(String),
    /// The timeout expired.
    #[error("request timed out after {}s", .0.as_secs())]
    Timeout(Duration),
    /// The response body exceeds this limit.
    #[error("response body exceeds the limit of {0} bytes")]
    TooLarge(usize),
}

impl Error {
    fn transport(error: &(dyn std::error::Error + 'static)) -> Self {
        let causes = std::iter::successors(Some(error), |error| error.source());
        Self::Transport(causes.last().unwrap_or(error).to_string())
    }
}

/// A client for `http` and `https` URLs. Clones share a connection pool.
#[derive(Clone, Debug)]
pub struct Client(legacy::Client<Connector, Body>);

impl Client {
    /// Creates a client that connects directly, without a proxy.
    #[must_use]
    pub fn direct(tls: ClientConfig) -> Self {
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        Self::new(tcp, tls)
    }

    /// Creates a client that sends every request to a Unix socket, using HTTP/2 without TLS.
    #[must_use]
    pub fn unix_http2(socket: &Path) -> Self {
        let socket = socket.to_owned();
        let connector = tower::service_fn(move |_: Uri| {
            let connecting = UnixStream::connect(socket.clone());
            async { connecting.await.map(TokioIo::new) }
        });
        Self::from_builder(legacy::Builder::new(TokioExecutor::new()).http2_only(true), connector)
    }

    /// Creates a client that opens connections with `connector`.
    pub fn new<C>(connector: C, mut tls: ClientConfig) -> Self
    where
        C: Service<Uri> + Clone + Send + Sync + 'static,
        C::Response: Connection + Read + Write + Send + Unpin + 'static,
        C::Future: Send + 'static,
        C::Error: Into<BoxError>,
    {
        tls.alpn_protocols.clear();
        let https = HttpsConnectorBuilder::new().with_tls_config(tls).https_or_http().enable_http1();
        Self::from_https_connector(https.wrap_connector(connector))
    }

    /// Creates a client from a connector that already has a TLS configuration.
    pub fn from_https_connector<C>(connector: HttpsConnector<C>) -> Self
    where
        C: Service<Uri> + Clone + Send + Sync + 'static,
        C::Response: Connection + Read + Write + Send + Unpin + 'static,
        C::Future: Send + 'static,
        C::Error: Into<BoxError>,
    {
        let mut builder = legacy::Builder::new(TokioExecutor::new());
        builder.pool_timer(TokioTimer::new()).pool_idle_timeout(IDLE_TIMEOUT);
        Self::from_builder(&builder, connector)
    }

    /// Creates a client with the settings of `builder`. The connector is responsible for TLS.
    pub fn from_builder<C>(builder: &legacy::Builder, connector: C) -> Self
    where
        C: Service<Uri> + Clone + Send + Sync + 'static,
        C::Response: Connection + Read + Write + Send + Unpin + 'static,
        C::Future: Send + 'static,
        C::Error: Into<BoxError>,
    {
        let connector =
            MapResponse::new(connector, |stream: C::Response| Box::new(stream) as Box<dyn Pooled>);
        let connector = MapErr::new(connector, |error: C::Error| -> BoxError { error.into() });
        Self::from_connector(builder, Connector::new(connector))
    }

    #[inline(never)]
    fn from_connector(builder: &legacy::Builder, connector: Connector) -> Self {
        Self(builder.build(connector))
    }

    /// Sends a request and returns once the response headers arrive. Adds a `User-Agent` if there is none.
    ///
    /// # Errors
    /// [`Error::Transport`].
    pub async fn send(&self, request: Request<Body>) -> Result<Response<Incoming>, Error> {
        self.start(request).await.map_err(|error| Error::transport(&error))
    }

    /// This is not `async`, because every crate that awaits an `async fn` compiles it again.
    fn start(&self, mut request: Request<Body>) -> legacy::ResponseFuture {
        request.headers_mut().entry(header::USER_AGENT).or_insert(HeaderValue::from_static(USER_AGENT));
        self.send_unchanged(request)
    }

    /// Sends a request without adding a `User-Agent`. The error tells whether connecting failed.
    #[inline(never)]
    pub fn send_unchanged(&self, request: Request<Body>) -> legacy::ResponseFuture {
        self.0.request(request)
    }

    /// Sends a request and reads a response body of up to `bytes_max` bytes.
    ///
    /// # Errors
    /// [`Error::Transport`] or [`Error::TooLarge`].
    pub async fn fetch(&self, request: Request<Body>, bytes_max: usize) -> Result<Response<Bytes>, Error> {
        let (head, body) = self.send(request).await?.into_parts();
        Ok(Response::from_parts(head, read_body(body, bytes_max).await?))
    }
}

/// Sends one request over an established connection. The request needs a `Host` header and a relative URI.
/// After a `101 Switching Protocols` response, [`hyper::upgrade::on`] returns the connection.
///
/// # Errors
/// [`Error::Transport`].
pub async fn send_over(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    request: Request<Body>,
) -> Result<Response<Incoming>, Error> {
    send_over_boxed(Box::new(stream), request).await
}

type Sending = Pin<Box<dyn Future<Output = Result<Response<Incoming>, Error>> + Send>>;

fn send_over_boxed(stream: Box<dyn Io>, request: Request<Body>) -> Sending {
    Box::pin(async move {
        let handshake = hyper::client::conn::http1::handshake(TokioIo::new(stream));
        let (mut sender, connection) = handshake.await.map_err(|error| Error::transport(&error))?;
        // The task exits when the response is dropped. Its errors surface through the response.
        tokio::spawn(connection.with_upgrades());
        sender.send_request(request).await.map_err(|error| Error::transport(&error))
    })
}

/// Reads a response body of up to `bytes_max` bytes.
///
/// # Errors
/// [`Error::Transport`] or [`Error::TooLarge`].
pub async fn read_body(body: Incoming, bytes_max: usize) -> Result<Bytes, Error> {
    match Limited::new(body, bytes_max).collect().await {
        Ok(body) => Ok(body.to_bytes()),
        Err(error) if error.is::<LengthLimitError>() => Err(Error::TooLarge(bytes_max)),
        Err(error) => Err(Error::transport(&*error)),
    }
}

/// Cancels `request` if it takes longer than `limit`.
///
/// # Errors
/// [`Error::Timeout`], or the request's error.
pub async fn timeout<T>(
    limit: Duration,
    request: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    tokio::time::timeout(limit, request).await.map_err(|_| Error::Timeout(limit))?
}

/// Converts another type of request body.
pub fn boxed<B>(body: B) -> Body
where
    B: hyper::body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    body.map_err(std::io::Error::other).boxed_unsync()
}

/// Creates a request body from bytes.
pub fn full(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into()).map_err(|never| match never {}).boxed_unsync()
}

#[cfg(test)]
mod tests {
    use hyper::server::conn::http1;
    use hyper::service::service_fn;

    use super::*;

    #[tokio::test]
    async fn limits_response_size() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let echo = service_fn(async |request: Request<Incoming>| {
                    Response::builder().body(request.into_body())
                });
                tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), echo));
            }
        });
        let client = Client::direct(coracle_pki::tls::system_client().unwrap());
        let request = || Request::post(&url).body(full("four")).unwrap();
        assert_eq!(client.fetch(request(), 4).await.unwrap().body(), "four");
        assert!(matches!(client.fetch(request(), 3).await, Err(Error::TooLarge(3))));
    }

    #[tokio::test(start_paused = true)]
    async fn times_out_without_response() {
        let (stream, _server) = tokio::io::duplex(1024);
        let result = timeout(Duration::from_secs(5), send_over(stream, Request::default())).await;
        assert!(matches!(result, Err(Error::Timeout(_))));
    }
}
