//! Why another server cannot be asked, or gives no answer.
//!
//! Clients read these texts in refusals, statuses and conditions, and know many of them from Go's HTTP client. So
//! each error says all there is to say, its cause included.

use std::error::Error;
use std::io;
use std::path::PathBuf;

use http::uri::InvalidUri;
use http::{StatusCode, Uri};
use hyper_util::client::legacy;
use rustls::pki_types::InvalidDnsNameError;

use super::directory::ServiceError;
use super::kubelet;

/// Why a configuration does not say where a server is. It has no source: whoever prints those too would repeat them.
#[derive(Debug, thiserror::Error)]
pub enum AddressError {
    /// The URL cannot be read.
    #[error("the URL {url:?} is invalid: {error}")]
    Invalid {
        /// As it was written.
        url: String,
        /// What is wrong with it.
        error: InvalidUri,
    },
    /// The URL is only a path.
    #[error("the URL {url} has no host")]
    NoHost {
        /// The URL.
        url: Uri,
    },
    /// The server could not be verified.
    #[error("the URL {url} is not https")]
    NotHttps {
        /// The URL.
        url: Uri,
    },
    /// The authorities that the server is believed by are not in base64.
    #[error("caBundle: {0}")]
    CaBundle(base64::DecodeError),
}

/// Why there is no connection to a server.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectError {
    #[error(transparent)]
    Service(#[from] ServiceError),
    #[error("port {port:?} is no number")]
    Port { port: String },
    #[error("dial tcp {address}: {source}")]
    Dial { address: String, source: io::Error },
    #[error(transparent)]
    Kubelet(#[from] kubelet::Error),
    /// The authorities or the certificate that belong to the server cannot be used.
    #[error(transparent)]
    Credentials(#[from] coracle_pki::Error),
    #[error("{name:?} is no name of a server")]
    ServerName { name: String },
    #[error(transparent)]
    DnsName(#[from] InvalidDnsNameError),
    /// The connection broke off before it could be used.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Why a request has no answer.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SendError {
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// The request cannot be written in HTTP.
    #[error(transparent)]
    Request(#[from] http::Error),
    #[error("{}", innermost(.0))]
    Http(#[from] legacy::Error),
    /// The answer broke off, or is longer than what is read.
    #[error("{0}")]
    Body(#[source] Box<dyn Error + Send + Sync>),
}

/// Why a server does not answer a call with an object.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
    #[error("{}: {source}", path.display())]
    TokenFile { path: PathBuf, source: io::Error },
    /// The request cannot be written in HTTP.
    #[error(transparent)]
    Request(#[from] http::Error),
    /// `call` is the method and the URL, as Go's client writes them.
    #[error("{call}: {source}")]
    Send { call: String, source: Box<SendError> },
    #[error("{call}: context deadline exceeded")]
    Timeout { call: String },
    /// `text` is the first line of the answer.
    #[error("the server answered {code}: {text}")]
    HttpStatus { code: StatusCode, text: String },
    #[error("the answer is not JSON: {0}")]
    Json(#[from] serde_json::Error),
}

/// The innermost cause of an error, which says most.
fn innermost<'a>(mut error: &'a (dyn Error + 'static)) -> &'a (dyn Error + 'static) {
    while let Some(source) = error.source() {
        error = source;
    }
    error
}
