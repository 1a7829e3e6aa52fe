//! Normalizes the request target, so that the gateway and the backend interpret it alike. An ambiguous host
//! or path is either rejected, or forwarded in the form it was routed by.

use std::borrow::Cow;

use http::header::HOST;
use http::request::Parts;
use http::uri::Authority;
use http::{HeaderValue, Method, StatusCode, Uri, Version};

use crate::refusal::Refusal;
use crate::routing::is_path_traversal;

/// Maximum length of a DNS name, with its trailing dot. Host lookup is quadratic in this length.
const HOST_BYTES_MAX: usize = 254;

/// The host of a request.
#[derive(Debug)]
pub(super) struct RequestHost {
    /// As the client wrote it; empty for HTTP/1.0 without one.
    pub(super) authority: HeaderValue,
    /// In lower case, without a port or a final dot.
    host: String,
    port: Option<u16>,
}

impl RequestHost {
    /// Validates the request target, and rewrites it to origin form with a normalized path and one `Host`.
    pub(super) fn from_request(head: &mut Parts) -> Result<Self, Refusal> {
        if head.method == Method::CONNECT {
            return Err(Refusal::new(StatusCode::METHOD_NOT_ALLOWED, "the CONNECT method is not supported"));
        }

        let authority = authority(head)?;
        let text = authority.to_str().unwrap_or(" ");
        let (host, port) = split_host_port(text).ok_or(Refusal::bad_request("invalid host"))?;
        let host = host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase();

        let path = normalize(head.uri.path()).ok_or(Refusal::bad_request("invalid path"))?;
        if matches!(path, Cow::Owned(_)) || head.uri.authority().is_some() {
            let target = head.uri.query().map_or_else(|| path.to_string(), |query| format!("{path}?{query}"));
            head.uri = Uri::try_from(target).map_err(|_| Refusal::bad_request("invalid path"))?;
        }
        Ok(Self { authority, host, port })
    }

    pub(super) fn host(&self) -> &str {
        &self.host
    }

    pub(super) fn port(&self) -> Option<u16> {
        self.port
    }
}

/// RFC 9112, 3.2, and RFC 9113, 8.3.1.
fn authority(head: &mut Parts) -> Result<HeaderValue, Refusal> {
    let mut hosts = head.headers.get_all(HOST).iter();
    match (hosts.next(), hosts.next(), head.uri.authority().map(Authority::as_str)) {
        (_, Some(_), _) => Err(Refusal::bad_request("multiple Host headers")),
        (Some(host), _, Some(uri_authority))
            if !host.as_bytes().eq_ignore_ascii_case(uri_authority.as_bytes()) =>
        {
            Err(Refusal::bad_request("Host header does not match the request target"))
        }
        (Some(host), ..) => Ok(host.clone()),
        (None, _, Some(uri_authority)) if head.version != Version::HTTP_11 => {
            let host: HeaderValue =
                uri_authority.parse().map_err(|_| Refusal::bad_request("invalid host"))?;
            head.headers.insert(HOST, host.clone());
            Ok(host)
        }
        (None, ..) if head.version == Version::HTTP_10 => Ok(HeaderValue::from_static("")),
        (None, ..) => Err(Refusal::bad_request("missing Host header")),
    }
}

/// Splits an authority into host and port. Rejects userinfo, paths and lists.
fn split_host_port(authority: &str) -> Option<(&str, Option<u16>)> {
    let (host, port) = match authority.rsplit_once(':') {
        Some((host, port)) if !port.contains(']') => (host, port),
        _ => (authority, ""),
    };
    let is_valid = match host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(address) => address.parse::<std::net::Ipv6Addr>().is_ok(),
        None => host.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_')),
    };
    if !is_valid || host.len() > HOST_BYTES_MAX || !port.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    Some((host, if port.is_empty() { None } else { Some(port.parse().ok()?) }))
}

/// Normalizes a path per RFC 3986, section 6.2.2: decodes letters, digits and `-._~`, and resolves `.` and
/// `..`. Returns `None` if the path does not begin with a slash, or has a `..` next to an encoded slash, a
/// backslash or a `;`, which only some backends treat as a parent segment.
fn normalize(path: &str) -> Option<Cow<'_, str>> {
    let rest = path.strip_prefix('/')?;
    if !path.contains('%') && !path.contains("/.") && !path.contains('\\') {
        return Some(Cow::Borrowed(path));
    }

    // Decoding comes first, so that `%2e%2e` is resolved like `..`.
    let decoded = decode_unreserved(rest);
    let mut segments = Vec::new();
    for segment in decoded.split('/') {
        match segment {
            "." => {}
            ".." => drop(segments.pop()),
            _ if is_path_traversal(segment) => return None,
            _ => segments.push(segment),
        }
    }
    if matches!(decoded.rsplit('/').next(), Some("." | "..")) {
        segments.push("");
    }
    Some(Cow::Owned(format!("/{}", segments.join("/"))))
}

/// A stray `%` is escaped; otherwise decoding `%%32%65` would create a new escape sequence.
fn decode_unreserved(text: &str) -> String {
    let mut pieces = text.split('%');
    let mut decoded = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let digits = piece.get(..2).filter(|digits| digits.bytes().all(|byte| byte.is_ascii_hexdigit()));
        match digits.and_then(|digits| u8::from_str_radix(digits, 16).ok()) {
            Some(byte) if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) => {
                decoded.push(byte.into());
                decoded.push_str(&piece[2..]);
            }
            Some(_) => decoded.extend(["%", piece]),
            None => decoded.extend(["%25", piece]),
        }
    }
    decoded
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn normalizes_paths() {
        for (path, normal) in [
            ("/", Some("/")),
            ("/a//b", Some("/a//b")),
            ("/.well-known/a..b", Some("/.well-known/a..b")),
            ("/public/../admin", Some("/admin")),
            ("/public/%2e%2E/%61dmin", Some("/admin")),
            ("/../../a/./b/..", Some("/a/")),
            ("/a%2Fb%20c%0d%0a", Some("/a%2Fb%20c%0d%0a")),
            ("/%%32%65%%32%65/", Some("/%252e%252e/")),
            ("/public/..%2Fadmin", None),
            ("/public/x%5c..%5cadmin", None),
            ("/public/..;/admin", None),
            ("*", None),
        ] {
            assert_eq!(normalize(path).as_deref(), normal, "{path}");
        }
    }

    #[test]
    fn splits_host_and_port() {
        for (authority, parts) in [
            ("a.test", Some(("a.test", None))),
            ("a.test:8443", Some(("a.test", Some(8443)))),
            ("[::1]", Some(("[::1]", None))),
            ("[::1]:80", Some(("[::1]", Some(80)))),
            ("a.test:80@b.test", None),
            ("a.test/b", None),
            ("a.test, b.test", None),
            ("a.test:+80", None),
            ("a.test:99999", None),
        ] {
            assert_eq!(split_host_port(authority), parts, "{authority}");
        }
    }
}
