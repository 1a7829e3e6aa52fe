//! Passes an untrusted client's plain HTTP requests to a proxy that allows no tunnel to their port.
//!
//! The client believes that it is connected to the server, and chooses nothing but the path, the headers and the body.
//! It must not learn the proxy's credentials, which a proxy can repeat in the responses that it generates itself.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;

use coracle_util::io::BoxIo;
use futures::future::BoxFuture;
use http::header::{CONNECTION, CONTENT_TYPE, HOST, MAX_FORWARDS, PROXY_AUTHORIZATION};
use http::uri::Authority;
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt as _, Empty};
use hyper::body::{Bytes, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;

use crate::Proxy;

/// The buffer of each side of a connection. A larger request or response head is an error.
const BUFFER_BYTES_MAX: usize = 64 << 10;

type Body = http_body_util::combinators::BoxBody<Bytes, hyper::Error>;

/// Returns the host that a request may be sent to, given the host in its `Host` header.
pub type SelectHost = Box<dyn Fn(&str) -> String + Send + Sync>;

/// Serves HTTP/1 on `client` until it closes, and sends each request through `proxy` to `port`.
pub fn forward_requests(client: BoxIo, proxy: Proxy, host: SelectHost, port: u16) -> BoxFuture<'static, ()> {
    let forwarder = Arc::new(Forwarder { proxy, host, port });
    let service = service_fn(move |request| {
        let forwarder = Arc::clone(&forwarder);
        async move {
            let response = forwarder.forward(request).await;
            Ok::<_, Infallible>(response.unwrap_or_else(|_| empty(StatusCode::BAD_GATEWAY)))
        }
    });
    Box::pin(async move {
        let mut server = hyper::server::conn::http1::Builder::new();
        // The client sees a failure as a closed connection.
        let _ = server.max_buf_size(BUFFER_BYTES_MAX).serve_connection(TokioIo::new(client), service).await;
    })
}

struct Forwarder {
    proxy: Proxy,
    host: SelectHost,
    port: u16,
}

impl Forwarder {
    async fn forward(&self, mut request: Request<Incoming>) -> io::Result<Response<Body>> {
        // `TRACE` echoes the request, and `CONNECT` would choose another destination.
        if [Method::TRACE, Method::CONNECT].contains(request.method()) {
            return Ok(empty(StatusCode::METHOD_NOT_ALLOWED));
        }
        self.address_to_proxy(&mut request).map_err(io::Error::other)?;

        let socket = TcpStream::connect(self.proxy.address()).await?;
        let mut client = hyper::client::conn::http1::Builder::new();
        let handshake = client.max_buf_size(BUFFER_BYTES_MAX).handshake(TokioIo::new(socket));
        let (mut sender, connection) = handshake.await.map_err(io::Error::other)?;
        // This ends when the response is complete or dropped.
        tokio::spawn(connection);
        let mut response = sender.send_request(request).await.map_err(io::Error::other)?;

        if response.status() == StatusCode::PROXY_AUTHENTICATION_REQUIRED {
            return Ok(empty(StatusCode::BAD_GATEWAY));
        }
        if self.proxy.credentials().is_some() && may_be_error_page(&response) {
            return Ok(empty(response.status()));
        }
        response.headers_mut().remove(CONNECTION);
        Ok(response.map(|body| body.boxed()))
    }

    /// Converts a request to the absolute form (RFC 9112, section 3.2.2).
    fn address_to_proxy(&self, request: &mut Request<Incoming>) -> Result<(), http::Error> {
        let requested =
            request.headers().get(HOST).and_then(|host| Authority::try_from(host.as_bytes()).ok());
        let mut authority = (self.host)(requested.as_ref().map_or("", Authority::host));
        if self.port != 80 {
            authority = format!("{authority}:{}", self.port);
        }
        let path = request.uri().path_and_query().map(|path| path.as_str());
        let path = path.filter(|path| path.starts_with('/')).unwrap_or("/");
        *request.uri_mut() =
            Uri::builder().scheme("http").authority(&*authority).path_and_query(path).build()?;

        let headers = request.headers_mut();
        headers.insert(HOST, HeaderValue::try_from(authority)?);
        // Nothing that the client appends to a body can become a second request.
        headers.insert(CONNECTION, HeaderValue::from_static("close"));
        headers.remove(MAX_FORWARDS);
        headers.remove(PROXY_AUTHORIZATION);
        if let Some(credentials) = self.proxy.credentials() {
            headers.insert(PROXY_AUTHORIZATION, credentials.clone());
        }
        Ok(())
    }
}

/// Whether the proxy may have generated a response. Squid's error pages, for example, can quote the request.
fn may_be_error_page(response: &Response<Incoming>) -> bool {
    let content_type = response.headers().get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let is_html = content_type.is_none_or(|text| text.to_ascii_lowercase().contains("html"));
    response.status().as_u16() >= 400 && is_html
}

fn empty(status: StatusCode) -> Response<Body> {
    let mut response = Response::new(Empty::new().map_err(|never| match never {}).boxed());
    *response.status_mut() = status;
    response
}
