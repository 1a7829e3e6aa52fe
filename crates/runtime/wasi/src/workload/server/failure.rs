//! Why a request failed. The client gets a generic message, and the container's log gets the reason.

use bytes::Bytes;
use coracle_util::budget::{Exhausted, Resource};
use http::{HeaderValue, Response, StatusCode, header};
use http_body_util::{BodyExt as _, Full};
use wasmtime_wasi_http::{Error, WasiBody};

/// Maximum length of a guest's error message in the log, in bytes.
const MESSAGE_BYTES_MAX: usize = 4096;

#[derive(Debug, Clone)]
pub(super) struct Failure {
    pub(super) kind: Kind,
    pub(super) reason: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    InvalidHost,
    /// The backlog is full, or the pod has used up its share of the instance pool.
    Overloaded,
    OutOfMemory,
    Trapped,
    /// The handler returned an error code.
    Error,
    NoResponse,
    TimedOut,
}

impl Kind {
    pub(super) fn because(self, reason: impl Into<String>) -> Failure {
        Failure { kind: self, reason: reason.into() }
    }

    /// The response, unless one has already started. That one is aborted: see `http::unfinished`.
    pub(super) fn response(self) -> Response<WasiBody> {
        let (status, message) = match self {
            Self::InvalidHost => (StatusCode::BAD_REQUEST, "missing or invalid Host header\n"),
            Self::Overloaded => {
                (StatusCode::SERVICE_UNAVAILABLE, "too many requests are waiting for the application\n")
            }
            Self::OutOfMemory => (StatusCode::SERVICE_UNAVAILABLE, "the application ran out of memory\n"),
            Self::Trapped => (StatusCode::INTERNAL_SERVER_ERROR, "the application failed\n"),
            Self::Error => (StatusCode::BAD_GATEWAY, "the application returned an error\n"),
            Self::NoResponse => (StatusCode::INTERNAL_SERVER_ERROR, "the application returned no response\n"),
            Self::TimedOut => (StatusCode::GATEWAY_TIMEOUT, "the application timed out\n"),
        };
        let body = Full::new(Bytes::from_static(message.as_bytes()));
        let mut response = Response::new(body.map_err(Error::from).boxed_unsync());
        *response.status_mut() = status;
        response
            .headers_mut()
            .insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
        response
    }
}

impl Failure {
    pub(super) fn from_error_code(code: &impl std::fmt::Debug) -> Self {
        Kind::Error.because(format!("the handler returned {}", truncate(&format!("{code:?}"))))
    }
}

/// Shortens a guest's error message for the log.
pub(super) fn truncate(message: &str) -> &str {
    &message[..message.floor_char_boundary(MESSAGE_BYTES_MAX)]
}

impl From<Exhausted> for Failure {
    fn from(error: Exhausted) -> Self {
        let kind = if error == Exhausted(Resource::Memory) { Kind::OutOfMemory } else { Kind::Overloaded };
        kind.because(error.to_string())
    }
}
