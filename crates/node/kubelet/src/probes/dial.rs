//! TCP into pods: through the node network API where the runtime offers it, else through
//! the host's own network.

use std::io;

use bytes::Bytes;
use coracle_cri::network::v1 as network;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tonic::Code;

use super::ProbeOutcome;
use crate::cri::Runtime;

/// A byte stream into a pod.
pub(crate) trait Connection: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Connection for T {}

/// A failure to connect.
#[derive(Debug)]
pub(crate) enum DialError {
    /// The connection was refused.
    Refused(String),
    /// Any other failure attributable to the target.
    Failed(String),
    /// The node network itself is unavailable.
    Unavailable(String),
}

impl std::fmt::Display for DialError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (Self::Refused(message) | Self::Failed(message) | Self::Unavailable(message)) = self;
        f.write_str(message)
    }
}

impl DialError {
    /// Converts to a probe outcome whose message starts with `context`.
    pub(super) fn outcome(self, context: &str) -> ProbeOutcome {
        match self {
            Self::Refused(message) => ProbeOutcome::Refused(format!("{context}: {message}")),
            Self::Failed(message) => ProbeOutcome::Failure(format!("{context}: {message}")),
            Self::Unavailable(message) => ProbeOutcome::Unknown(format!("{context}: {message}")),
        }
    }
}

/// Connects to `host:port`.
pub(crate) async fn dial(runtime: &Runtime, host: &str, port: u16) -> Result<Box<dyn Connection>, DialError> {
    dial_or(runtime, host, port, TcpStream::connect((host, port))).await
}

/// Like [`dial`], for a stream that is relayed to a tenant. It never reaches the host's loopback or link-local
/// addresses, whichever runtime the node uses.
pub(crate) async fn dial_untrusted(
    runtime: &Runtime,
    host: &str,
    port: u16,
) -> Result<Box<dyn Connection>, DialError> {
    dial_or(runtime, host, port, coracle_dialer::connect_untrusted(host, port)).await
}

/// Connects through the node network API, or with `from_host` if the runtime has none.
async fn dial_or(
    runtime: &Runtime,
    host: &str,
    port: u16,
    from_host: impl Future<Output = io::Result<TcpStream>>,
) -> Result<Box<dyn Connection>, DialError> {
    let open = network::DialOpen { address: host.to_owned(), port: u32::from(port), ..Default::default() };
    match coracle_cri::dial(runtime.network(), open).await {
        Ok(Some(stream)) => Ok(Box::new(stream)),
        Ok(None) => match from_host.await {
            Ok(stream) => Ok(Box::new(stream)),
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                Err(DialError::Refused("connect: connection refused".to_owned()))
            }
            Err(error) => Err(DialError::Failed(error.to_string())),
        },
        Err(status) => Err(dial_error(&status)),
    }
}

/// Sends `data` to `host:port` and returns the first response line; `None` if the runtime has no node network
/// API.
pub(super) async fn request_first_line(
    runtime: &Runtime,
    host: &str,
    port: u16,
    data: Vec<u8>,
) -> Result<Option<Bytes>, DialError> {
    let open = network::DialOpen { address: host.to_owned(), port: u32::from(port), ..Default::default() };
    let request = network::AskRequest { open: Some(open), data: data.into() };
    match runtime.network().ask(request).await {
        Ok(response) => Ok(Some(response.into_inner().line)),
        Err(status) if status.code() == Code::Unimplemented => Ok(None),
        Err(status) => Err(dial_error(&status)),
    }
}

/// Classifies a failed dial by the gRPC status's message and code.
fn dial_error(status: &tonic::Status) -> DialError {
    let message = status.message().to_owned();
    let lowercase = message.to_lowercase();
    if lowercase.contains("refused") {
        return DialError::Refused("connect: connection refused".to_owned());
    }
    if lowercase.contains("unreachable") {
        return DialError::Failed("connect: no route to host".to_owned());
    }
    match status.code() {
        Code::Unavailable => DialError::Unavailable(message),
        _ => DialError::Failed(message),
    }
}
