//! Rewrites links in a proxied response's headers and HTML. Pages, including gzipped ones, are rewritten as
//! they stream; other bodies are untouched.

use std::io::{self, Write};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::body::Body;
use bytes::{Buf, Bytes};
use flate2::Compression;
use flate2::write::{GzEncoder, MultiGzDecoder};
use http::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, HeaderMap, HeaderValue,
    LOCATION,
};
use http::{HeaderName, Response, StatusCode};
use http_body::{Body as _, Frame};

use super::html::Rewriter;
use super::links::Links;

/// The backend's CORS headers, which must not apply to the API server's origin.
const CORS_HEADERS: [HeaderName; 4] = [
    ACCESS_CONTROL_ALLOW_CREDENTIALS,
    ACCESS_CONTROL_ALLOW_HEADERS,
    ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN,
];
/// Pages up to this length are buffered, so that they keep a `Content-Length`. Longer ones, and those of
/// unknown length, are streamed without it.
const BUFFERED_BYTES_MAX: u64 = 64 * 1024;
/// Compressed bytes inflated per step, which bounds the output to about 4 MiB.
const INFLATE_STEP_BYTES: usize = 4 * 1024;

/// Rewrites a response.
pub(super) async fn rewrite(mut response: Response<Body>, links: Links) -> Response<Body> {
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        return response;
    }
    let headers = response.headers_mut();
    for name in CORS_HEADERS {
        headers.remove(name);
    }
    if let Some(location) = headers.get(LOCATION) {
        let through = location.to_str().ok().and_then(|location| links.through_proxy(location));
        if let Some(through) = through.and_then(|through| HeaderValue::try_from(through).ok()) {
            headers.insert(LOCATION, through);
        }
        return response;
    }
    let Some(is_gzipped) = page_encoding(headers) else { return response };
    let length = headers.remove(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse::<u64>().ok());
    let is_short =
        length.is_some_and(|length| length <= BUFFERED_BYTES_MAX) && !response.body().is_end_stream();
    let (parts, body) = response.into_parts();
    let mut page = Page {
        body,
        gzip: is_gzipped.then(GzipCodec::new),
        rewriter: Rewriter::new(links),
        pending: Bytes::new(),
        is_done: false,
    };
    if !is_short {
        return Response::from_parts(parts, Body::new(page));
    }
    let mut whole = Vec::new();
    loop {
        match std::future::poll_fn(|cx| Pin::new(&mut page).poll_frame(cx)).await {
            Some(Ok(frame)) => {
                whole.extend_from_slice(frame.data_ref().map(Bytes::as_ref).unwrap_or_default())
            }
            Some(Err(error)) => {
                let broken = futures::stream::iter([Ok(Bytes::from(whole)), Err(error)]);
                return Response::from_parts(parts, Body::from_stream(broken));
            }
            None => return Response::from_parts(parts, Body::from(whole)),
        }
    }
}

/// Whether an HTML page is gzipped; `None` for other content types or encodings.
fn page_encoding(headers: &HeaderMap) -> Option<bool> {
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let kind = text(CONTENT_TYPE).split(';').next().unwrap_or_default().trim();
    match text(CONTENT_ENCODING) {
        _ if !kind.eq_ignore_ascii_case("text/html") => None,
        "" | "identity" => Some(false),
        "gzip" => Some(true),
        _ => None,
    }
}

/// Decompresses a page and recompresses it.
struct GzipCodec {
    decoder: MultiGzDecoder<Vec<u8>>,
    encoder: GzEncoder<Vec<u8>>,
}

impl GzipCodec {
    fn new() -> Self {
        Self {
            decoder: MultiGzDecoder::new(Vec::new()),
            encoder: GzEncoder::new(Vec::new(), Compression::fast()),
        }
    }
}

/// A body that is rewritten as it streams.
struct Page {
    body: Body,
    gzip: Option<GzipCodec>,
    rewriter: Rewriter,
    /// Input that is not yet processed.
    pending: Bytes,
    is_done: bool,
}

impl Page {
    /// Rewrites some of the pending input.
    fn advance(&mut self) -> io::Result<Vec<u8>> {
        let mut out = Vec::new();
        match &mut self.gzip {
            None => self.rewriter.write(&std::mem::take(&mut self.pending), &mut out),
            Some(gzip) => {
                let part = self.pending.split_to(self.pending.len().min(INFLATE_STEP_BYTES));
                gzip.decoder.write_all(&part)?;
                self.rewriter.write(&std::mem::take(gzip.decoder.get_mut()), &mut out);
                gzip.encoder.write_all(&out)?;
                if !self.pending.has_remaining() {
                    gzip.encoder.flush()?;
                }
                out = std::mem::take(gzip.encoder.get_mut());
            }
        }
        Ok(out)
    }

    /// Returns the remaining output at the end of the page.
    fn finish(&mut self) -> io::Result<Vec<u8>> {
        let mut out = Vec::new();
        if let Some(gzip) = &mut self.gzip {
            gzip.decoder.try_finish()?;
            self.rewriter.write(&std::mem::take(gzip.decoder.get_mut()), &mut out);
        }
        self.rewriter.finish(&mut out);
        if let Some(gzip) = &mut self.gzip {
            gzip.encoder.write_all(&out)?;
            gzip.encoder.try_finish()?;
            out = std::mem::take(gzip.encoder.get_mut());
        }
        Ok(out)
    }
}

impl http_body::Body for Page {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        loop {
            let out = if self.pending.has_remaining() {
                self.advance()
            } else if self.is_done {
                return Poll::Ready(None);
            } else {
                match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
                    // Drop trailers, which describe the original body.
                    Some(Ok(frame)) => {
                        self.pending = frame.into_data().unwrap_or_default();
                        continue;
                    }
                    Some(Err(error)) => return Poll::Ready(Some(Err(error))),
                    None => {
                        self.is_done = true;
                        self.finish()
                    }
                }
            };
            match out {
                Ok(out) if out.is_empty() => {}
                Ok(out) => return Poll::Ready(Some(Ok(Frame::data(out.into())))),
                Err(error) => {
                    self.pending = Bytes::new();
                    self.is_done = true;
                    return Poll::Ready(Some(Err(axum::Error::new(error))));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::BodyExt;
    use std::io::Read;

    const PAGE: &str = "<a href=/x>x</a>";
    const THROUGH: &str = "<a href=\"/P/x\">x</a>";

    fn links() -> Links {
        Links { prefix: "/P".into(), ..Links::default() }
    }

    async fn rewritten(headers: &[(HeaderName, &str)], body: Body) -> (HeaderMap, Option<u64>, Bytes) {
        let mut response = Response::new(body);
        for (name, value) in headers {
            response.headers_mut().insert(name, value.parse().unwrap());
        }
        let (parts, body) = rewrite(response, links()).await.into_parts();
        (parts.headers, body.size_hint().exact(), body.collect().await.unwrap().to_bytes())
    }

    #[tokio::test]
    async fn rewrites_only_html() {
        for (kind, expected) in [
            ("text/html", THROUGH),
            ("text/html; charset=utf-8", THROUGH),
            ("text/plain", PAGE),
            ("image/x", PAGE),
        ] {
            let length = PAGE.len().to_string();
            let headers = [(CONTENT_TYPE, kind), (CONTENT_LENGTH, &length)];
            let (_, length, body) = rewritten(&headers, Body::from(PAGE)).await;
            assert_eq!((length, &body[..]), (Some(expected.len() as u64), expected.as_bytes()), "{kind}");
        }
        let encoded = [(CONTENT_TYPE, "text/html"), (CONTENT_ENCODING, "br")];
        assert_eq!(rewritten(&encoded, Body::from(PAGE)).await.2, PAGE);
    }

    #[tokio::test]
    async fn a_page_of_unknown_length_streams() {
        let (first, second) = PAGE.split_at(9);
        let parts =
            futures::stream::iter([first, second].map(|part| Ok::<_, axum::Error>(Bytes::from(part))));
        let (_, length, body) = rewritten(&[(CONTENT_TYPE, "text/html")], Body::from_stream(parts)).await;
        assert_eq!((length, &body[..]), (None, THROUGH.as_bytes()));
    }

    #[tokio::test]
    async fn compressed_pages_are_rewritten() {
        let long = PAGE.repeat(10_000);
        let mut packed = GzEncoder::new(Vec::new(), Compression::none());
        packed.write_all(long.as_bytes()).unwrap();
        let headers = [(CONTENT_TYPE, "text/html"), (CONTENT_ENCODING, "gzip")];
        let (_, _, body) = rewritten(&headers, Body::from(packed.finish().unwrap())).await;
        let mut text = String::new();
        flate2::read::GzDecoder::new(&body[..]).read_to_string(&mut text).unwrap();
        assert!(text == THROUGH.repeat(10_000));
    }

    #[tokio::test]
    async fn rewrites_redirects_and_strips_cors_headers() {
        let headers = [(LOCATION, "/login"), (CONTENT_TYPE, "text/html"), (ACCESS_CONTROL_ALLOW_ORIGIN, "*")];
        let (headers, _, body) = rewritten(&headers, Body::from(PAGE)).await;
        assert_eq!((&headers[LOCATION], &body[..]), (&HeaderValue::from_static("/P/login"), PAGE.as_bytes()));
        assert!(!headers.contains_key(ACCESS_CONTROL_ALLOW_ORIGIN));
    }
}
