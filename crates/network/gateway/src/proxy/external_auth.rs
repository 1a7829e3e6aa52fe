//! The request to an external authentication server. It has the client's headers but no body, and takes the same
//! path through the node's network as a request to a backend: NetworkPolicies see the client's address, and the
//! host's loopback is unreachable.

use std::sync::Arc;
use std::time::Duration;

use coracle_routing::gateway::table::{AuthServer, ExternalAuth};
use coracle_routing::gateway::template::Variables;
use http::header::{CONNECTION, CONTENT_LENGTH, TE, UPGRADE};
use http::request::Parts;
use http::{HeaderMap, Method, Request, StatusCode, Version, response};
use http_body_util::{BodyExt as _, Limited};
use tokio::time::{Instant, timeout};

use super::connection::Connection;
use super::forward::{Forwarder, UpstreamResponse, upstream_request};
use super::headers::{remove_all_spellings, user_agent};
use crate::body::RequestBody;
use crate::refusal::{Refusal, SERVER};
use crate::routing::{Listener, Origin, Router, Rule, Verdict};
use crate::upstream::Upstream;

/// How long the server has to respond, which is nginx's default. After that, the client gets 500.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// Limits on reading the unused response body. If it exceeds them, the connection is closed instead of reused.
const BODY_BYTES_MAX: usize = 64 << 10;
const BODY_TIMEOUT: Duration = Duration::from_millis(100);
/// Marks authentication requests, so that one that returns to a gateway does not cause another.
const SENT_FROM: &str = "x-sent-from";

/// The authentication request for one client request.
pub(super) struct AuthRequest<'a> {
    pub(super) connection: &'a Connection,
    pub(super) router: &'a Router,
    pub(super) listener: Option<&'a Listener>,
    pub(super) rule: &'a Rule,
    pub(super) config: &'a ExternalAuth,
    pub(super) variables: Variables<'a>,
}

impl AuthRequest<'_> {
    /// Returns the response if its status is 2xx, 401 or 403. Everything else fails with 500, as in nginx.
    pub(super) async fn send(&self, headers: &HeaderMap) -> Result<response::Parts, Refusal> {
        if headers.get(SENT_FROM).is_some_and(|sender| sender == SERVER) {
            return Err(failed("auth-url leads to a route that requires external authentication"));
        }
        let mut head = self.head(headers).ok_or_else(|| failed("the request URL is too long or invalid"))?;
        let upstream = match &self.rule.auth_upstream {
            Some(upstream) => Arc::clone(upstream),
            None => self
                .route(&mut head)
                .ok_or_else(|| failed("no open route in this namespace serves auth-url"))?,
        };
        let response = self.exchange(head, &upstream).await.map_err(|refusal| failed(&refusal.message))?;
        match response.status.as_u16() {
            200..=299 | 401 | 403 => Ok(response),
            // The status stays hidden, so that auth-url is of little use for probing other servers.
            _ => Err(failed("the server responded with a status other than 2xx, 401 or 403")),
        }
    }

    /// Describes the client's request with the headers of ingress-nginx, and those that other proxies use.
    fn head(&self, client_headers: &HeaderMap) -> Option<Parts> {
        let Variables { scheme, authority, method, uri, client, .. } = self.variables;
        let request =
            Request::builder().method(&*self.config.method).uri(self.config.path.expand(&self.variables));
        // This version makes the conversion to HTTP/1.1 join `Cookie` headers.
        let (mut head, ()) = request.version(Version::HTTP_2).body(()).ok()?.into_parts();
        head.headers = client_headers.clone();
        for name in [CONNECTION, CONTENT_LENGTH, TE, UPGRADE] {
            head.headers.remove(name);
        }
        if [Method::POST, Method::PUT, Method::PATCH].contains(&head.method) {
            head.headers.insert(CONTENT_LENGTH, 0.into());
        }
        let redirect = self.config.request_redirect.as_ref().map(|url| url.expand(&self.variables));
        let host = match &self.config.server {
            AuthServer::Fixed { host, .. } => host,
            AuthServer::SameHost => authority,
        };
        for (name, value) in [
            ("host", host),
            ("x-original-url", &format!("{scheme}://{authority}{uri}")),
            ("x-original-uri", uri),
            ("x-original-method", method),
            ("x-scheme", scheme),
            ("x-auth-request-redirect", redirect.as_deref().unwrap_or(uri)),
            ("x-forwarded-host", authority),
            ("x-forwarded-method", method),
            ("x-forwarded-uri", uri),
            ("x-forwarded-for", client),
            ("x-real-ip", client),
            (SENT_FROM, SERVER),
        ] {
            remove_all_spellings(&mut head.headers, name);
            head.headers.insert(name, value.parse().ok()?);
        }
        Some(head)
    }

    /// Routes a request for the client's host. A route that requires authentication is never used: it is
    /// typically the protected application itself, whose 200 would admit everyone.
    fn route(&self, head: &mut Parts) -> Option<Arc<Upstream>> {
        let host = self.variables.host;
        let route = self.router.route(self.listener, host, head)?;
        let rule = &route.rule;
        let authenticates = rule.access.as_ref().is_some_and(|access| access.authenticates());
        if authenticates || rule.source.namespace != self.rule.source.namespace {
            return None;
        }
        let backend = &rule.backends[rule.pick_backend().ok()?];
        let origin =
            Origin { has_tls: true, host, port: self.connection.port.number, reachable_port: &|port| port };
        for filter in rule.filters.iter().chain(&backend.filters) {
            if let Verdict::Respond(_) = filter.on_request(head, &route.matcher, &origin).ok()? {
                return None;
            }
        }
        backend.upstream().ok().cloned()
    }

    async fn exchange(&self, head: Parts, upstream: &Upstream) -> Result<response::Parts, Refusal> {
        let Connection { gateway, pool, .. } = self.connection;
        let load = upstream.track_request(&gateway.reporter, head.uri.path(), user_agent(&head.headers));
        let forwarder = Forwarder::with_defaults(self.connection, upstream, load.is_some());
        let request = upstream_request(head, RequestBody::Empty, upstream)?;
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        let UpstreamResponse { response, mut lease } = forwarder.send(request, Some(deadline)).await?;
        let (head, body) = response.into_parts();
        if let Ok(Ok(_)) = timeout(BODY_TIMEOUT, Limited::new(body, BODY_BYTES_MAX).collect()).await {
            lease.release(pool);
        }
        Ok(head)
    }
}

fn failed(cause: &str) -> Refusal {
    Refusal::new(StatusCode::INTERNAL_SERVER_ERROR, format!("failed to authenticate the request: {cause}"))
}
