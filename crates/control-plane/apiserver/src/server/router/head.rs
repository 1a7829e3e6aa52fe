//! Responses to HEAD: the header fields that GET would have, and no body (RFC 9110, section 9.3.2).
//!
//! hyper strips the body itself for HTTP/1, but not for HTTP/2.

use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::Body;
use bytes::Bytes;
use http::header::{CONTENT_LENGTH, HeaderValue};
use http::{Response, StatusCode};
use http_body::{Body as _, Frame};

/// Removes the body, setting `Content-Length` if its length is known.
pub(super) fn without_body(mut response: Response<Body>) -> Response<Body> {
    let has_body = !matches!(response.status(), StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED);
    let length = response.body().size_hint().exact().filter(|length| has_body && *length > 0);
    if let Some(length) = length {
        response.headers_mut().entry(CONTENT_LENGTH).or_insert_with(|| HeaderValue::from(length));
    }
    response.map(|_| Body::new(NoBody))
}

/// An ended body without an exact size hint, which would be sent as `Content-Length: 0`.
struct NoBody;

impl http_body::Body for NoBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        _cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Poll::Ready(None)
    }

    fn is_end_stream(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn preserves_known_content_length() {
        let length = |status: u16, body: Body, header: Option<u64>| {
            let mut response = Response::builder().status(status);
            if let Some(header) = header {
                response = response.header(CONTENT_LENGTH, header);
            }
            let stripped = without_body(response.body(body).unwrap());
            assert!(stripped.body().is_end_stream());
            assert_eq!(stripped.body().size_hint().exact(), None);
            stripped.headers().get(CONTENT_LENGTH).map(|length| length.to_str().unwrap().to_owned())
        };
        let stream = || Body::from_stream(futures::stream::pending::<Result<Bytes, axum::Error>>());
        assert_eq!(length(200, Body::from("four"), None).as_deref(), Some("4"));
        assert_eq!(length(404, Body::from("four"), None).as_deref(), Some("4"));
        assert_eq!(length(200, stream(), None), None);
        assert_eq!(length(200, Body::empty(), Some(7)).as_deref(), Some("7"), "proxied response");
        assert_eq!(length(304, Body::empty(), None), None);
    }
}
