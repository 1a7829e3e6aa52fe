//! The headers that a proxy checks, removes and adds (RFC 9110, 7.6; RFC 9112, 6).

use coracle_routing::gateway::table::CookieAffinity;
use http::header::{
    CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, COOKIE, EXPECT, FORWARDED, HOST, SET_COOKIE, TE, TRAILER,
    TRANSFER_ENCODING, UPGRADE,
};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, Version};
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;
use smallvec::SmallVec;

use super::connection::Connection;
use super::target::RequestHost;
use crate::refusal::Refusal;
use crate::routing::{cookies, is_alias, is_named, name_starts_with};

const X_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const X_FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const X_FORWARDED_PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
const X_FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const X_REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");

/// Rejects ambiguous body framing (request smuggling). hyper safely prefers `Transfer-Encoding` and hides
/// `Content-Length`, but a proxy in front of this one may have done the opposite.
pub(super) fn check_framing(head: &Parts, connection: &Connection) -> Result<(), Refusal> {
    let mut codings = head.headers.get_all(TRANSFER_ENCODING).iter();
    let coding = codings.next();
    if connection.activity.take_head(|raw| coding.is_some() && has_content_length(raw)) {
        return Err(Refusal::bad_request("request has both Content-Length and Transfer-Encoding headers"));
    }
    if coding.is_some_and(|coding| !coding.as_bytes().eq_ignore_ascii_case(b"chunked"))
        || codings.next().is_some()
    {
        return Err(Refusal::bad_request("unsupported Transfer-Encoding: expected chunked"));
    }
    Ok(())
}

fn has_content_length(raw: &[u8]) -> bool {
    let lines = raw.trim_ascii_start().split(|byte| *byte == b'\n');
    let mut head = lines.take_while(|line| !line.trim_ascii().is_empty());
    head.any(|line| line.get(..15).is_some_and(|start| start.eq_ignore_ascii_case(b"content-length:")))
}

pub(super) fn is_grpc(headers: &HeaderMap) -> bool {
    let subtype = headers
        .get(CONTENT_TYPE)
        .and_then(|content_type| content_type.as_bytes().strip_prefix(b"application/grpc"));
    // gRPC-Web reports errors differently.
    subtype.is_some_and(|rest| !rest.starts_with(b"-"))
}

/// The `User-Agent` header; empty if it is missing.
pub(super) fn user_agent(headers: &HeaderMap) -> &str {
    headers.get(http::header::USER_AGENT).and_then(|agent| agent.to_str().ok()).unwrap_or_default()
}

/// Removes hop-by-hop headers and adds the forwarding ones. Returns the client's side of an upgrade, if one
/// is requested. `h2c` is never forwarded: it would open a tunnel to the endpoint that bypasses routing.
pub(super) fn prepare_request(
    head: &mut Parts,
    connection: &Connection,
    target: &RequestHost,
) -> Option<OnUpgrade> {
    let headers = &mut head.headers;
    let is_h2c =
        |protocol: &HeaderValue| protocol.as_bytes().windows(3).any(|part| part.eq_ignore_ascii_case(b"h2c"));
    let protocol = headers
        .get(UPGRADE)
        .filter(|protocol| !is_h2c(protocol) && has_token(headers, &CONNECTION, "upgrade"))
        .cloned();
    let wants_trailers = has_token(headers, &TE, "trailers");
    // hyper responds to `Expect` when the body is first read. CGI turns `Proxy` into the variable `HTTP_PROXY`.
    // A trusted proxy sets the forwarding headers, but may pass on a client's aliases of them.
    // Request trailers are not forwarded.
    remove_hop_by_hop(headers, |name| {
        *name == EXPECT
            || *name == TRAILER
            || name.as_str() == "proxy"
            || (is_forwarding_header(name) && (!connection.is_trusted || is_alias(name)))
    });
    if wants_trailers {
        headers.insert(TE, HeaderValue::from_static("trailers"));
    }
    add_forwarded(headers, connection, target);
    let upgrade = head.extensions.remove::<OnUpgrade>()?;
    headers.insert(UPGRADE, protocol?);
    headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
    Some(upgrade)
}

pub(super) fn prepare_response(response: &mut Response<Incoming>) {
    *response.version_mut() = Version::HTTP_11;
    if response.headers().contains_key(TRANSFER_ENCODING) {
        // `Transfer-Encoding` overrides the length (RFC 9112, 6.3).
        response.headers_mut().remove(CONTENT_LENGTH);
    }
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        remove_hop_by_hop(response.headers_mut(), |_| false);
    }
}

/// Converts a request to HTTP/1.1, which needs a `Host` and a single `Cookie` header (RFC 9113, 8.2.3).
pub(super) fn to_http1(head: &mut Parts, needs_chunks: bool, default_host: &str) {
    let headers = &mut head.headers;
    if needs_chunks {
        headers.insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
    }
    if !headers.contains_key(HOST) {
        headers.extend(default_host.parse().ok().map(|host| (HOST, host)));
    }
    if head.version == Version::HTTP_2 && headers.get_all(COOKIE).iter().nth(1).is_some() {
        let cookies = joined(headers.get_all(COOKIE).iter(), b"; ");
        headers.insert(COOKIE, cookies.unwrap_or(HeaderValue::from_static("")));
    }
    head.version = Version::HTTP_11;
}

/// The endpoint id in the client's session cookie.
pub(super) fn affinity_endpoint(headers: &HeaderMap, cookie: &CookieAffinity) -> Option<u64> {
    cookies(headers, &cookie.name).find_map(|value| u64::from_str_radix(value, 16).ok())
}

pub(super) fn set_affinity_cookie(headers: &mut HeaderMap, cookie: &CookieAffinity, endpoint: u64) {
    if let Ok(value) = format!("{}={endpoint:016x}{}", cookie.name, cookie.attributes).parse() {
        headers.append(SET_COOKIE, value);
    }
}

/// Removes the headers with this lower-case name, including those that a backend could mistake for it.
pub(super) fn remove_all_spellings(headers: &mut HeaderMap, name: &str) {
    let found: SmallVec<HeaderName, 2> =
        headers.keys().filter(|header| is_named(header, name)).cloned().collect();
    for name in found {
        headers.remove(name);
    }
}

/// Keeps the values from a trusted proxy; those from other clients were already removed.
fn add_forwarded(headers: &mut HeaderMap, connection: &Connection, target: &RequestHost) {
    let client = &connection.client_text;
    let is_relayed = connection.is_trusted && headers.contains_key(X_FORWARDED_FOR);
    let chain = is_relayed.then(|| joined(headers.get_all(X_FORWARDED_FOR).iter().chain([client]), b", "));
    headers.insert(X_FORWARDED_FOR, chain.flatten().unwrap_or_else(|| client.clone()));
    let (scheme, default_port) =
        if connection.client_has_tls(headers) { ("https", "443") } else { ("http", "80") };
    let port = || target.port().map_or(HeaderValue::from_static(default_port), HeaderValue::from);
    headers.entry(X_REAL_IP).or_insert_with(|| client.clone());
    headers.entry(X_FORWARDED_PROTO).or_insert(HeaderValue::from_static(scheme));
    headers.entry(X_FORWARDED_HOST).or_insert_with(|| target.authority.clone());
    headers.entry(X_FORWARDED_PORT).or_insert_with(port);
}

fn is_forwarding_header(name: &HeaderName) -> bool {
    *name == FORWARDED || name_starts_with(name, "x-forwarded-") || name_starts_with(name, "x-real-ip")
}

/// Removes the standard hop-by-hop headers, those listed in `Connection`, and those matching `also`. A client
/// cannot remove `Host` or `Content-Length` this way, since routing and framing relied on them.
fn remove_hop_by_hop(headers: &mut HeaderMap, also: impl Fn(&HeaderName) -> bool) {
    let is_hop_by_hop = |name: &HeaderName| {
        matches!(
            name.as_str(),
            "connection" | "keep-alive" | "proxy-connection" | "te" | "transfer-encoding" | "upgrade"
        )
    };
    let mut to_remove = SmallVec::<HeaderName, 4>::new();
    for (name, value) in &*headers {
        if is_hop_by_hop(name) || also(name) {
            to_remove.push(name.clone());
        }
        if *name == CONNECTION && value != "keep-alive" {
            let named = tokens(value).filter_map(|name| HeaderName::from_bytes(name).ok());
            to_remove.extend(named.filter(|name| *name != HOST && *name != CONTENT_LENGTH));
        }
    }
    for name in &to_remove {
        headers.remove(name);
    }
}

fn has_token(headers: &HeaderMap, name: &HeaderName, token: &str) -> bool {
    headers.get_all(name).iter().flat_map(tokens).any(|given| given.eq_ignore_ascii_case(token.as_bytes()))
}

/// The items of a header that is a list (RFC 9110, 5.6.1).
fn tokens(value: &HeaderValue) -> impl Iterator<Item = &[u8]> {
    value.as_bytes().split(|byte| *byte == b',').map(<[u8]>::trim_ascii)
}

fn joined<'a>(values: impl Iterator<Item = &'a HeaderValue>, separator: &[u8]) -> Option<HeaderValue> {
    HeaderValue::from_bytes(&values.map(HeaderValue::as_bytes).collect::<Vec<_>>().join(separator)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn non_ascii_byte_does_not_hide_other_connection_options() {
        let mut headers = HeaderMap::new();
        headers.insert(CONNECTION, HeaderValue::from_bytes(b"\xff, X-Hop ,host").unwrap());
        for name in ["x-hop", "host"] {
            headers.insert(name, HeaderValue::from_static("a"));
        }
        remove_hop_by_hop(&mut headers, |_| false);
        assert_eq!(headers.keys().collect::<Vec<_>>(), [HOST]);
    }
}
