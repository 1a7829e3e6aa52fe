//! Reverse proxying: to pods, Services and nodes (the `proxy` subresource) without the user's identity, and
//! to extension servers with it.
//!
//! Responses from pods, Services and nodes have their links rewritten to go through the proxy ([`page`]), and
//! browsers run them in a [`sandbox`].

mod html;
mod links;
mod page;
mod sandbox;

use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};

use axum::body::Body;
use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use http::header::{AUTHORIZATION, CONNECTION, HOST, LOCATION, TE, TRAILER, TRANSFER_ENCODING, UPGRADE};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, Uri};
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};

use crate::aggregator::Extension;
use crate::endpoints::respond;
use crate::loopback::{self, ResourcePath};
use crate::outbound::{ChosenBy, Io, ServerLocation, http1_client};
use crate::registry::{Registry, admit_connection};
use crate::request::{Peer, RequestInfo, Verb};
use links::Links;

/// Hop-by-hop and credential headers, which are not forwarded.
const STRIPPED_HEADERS: [HeaderName; 5] = [AUTHORIZATION, HOST, TE, TRAILER, TRANSFER_ENCODING];
/// The prefix of impersonation headers.
const IMPERSONATION: &str = "impersonate-";

/// Headers that describe the original request to the backend.
const FORWARDED_URI: HeaderName = HeaderName::from_static("x-forwarded-uri");
const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");

/// The prefix of the headers that pass the user to an extension server.
const REMOTE: &str = "x-remote-";

/// A request extension: the path at which the browser sees the root of a page opened by the console. Empty if
/// the page has its own host.
#[derive(Clone)]
pub(super) struct PagePrefix(pub(super) String);

/// Whether a request is for a `proxy` subresource.
pub(super) fn is_proxy_request(info: &RequestInfo) -> bool {
    info.subresource.as_deref() == Some("proxy")
        && info.group.is_empty()
        && matches!(info.plural.as_str(), "pods" | "services" | "nodes")
}

/// The extra `create` check for a GET to a node's streaming or volume endpoints. A WebSocket starts with a
/// GET, but read access must not allow running commands or saving volumes.
pub(super) fn extra_authorization(info: &RequestInfo) -> Option<RequestInfo> {
    let first = info.rest.first().map(String::as_str);
    let executes = info.plural == "nodes"
        && matches!(first, Some("exec" | "attach" | "portForward" | "connect" | "volumes"));
    (executes && info.verb == Verb::Get).then(|| RequestInfo { verb: Verb::Create, ..info.clone() })
}

/// The object passed to admission: `PodProxyOptions`, `ServiceProxyOptions` or `NodeProxyOptions`.
fn connect_options(info: &RequestInfo) -> Value {
    let kind = match info.plural.as_str() {
        "pods" => "PodProxyOptions",
        "services" => "ServiceProxyOptions",
        _ => "NodeProxyOptions",
    };
    json!({"apiVersion": "v1", "kind": kind, "path": info.rest.join("/")})
}

/// Proxies a request to a pod, Service or node.
///
/// # Errors
/// An admission rejection, 404 for a missing object, 400 for an invalid name or port, 503 if the backend is
/// unreachable.
pub(super) async fn serve(
    registry: &Registry,
    parts: &Parts,
    info: &RequestInfo,
    user: &UserInfo,
    body: Body,
) -> Result<Response<Body>, Status> {
    let page_prefix = parts.extensions.get::<PagePrefix>().map(|prefix| prefix.0.as_str());
    let shares_origin = page_prefix != Some("");
    if shares_origin {
        sandbox::reject_same_origin_code(parts)?;
    }
    let options = admit_connection(registry, info, user, connect_options(info)).await?;
    let named = info.name.as_deref().unwrap_or_default();
    let (scheme, name, port) = parse_target(named).ok_or_else(|| {
        Status::bad_request(format!("invalid {} request {named:?}", info.plural.trim_end_matches('s')))
    })?;
    let at = ResourcePath { namespace: info.namespace.as_deref(), ..ResourcePath::core(&info.plural) };
    let object = loopback::get(registry, at.named(name)).await?;
    if let Some(location) = slash_redirect(parts, info) {
        let mut redirect = Response::new(Body::empty());
        *redirect.status_mut() = StatusCode::MOVED_PERMANENTLY;
        redirect.headers_mut().insert(LOCATION, HeaderValue::try_from(location).map_err(Status::internal)?);
        return Ok(redirect);
    }
    let mut links = Links {
        prefix: page_prefix.unwrap_or_else(|| prefix(parts.uri.path(), info)).to_owned(),
        client_host: host(parts).unwrap_or(name).to_owned(),
        server_host: None,
    };
    let stream = match info.plural.as_str() {
        "services" => {
            let namespace = info.namespace.clone().unwrap_or_default();
            let service = ServerLocation::Service(namespace, name.to_owned(), port.to_owned());
            registry.outbound().connect(&service, ChosenBy::Tenant).await
        }
        "pods" => {
            let (address, port) = address_of(&object, port)?;
            links.server_host = Some(SocketAddr::new(address, port).to_string());
            let node = object.pointer("/spec/nodeName").and_then(Value::as_str).unwrap_or_default();
            let node = loopback::get(registry, ResourcePath::core("nodes").named(node)).await?;
            registry.outbound().pod_connection(&node, address, port).await
        }
        _ => registry.outbound().connect_kubelet(&object).await,
    };
    let mut stream = stream.map_err(unreachable)?;
    if scheme == "https" {
        stream = registry.outbound().tls_unverified(stream, name).await.map_err(unreachable)?;
    }
    let path = backend_path(parts, info, &options);
    let response = forward(stream, &links.client_host, &path, parts, body).await?;
    let response = page::rewrite(response, links).await;
    Ok(if shares_origin { sandbox::apply_sandbox_headers(response) } else { response })
}

/// The 503 for an unreachable backend.
fn unreachable(error: impl Display) -> Status {
    Status::service_unavailable(format!("error trying to reach service: {error}"))
}

/// The redirect that adds a trailing slash to the proxy root, so that relative links resolve. Upgrades are
/// not redirected.
fn slash_redirect(parts: &Parts, info: &RequestInfo) -> Option<String> {
    let is_read = matches!(parts.method, Method::GET | Method::HEAD) && !parts.headers.contains_key(UPGRADE);
    let path = parts.uri.path();
    let is_bare = info.rest.iter().all(String::is_empty) && !path.ends_with('/');
    let query = parts.uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    (is_read && is_bare).then(|| format!("{path}/{query}"))
}

/// The path of the proxy itself: `/api/v1/[namespaces/…/]pods/…/proxy`.
fn prefix<'a>(path: &'a str, info: &RequestInfo) -> &'a str {
    let segments = if info.namespace.is_some() { 7 } else { 5 };
    let end = path.match_indices('/').nth(segments).map_or(path.len(), |(at, _)| at);
    &path[..end]
}

/// The path and query sent to the backend.
fn backend_path(parts: &Parts, info: &RequestInfo, options: &Value) -> String {
    // The request's own segments can contain escaped slashes, which the path in the options does not show.
    let admitted = options["path"].as_str().unwrap_or_default();
    let segments: Vec<&str> = if admitted == info.rest.join("/") {
        info.rest.iter().map(String::as_str).collect()
    } else {
        admitted.trim_start_matches('/').split('/').collect()
    };
    let rest = segments.iter().map(|part| percent_encoding::utf8_percent_encode(part, SEGMENT).to_string());
    let mut path = format!("/{}", rest.collect::<Vec<_>>().join("/"));
    if parts.uri.path().ends_with('/') && !path.ends_with('/') {
        path.push('/');
    }
    if let Some(query) = parts.uri.query() {
        path = format!("{path}?{query}");
    }
    path
}

/// Host and port by which a client reached this server.
pub(super) fn host(parts: &Parts) -> Option<&str> {
    let header = || parts.headers.get(HOST).and_then(|host| host.to_str().ok());
    parts.uri.authority().map(|authority| authority.as_str()).or_else(header)
}

/// Builds the `X-Forwarded-*` headers.
fn x_forwarded_headers(parts: &Parts, host: &str) -> HeaderMap {
    let mut headers = HeaderMap::new();
    let mut add = |name, value: String| {
        if let Ok(value) = HeaderValue::try_from(value) {
            headers.insert(name, value);
        }
    };
    let peer = parts.extensions.get::<Peer>();
    let has_own_host = parts.extensions.get::<PagePrefix>().is_some_and(|prefix| prefix.0.is_empty());
    if !has_own_host {
        add(FORWARDED_URI, parts.uri.path().to_owned());
    }
    add(FORWARDED_HOST, host.to_owned());
    let is_plain = has_own_host || peer.is_some_and(|peer| peer.is_plain);
    add(FORWARDED_PROTO, if is_plain { "http" } else { "https" }.to_owned());
    if let Some(peer) = peer {
        let before = parts.headers.get_all(FORWARDED_FOR).iter().filter_map(|value| value.to_str().ok());
        let all = before.map(str::to_owned).chain([peer.address.ip().to_string()]);
        add(FORWARDED_FOR, all.collect::<Vec<_>>().join(", "));
    }
    headers
}

/// The group and version of a resource, discovery or OpenAPI request.
pub(super) fn group_version(info: &RequestInfo) -> Option<(&str, &str)> {
    if info.is_resource {
        return Some((&info.group, &info.version));
    }
    let path = info.path.strip_prefix("/openapi/v3").unwrap_or(&info.path);
    let mut segments = path.strip_prefix("/apis/")?.split('/');
    Some((segments.next()?, segments.next()?))
}

/// Proxies a request to an extension server on behalf of `user`.
///
/// # Errors
/// 503 if the server is unreachable.
pub(super) async fn proxy_to_extension(
    registry: &Registry,
    extension: &Extension,
    parts: &Parts,
    user: &UserInfo,
    body: Body,
) -> Result<Response<Body>, Status> {
    let Some(server) = extension.server.as_ref().filter(|_| extension.is_available) else {
        return Ok(respond::text(StatusCode::SERVICE_UNAVAILABLE, "service unavailable\n"));
    };
    sandbox::reject_same_origin_code(parts)?;
    let mut request = Request::new(body);
    *request.method_mut() = parts.method.clone();
    let path = parts.uri.path();
    // Drop the query: its document hash is ours, not the extension server's.
    let uri = if path.starts_with("/openapi/") { path.parse().ok() } else { None };
    *request.uri_mut() = uri.unwrap_or_else(|| parts.uri.clone());
    *request.headers_mut() = forwarded_headers(&parts.headers);
    request.headers_mut().extend(identity_headers(user));
    let response = registry.outbound().send(server, request).await.map_err(unreachable)?;
    Ok(sandbox::apply_sandbox_headers(relay_response(parts, response)))
}

/// Builds the `X-Remote-*` headers for a user.
fn identity_headers(user: &UserInfo) -> HeaderMap {
    let mut headers = HeaderMap::new();
    let mut add = |name: String, value: &str| {
        // Values that are invalid in a header are dropped, which cannot grant access.
        if let (Ok(name), Ok(value)) = (HeaderName::try_from(name), HeaderValue::from_str(value)) {
            headers.append(name, value);
        }
    };
    add(format!("{REMOTE}user"), &user.name);
    if !user.uid.is_empty() {
        add(format!("{REMOTE}uid"), &user.uid);
    }
    user.groups.iter().for_each(|group| add(format!("{REMOTE}group"), group));
    for (key, values) in &user.extra {
        let key = percent_encoding::utf8_percent_encode(key, HEADER_NAME);
        values.iter().for_each(|value| add(format!("{REMOTE}extra-{key}"), value));
    }
    headers
}

/// What must be escaped within the name of a header.
const HEADER_NAME: &percent_encoding::AsciiSet =
    &percent_encoding::NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');

/// What must be escaped within a segment of a path.
const SEGMENT: &percent_encoding::AsciiSet = &percent_encoding::CONTROLS
    .add(b' ')
    .add(b'"')
    .add(b'#')
    .add(b'%')
    .add(b'/')
    .add(b'<')
    .add(b'>')
    .add(b'?');

/// Scheme, name and port of `[scheme:]name[:port]`.
pub(super) fn parse_target(text: &str) -> Option<(&str, &str, &str)> {
    let parts: Vec<&str> = text.split(':').collect();
    match parts[..] {
        [name] => Some(("", name, "")),
        [name, port] => Some(("", name, port)),
        [scheme @ ("" | "http" | "https"), name, port] => Some((scheme, name, port)),
        _ => None,
    }
    .filter(|(_, name, _)| !name.is_empty())
}

/// A pod's IP with the requested port; by default its first container port, or 80.
fn address_of(pod: &Value, port: &str) -> Result<(IpAddr, u16), Status> {
    let address = pod.pointer("/status/podIP").and_then(Value::as_str).and_then(|ip| ip.parse().ok());
    let address = address.ok_or_else(|| Status::bad_request("address not allowed"))?;
    let first = pod.pointer("/spec/containers/0/ports/0/containerPort").and_then(Value::as_u64);
    let port = match port {
        "" => first.and_then(|port| u16::try_from(port).ok()).unwrap_or(80),
        port => port.parse().map_err(|_| Status::bad_request(format!("invalid port {port:?}")))?,
    };
    Ok((address, port))
}

/// Sends a request over a dedicated connection and streams back the response.
///
/// # Errors
/// 503 if the exchange fails.
async fn forward(
    stream: Box<dyn Io>,
    host: &str,
    path: &str,
    parts: &Parts,
    body: Body,
) -> Result<Response<Body>, Status> {
    let mut sender = http1_client(stream).await.map_err(unreachable)?;
    let uri: Uri = path.parse().map_err(unreachable)?;
    let mut request = Request::new(body);
    *request.method_mut() = parts.method.clone();
    *request.uri_mut() = uri;
    *request.headers_mut() = forwarded_headers(&parts.headers);
    request.headers_mut().extend(x_forwarded_headers(parts, host));
    request.headers_mut().insert(HOST, host.parse().map_err(unreachable)?);
    let response = sender.send_request(request).await.map_err(unreachable)?;
    Ok(relay_response(parts, response))
}

/// Converts a backend response for the client. On a protocol upgrade, splices the two connections.
pub(super) fn relay_response(parts: &Parts, mut response: Response<Incoming>) -> Response<Body> {
    if response.status() == StatusCode::SWITCHING_PROTOCOLS
        && let Some(client) = parts.extensions.get::<OnUpgrade>().cloned()
    {
        let server = hyper::upgrade::on(&mut response);
        tokio::spawn(async move {
            let (Ok(client), Ok(server)) = tokio::join!(client, server) else { return };
            let mut client = TokioIo::new(client);
            let mut server = TokioIo::new(server);
            if let Err(error) = tokio::io::copy_bidirectional(&mut client, &mut server).await {
                tracing::debug!(%error, "proxied stream closed with an error");
            }
        });
    }
    response.map(Body::new)
}

/// Copies request headers, without hop-by-hop and identity headers.
pub(super) fn forwarded_headers(headers: &HeaderMap) -> HeaderMap {
    let is_upgrade = headers.contains_key(UPGRADE);
    let mut kept = headers.clone();
    for name in headers.keys() {
        let is_hop_by_hop = !is_upgrade && (name == CONNECTION || name == "keep-alive");
        let is_identity = [IMPERSONATION, REMOTE].iter().any(|start| name.as_str().starts_with(start));
        if STRIPPED_HEADERS.contains(name) || is_hop_by_hop || is_identity {
            kept.remove(name);
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn parses_scheme_and_port_from_name() {
        assert_eq!(parse_target("web"), Some(("", "web", "")));
        assert_eq!(parse_target("web:80"), Some(("", "web", "80")));
        assert_eq!(parse_target("https:web:"), Some(("https", "web", "")));
        assert_eq!(
            (parse_target("ftp:web:21"), parse_target(":80"), parse_target("a:b:c:d")),
            (None, None, None)
        );
    }

    #[test]
    fn proxy_root_requires_trailing_slash() {
        let redirect = |method: &str, uri: &str, upgrade: bool| {
            let mut request = Request::builder().method(method).uri(uri);
            if upgrade {
                request = request.header(UPGRADE, "websocket");
            }
            let (parts, ()) = request.body(()).unwrap().into_parts();
            let info = RequestInfo::parse(&parts.method, parts.uri.path(), parts.uri.query());
            (
                prefix(parts.uri.path(), &info).to_owned(),
                slash_redirect(&parts, &info),
                backend_path(&parts, &info, &connect_options(&info)),
            )
        };
        let web = "/api/v1/namespaces/a/pods/http:web:80/proxy";
        let node = "/api/v1/nodes/n/proxy";
        let at = |method: &str, proxy: &str, rest: &str| {
            let (prefix, location, behind) = redirect(method, &format!("{proxy}{rest}"), false);
            assert_eq!(prefix, proxy);
            (location.map(|location| location.replace(proxy, "…")), behind)
        };
        for proxy in [web, node] {
            assert_eq!(at("GET", proxy, "").0.as_deref(), Some("…/"));
            assert_eq!(at("HEAD", proxy, "?a=/b").0.as_deref(), Some("…/?a=/b"));
            assert_eq!(at("POST", proxy, ""), (None, "/".to_owned()));
            assert_eq!(at("GET", proxy, "/"), (None, "/".to_owned()));
            assert_eq!(at("GET", proxy, "/x/proxy?a=1"), (None, "/x/proxy?a=1".to_owned()));
            assert_eq!(at("GET", proxy, "/x/"), (None, "/x/".to_owned()));
        }
        assert_eq!(redirect("GET", web, true).1, None);
    }

    #[test]
    fn resolves_pod_port() {
        let pod = json!({"spec": {"containers": [{"ports": [{"containerPort": 8080}]}]}, "status": {"podIP": "10.128.0.2"}});
        assert_eq!(address_of(&pod, "").unwrap().1, 8080);
        assert_eq!(address_of(&pod, "81").unwrap().1, 81);
        assert_eq!(address_of(&json!({}), "").unwrap_err().code, 400);
    }

    #[test]
    fn forwards_user_identity_to_extension_servers() {
        let mut user = UserInfo::new("ann", ["a", "b"]);
        user.extra.insert("example.com/scope".into(), vec!["x".into()]);
        let headers = identity_headers(&user);
        assert_eq!(headers["x-remote-user"], "ann");
        assert_eq!(headers.get_all("x-remote-group").iter().count(), 3, "includes system:authenticated");
        assert_eq!(headers["x-remote-extra-example.com%2fscope"], "x");
    }

    #[test]
    fn does_not_forward_client_credentials() {
        let given = [
            ("authorization", "Bearer x"),
            ("impersonate-user", "a"),
            ("x-remote-user", "root"),
            ("connection", "close"),
            ("accept", "*/*"),
        ];
        let headers = given.map(|(name, value)| (HeaderName::from_static(name), value.parse().unwrap()));
        let kept = forwarded_headers(&headers.into_iter().collect());
        assert_eq!(kept.keys().map(HeaderName::as_str).collect::<Vec<_>>(), ["accept"]);
    }
}
