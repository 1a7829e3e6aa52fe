//! Requests to the API server with streaming bodies, which `kube::Client` does not support. They are never retried, and
//! have no deadline, which a large transfer over a slow link would exceed.

use std::time::Duration;

use anyhow::{Context as _, Result};
use coracle_api::status::Status;
use coracle_dialer::http_client::{Body, Client, Incoming, read_body};
use coracle_hint::Message;
use futures::TryStreamExt as _;
use http::{Request, Response};
use http_body_util::StreamBody;
use hyper::body::Frame;
use hyper_util::client::legacy::connect::HttpConnector;
use kube::client::ConfigExt as _;
use tokio_util::io::ReaderStream;
use tower::util::BoxCloneService;
use tower::{BoxError, ServiceBuilder, ServiceExt as _};

/// Maximum size of an error response body. Only the status code of a larger one is reported.
const ERROR_BYTES_MAX: usize = 64 << 10;
/// Upload chunk size.
const CHUNK_BYTES: usize = 64 << 10;
/// The interval of TCP keepalive probes, which fail a request whose server has lost power.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);

/// An authenticated client of one cluster. Clones share a connection pool.
#[derive(Clone)]
pub(super) struct Connection(BoxCloneService<Request<Body>, Response<Incoming>, BoxError>);

impl Connection {
    /// Does not contact the cluster. Requests have the user agent of `component`.
    pub(super) fn new(mut config: kube::Config, component: &str) -> Result<Self> {
        config.headers.push((http::header::USER_AGENT, coracle_client::user_agent(component).parse()?));
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(config.connect_timeout);
        tcp.set_keepalive(Some(KEEPALIVE_INTERVAL));
        tcp.set_keepalive_interval(Some(KEEPALIVE_INTERVAL));
        let client = Client::from_https_connector(config.rustls_https_connector_with_connector(tcp)?);
        let service = ServiceBuilder::new()
            .layer(config.base_uri_layer())
            .layer(config.extra_headers_layer()?)
            .option_layer(config.auth_layer()?)
            .map_err(BoxError::from)
            .service_fn(move |request: Request<Body>| {
                let client = client.clone();
                async move { client.send(request).await }
            });
        Ok(Self(BoxCloneService::new(service)))
    }

    /// Sends a request and returns once the response headers arrive. Fails on a non-2xx status; see [`status_of`].
    pub(super) async fn send(&self, request: Request<Body>) -> Result<Response<Incoming>> {
        let response = self.0.clone().oneshot(request).await.map_err(anyhow::Error::from_boxed);
        let response = response.context("no response from the API server")?;
        let code = response.status();
        if code.is_success() {
            return Ok(response);
        }
        let body = read_body(response.into_body(), ERROR_BYTES_MAX).await.unwrap_or_default();
        let status = serde_json::from_slice::<Status>(&body).unwrap_or_else(|_| {
            let text = String::from_utf8_lossy(&body).trim().to_owned();
            Status::failure(code.as_u16(), "", if text.is_empty() { code.to_string() } else { text })
        });
        Err(with_upgrade_hint(status).into())
    }
}

/// A server of this version knows every parameter that the CLI sends. An older one reports others only by this text.
fn with_upgrade_hint(mut status: Status) -> Status {
    if status.code == 400 && status.message.starts_with("unknown parameter ") {
        let hint =
            "the servers may be older than this command; upgrade them, or use their version of `coracle`";
        status.message = Message::new(status.message).hint(hint).to_string();
    }
    status
}

/// The server's response, if `error` is from [`Connection::send`] and has no hints yet.
pub(super) fn status_of(error: &anyhow::Error) -> Option<&Status> {
    error.downcast_ref()
}

/// A request body that streams a file.
pub(super) fn file_body(file: tokio::fs::File) -> Body {
    Body::new(StreamBody::new(ReaderStream::with_capacity(file, CHUNK_BYTES).map_ok(Frame::data)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_parameter_suggests_an_upgrade() {
        for (text, hint_count) in [(r#"unknown parameter "project""#, 1), ("invalid name", 0)] {
            let message = Message::parse(&with_upgrade_hint(Status::bad_request(text)).message);
            assert_eq!((message.text.as_str(), message.hints.len()), (text, hint_count));
        }
    }
}
