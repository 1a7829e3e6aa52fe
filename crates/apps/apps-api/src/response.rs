//! Encodes the responses of the applications API.

use axum::body::Body;
use coracle_api::status::Status;
use http::header::{CONTENT_TYPE, HeaderValue, RETRY_AFTER, X_CONTENT_TYPE_OPTIONS};
use http::{Response, StatusCode};
use serde_json::{Value, json};

pub(crate) fn ok(value: &Value) -> Response<Body> {
    encode(StatusCode::OK, value)
}

/// Indents the JSON, since people read these responses in terminals.
pub(crate) fn encode(code: StatusCode, value: &Value) -> Response<Body> {
    respond(code, "application/json", format!("{value:#}\n").into())
}

pub(crate) fn failure(status: &Status) -> Response<Body> {
    let code = StatusCode::from_u16(status.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut response = encode(code, &json!(status));
    if let Some(seconds) =
        status.details.as_ref().map(|details| details.retry_after_seconds).filter(|seconds| *seconds > 0)
    {
        response.headers_mut().insert(RETRY_AFTER, seconds.into());
    }
    response
}

pub(crate) fn respond(code: StatusCode, content_type: &'static str, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = code;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    // Logs are written by tenants, and share their origin with the console.
    response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}
