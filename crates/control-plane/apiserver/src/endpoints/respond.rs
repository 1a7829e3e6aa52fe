//! Builds HTTP responses: JSON, YAML, protobuf, pretty-printing, compression and warnings.
//!
//! Bodies arrive as JSON, or as protobuf for lists, already in the negotiated shape. This module does not
//! interpret them.

use std::convert::Infallible;
use std::io::{self, Write};

use axum::body::Body;
use bytes::Bytes;
use coracle_api::status::Status;
use coracle_api_semantics::decode;
use coracle_api_semantics::protobuf;
use flate2::Compression;
use flate2::write::GzEncoder;
use futures::{StreamExt, stream};
use http::header::{
    CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, HeaderName, HeaderValue, RETRY_AFTER, VARY,
};
use http::{Response, StatusCode};
use serde::Serialize;

use crate::endpoints::rendered::Rendered;
use crate::request::{Encoding, ObjectFormat};

/// Smaller bodies are never compressed, which would cost more time than it saves. As in kube-apiserver.
const GZIP_BYTES_MIN: usize = 128 * 1024;
/// A longer `Warning` text is truncated.
const WARNING_BYTES_MAX: usize = 1024;
/// The total size of one response's warnings; later ones are dropped.
const WARNINGS_BYTES_MAX: usize = 4096;

/// Whether a response may be compressed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Compress {
    /// Send as it is.
    No,
    /// gzip when it is large enough to be worth it.
    Gzip,
}

/// Builds a plain text response.
pub(crate) fn text(code: StatusCode, body: impl Into<Bytes>) -> Response<Body> {
    with_body(code, "text/plain; charset=utf-8", body.into())
}

/// The 404 response for an unknown path.
pub(crate) fn page_not_found() -> Response<Body> {
    text(StatusCode::NOT_FOUND, "404 page not found\n")
}

/// Builds a response with a body of the given media type.
pub(crate) fn with_body(code: StatusCode, media_type: &'static str, body: Bytes) -> Response<Body> {
    let mut response = Response::new(Body::from(body));
    *response.status_mut() = code;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
    response
}

/// Serializes `value` into a response in the negotiated encoding.
pub(crate) fn object(code: StatusCode, value: &impl Serialize, format: ObjectFormat) -> Response<Body> {
    let bytes = match format.encoding {
        Encoding::Json if format.pretty => serde_json::to_vec_pretty(value).map_err(|e| e.to_string()),
        Encoding::Json => json_line(value).map_err(|e| e.to_string()),
        // Go through a `Value` to sort the keys, as in kube-apiserver's YAML.
        Encoding::Yaml => serde_json::to_value(value).map_err(|e| e.to_string()).and_then(|value| {
            coracle_json::yaml::to_string(&value).map(String::into_bytes).map_err(|e| e.to_string())
        }),
        Encoding::Protobuf => serde_json::to_value(value)
            .map_err(|e| e.to_string())
            .and_then(|value| protobuf::encode_object(&value).map_err(|e| e.to_string())),
    };
    match bytes {
        Ok(bytes) => with_body(code, format.encoding.media_type(), Bytes::from(bytes)),
        Err(error) => {
            tracing::error!(%error, "failed to encode response");
            text(StatusCode::INTERNAL_SERVER_ERROR, "failed to encode response\n")
        }
    }
}

/// Serializes compact JSON, which kube-apiserver ends with a newline.
pub(crate) fn json_line(value: &impl Serialize) -> serde_json::Result<Vec<u8>> {
    let mut json = serde_json::to_vec(value)?;
    json.push(b'\n');
    Ok(json)
}

/// A `Status` with its code and, when it names a delay, `Retry-After`.
pub(crate) fn status(status: &Status, format: ObjectFormat) -> Response<Body> {
    let code = StatusCode::from_u16(status.http_code()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut response = object(code, status, format);
    let delay = status.details.as_ref().map_or(0, |d| d.retry_after_seconds);
    if delay > 0 {
        response.headers_mut().insert(RETRY_AFTER, HeaderValue::from(delay));
    }
    response
}

/// Converts a rendered reply to a response.
pub(crate) fn reply(reply: Rendered, format: ObjectFormat, compress: Compress) -> Response<Body> {
    match reply {
        Rendered::Object { code, encoding, mut body, warnings } => {
            let code = StatusCode::from_u16(code).unwrap_or(StatusCode::OK);
            let indented = encoding == Encoding::Json && format.pretty;
            let mut response = if encoding == format.encoding && !indented {
                if encoding == Encoding::Json {
                    body.end_line();
                }
                from_chunks(code, encoding.media_type(), body.len(), body.into_vec(), compress)
            } else {
                match decode::stored(&body.into_bytes()) {
                    Ok(value) => object(code, &value, format),
                    Err(error) => self::status(&Status::internal(error), ObjectFormat::default()),
                }
            };
            add_warning_headers(&mut response, &warnings);
            response
        }
        Rendered::Watch { frames, warnings } => {
            let mut response = Response::new(Body::from_stream(frames.map(Ok::<_, Infallible>)));
            let media_type = HeaderValue::from_static(format.encoding.stream_media_type());
            response.headers_mut().insert(CONTENT_TYPE, media_type);
            add_warning_headers(&mut response, &warnings);
            response
        }
    }
}

/// Builds a response from `chunks`, whose total size is `length`.
pub(crate) fn from_chunks(
    code: StatusCode,
    media_type: &'static str,
    length: usize,
    mut chunks: Vec<Bytes>,
    compress: Compress,
) -> Response<Body> {
    if compress == Compress::Gzip && length >= GZIP_BYTES_MIN {
        let mut response = Response::new(gzip(chunks));
        *response.status_mut() = code;
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
        headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        headers.insert(VARY, HeaderValue::from_static("Accept-Encoding"));
        return response;
    }
    if chunks.len() <= 1 {
        return with_body(code, media_type, chunks.pop().unwrap_or_default());
    }
    let mut response =
        Response::new(Body::from_stream(stream::iter(chunks.into_iter().map(Ok::<_, Infallible>))));
    *response.status_mut() = code;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
    headers.insert(CONTENT_LENGTH, HeaderValue::from(length));
    response
}

/// Compresses chunk by chunk as the connection polls, so that a large list needs no second copy and does not
/// block a worker thread for long.
fn gzip(chunks: Vec<Bytes>) -> Body {
    let encoder = GzEncoder::new(Vec::new(), Compression::fast());
    let frames = stream::unfold((chunks.into_iter(), Some(encoder)), |(mut chunks, encoder)| async move {
        let mut encoder = encoder?;
        let Some(chunk) = chunks.next() else {
            return Some((encoder.finish().map(Bytes::from), (chunks, None)));
        };
        match encoder.write_all(&chunk) {
            Ok(()) => {
                let out = Bytes::from(std::mem::take(encoder.get_mut()));
                Some((Ok::<_, io::Error>(out), (chunks, Some(encoder))))
            }
            Err(error) => Some((Err(error), (chunks, None))),
        }
    });
    Body::from_stream(frames)
}

/// Adds `Warning: 299` headers (RFC 7234 section 5.5) as kubectl prints them.
pub(crate) fn add_warning_headers<W: AsRef<str>>(response: &mut Response<Body>, warnings: &[W]) {
    let mut total = 0;
    for warning in warnings.iter().map(AsRef::as_ref) {
        let mut quoted = String::with_capacity(warning.len() + 8);
        for c in warning.chars().filter(|c| !c.is_control()) {
            if quoted.len() >= WARNING_BYTES_MAX {
                break;
            }
            if matches!(c, '"' | '\\') {
                quoted.push('\\');
            }
            quoted.push(c);
        }
        total += quoted.len();
        if total > WARNINGS_BYTES_MAX {
            return;
        }
        if let Ok(value) = HeaderValue::from_bytes(format!("299 - \"{quoted}\"").as_bytes()) {
            response.headers_mut().append(HeaderName::from_static("warning"), value);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::endpoints::rendered::ChunkedDocument;
    use flate2::read::GzDecoder;
    use http_body_util::BodyExt;
    use std::io::Read;

    fn document(encoding: Encoding, body: impl Into<ChunkedDocument>) -> Rendered {
        Rendered::Object { code: 200, encoding, body: body.into(), warnings: Vec::new() }
    }

    #[tokio::test]
    async fn compresses_large_lists_on_request() {
        let text = "abcdefgh".repeat(GZIP_BYTES_MIN / 4);
        let mut body = ChunkedDocument::default();
        body.push(text.as_bytes());
        let respond =
            |compress| reply(document(Encoding::Json, body.clone()), ObjectFormat::default(), compress);
        let packed = respond(Compress::Gzip);
        assert_eq!(packed.headers()[CONTENT_ENCODING], "gzip");
        let bytes = packed.into_body().collect().await.unwrap().to_bytes();
        let mut unpacked = String::new();
        GzDecoder::new(&bytes[..]).read_to_string(&mut unpacked).unwrap();
        assert_eq!(unpacked, text + "\n");
        assert!(!respond(Compress::No).headers().contains_key(CONTENT_ENCODING));
    }

    #[tokio::test]
    async fn converts_json_to_yaml() {
        let format = ObjectFormat { encoding: Encoding::Yaml, ..ObjectFormat::default() };
        let respond =
            reply(document(Encoding::Json, Bytes::from_static(b"{\"a\":{\"b\":1}}")), format, Compress::No);
        assert_eq!(respond.headers()[CONTENT_TYPE], "application/yaml");
        let bytes = respond.into_body().collect().await.unwrap().to_bytes();
        assert_eq!(bytes.as_ref(), b"a:\n  b: 1\n");
    }

    #[tokio::test]
    async fn converts_json_to_protobuf_unless_already_encoded() {
        let format = ObjectFormat { encoding: Encoding::Protobuf, ..ObjectFormat::default() };
        let map =
            Bytes::from_static(b"{\"apiVersion\":\"v1\",\"kind\":\"ConfigMap\",\"data\":{\"a\":\"b\"}}");
        let created = reply(document(Encoding::Json, map.clone()), format, Compress::No);
        assert_eq!(created.headers()[CONTENT_TYPE], "application/vnd.kubernetes.protobuf");
        let bytes = created.into_body().collect().await.unwrap().to_bytes();
        assert_eq!(bytes, protobuf::encode_object(&serde_json::from_slice(&map).unwrap()).unwrap());
        let there = document(Encoding::Protobuf, ChunkedDocument::from(bytes.clone()));
        let sent = reply(there, format, Compress::No).into_body().collect().await.unwrap().to_bytes();
        assert_eq!(sent, bytes);
        let rejected = status(&Status::not_found("", "pods", "p"), format);
        assert_eq!(rejected.headers()[CONTENT_TYPE], "application/vnd.kubernetes.protobuf");
        assert!(rejected.into_body().collect().await.unwrap().to_bytes().starts_with(b"k8s\0"));
    }

    #[test]
    fn warnings_are_quoted_and_bounded() {
        let mut response = Response::new(Body::empty());
        add_warning_headers(&mut response, &["say \"x\"\n".to_owned(), "y".repeat(WARNING_BYTES_MAX * 2)]);
        let all: Vec<_> = response.headers().get_all("warning").iter().collect();
        assert_eq!(all[0], "299 - \"say \\\"x\\\"\"");
        assert!(all[1].len() < WARNING_BYTES_MAX + 20);
    }

    #[test]
    fn sets_retry_after_header() {
        let response = status(&Status::too_many_requests("later", 3), ObjectFormat::default());
        assert_eq!(
            (response.status().as_u16(), &response.headers()[RETRY_AFTER]),
            (429, &HeaderValue::from(3))
        );
    }
}
