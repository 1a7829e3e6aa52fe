//! An HTTP proxy (RFC 9110): `CONNECT` tunnels, and requests for absolute `http` URLs. Every request must carry
//! Basic credentials, which are not forwarded.

use std::convert::Infallible;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::io;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use coracle_pod_network::Stream;
use http_body_util::{Either, Full};
use hyper::body::{Bytes, Incoming};
use hyper::ext::ReasonPhrase;
use hyper::header::{self, HeaderMap, HeaderValue};
use hyper::service::service_fn;
use hyper::upgrade::OnUpgrade;
use hyper::{Method, Request, Response, StatusCode, Uri};
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use tokio::net::TcpStream;

use super::{HANDSHAKE_TIMEOUT, Handle};

/// Maximum size of a connection's read buffer, and so of a request's headers. Larger ones get status 431.
const BUFFER_BYTES_MAX: usize = 64 << 10;
/// Headers that concern a single connection, in addition to those that `Connection` lists.
const HOP_BY_HOP: [&str; 7] = [
    "connection",
    "keep-alive",
    "proxy-authenticate",
    "proxy-authorization",
    "proxy-connection",
    "te",
    "upgrade",
];
/// The request header that lists a hash of each URL for which the proxy has forwarded the request. `Via` would
/// change how some servers respond.
const HOPS: &str = "coracle-proxy-hops";
/// Maximum times that one request is forwarded, for loops that change its URL. It then gets status 508.
const HOPS_MAX: usize = 8;

type Body = Either<Incoming, Full<Bytes>>;
/// The two sides of an accepted `CONNECT` request.
type Tunnel = Mutex<Option<(OnUpgrade, Stream)>>;

/// Serves a connection until it is closed, including the tunnel that it may turn into.
pub(super) async fn serve(client: TcpStream, proxy: &Handle) -> io::Result<()> {
    let tunnel = &Tunnel::default();
    let service =
        service_fn(move |request| async move { Ok::<_, Infallible>(respond(request, proxy, tunnel).await) });
    let mut builder = hyper::server::conn::http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(HANDSHAKE_TIMEOUT).max_buf_size(BUFFER_BYTES_MAX);
    builder.preserve_header_case(true).auto_date_header(false);
    builder
        .serve_connection(TokioIo::new(client), service)
        .with_upgrades()
        .await
        .map_err(io::Error::other)?;
    let Some((upgrade, mut server)) = tunnel.lock().take() else { return Ok(()) };
    let mut client = TokioIo::new(upgrade.await.map_err(io::Error::other)?);
    tokio::io::copy_bidirectional(&mut client, &mut server).await.map(drop)
}

async fn respond(mut request: Request<Incoming>, proxy: &Handle, tunnel: &Tunnel) -> Response<Body> {
    if !is_authenticated(request.headers(), proxy) {
        let mut response =
            text(StatusCode::PROXY_AUTHENTICATION_REQUIRED, "invalid or missing proxy credentials");
        let headers = response.headers_mut();
        headers.insert(header::PROXY_AUTHENTICATE, HeaderValue::from_static("Basic realm=\"coracle\""));
        headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
        return response;
    }
    let Some((host, port)) = destination(request.method(), request.uri()) else {
        return text(
            StatusCode::BAD_REQUEST,
            "invalid target: expected CONNECT HOST:PORT or an absolute http URL",
        );
    };
    if !record_hop(&mut request) {
        let message = format!(
            "failed to reach {host}:{port} through the cluster proxy: the request is in a loop; \
             a reverse proxy that preserves the Host header must use the cluster proxy over SOCKS5"
        );
        return text(StatusCode::LOOP_DETECTED, &message);
    }
    let failed = |error: io::Error| {
        let status = match error.kind() {
            io::ErrorKind::PermissionDenied => StatusCode::FORBIDDEN,
            io::ErrorKind::TimedOut => StatusCode::GATEWAY_TIMEOUT,
            _ => StatusCode::BAD_GATEWAY,
        };
        text(status, &format!("failed to reach {host}:{port} through the cluster proxy: {error}"))
    };
    match proxy.dial(&host, port).await {
        Ok(server) if request.method() == Method::CONNECT => {
            *tunnel.lock() = Some((hyper::upgrade::on(&mut request), server));
            let mut response = Response::new(Either::Right(Full::default()));
            // `curl -v` prints this status line too. Tests that search its output for "200 OK" must match only
            // the destination's response.
            response.extensions_mut().insert(ReasonPhrase::from_static(b"Connection established"));
            response
        }
        Ok(server) => forward(request, server).await.map_err(io::Error::other).unwrap_or_else(failed),
        Err(error) => failed(error),
    }
}

fn is_authenticated(headers: &HeaderMap, proxy: &Handle) -> bool {
    let credentials = || {
        let (scheme, encoded) = headers.get(header::PROXY_AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
        let decoded = BASE64_STANDARD.decode(encoded.trim()).ok()?;
        String::from_utf8(decoded).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))
    };
    let credentials = credentials().unwrap_or_default();
    credentials
        .split_once(':')
        .is_some_and(|(user, password)| proxy.url.accepts(user.as_bytes(), password.as_bytes()))
}

fn destination(method: &Method, uri: &Uri) -> Option<(String, u16)> {
    let port = match uri.scheme_str() {
        None if method == Method::CONNECT => uri.port_u16()?,
        Some("http") if method != Method::CONNECT => uri.port_u16().unwrap_or(80),
        _ => return None,
    };
    Some((uri.host()?.trim_matches(['[', ']']).to_owned(), port))
}

/// Adds this hop to the request's headers. Returns `false` if the request is in a loop.
fn record_hop<B>(request: &mut Request<B>) -> bool {
    let hop = HeaderValue::from(BuildHasherDefault::<DefaultHasher>::default().hash_one(request.uri()));
    let lists = request.headers().get_all(HOPS).iter().filter_map(|value| value.to_str().ok());
    let earlier: Vec<&str> = lists.flat_map(|list| list.split(',')).take(HOPS_MAX).collect();
    let is_new = earlier.len() < HOPS_MAX && earlier.iter().all(|earlier_hop| hop != earlier_hop.trim());
    request.headers_mut().append(HOPS, hop);
    is_new
}

/// Sends a request on a dedicated connection, which closes with the response. The client's `Host` header is
/// preserved, so that tests can address virtual hosts.
async fn forward(mut request: Request<Incoming>, server: Stream) -> hyper::Result<Response<Body>> {
    let uri = std::mem::take(request.uri_mut());
    if let Some(path) = uri.path_and_query() {
        *request.uri_mut() = path.clone().into();
    }
    remove_hop_by_hop(request.headers_mut());
    if let Some(host) = uri.authority().and_then(|authority| HeaderValue::from_str(authority.as_str()).ok()) {
        request.headers_mut().entry(header::HOST).or_insert(host);
    }
    let mut builder = hyper::client::conn::http1::Builder::new();
    let (mut sender, connection) = builder.preserve_header_case(true).handshake(TokioIo::new(server)).await?;
    tokio::spawn(connection);
    let mut response = sender.send_request(request).await?;
    remove_hop_by_hop(response.headers_mut());
    Ok(response.map(Either::Left))
}

fn remove_hop_by_hop(headers: &mut HeaderMap) {
    let lists = headers.get_all(header::CONNECTION).iter().filter_map(|value| value.to_str().ok());
    let listed: Vec<String> =
        lists.flat_map(|list| list.split(',')).map(|name| name.trim().to_owned()).collect();
    for name in listed.iter().map(String::as_str).chain(HOP_BY_HOP) {
        headers.remove(name);
    }
}

fn text(status: StatusCode, message: &str) -> Response<Body> {
    let mut response = Response::new(Either::Right(Full::from(format!("{message}\n"))));
    *response.status_mut() = status;
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forwards_chains_but_not_loops() {
        for (paths, expected) in [("aaa", 1), ("abab", 2), ("abc", 3), ("abcdefghijk", HOPS_MAX)] {
            let mut request = Request::new(());
            let forwarded = paths.chars().take_while(|path| {
                *request.uri_mut() = format!("http://web/{path}").parse().unwrap();
                record_hop(&mut request)
            });
            assert_eq!(forwarded.count(), expected, "{paths}");
        }
    }
}
