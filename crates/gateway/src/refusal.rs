//! The answers that the gateway gives itself when a request is not served.

use std::borrow::Cow;

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response, StatusCode};

/// The `Server` header of these answers, by which they are told from those of applications.
pub const SERVER: &str = "coracle-gateway";

/// A status, and a sentence for the client. It never names an address of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Refusal {
    pub(crate) status: StatusCode,
    pub(crate) message: Cow<'static, str>,
}

impl Refusal {
    pub(crate) fn new(status: StatusCode, message: impl Into<Cow<'static, str>>) -> Self {
        Self { status, message: message.into() }
    }

    pub(crate) fn bad_request(message: &'static str) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    /// As text; or as gRPC has it, in the headers of a 200 ("Trailers-Only").
    pub(crate) fn to_response(&self, is_grpc: bool) -> Response<Bytes> {
        let mut response = Response::new(Bytes::new());
        response.headers_mut().insert(http::header::SERVER, HeaderValue::from_static(SERVER));
        if is_grpc {
            let headers = response.headers_mut();
            headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
            headers.insert("grpc-status", self.grpc_status().into());
            if let Ok(message) = HeaderValue::from_str(&self.message.replace('%', "%25")) {
                headers.insert("grpc-message", message);
            }
        } else {
            *response.status_mut() = self.status;
            *response.body_mut() = format!("{}\n", self.message).into();
            response
                .headers_mut()
                .insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
        }
        response
    }

    fn grpc_status(&self) -> u16 {
        match self.status.as_u16() {
            400 => 13,       // INTERNAL
            404 | 405 => 12, // UNIMPLEMENTED
            408 | 504 => 4,  // DEADLINE_EXCEEDED
            413 => 8,        // RESOURCE_EXHAUSTED
            _ => 14,         // UNAVAILABLE
        }
    }
}
