//! Which requests and responses are cached, and under which key. Caching is opt-in, with a targeted cache control header
//! (RFC 9213), so that an ordinary `Cache-Control` header keeps its meaning for browsers and CDNs.

use std::time::Duration;

use http::header::{self, HeaderName};
use http::request::Parts;
use http::{HeaderMap, Method, StatusCode};

/// The response header that enables caching, such as `public, max-age=10`.
pub(crate) const CACHE_CONTROL: HeaderName = HeaderName::from_static("coracle-cache-control");

/// Longer lifetimes are shortened to this.
const LIFETIME_MAX: Duration = Duration::from_secs(3600);
/// Requests with longer keys are not cached.
const KEY_BYTES_MAX: usize = 2048;

/// The request headers that select a response, in addition to the target.
static KEY_HEADERS: [HeaderName; 4] = [
    header::HOST,
    header::ACCEPT_ENCODING,
    HeaderName::from_static("x-forwarded-host"),
    HeaderName::from_static("x-forwarded-proto"),
];

/// The request headers that only the endpoint evaluates.
static BYPASS_HEADERS: [HeaderName; 5] = [
    header::RANGE,
    header::IF_MATCH,
    header::IF_MODIFIED_SINCE,
    header::IF_UNMODIFIED_SINCE,
    header::UPGRADE,
];

/// Identifies a response.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct Key {
    /// Unique to a Service port and its current endpoints, so no tenant or release sees another's responses.
    endpoints_version: u64,
    /// Routes to the same endpoints can differ in their access control and filters.
    backend_id: u64,
    request: Vec<u8>,
}

impl Key {
    /// Returns `None` if the request, which has no body, must bypass the cache.
    pub(crate) fn of(head: &Parts, endpoints_version: u64, backend_id: u64) -> Option<Self> {
        if head.method != Method::GET || BYPASS_HEADERS.iter().any(|name| head.headers.contains_key(name)) {
            return None;
        }

        // Neither separator is valid in a target or a header value.
        let mut request = head.uri.path_and_query()?.as_str().as_bytes().to_vec();
        for name in &KEY_HEADERS {
            request.push(b'\n');
            for value in head.headers.get_all(name) {
                request.push(b'\r');
                request.extend(value.as_bytes());
            }
        }
        (request.len() <= KEY_BYTES_MAX).then_some(Self { endpoints_version, backend_id, request })
    }

    pub(super) fn bytes(&self) -> usize {
        self.request.capacity()
    }
}

/// How long a response may be served from the cache. Returns `None` if it must not be stored.
pub(super) fn lifetime(status: StatusCode, headers: &HeaderMap) -> Option<Duration> {
    let varies_by_encoding_only =
        list(headers, &header::VARY).all(|name| name.eq_ignore_ascii_case(b"accept-encoding"));
    if status != StatusCode::OK || headers.contains_key(header::SET_COOKIE) || !varies_by_encoding_only {
        return None;
    }

    let mut is_public = false;
    let mut seconds = 0;
    for directive in list(headers, &CACHE_CONTROL) {
        match directive.strip_prefix(b"max-age=") {
            Some(value) => seconds = str::from_utf8(value).ok()?.parse().ok()?,
            None if directive == b"public" => is_public = true,
            // An unknown directive could be a restriction.
            None => return None,
        }
    }
    (is_public && seconds > 0).then(|| Duration::from_secs(seconds).min(LIFETIME_MAX))
}

/// Whether a request's `If-None-Match` lists a response's `ETag`, by weak comparison (RFC 9110, section 13.1.2).
pub(super) fn is_not_modified(request: &HeaderMap, response: &HeaderMap) -> bool {
    fn opaque(tag: &[u8]) -> &[u8] {
        tag.strip_prefix(b"W/").unwrap_or(tag)
    }

    let etag = response.get(header::ETAG).map(|etag| opaque(etag.as_bytes()));
    list(request, &header::IF_NONE_MATCH).any(|tag| tag == b"*" || Some(opaque(tag)) == etag)
}

/// The items of a comma-separated header.
fn list<'a>(headers: &'a HeaderMap, name: &HeaderName) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    let values = headers.get_all(name).into_iter();
    values.flat_map(|value| value.as_bytes().split(|byte| *byte == b',')).map(<[u8]>::trim_ascii)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_responses_that_are_the_same_for_all_clients_have_a_lifetime() {
        for (status, directives, other, expected_s) in [
            (200, "public, max-age=10", ("vary", "Accept-Encoding"), Some(10)),
            (200, "max-age=99999999,public", ("cache-control", "no-cache"), Some(3600)),
            (200, "public, max-age=10", ("vary", "accept-encoding, Cookie"), None),
            (200, "public, max-age=10", ("vary", "*"), None),
            (200, "public, max-age=10", ("set-cookie", "a=b"), None),
            (206, "public, max-age=10", ("a", "b"), None),
            (200, "max-age=10", ("a", "b"), None),
            (200, "public", ("cache-control", "public, max-age=10"), None),
            (200, "public, max-age=10, no-store", ("a", "b"), None),
            (200, "public, max-age=-1", ("a", "b"), None),
        ] {
            let response = http::Response::builder().status(status).header(CACHE_CONTROL, directives);
            let response = response.header(other.0, other.1).body(()).unwrap();
            let found = lifetime(response.status(), response.headers());
            assert_eq!(found, expected_s.map(Duration::from_secs), "{response:?}");
        }
    }
}
