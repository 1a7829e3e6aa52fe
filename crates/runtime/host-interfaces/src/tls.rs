//! The TLS handshake of connections that the host opens for a guest.

use std::io;
use std::sync::Arc;

use coracle_util::io::BoxIo;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio_rustls::TlsConnector;

/// Starts TLS on `io`, and verifies that the server is `host`.
pub(crate) async fn handshake(io: BoxIo, host: &str, config: Arc<ClientConfig>) -> io::Result<BoxIo> {
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    Ok(Box::new(TlsConnector::from(config).connect(name, io).await?))
}
