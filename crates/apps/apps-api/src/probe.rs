//! Confirms that a gateway routes a host, which no object's status reports.
//!
//! The request is `OPTIONS` with `Max-Forwards: 0`, to which the gateway responds itself (RFC 9110, section 7.6.2).
//! The application does not see it, and is not started by it.

use std::net::SocketAddr;
use std::time::Duration;

use coracle_objects::gateway::SERVER;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// Time to connect. It is short, because every deployment waits this long if a firewall drops the packets.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for the whole probe, which allows for a busy gateway. The gateway counts as unreachable after either timeout.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
/// How much of the response is read, in bytes.
const RESPONSE_BYTES_MAX: u64 = 4096;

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
    let host = host.replace('*', "any");
    let request =
        format!("OPTIONS / HTTP/1.1\r\nhost: {host}\r\nmax-forwards: 0\r\nconnection: close\r\n\r\n");
    let exchange = async {
        let mut stream = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(gateway)).await??;
        let mut response = Vec::new();
        stream.write_all(request.as_bytes()).await?;
        stream.take(RESPONSE_BYTES_MAX).read_to_end(&mut response).await.map(|_| response)
    };
    match tokio::time::timeout(PROBE_TIMEOUT, exchange).await {
        Ok(Ok(response)) if !response.is_empty() => classify(&String::from_utf8_lossy(&response)),
        _ => Route::Unreachable,
    }
}

/// Redirects and access control show that the route exists.
fn classify(response: &str) -> Route {
    let is_own = response.lines().any(|line| line.strip_prefix("server: ") == Some(SERVER));
    let code = response.split(' ').nth(1).unwrap_or_default();
    if is_own && (code == "404" || code.starts_with('5')) { Route::Missing } else { Route::Ready }
}

#[cfg(test)]
mod tests {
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
