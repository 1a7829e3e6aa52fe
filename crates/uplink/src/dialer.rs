//! How a connection to a master comes about: by TCP, through the proxy that the environment names, or as a stream of
//! an uplink.

use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::LazyLock;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use http::Uri;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::legacy::connect::{Connected, Connection, HttpConnector};
use hyper_util::client::proxy::matcher::Matcher;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tower::{BoxError, Service};

use crate::agent::Uplink;
use crate::stream::BoxIo;

/// How long TCP may take to connect.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// How often TCP probes a silent peer. Longer than any heartbeat, so that an uplink pays nothing for it.
const KEEPALIVE: Duration = Duration::from_secs(15);
/// Probes without an answer that end a connection. Bytes that are not acknowledged have about as long.
const KEEPALIVE_PROBES: u32 = 2;

static PROXIES: LazyLock<Matcher> = LazyLock::new(Matcher::from_env);

/// Opens a TCP connection to the host of a URL. That of an `https` URL goes through `HTTPS_PROXY` by `CONNECT`
/// (RFC 9110, section 9.3.6), unless `NO_PROXY` names the host or it is this machine.
///
/// # Errors
/// Why there is none; the text names the proxy where one was asked.
pub async fn connect(url: Uri) -> io::Result<TcpStream> {
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
    tcp.set_keepalive(Some(KEEPALIVE));
    tcp.set_keepalive_interval(Some(KEEPALIVE));
    tcp.set_keepalive_retries(Some(KEEPALIVE_PROBES));
    #[cfg(target_os = "linux")]
    tcp.set_tcp_user_timeout(Some(KEEPALIVE * (KEEPALIVE_PROBES + 2)));
    let proxy = PROXIES.intercept(&url).filter(|_| url.scheme_str() == Some("https") && !is_loopback(&url));
    let Some(proxy) = proxy else {
        return tcp.call(url).await.map(TokioIo::into_inner).map_err(|error| io::Error::other(cause(&error)));
    };
    let mut tunnel = Tunnel::new(proxy.uri().clone(), tcp);
    if let Some(credentials) = proxy.basic_auth() {
        tunnel = tunnel.with_auth(credentials.clone());
    }
    let failed = |error| io::Error::other(format!("proxy {}: {}", proxy.uri(), cause(&error)));
    tunnel.call(url).await.map(TokioIo::into_inner).map_err(failed)
}

fn is_loopback(url: &Uri) -> bool {
    let host = bare_host(url);
    host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

/// The host without the brackets of an IPv6 address.
pub(crate) fn bare_host(url: &Uri) -> &str {
    url.host().unwrap_or_default().trim_start_matches('[').trim_end_matches(']')
}

/// The innermost cause, which says most.
fn cause(error: &(dyn std::error::Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |error| error.source());
    causes.last().unwrap_or(error).to_string()
}

/// The connector of an HTTP client; TLS goes on top of it.
#[derive(Clone, Debug, Default)]
pub enum Dialer {
    /// To the host of each URL, by [`connect`].
    #[default]
    Tcp,
    /// To the API server at the other end, whatever the URL says.
    Uplink(Uplink),
}

impl Dialer {
    /// Host and port in the URLs of requests through an uplink. Every API server has a certificate for this name.
    pub const UPLINK_AUTHORITY: &str = "kubernetes:443";
}

impl Service<Uri> for Dialer {
    type Response = TokioIo<Dialed>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Self::Response, BoxError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, url: Uri) -> Self::Future {
        let dialer = self.clone();
        Box::pin(async move {
            let connection: BoxIo = match dialer {
                Self::Tcp => Box::new(connect(url).await?),
                Self::Uplink(uplink) => uplink.open_api().await?,
            };
            Ok(TokioIo::new(Dialed(connection)))
        })
    }
}

/// A connection as hyper's client wants it.
pub struct Dialed(pub BoxIo);

impl std::fmt::Debug for Dialed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Dialed")
    }
}

impl Connection for Dialed {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

impl AsyncRead for Dialed {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl AsyncWrite for Dialed {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, data)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
