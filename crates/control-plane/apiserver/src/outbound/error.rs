//! Errors of outbound calls.
//!
//! These messages reach clients in rejections, statuses and conditions, and many mirror Go's HTTP client.
//! Each therefore includes its cause.

use std::error::Error;
use std::io;
use std::path::PathBuf;

use http::uri::InvalidUri;
use http::{StatusCode, Uri};
use hyper_util::client::legacy;
use rustls::pki_types::InvalidDnsNameError;

use super::kubelet;
use super::resolver::ServiceError;

/// An invalid server address. It has no `source`, since printing the chain would repeat the cause.
#[derive(Debug, thiserror::Error)]
pub enum AddressError {
    /// The URL cannot be parsed.
    #[error("invalid URL {url:?}: {error}")]
    Invalid {
        /// The URL as configured.
        url: String,
        /// The parse error.
        error: InvalidUri,
    },
    /// The URL is only a path.
    #[error("invalid URL {url}: missing host")]
    NoHost {
        /// The URL.
        url: Uri,
    },
    /// The scheme is not `https`, so the server could not be verified.
    #[error("invalid URL {url}: expected the https scheme")]
    NotHttps {
        /// The URL.
        url: Uri,
    },
    /// The CA bundle is not valid base64.
    #[error("caBundle: {0}")]
    CaBundle(base64::DecodeError),
}

/// A failure to connect to a server.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectError {
    #[error(transparent)]
    Service(#[from] ServiceError),
    #[error("invalid port {port:?}: expected a number")]
    Port { port: String },
    #[error("dial tcp {address}: {source}")]
    Dial { address: String, source: io::Error },
    #[error(transparent)]
    Kubelet(#[from] kubelet::Error),
    /// The CA bundle or client certificate is invalid.
    #[error(transparent)]
    Credentials(#[from] coracle_pki::Error),
    #[error("invalid TLS server name {name:?}")]
    ServerName { name: String },
    #[error(transparent)]
    DnsName(#[from] InvalidDnsNameError),
    /// An I/O error while setting up the connection.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// A failure to send a request or read its response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SendError {
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// The request is not valid HTTP.
    #[error(transparent)]
    Request(#[from] http::Error),
    #[error("{}", innermost(.0))]
    Http(#[from] legacy::Error),
    /// The response body was cut short or exceeds the size limit.
    #[error("{0}")]
    Body(#[source] Box<dyn Error + Send + Sync>),
}

/// A failed JSON call.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
    #[error("{}: {source}", path.display())]
    TokenFile { path: PathBuf, source: io::Error },
    /// The request is not valid HTTP.
    #[error(transparent)]
    Request(#[from] http::Error),
    /// `call` is the method and the URL, as Go's client writes them.
    #[error("{call}: {source}")]
    Send { call: String, source: Box<SendError> },
    #[error("{call}: context deadline exceeded")]
    Timeout { call: String },
    /// An unsuccessful response; `text` is the start of its body.
    #[error("{}", describe_status(*code, text))]
    HttpStatus { code: StatusCode, text: String },
    #[error("response is not valid JSON: {0}")]
    Json(#[from] serde_json::Error),
}

/// Returns client-go's message for a response that is not a `Status`.
fn describe_status(code: StatusCode, text: &str) -> String {
    match code.as_u16() {
        400 => "the server rejected our request for an unknown reason".to_owned(),
        401 => "the server has asked for the client to provide credentials".to_owned(),
        403 => text.to_owned(),
        404 => "the server could not find the requested resource".to_owned(),
        503 => "the server is currently unable to handle the request".to_owned(),
        500.. => format!("an error on the server ({text:?}) has prevented the request from succeeding"),
        other => {
            format!("the server responded with the status code {other} but did not return more information")
        }
    }
}

/// The root cause of an error, which is the most specific.
fn innermost<'a>(mut error: &'a (dyn Error + 'static)) -> &'a (dyn Error + 'static) {
    while let Some(source) = error.source() {
        error = source;
    }
    error
}
