//! gRPC channels over any kind of connection.
//!
//! tonic's constructors are generic, so each crate that calls them compiles the HTTP/2 client again. The functions
//! here are not.

use std::io;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use hyper_util::rt::TokioIo;
use tonic::ConnectError;
use tonic::codegen::Service;
use tonic::transport::{Channel, Endpoint, Error, Uri};

use crate::io::BoxIo;

/// Opens a connection each time that a channel connects or reconnects.
pub struct Dialer(Box<dyn FnMut() -> BoxFuture<'static, io::Result<BoxIo>> + Send>);

impl Dialer {
    /// Creates a dialer that calls `dial`.
    pub fn new<F>(mut dial: impl FnMut() -> F + Send + 'static) -> Self
    where
        F: Future<Output = io::Result<BoxIo>> + Send + 'static,
    {
        Self(Box::new(move || -> BoxFuture<'static, io::Result<BoxIo>> { Box::pin(dial()) }))
    }
}

/// Returns a channel once it is connected. The endpoint supplies the settings, and its address is not resolved.
///
/// # Errors
/// If dialing fails or times out, or the HTTP/2 handshake fails.
pub fn connect(endpoint: Endpoint, dialer: Dialer) -> BoxFuture<'static, Result<Channel, Error>> {
    Box::pin(Channel::connect(Connector::new(&endpoint, dialer), endpoint))
}

/// Like [`connect`], but the channel connects on its first call.
pub fn connect_lazy(endpoint: Endpoint, dialer: Dialer) -> Channel {
    Channel::new(Connector::new(&endpoint, dialer), endpoint)
}

struct Connector {
    dialer: Dialer,
    timeout: Option<Duration>,
}

impl Connector {
    fn new(endpoint: &Endpoint, dialer: Dialer) -> Self {
        Self { dialer, timeout: endpoint.get_connect_timeout() }
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<BoxIo>;
    /// This type marks a request as never sent, and so as safe to retry.
    type Error = ConnectError;
    type Future = BoxFuture<'static, Result<TokioIo<BoxIo>, ConnectError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), ConnectError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let dialing = (self.dialer.0)();
        let timeout = self.timeout;
        Box::pin(async move {
            let stream = match timeout {
                Some(limit) => {
                    tokio::time::timeout(limit, dialing).await.unwrap_or_else(|_| Err(timed_out(limit)))
                }
                None => dialing.await,
            };
            stream.map(TokioIo::new).map_err(|error| ConnectError(Box::new(error)))
        })
    }
}

fn timed_out(limit: Duration) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, format!("connection timed out after {limit:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn dialing_ends_at_the_connect_timeout() {
        let endpoint = Endpoint::from_static("http://unused").connect_timeout(Duration::from_secs(5));
        let error =
            connect(endpoint, Dialer::new(std::future::pending::<io::Result<BoxIo>>)).await.unwrap_err();
        let status = tonic::Status::from_error(Box::new(error));
        assert_eq!(status.code(), tonic::Code::Unavailable);
        assert!(status.message().contains("connection timed out after 5s"), "{status}");
    }
}
