//! Opens the connections of outgoing HTTP requests over the pod's network, with its name resolution and policies.
//! HTTPS servers are verified against the container's CAs: see `trust`.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use coracle_pod_network::{BoxIo, Error as NetworkError, PodNet, Stream};
use coracle_util::budget::{Budget, Reservation, Resource};
use futures::future::BoxFuture;
use http::Uri;
use http::uri::Scheme;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsConnector;
use wasmtime_wasi_http::Error;

use super::TrustStore;

/// The memory that a connection is charged besides its requests, in bytes.
const CONNECTION_BYTES: u64 = 128 << 10;

/// The connector of one container.
#[derive(Clone)]
pub(super) struct Connector {
    pub(super) net: PodNet,
    pub(super) trust: Arc<TrustStore>,
    pub(super) budget: Budget,
}

/// Why no connection was opened.
#[derive(Debug, thiserror::Error)]
pub(super) enum ConnectError {
    #[error(transparent)]
    Network(#[from] NetworkError),
    #[error("failed to load trusted CA certificates: {0}")]
    Trust(io::Error),
    #[error("TLS handshake failed: {0}")]
    Tls(io::Error),
    #[error("invalid host")]
    InvalidHost,
}

/// When a response's connection was opened.
#[derive(Debug, Clone, Copy)]
pub(super) struct OpenedAt(pub(super) Instant);

/// An open connection.
pub(super) struct Transport {
    io: BoxIo,
    is_http2: bool,
    _memory: Reservation,
}

impl tower::Service<Uri> for Connector {
    type Response = TokioIo<Transport>;
    type Error = ConnectError;
    type Future = BoxFuture<'static, Result<Self::Response, ConnectError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), ConnectError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connector = self.clone();
        Box::pin(async move { connector.open(&uri).await.map(TokioIo::new) })
    }
}

impl Connector {
    async fn open(&self, uri: &Uri) -> Result<Transport, ConnectError> {
        let _memory = self.budget.reserve(Resource::Memory, CONNECTION_BYTES).map_err(NetworkError::from)?;
        let host = uri.host().ok_or(ConnectError::InvalidHost)?.trim_start_matches('[').trim_end_matches(']');
        let is_secure = uri.scheme() == Some(&Scheme::HTTPS);
        let stream = self.connect(host, port(uri).ok_or(ConnectError::InvalidHost)?, !is_secure).await?;
        if !is_secure {
            return Ok(Transport { io: Box::new(stream), is_http2: false, _memory });
        }
        let name = ServerName::try_from(host.to_owned()).map_err(|_| ConnectError::InvalidHost)?;
        let config = self.trust.client_config().await.map_err(ConnectError::Trust)?;
        let stream = TlsConnector::from(config).connect(name, stream).await.map_err(ConnectError::Tls)?;
        let is_http2 = stream.get_ref().1.alpn_protocol() == Some(b"h2");
        Ok(Transport { io: Box::new(stream), is_http2, _memory })
    }

    pub(super) async fn connect(
        &self,
        host: &str,
        port: u16,
        is_plain_http: bool,
    ) -> Result<Stream, NetworkError> {
        let addresses: Vec<IpAddr> = match host.parse() {
            Ok(address) => vec![address],
            Err(_) => self.net.lookup(host).await?,
        };
        let mut last = NetworkError::NameNotFound(host.to_owned());
        for address in addresses {
            match self.net.connect_to_host(host, SocketAddr::new(address, port), is_plain_http).await {
                Ok(stream) => return Ok(stream),
                Err(error) => last = error,
            }
        }
        Err(last)
    }
}

impl From<&ConnectError> for Error {
    fn from(error: &ConnectError) -> Self {
        match error {
            ConnectError::Network(error) => to_http_error(error),
            ConnectError::Trust(_) => Self::InternalError(Some(error.to_string())),
            ConnectError::Tls(_) => Self::TlsProtocolError,
            ConnectError::InvalidHost => Self::HttpRequestUriInvalid,
        }
    }
}

fn to_http_error(error: &NetworkError) -> Error {
    match error {
        NetworkError::ConnectionRefused(_) | NetworkError::DeniedByPolicy(_) => Error::ConnectionRefused,
        NetworkError::TimedOut(_) => Error::ConnectionTimeout,
        NetworkError::Unreachable { .. } => Error::DestinationIpUnroutable,
        NetworkError::AccessDenied { .. } => Error::DestinationIpProhibited,
        NetworkError::PortsExhausted(_) | NetworkError::Exhausted(_) => Error::ConnectionLimitReached,
        NetworkError::LookupTimedOut(_) => Error::DnsTimeout,
        NetworkError::NameNotFound(_) => {
            Error::DnsError { rcode: Some("NXDOMAIN".to_owned()), info_code: None }
        }
        other => Error::InternalError(Some(other.to_string())),
    }
}

impl Connection for Transport {
    fn connected(&self) -> Connected {
        let connected = Connected::new().extra(OpenedAt(Instant::now()));
        if self.is_http2 { connected.negotiated_h2() } else { connected }
    }
}

impl AsyncRead for Transport {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(cx, buf)
    }
}

impl AsyncWrite for Transport {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, data)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

/// Returns `None` for an invalid port, which [`Uri::port_u16`] treats as a missing one.
fn port(uri: &Uri) -> Option<u16> {
    let after_host = uri.authority()?.as_str().rsplit(['@', ']']).next()?;
    match after_host.split_once(':') {
        None | Some((_, "")) => Some(if uri.scheme() == Some(&Scheme::HTTPS) { 443 } else { 80 }),
        Some((_, port)) => port.parse().ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_port_is_not_the_default_port() {
        let uris = ["http://a:b@web", "https://[::1]", "http://[::1]:81", "http://web:99999"];
        assert_eq!(uris.map(|uri| port(&Uri::from_static(uri))), [Some(80), Some(443), Some(81), None]);
    }
}
