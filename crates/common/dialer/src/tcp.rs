//! TCP to a server or a registry: directly, or through the proxy that the environment names.

use std::io;
use std::time::Duration;

use coracle_util::error::root_cause;
use coracle_util::host::is_loopback;
use futures::future::BoxFuture;
use http::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tower::Service as _;

use crate::Proxies;

/// How long TCP may take to connect.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// Unanswered keepalive probes after which a connection fails.
const KEEPALIVE_PROBES: u32 = 2;
/// How long a peer on a possibly poor link may go without acknowledging anything.
pub const DEAD_PEER_TIMEOUT: Duration = Duration::from_secs(60);
/// The same for an API server that is dialed directly; shorter, since another one can take over.
pub const API_DEAD_PEER_TIMEOUT: Duration = Duration::from_secs(6);

/// Opens a TCP connection to the URL's host. An `https` URL goes through `HTTPS_PROXY` by `CONNECT` (RFC
/// 9110, section 9.3.6), unless the host is loopback or listed in `NO_PROXY`. The connection fails when the
/// peer acknowledges neither data nor keepalive probes for `dead_peer_timeout`, which must be at least three
/// seconds.
///
/// # Errors
/// If connecting fails. The message names the proxy if one was used.
pub fn connect(url: Uri, dead_peer_timeout: Duration) -> BoxFuture<'static, io::Result<TcpStream>> {
    connect_with_heartbeat(url, dead_peer_timeout, Duration::ZERO)
}

/// Like [`connect`], but sends no keepalive probes between heartbeats.
///
/// # Errors
/// As [`connect`].
pub fn connect_with_heartbeat(
    url: Uri,
    dead_peer_timeout: Duration,
    heartbeat: Duration,
) -> BoxFuture<'static, io::Result<TcpStream>> {
    Box::pin(connect_inner(url, dead_peer_timeout, heartbeat))
}

async fn connect_inner(url: Uri, dead_peer_timeout: Duration, heartbeat: Duration) -> io::Result<TcpStream> {
    let keepalive = dead_peer_timeout / (KEEPALIVE_PROBES + 1);
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
    tcp.set_keepalive(Some(heartbeat + keepalive));
    tcp.set_keepalive_interval(Some(keepalive));
    tcp.set_keepalive_retries(Some(KEEPALIVE_PROBES));
    #[cfg(target_os = "linux")]
    tcp.set_tcp_user_timeout(Some(dead_peer_timeout));

    let host = url.host().unwrap_or_default();
    let may_use_proxy = url.scheme_str() == Some("https") && !is_loopback(bare_host(&url));
    let proxy = if may_use_proxy { Proxies::from_env().select(host, false) } else { None };
    let Some(proxy) = proxy else {
        return tcp
            .call(url)
            .await
            .map(TokioIo::into_inner)
            .map_err(|error| io::Error::other(root_cause(&error)));
    };

    let failed = |cause: String| io::Error::other(format!("proxy {}: {cause}", proxy.url()));
    if !proxy.is_supported() {
        return Err(failed("unsupported scheme: expected http".to_owned()));
    }
    let connected = tcp.call(proxy.url().clone()).await;
    let mut socket = connected.map_err(|error| failed(root_cause(&error)))?.into_inner();
    let tunnel = proxy.tunnel(&mut socket, host, url.port_u16().unwrap_or(443));
    tunnel.await.map_err(|error| failed(error.to_string()))?;
    Ok(socket)
}

/// The host without the brackets of an IPv6 address.
pub fn bare_host(url: &Uri) -> &str {
    url.host().unwrap_or_default().trim_start_matches('[').trim_end_matches(']')
}
