//! Confirms that a gateway routes a host, which no object's status reports.
//!
//! The request is `OPTIONS` with `Max-Forwards: 0`, to which the gateway responds itself (RFC 9110, section 7.6.2).
//! The application does not see it, and is not started by it.

use std::net::SocketAddr;
use std::time::Duration;

use coracle_dialer::http_client::{Incoming, full, send_over};
use coracle_objects::gateway::SERVER;
use http::{Request, Response, StatusCode, header};
use tokio::net::TcpStream;

/// Time to connect. It is short, because every deployment waits this long if a firewall drops the packets.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for the whole probe, which allows for a busy gateway. The gateway counts as unreachable after either timeout.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// The result of a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Route {
    Ready,
    /// The gateway does not know the route or its endpoints yet.
    Missing,
    /// This server cannot connect to the gateway, as when the node is behind NAT.
    Unreachable,
}

pub(crate) async fn probe(gateway: SocketAddr, host: &str) -> Route {
    match tokio::time::timeout(PROBE_TIMEOUT, send(gateway, host)).await {
        Ok(Some(response)) => classify(&response),
        _ => Route::Unreachable,
    }
}

async fn send(gateway: SocketAddr, host: &str) -> Option<Response<Incoming>> {
    let request = Request::options("/")
        .header(header::HOST, host.replace('*', "any"))
        .header(header::MAX_FORWARDS, 0)
        .body(full(""))
        .ok()?;
    let stream = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(gateway)).await.ok()?.ok()?;
    send_over(stream, request).await.ok()
}

/// Redirects and access control show that the route exists.
fn classify(response: &Response<Incoming>) -> Route {
    let is_own = response.headers().get(header::SERVER).is_some_and(|server| server == SERVER);
    let status = response.status();
    if is_own && (status == StatusCode::NOT_FOUND || status.is_server_error()) {
        Route::Missing
    } else {
        Route::Ready
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt as _;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn slow_gateway_is_reachable() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let gateway = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            tokio::time::sleep(CONNECT_TIMEOUT + Duration::from_millis(100)).await;
            stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
            stream.shutdown().await.unwrap();
            // Closing the socket with an unread request would reset the connection.
            stream
        };
        let (route, _stream) = tokio::join!(probe(listener.local_addr().unwrap(), "a"), gateway);
        assert_eq!(route, Route::Ready);
    }
}
