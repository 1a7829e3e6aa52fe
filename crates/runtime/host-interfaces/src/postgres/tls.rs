//! Negotiates TLS before tokio-postgres gets the stream, so that `meter` sees plain text.

use std::convert::Infallible;
use std::future::{Ready, ready};
use std::io;
use std::sync::Arc;

use coracle_util::io::BoxIo;
use rustls::ClientConfig;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_postgres::config::{SslMode, SslNegotiation};
use tokio_postgres::tls::{ChannelBinding, MakeTlsConnect, TlsConnect, TlsStream};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::address::Address;
use crate::Container;

/// Maximum size of a guest's CA certificates. Larger ones are invalid.
const CA_BYTES_MAX: usize = 256 << 10;
/// The protocol's `SSLRequest` message.
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f];

/// Starts TLS as `sslmode` and `sslnegotiation` specify.
pub(super) async fn negotiate(
    container: &dyn Container,
    address: &Address,
    host: &str,
    mut stream: BoxIo,
) -> io::Result<(BoxIo, ChannelBinding)> {
    let mode = address.config.get_ssl_mode();
    if mode == SslMode::Disable {
        return Ok((stream, ChannelBinding::none()));
    }
    if address.config.get_ssl_negotiation() != SslNegotiation::Direct {
        stream.write_all(&SSL_REQUEST).await?;
        stream.flush().await?;
        match stream.read_u8().await? {
            b'S' => {}
            b'N' if mode == SslMode::Prefer => return Ok((stream, ChannelBinding::none())),
            _ => return Err(io::Error::other("the server does not support TLS")),
        }
    }
    let mut config = match &address.key.ca {
        Some(ca) => config_trusting(ca)?,
        None => Arc::unwrap_or_clone(container.tls_config().await?),
    };
    config.alpn_protocols = vec![b"postgresql".to_vec()];
    let Ok(connector) = MakeTlsConnect::<BoxIo>::make_tls_connect(&mut MakeRustlsConnect::new(config), host);
    let stream = TlsConnect::<BoxIo>::connect(connector, stream).await?;
    let binding = stream.channel_binding();
    let stream: BoxIo = Box::new(stream);
    Ok((stream, binding))
}

/// Returns a configuration that trusts only the PEM certificates in `ca`.
pub(super) fn config_trusting(ca: &str) -> io::Result<ClientConfig> {
    let invalid =
        || io::Error::other(format!("invalid CA certificate: expected at most {CA_BYTES_MAX} bytes of PEM"));
    if ca.len() > CA_BYTES_MAX {
        return Err(invalid());
    }
    coracle_pki::tls::client(None, ca).map_err(|_| invalid())
}

/// A connector for a stream that [`negotiate`] has returned. It does nothing.
pub(super) struct Negotiated;

impl<S: TlsStream + Unpin> TlsConnect<S> for Negotiated {
    type Stream = S;
    type Error = Infallible;
    type Future = Ready<Result<S, Infallible>>;

    fn connect(self, stream: S) -> Self::Future {
        ready(Ok(stream))
    }
}
