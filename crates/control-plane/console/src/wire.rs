//! HTTP helpers: size-limited bodies, JSON, and validation of names used in paths.

use std::borrow::Cow;

use axum::body::Body;
use bytes::Bytes;
use coracle_api::status::Status;
use http::header::{self, HeaderName, HeaderValue};
use http::request::Parts;
use http::{Response, StatusCode};
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use serde::de::DeserializeOwned;
use serde_json::Value;

/// Maximum size of a JSON request body; larger ones get 413.
const JSON_BYTES_MAX: usize = 16 << 10;
/// Timeout for reading a JSON body, which may come from an unauthenticated client; 504 on expiry.
const JSON_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(30);
/// Maximum length of an object name (RFC 1123).
const NAME_BYTES_MAX: usize = 253;

/// The outcome of a request.
pub(crate) type HandlerResult = Result<Response<Body>, Status>;

/// Reads a whole body; 413 if it exceeds `bytes_max`.
pub(crate) async fn read_body(body: Body, bytes_max: usize) -> Result<Bytes, Status> {
    match Limited::new(body, bytes_max).collect().await {
        Ok(body) => Ok(body.to_bytes()),
        Err(error) if error.is::<LengthLimitError>() => {
            Err(Status::too_large(format_args!("limit is {bytes_max}")))
        }
        Err(error) => Err(Status::bad_request(format!("failed to read request body: {error}"))),
    }
}

/// Reads and parses a JSON body.
pub(crate) async fn read_json<T: DeserializeOwned>(body: Body) -> Result<T, Status> {
    let body = tokio::time::timeout(JSON_TIMEOUT, read_body(body, JSON_BYTES_MAX)).await;
    let body = body.map_err(|_| Status::timeout("timed out reading request body", 0))??;
    serde_json::from_slice(&body)
        .map_err(|error| Status::bad_request(format!("invalid request body: {error}")))
}

/// Builds a JSON response with `no-store`, since some contain credentials.
pub(crate) fn json(value: &Value) -> Response<Body> {
    let mut response = Response::new(Body::from(value.to_string()));
    set_header(&mut response, header::CONTENT_TYPE, "application/json");
    set_header(&mut response, header::CACHE_CONTROL, "no-store");
    response
}

pub(crate) fn failure(status: &Status) -> Response<Body> {
    let mut response = json(&serde_json::json!(status));
    *response.status_mut() =
        StatusCode::from_u16(status.http_code()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    response
}

pub(crate) fn empty(status: StatusCode) -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = status;
    response
}

pub(crate) fn set_header(response: &mut Response<Body>, name: HeaderName, value: &'static str) {
    response.headers_mut().insert(name, HeaderValue::from_static(value));
}

pub(crate) fn header<'a>(parts: &'a Parts, name: &str) -> Option<&'a str> {
    parts.headers.get(name)?.to_str().ok()
}

/// The request's authority, from the URI or the `Host` header.
pub(crate) fn authority(parts: &Parts) -> &str {
    parts
        .uri
        .authority()
        .map(|authority| authority.as_str())
        .or_else(|| header(parts, "host"))
        .unwrap_or_default()
}

/// Returns a query parameter; `None` if it is missing or empty.
pub(crate) fn query_parameter<'a>(parts: &'a Parts, name: &str) -> Option<Cow<'a, str>> {
    let mut pairs = form_urlencoded::parse(parts.uri.query()?.as_bytes());
    pairs.find(|(key, value)| key == name && !value.is_empty()).map(|(_, value)| value)
}

/// Validates an object name, so that it needs no escaping in a path or in PromQL; 400 if invalid.
pub(crate) fn valid_name(text: &str) -> Result<&str, Status> {
    let is_letter = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let is_name = text.len() <= NAME_BYTES_MAX
        && text.bytes().next().is_some_and(is_letter)
        && text.bytes().all(|byte| is_letter(byte) || matches!(byte, b'-' | b'.'));
    if is_name { Ok(text) } else { Err(Status::bad_request(format!("invalid name {text:?}"))) }
}

/// The current Unix time. Credentials expire by the real clock, not the cluster's test clock.
pub(crate) fn now_s() -> i64 {
    jiff::Timestamp::now().as_second()
}

#[cfg(test)]
mod tests {
    #[test]
    fn names_cannot_escape_their_path_segment() {
        assert!(super::valid_name("web-0.example").is_ok());
        for text in ["", "..", "a/b", "a%2Fb", "a\"}", "a?b", "a:80"] {
            assert!(super::valid_name(text).is_err(), "{text}");
        }
    }
}
