//! TCP to a master or a registry: directly, or through the proxy that the environment names.

use std::io;
use std::net::IpAddr;
use std::sync::LazyLock;
use std::time::Duration;

use http::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::proxy::matcher::Matcher;
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tower::Service as _;

/// How long TCP may take to connect.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// Probes without an answer that end a connection.
const KEEPALIVE_PROBES: u32 = 2;
/// How long a peer may acknowledge nothing where the link may be bad. Its probes are rarer than any heartbeat, so an
/// uplink pays nothing for them.
pub const DEAD_PEER_TIMEOUT: Duration = Duration::from_secs(60);
/// The same for an API server that is dialled directly: another one can take its place.
pub const API_DEAD_PEER_TIMEOUT: Duration = Duration::from_secs(6);

static PROXIES: LazyLock<Matcher> = LazyLock::new(Matcher::from_env);

/// Opens a TCP connection to the host of a URL. That of an `https` URL goes through `HTTPS_PROXY` by `CONNECT`
/// (RFC 9110, section 9.3.6), unless `NO_PROXY` names the host or it is this machine. The connection fails when the peer
/// has acknowledged neither bytes nor keep-alive probes for `silence_max`, which is at least three seconds.
///
/// # Errors
/// Why there is none; the text names the proxy where one was asked.
pub async fn connect(url: Uri, dead_peer_timeout: Duration) -> io::Result<TcpStream> {
    let keepalive = dead_peer_timeout / (KEEPALIVE_PROBES + 1);
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
    tcp.set_keepalive(Some(keepalive));
    tcp.set_keepalive_interval(Some(keepalive));
    tcp.set_keepalive_retries(Some(KEEPALIVE_PROBES));
    #[cfg(target_os = "linux")]
    tcp.set_tcp_user_timeout(Some(dead_peer_timeout));
    let proxy = PROXIES.intercept(&url).filter(|_| url.scheme_str() == Some("https") && !is_loopback(&url));
    let Some(proxy) = proxy else {
        return tcp
            .call(url)
            .await
            .map(TokioIo::into_inner)
            .map_err(|error| io::Error::other(root_cause(&error)));
    };
    let mut tunnel = Tunnel::new(proxy.uri().clone(), tcp);
    if let Some(credentials) = proxy.basic_auth() {
        tunnel = tunnel.with_auth(credentials.clone());
    }
    let failed = |error| io::Error::other(format!("proxy {}: {}", proxy.uri(), root_cause(&error)));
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
fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |error| error.source());
    causes.last().unwrap_or(error).to_string()
}
