//! A connector for HTTP clients: direct TCP, or streams over an uplink.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use coracle_util::io::BoxIo;
use futures::future::BoxFuture;
use http::Uri;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tower::{BoxError, Service};

use crate::relay::Relay;
use crate::tcp::{DEAD_PEER_TIMEOUT, connect};

/// The connector of an HTTP client; TLS goes on top of it.
#[derive(Clone, Debug)]
pub enum Dialer {
    /// To the host of each URL, by [`connect`].
    Tcp {
        /// How long the host may go without acknowledging anything.
        dead_peer_timeout: Duration,
    },
    /// Connects to the API server at the other end of the uplink, regardless of the URL.
    Uplink(Arc<dyn Relay>),
}

impl Default for Dialer {
    fn default() -> Self {
        Self::Tcp { dead_peer_timeout: DEAD_PEER_TIMEOUT }
    }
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
                Self::Tcp { dead_peer_timeout } => Box::new(connect(url, dead_peer_timeout).await?),
                Self::Uplink(uplink) => uplink.open_api().await?,
            };
            Ok(TokioIo::new(Dialed(connection)))
        })
    }
}

/// A connection adapted for hyper's client.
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
