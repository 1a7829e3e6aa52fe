//! Success and error responses, as the OCI distribution specification defines them.

use axum::body::Body;
use coracle_api::excerpt::{VALUE_BYTES_MAX, shorten};
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, LOCATION, WWW_AUTHENTICATE};
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use serde_json::json;

/// An error in the format of the distribution specification.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(crate) struct RegistryError {
    pub(crate) status: StatusCode,
    /// One of the specification's error codes.
    pub(crate) error_code: &'static str,
    pub(crate) message: String,
    /// Extra response headers, such as the offset at which an upload must resume.
    pub(crate) headers: HeaderMap,
}

pub(crate) type HandlerResult = Result<Response<Body>, RegistryError>;

impl RegistryError {
    pub(crate) fn new(status: StatusCode, error_code: &'static str, message: impl Into<String>) -> Self {
        // It may quote a manifest.
        let message: String = message.into();
        let message = shorten(message, VALUE_BYTES_MAX).into_owned();
        Self { status, error_code, message, headers: HeaderMap::new() }
    }

    pub(crate) fn not_found(error_code: &'static str, what: impl std::fmt::Display) -> Self {
        Self::new(StatusCode::NOT_FOUND, error_code, format!("{what} not found in this registry"))
    }

    pub(crate) fn bad_request(error_code: &'static str, message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, error_code, message)
    }

    /// Returns a function that logs a disk or store failure and maps it to a 500.
    pub(crate) fn internal(what: &'static str) -> impl Fn(Box<dyn std::error::Error + Send + Sync>) -> Self {
        move |error| {
            tracing::error!(%error, "registry failed to {what}");
            Self::new(StatusCode::INTERNAL_SERVER_ERROR, "UNKNOWN", format!("failed to {what}: {error}"))
        }
    }

    /// A 401 with a Basic authentication challenge.
    pub(crate) fn unauthorized() -> Self {
        let mut error = Self::new(
            StatusCode::UNAUTHORIZED,
            "UNAUTHORIZED",
            "authentication required: use a cluster bearer token as the password, or a client certificate",
        );
        let challenge = HeaderValue::from_static("Basic realm=\"coracle\"");
        error.headers.insert(WWW_AUTHENTICATE, challenge);
        error
    }

    pub(crate) fn into_response(self) -> Response<Body> {
        let body = json!({"errors": [{"code": self.error_code, "message": self.message}]}).to_string();
        let mut response = Response::new(Body::from(body));
        *response.status_mut() = self.status;
        *response.headers_mut() = self.headers;
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        response
    }
}

impl From<coracle_store::Error> for RegistryError {
    fn from(error: coracle_store::Error) -> Self {
        Self::internal("access the datastore")(error.into())
    }
}

/// A response without a body.
pub(crate) fn empty(status: StatusCode, headers: &[(&'static str, String)]) -> Response<Body> {
    with_body(status, headers, Body::empty())
}

pub(crate) fn with_body(
    status: StatusCode,
    headers: &[(&'static str, String)],
    body: Body,
) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    for (name, value) in headers {
        // Names and digests were validated earlier; any invalid header value is skipped.
        if let Ok(value) = HeaderValue::from_str(value) {
            response.headers_mut().insert(*name, value);
        }
    }
    response
}

pub(crate) fn json(value: &serde_json::Value, link: Option<String>) -> Response<Body> {
    let text = value.to_string();
    let mut headers = vec![
        ("content-type", "application/json".to_owned()),
        (CONTENT_LENGTH.as_str(), text.len().to_string()),
    ];
    headers.extend(link.map(|link| ("link", link)));
    with_body(StatusCode::OK, &headers, Body::from(text))
}

/// A 201 with the location and digest of the new content.
pub(crate) fn created(location: String, digest: impl std::fmt::Display) -> Response<Body> {
    let headers = [(LOCATION.as_str(), location), ("docker-content-digest", digest.to_string())];
    empty(StatusCode::CREATED, &headers)
}
