//! Request handling: validation, routing, filters and access control, after which `forward` sends the request to
//! an endpoint. Bodies are streamed, even while they are copied into the cache.

mod caching;
mod connection;
mod exchange;
mod external_auth;
mod forward;
mod guard;
mod headers;
mod target;

use std::convert::Infallible;
use std::sync::Arc;

use coracle_http_server::RequestBody;
use http::header::{self, HeaderValue, MAX_FORWARDS};
use http::request::Parts;
use http::{Request, Response, StatusCode};
use http_body::Body as _;

use self::caching::Lookup;
pub(crate) use self::connection::{Connection, GatewayState, Port, TlsSession};
use self::exchange::{Content, Exchange};
pub(crate) use self::exchange::{ResponseBody, TUNNEL_IDLE_TIMEOUT};
pub(crate) use self::forward::connect_stream;
use self::forward::{Forwarder, UpstreamResponse, upstream_request};
use self::guard::Guard;
use self::target::RequestHost;
use crate::api_host;
use crate::body::IncomingBody;
use crate::refusal::{Refusal, SERVER};
use crate::routing::{Filter, Listener, Origin, Route, Router, Verdict};
use crate::upstream::Upstream;

/// Handles one request, turning errors into responses.
pub(crate) async fn handle(
    connection: Arc<Connection>,
    request: Request<RequestBody>,
) -> Result<Response<ResponseBody>, Infallible> {
    let (mut head, body) = request.into_parts();
    let mut exchange = Exchange::begin(connection, &mut head);
    let is_grpc = headers::is_grpc(&head.headers);
    let is_head = head.method == http::Method::HEAD;
    let mut body = Some(IncomingBody::new(body, head.version));
    let awaits_continue = head.headers.contains_key(header::EXPECT);

    let reply = serve(&mut exchange, head, &mut body).await.unwrap_or_else(|refusal| {
        let response = refusal
            .to_response(is_grpc)
            .map(|text| Content::Local(if is_head { bytes::Bytes::new() } else { text }));
        exchange.set_refusal(refusal);
        response
    });

    // The body is still here if the request was not forwarded. Dropping it as an upload drains it, so that an
    // HTTP/1 client reads the response instead of a reset. A client that awaits `100 Continue` has not sent
    // it, and after 400 the connection is closed, since its framing may be invalid.
    if let Some(unread) = body
        && !awaits_continue
        && reply.status() != StatusCode::BAD_REQUEST
    {
        drop(exchange.start_upload(unread, 0));
    }

    Ok(exchange.respond(reply))
}

async fn serve(
    exchange: &mut Exchange,
    mut head: Parts,
    body: &mut Option<IncomingBody>,
) -> Result<Response<Content>, Refusal> {
    let connection = Arc::clone(&exchange.connection);
    headers::check_framing(&head, &connection)?;
    let target = RequestHost::from_request(&mut head)?;

    let GatewayState { settings, api_hosts, .. } = &*connection.gateway;
    if settings.api_server_for(target.host()).is_some() || api_hosts.contains(target.host()) {
        let reply = api_host::respond(target.host(), &head.uri, connection.client_has_tls(&head.headers))?;
        return Ok(reply.map(Content::Local));
    }

    // ACME challenges precede routing, so that no redirect or access control can block them.
    if let Some(reply) = connection.gateway.challenges.http01_response(target.host(), head.uri.path()) {
        return Ok(Response::new(Content::Local(reply)));
    }

    let router = connection.port.router.load_full();
    let listener = find_listener(&router, &connection, target.host())?;
    let route = router.route(listener, target.host(), &head);
    let route = route.ok_or(Refusal::new(StatusCode::NOT_FOUND, "no route matches this host and path"))?;
    if router.evades_access_control(listener, target.host(), &head, route) {
        return Err(Refusal::bad_request("ambiguous path: it resembles a protected one"));
    }

    let rule = Arc::clone(&route.rule);
    exchange.set_rule(&rule, &head);

    // This checks only the declared length. The upload enforces the limit on other bodies as they stream.
    if body.as_ref().is_some_and(|body| body.incoming.size_hint().lower() > rule.body_bytes_max) {
        return Err(Refusal::new(StatusCode::PAYLOAD_TOO_LARGE, "request body too large"));
    }

    // The client's headers are sanitized first, so that headers set by filters are not removed.
    let upgrade = headers::prepare_request(&mut head, &connection, &target);
    let original_uri = head.uri.clone();
    // Decided before the filters, which can change headers.
    let is_last_hop = is_last_hop(&head);
    let mut filters =
        Filters { route, connection: &connection, target: &target, is_last_hop, mirrors: Vec::new() };
    if let Some(reply) = filters.apply(&rule.filters, &mut head)? {
        return Ok(reply);
    }

    if let Some(access) = &rule.access {
        let connection = &*connection;
        let router = &*router;
        let target = &target;
        let uri = &original_uri;
        let guard = Guard { connection, router, listener, rule: &rule, access, target, uri };
        // Boxed, so that it does not enlarge the future of other requests.
        Box::pin(guard.admit(&mut head, exchange.admission.insert(Box::default()))).await?;
    }

    if let Some(canary) = rule.canary_upstream() {
        canary.load_endpoints(&connection.gateway.network).await;
    }
    let session = rule.affinity.as_ref().and_then(|cookie| headers::affinity_endpoint(&head.headers, cookie));
    let backend = exchange.set_backend(&rule, rule.backend_for(&head.headers, session)?);
    if let Some(reply) = filters.apply(&backend.filters, &mut head)? {
        return Ok(reply);
    }
    let upstream = backend.upstream()?;
    let mirrors = filters.mirrors;

    // A long exchange must not keep a replaced routing table alive.
    drop(router);
    if is_last_hop {
        upstream.load_endpoints(&connection.gateway.network).await;
        return respond_as_last_hop(upstream);
    }

    exchange.load = upstream.track_request(
        &connection.gateway.reporter,
        original_uri.path(),
        headers::user_agent(&head.headers),
    );
    let mut body =
        body.take().map(|body| exchange.start_upload(body, rule.body_bytes_max)).unwrap_or_default();
    for mirror in mirrors {
        let copy = upstream_request(head.clone(), body.mirror(), &mirror)?;
        forward::mirror(&connection, mirror, copy);
    }

    let cache_key = match caching::look_up(&connection, &rule, backend.id, upstream, &head, &body) {
        Lookup::Hit(response) => return Ok(response.map(Content::Local)),
        Lookup::Miss(key) => Some(key),
        Lookup::Bypass => None,
    };

    let forward = Forwarder {
        connection: &connection,
        upstream,
        timeouts: rule.timeouts,
        session,
        upload: exchange.upload_progress(),
        activates: exchange.load.is_some(),
        span: exchange.span(),
    };
    let UpstreamResponse { mut response, lease } =
        forward.send(upstream_request(head, body, upstream)?, exchange.deadline).await?;

    if let Some(cookie) = rule.affinity.as_ref()
        && session != Some(lease.endpoint.id)
    {
        headers::set_affinity_cookie(response.headers_mut(), cookie, lease.endpoint.id);
    }
    let version = response.version();
    headers::prepare_response(&mut response);
    exchange.fill = caching::offer(&connection, upstream, cache_key, &lease.endpoint, &mut response);
    exchange.set_lease(lease);

    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        let client = upgrade.ok_or(Refusal::new(
            StatusCode::BAD_GATEWAY,
            "the endpoint switched protocols without an upgrade request",
        ))?;
        let upgrades = (client, hyper::upgrade::on(&mut response));
        return Ok(response.map(|_| Content::Tunnel(upgrades)));
    }
    Ok(response.map(|body| Content::Endpoint(IncomingBody::new(body.into(), version))))
}

/// Whether this is an `OPTIONS` request that must not be forwarded (RFC 9110, section 7.6.2).
fn is_last_hop(head: &Parts) -> bool {
    head.method == http::Method::OPTIONS && head.headers.get(MAX_FORWARDS).is_some_and(|hops| hops == "0")
}

/// The status shows whether other requests would reach an endpoint.
fn respond_as_last_hop(upstream: &Upstream) -> Result<Response<Content>, Refusal> {
    let endpoints = upstream.endpoints();
    if endpoints.usable.is_empty() && endpoints.activation.is_none() {
        return Err(Refusal::new(StatusCode::SERVICE_UNAVAILABLE, "the Service has no ready endpoints"));
    }
    let mut response = Response::new(Content::Local(bytes::Bytes::new()));
    *response.status_mut() = StatusCode::NO_CONTENT;
    response.headers_mut().insert(header::SERVER, HeaderValue::from_static(SERVER));
    Ok(response)
}

/// Finds the request's listener. If the TLS handshake was for another listener, the request would bypass this
/// one's client verification: it gets 421, and clients retry on a new connection (RFC 9110, 15.5.20).
fn find_listener<'a>(
    router: &'a Router,
    connection: &Connection,
    host: &str,
) -> Result<Option<&'a Listener>, Refusal> {
    let listener = router.listener(host).filter(|listener| !listener.is_stream);
    let (Some(listener), Some(session)) = (listener, &connection.tls) else { return Ok(listener) };
    let matches_sni = router
        .listener(&session.server_name)
        .is_some_and(|sni_listener| std::ptr::eq(sni_listener, listener));
    let verifying = listener
        .tls
        .as_ref()
        .filter(|tls| !tls.client_authorities.is_empty() && !tls.allows_unverified_clients);
    if matches_sni && verifying.is_none_or(|tls| tls.client_authorities == session.client_authorities) {
        Ok(Some(listener))
    } else {
        Err(Refusal::new(
            StatusCode::MISDIRECTED_REQUEST,
            "this connection was established for a different host",
        ))
    }
}

/// Context for applying the request filters of a rule and its backend.
struct Filters<'a> {
    route: &'a Route,
    connection: &'a Connection,
    target: &'a RequestHost,
    is_last_hop: bool,
    mirrors: Vec<Arc<Upstream>>,
}

impl Filters<'_> {
    /// Applies the filters in order, and stops at the first that produces a response.
    fn apply(&mut self, filters: &[Filter], head: &mut Parts) -> Result<Option<Response<Content>>, Refusal> {
        let Self { route, connection, target, is_last_hop, mirrors } = self;
        for filter in filters {
            // Such a request never reaches the application, and a redirect would hide whether the route is ready.
            // Credentials are never requested without TLS, however.
            if *is_last_hop
                && matches!(filter, Filter::RequireTls)
                && !route.rule.access.as_ref().is_some_and(|access| access.authenticates())
            {
                continue;
            }
            let origin = Origin {
                has_tls: connection.client_has_tls(&head.headers),
                host: target.host(),
                port: connection.port.number,
                reachable_port: &|port| connection.reachable_port(port, target.port()),
            };
            match filter.on_request(head, &route.matcher, &origin)? {
                Verdict::Continue => {}
                Verdict::Mirror(upstream) => mirrors.push(Arc::clone(upstream)),
                Verdict::Respond(reply) => return Ok(Some(reply.map(Content::Local))),
            }
        }
        Ok(None)
    }
}
