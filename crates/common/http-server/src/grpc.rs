//! The deadlines of gRPC calls.

use std::time::Duration;

use axum::body::Body;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response};

use crate::body::RequestBody;
use crate::service::{Handler, handler};

// A `&str` would be parsed at each lookup.
static GRPC_TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");

/// Cancels calls that have no response within their `grpc-timeout`, and responds with `DEADLINE_EXCEEDED`.
pub fn with_grpc_timeout(inner: Handler) -> Handler {
    handler(move |request: Request<RequestBody>| {
        let timeout = grpc_timeout(request.headers());
        let responding = inner(request);
        async move {
            let Some(timeout) = timeout else { return responding.await };
            tokio::time::timeout(timeout, responding).await.unwrap_or_else(|_| deadline_exceeded())
        }
    })
}

/// The timeout that the client has set for a call.
pub fn grpc_timeout(headers: &HeaderMap) -> Option<Duration> {
    headers.get(&GRPC_TIMEOUT).and_then(parse_timeout)
}

fn deadline_exceeded() -> Response<Body> {
    let mut response = Response::new(Body::empty());
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    headers.insert("grpc-status", HeaderValue::from_static("4"));
    headers.insert("grpc-message", HeaderValue::from_static("deadline exceeded"));
    response
}

/// Parses `grpc-timeout`: up to eight digits and a unit. A malformed value means no timeout.
fn parse_timeout(value: &HeaderValue) -> Option<Duration> {
    let value = value.to_str().ok()?;
    let (digits, unit) = value.split_at_checked(value.len().checked_sub(1)?)?;
    if digits.len() > 8 || !digits.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    let count = digits.parse().ok()?;
    Some(match unit {
        "H" => Duration::from_secs(count * 3600),
        "M" => Duration::from_secs(count * 60),
        "S" => Duration::from_secs(count),
        "m" => Duration::from_millis(count),
        "u" => Duration::from_micros(count),
        "n" => Duration::from_nanos(count),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_grpc_timeout_header() {
        let read = |text: &'static str| parse_timeout(&HeaderValue::from_static(text));
        assert_eq!(read("4999m"), Some(Duration::from_millis(4999)));
        assert_eq!(read("2H"), Some(Duration::from_secs(7200)));
        assert_eq!(read("99999999S"), Some(Duration::from_secs(99_999_999)));
        for odd in ["", "m", "5", "+5S", "123456789S", "5x"] {
            assert_eq!(read(odd), None, "{odd}");
        }
    }
}
