//! Peer streams over TCP with mutual TLS.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use coracle_util::fair::{Gate, Limits, Socket};
use futures::{StreamExt, future::BoxFuture, stream::FuturesUnordered};
use rustls::{ClientConfig, ServerConfig, pki_types::ServerName};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::Mutex,
    time::timeout,
};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::{PeerNet, PeerStream};

/// Maximum number of concurrent handshakes. A further one replaces the oldest of the client with the most.
const HANDSHAKES_MAX: usize = 1024;
/// Timeout for a handshake, after which the connection is closed.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

type Handshake = BoxFuture<'static, io::Result<Box<dyn PeerStream>>>;

/// A [`PeerNet`] over TCP and TLS.
///
/// The server configuration must require client certificates: any client that it accepts is trusted as a
/// member. Server certificates are verified against the dialed host.
pub struct TlsPeerNet {
    acceptor: TlsAcceptor,
    connector: TlsConnector,
    gate: Gate,
    /// `None` once it is closed.
    incoming: Mutex<Option<Incoming>>,
}

struct Incoming {
    listener: TcpListener,
    handshakes: FuturesUnordered<Handshake>,
}

impl TlsPeerNet {
    /// Accepts members on `listener` as `server`, and dials them as `client`.
    #[must_use]
    pub fn new(listener: TcpListener, server: Arc<ServerConfig>, client: Arc<ClientConfig>) -> Self {
        Self {
            acceptor: server.into(),
            connector: client.into(),
            gate: Gate::new(Limits::connections(HANDSHAKES_MAX)),
            incoming: Mutex::new(Some(Incoming { listener, handshakes: FuturesUnordered::new() })),
        }
    }

    fn handshake(&self, (stream, from): (Socket, SocketAddr)) -> Handshake {
        let acceptor = self.acceptor.clone();
        Box::pin(async move {
            stream.with_stream(|stream| stream.set_nodelay(true))?;
            let stream = timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await??;
            stream.get_ref().0.ticket().reserve_or_assign(&from.ip().to_string(), from.ip());
            Ok(Box::new(stream) as Box<dyn PeerStream>)
        })
    }
}

/// The host of `host:port`, without an IPv6 address' brackets.
fn host(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host)
}

impl PeerNet for TlsPeerNet {
    fn dial(&self, _member: u64, address: &str) -> BoxFuture<'_, io::Result<Box<dyn PeerStream>>> {
        let address = address.to_owned();
        Box::pin(async move {
            let name = ServerName::try_from(host(&address).to_owned()).map_err(io::Error::other)?;
            let stream = TcpStream::connect(&address).await?;
            stream.set_nodelay(true)?;
            let stream = self.connector.connect(name, stream).await?;
            Ok(Box::new(stream) as Box<dyn PeerStream>)
        })
    }

    fn accept(&self) -> BoxFuture<'_, io::Result<Box<dyn PeerStream>>> {
        Box::pin(async move {
            let mut incoming = self.incoming.lock().await;
            let Incoming { listener, handshakes } = incoming.as_mut().ok_or(io::ErrorKind::NotConnected)?;
            loop {
                tokio::select! {
                    Some(done) = handshakes.next() => match done {
                        Ok(stream) => return Ok(stream),
                        Err(e) => tracing::warn!(error = %e, "peer TLS handshake failed"),
                    },
                    accepted = self.gate.accept(listener) => handshakes.push(self.handshake(accepted)),
                }
            }
        })
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move { *self.incoming.lock().await = None })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extracts_host_from_address() {
        for (address, expected) in [
            ("10.0.0.1:2380", "10.0.0.1"),
            ("[::1]:2380", "::1"),
            ("server-1.example:2380", "server-1.example"),
            ("bare", "bare"),
        ] {
            assert_eq!(host(address), expected);
        }
    }
}
