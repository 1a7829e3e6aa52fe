//! The handler chain, and the `tower::Service` that exposes it.
//!
//! [`HandlerChain::run_filters`] lists the filters in their order. Around them are the audit ID, panic
//! recovery (500), metrics and the common response headers. Long-running requests (watches, logs) have no
//! timeout, take no seat and do not count as in flight; they end when the server stops.

mod call;
mod clients;
mod dispatch;
mod frontend;
mod head;
mod metrics;
mod mount;
mod nodes;
mod object_metrics;
mod paths;
mod proxy;
mod responses;
mod scrape;
mod scrape_targets;
mod streams;
mod unread;
mod websocket;

use std::any::Any;
use std::convert::Infallible;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use axum::body::Body;
use bytes::Bytes;
use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use coracle_metrics::GaugeGuard;
use coracle_store::Kv;
use coracle_util::fair::{Quota, Share};
use futures::FutureExt;
use futures::future::BoxFuture;
use http::header::{CACHE_CONTROL, HOST, HeaderName, HeaderValue, ORIGIN, UPGRADE};
use http::request::Parts;
use http::{Method, Request, Response, StatusCode, Uri};
use http_body::Frame;
use jiff::Timestamp;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tower::Service;

use crate::aggregator::Aggregation;
use crate::audit::{self, Audit, AuditContext, PendingCompletion, Stage};
use crate::authentication::{Authenticator, ServiceAccountTokens, SettingsError};
use crate::authorization::{Authorizer, attributes};
use crate::endpoints::discovery::Discovery;
use crate::endpoints::openapi::OpenApi;
use crate::endpoints::virtual_resources::VirtualResources;
use crate::endpoints::{negotiate, respond};
use crate::metrics::Observed;
use crate::registry::Registry;
use crate::request::{Peer, RequestInfo, Verb};
use crate::resources::ResourceRow;
use crate::server::config::{Config, Frontend, Mount};
use crate::server::flow_control::{Classification, FlowControl, Seat};
use crate::server::health::Readiness;
use crate::server::token_use::LoopbackRecorder;

/// The header that identifies a request in logs and in its response.
const AUDIT_ID: HeaderName = HeaderName::from_static("audit-id");
/// Longest id that a client may choose, in bytes; a longer one is replaced.
const AUDIT_ID_BYTES_MAX: usize = 64;
/// The audit annotations for the authorization decision and its reason.
const DECISION: &str = "authorization.k8s.io/decision";
const REASON: &str = "authorization.k8s.io/reason";
/// A request may queue for a seat for the request timeout divided by this, as in kube-apiserver.
const QUEUE_WAIT_DIVISOR: u32 = 4;

/// The API as a `tower::Service`; clones share everything.
///
/// A request with a [`UserInfo`] extension is authenticated as that user; see [`crate::Handle::router`].
#[derive(Clone)]
pub struct Router(Arc<HandlerChain>, Routes);

/// The paths that a router serves.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Routes {
    All,
    /// Only those of mounted components.
    MountsOnly,
}

/// The state shared by all requests.
pub(crate) struct HandlerChain {
    started: Timestamp,
    config: Arc<Config>,
    registry: Registry,
    kv: Arc<dyn Kv>,
    readiness: Readiness,
    stopping: CancellationToken,
    authenticator: Arc<Authenticator>,
    authorizer: Authorizer,
    flow: FlowControl,
    /// The memory for request bodies.
    bodies: Quota,
    /// The memory for responses that clients have yet to read.
    responses: Quota,
    long_running: Quota,
    node_streams: Quota,
    mount_requests: Quota,
    node_mount_requests: Quota,
    /// Held while the object metrics are computed.
    object_scrapes: Arc<tokio::sync::Mutex<()>>,
    metrics: metrics::FilterSeries,
    discovery: Discovery,
    openapi: OpenApi,
    aggregation: Aggregation,
    virtual_resources: VirtualResources,
    audit: Option<Audit>,
}

impl Router {
    /// # Errors
    /// If the authentication settings are invalid.
    pub(crate) fn new(
        config: Arc<Config>,
        registry: Registry,
        kv: Arc<dyn Kv>,
        readiness: Readiness,
        audit: Option<Audit>,
    ) -> Result<Self, SettingsError> {
        let authorizer = registry.authorizer().clone();
        let signer = config.token_signer.clone();
        let verifier = config.token_verifier.clone();
        let lister = registry.lister().clone();
        let outbound = registry.outbound().clone();
        let recorder = Box::new(LoopbackRecorder(registry.clone()));
        let tokens = ServiceAccountTokens::new(signer, verifier, lister.clone(), recorder);
        let authenticator = Arc::new(Authenticator::new(&config.authentication, tokens, lister, outbound)?);
        let virtual_resources = VirtualResources::new(registry.clone(), authenticator.clone());
        let chain = HandlerChain {
            started: Timestamp::now(),
            metrics: metrics::FilterSeries::new(),
            flow: FlowControl::new(
                config.limits.requests_in_flight,
                config.limits.request_timeout / QUEUE_WAIT_DIVISOR,
            ),
            bodies: Quota::new(clients::BUFFERED_BYTES_MAX),
            responses: Quota::new(responses::UNREAD_BYTES_MAX),
            long_running: Quota::new(clients::WATCHES_MAX),
            node_streams: Quota::per_owner(clients::NODE_WATCHES_MAX),
            node_mount_requests: Quota::per_owner(clients::NODE_MOUNT_REQUESTS_MAX),
            mount_requests: Quota::new(clients::MOUNT_REQUESTS_MAX),
            object_scrapes: Arc::default(),
            stopping: readiness.shutdown_token(),
            config,
            registry,
            kv,
            readiness,
            authenticator,
            authorizer,
            discovery: Discovery::default(),
            openapi: OpenApi::default(),
            aggregation: Aggregation::default(),
            virtual_resources,
            audit,
        };
        Ok(Self(Arc::new(chain), Routes::All))
    }

    /// Whether the certificate of a connection is bound to a Node that is known to be deleted.
    pub(crate) async fn is_revoked(&self, peer: &crate::request::Peer) -> bool {
        let Some(node) = crate::authentication::BoundNode::of_peer(peer) else { return false };
        Box::pin(node.check(self.0.registry.lister())).await.is_err_and(|status| status.code == 401)
    }

    /// A router over the same server that serves only the mounts.
    pub(crate) fn mount_only(&self) -> Self {
        Self(self.0.clone(), Routes::MountsOnly)
    }

    /// Whether this router serves the web console.
    pub(crate) fn serves_browsers(&self) -> bool {
        self.1 == Routes::All && self.0.config.frontend.is_some()
    }

    pub(crate) fn aggregation(&self) -> &Aggregation {
        &self.0.aggregation
    }

    pub(crate) fn flow_control(&self) -> &FlowControl {
        &self.0.flow
    }
}

type ResponseFuture = BoxFuture<'static, Result<Response<Body>, Infallible>>;

impl Router {
    /// The router as a function, for crates that do not know its type.
    #[must_use]
    pub fn into_fn(self) -> Arc<dyn Fn(Request<Body>) -> ResponseFuture + Send + Sync> {
        Arc::new(move |request| self.clone().call(request))
    }
}

impl Service<Request<Body>> for Router {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let chain = self.0.clone();
        if self.1 == Routes::MountsOnly
            && !chain.mount(request.uri().path()).is_some_and(Mount::uses_dedicated_port)
        {
            return Box::pin(std::future::ready(Ok(respond::page_not_found())));
        }
        Box::pin(
            crate::clock::scope(chain.config.clock.clone(), Observed::scope(chain.handle(request))).map(Ok),
        )
    }
}

/// Whether a request is a watch or stream, and so has no timeout.
fn is_long_running(info: &RequestInfo) -> bool {
    info.is_resource
        && (info.verb == Verb::Watch
            || matches!(
                info.subresource.as_deref(),
                Some("log" | "exec" | "attach" | "portforward" | "proxy")
            ))
}

impl HandlerChain {
    async fn handle(self: Arc<Self>, request: Request<Body>) -> Response<Body> {
        let started = Instant::now();
        let (mut parts, body) = request.into_parts();
        let info = RequestInfo::parse(&parts.method, parts.uri.path(), parts.uri.query());
        if parts.headers.contains_key(UPGRADE) {
            websocket::restore_headers(&mut parts, &info);
        }

        let audit_id = audit_id(&parts);
        if let Some(audit) = &self.audit {
            parts.extensions.insert(audit.new_context(audit_id.to_str().unwrap_or_default()));
        }
        let recipient = responses::Recipient::attach(&mut parts);
        let (body, unread) = unread::Unread::track(&parts, body);

        // The classification is an output parameter, so that error responses also get its headers.
        let mut classification = None;
        let filtered =
            AssertUnwindSafe(self.run_filters(&parts, &info, body, &mut classification)).catch_unwind();
        let outcome = match AuditContext::from_parts(&parts) {
            Some(context) => context.clone().scope(filtered).await,
            None => filtered.await,
        };

        let mut stage = if is_long_running(&info) { Stage::ResponseStarted } else { Stage::ResponseComplete };
        let mut response = match outcome {
            Ok(Ok(response)) => response,
            Ok(Err(status)) => respond::status(&status, negotiate::error_format(&parts.headers)),
            Err(panic) => {
                tracing::error!(path = %info.path, panic = panic_text(&*panic), "request handler panicked");
                let status = Status::internal("request handler panicked");
                stage = Stage::Panic;
                respond::status(&status, negotiate::error_format(&parts.headers))
            }
        };

        let index = self.registry.resources();
        let row = index.find(&info.group, &info.version, &info.plural).map(Arc::as_ref);
        warn_deprecated(row, &mut response);
        let headers = response.headers_mut();
        if let Some(classification) = classification {
            classification.add_headers(headers);
        }
        headers.entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("no-cache, private"));

        let elapsed = started.elapsed();
        tracing::debug!(
            method = %info.method, path = %info.path, code = response.status().as_u16(),
            from = parts.extensions.get::<Peer>().map(|peer| tracing::field::display(peer.address)),
            micros = elapsed.as_micros(), audit_id = audit_id.to_str().unwrap_or_default(), "request"
        );
        response.headers_mut().insert(AUDIT_ID, audit_id);
        if let Some(context) = AuditContext::from_parts(&parts) {
            context.log_stage(stage, response.status()).await;
        }

        let response = self.record_request(&parts, &info, row, elapsed, response);
        let is_rejected = response.status().as_u16() >= 400;
        if is_rejected && let Some(unread) = unread {
            let is_upload = self.mount(&info.path).is_some();
            let timeout = if is_upload { unread::UPLOAD_TIMEOUT } else { unread::OBJECT_TIMEOUT };
            unread.discard(timeout).await;
        }
        if info.method == Method::HEAD {
            return head::without_body(response);
        }
        self.track_response(recipient, response)
    }

    /// Runs the filters, then the handler; compare `DefaultBuildHandlerChain` in `k8s.io/apiserver`.
    ///
    /// Each filter decides whether it applies. The frontend and mounts do their own access control.
    async fn run_filters(
        self: &Arc<Self>,
        parts: &Parts,
        info: &RequestInfo,
        body: Body,
        classification: &mut Option<Classification>,
    ) -> Result<Response<Body>, Status> {
        if let Some(frontend) = self.frontend(parts) {
            return Ok(frontend::serve(self, frontend, parts, body).await);
        }
        check_origin_unless_proxied(parts)?;
        info.check_query()?;
        if let Some(mount) = self.mount(&info.path) {
            return mount::serve(self, mount, parts, info, body).await;
        }

        let timeout = self.request_timeout(info)?;
        let user = self.identify(parts).await?;
        audit_received(parts, info, &user).await;
        self.inject_fault(&user, info).await?;

        // The seat and the guards below are released when this function returns. They do not cover the time
        // that the client takes to read the response.
        let mut seat = self.acquire_seat(parts, &user, info, classification).await?;
        let _in_flight = self.track_in_flight(info);

        if let Some(scrape) = scrape::Scrape::parse(parts, info)
            && Box::pin(self.authorize_scrape(&scrape, info, &user)).await?
        {
            return Box::pin(self.serve_scrape(parts, info, user)).await;
        }
        if parts.extensions.get::<mount::Authorized>().is_none() {
            self.authorize_request(&user, info).await?;
        }

        let Some(timeout) = timeout else { return self.serve_long_running(parts, info, user, body).await };

        // The timeout covers receiving the body and running the handler, but not the filters above.
        let terminated = |status: &Status| self.count_termination(parts, info, status);
        let _buffered = self.reserve_body(parts, &user, &body).inspect_err(terminated)?;
        let handler = async {
            let body = self.receive_body(parts, info, &user, body, &mut seat).await?;
            self.dispatch_with_node_restrictions(parts, info, user, body).await
        };
        tokio::time::timeout(timeout, handler).await.map_err(|_| timed_out()).inspect_err(terminated)?
    }

    /// The frontend, if it handles this request.
    fn frontend(&self, parts: &Parts) -> Option<&dyn Frontend> {
        let frontend = self.config.frontend.as_deref()?;
        if !is_proxied_page(parts) && frontend.serves(parts) { Some(frontend) } else { None }
    }

    /// The mount that handles `path`, if any.
    fn mount(&self, path: &str) -> Option<&dyn Mount> {
        self.config.mounts.iter().map(|mount| &**mount).find(|mount| mount.serves(path))
    }

    /// The `timeout` parameter, capped at the server's limit; `None` for a long-running request.
    ///
    /// # Errors
    /// 400 if it is not a valid duration.
    fn request_timeout(&self, info: &RequestInfo) -> Result<Option<Duration>, Status> {
        if is_long_running(info) {
            return Ok(None);
        }
        let max = self.config.limits.request_timeout;
        let requested = match info.query.non_empty("timeout") {
            None => Duration::ZERO,
            Some(text) => coracle_api::time::parse_duration(text).map_err(|error| {
                Status::bad_request(format!("invalid timeout specified in the request URL - {error}"))
            })?,
        };
        Ok(Some(if requested.is_zero() { max } else { requested.min(max) }))
    }

    /// Delays or fails a request that a fault matches. Precedes flow control, so a delay holds no seat.
    async fn inject_fault(&self, user: &UserInfo, info: &RequestInfo) -> Result<(), Status> {
        // An unauthorized request does not consume a fault. `authorize_request` rejects and records it.
        if let Some(faults) = self.config.faults.as_ref().filter(|faults| faults.has_request_faults())
            && self.authorizer.authorize(user, info).await.is_ok()
        {
            faults.inject(info, &user.name).await?;
        }
        Ok(())
    }

    /// Waits for a seat of flow control (KEP-1040), unless the request is long-running.
    async fn acquire_seat(
        &self,
        parts: &Parts,
        user: &UserInfo,
        info: &RequestInfo,
        classification: &mut Option<Classification>,
    ) -> Result<Option<Seat>, Status> {
        if is_long_running(info) {
            return Ok(None);
        }
        let seat = self.flow.acquire_seat(&attributes(user, info), classification).await;
        seat.inspect_err(|status| self.count_termination(parts, info, status))
    }

    /// Counts a request as in flight until the guard is dropped, unless it is long-running.
    fn track_in_flight(&self, info: &RequestInfo) -> Option<GaugeGuard> {
        (!is_long_running(info)).then(|| self.metrics.track_in_flight(info.verb))
    }

    /// Checks a permission that a request needs in addition to its own.
    ///
    /// # Errors
    /// 403, worded as kube-apiserver does.
    pub(super) async fn authorize(&self, user: &UserInfo, info: &RequestInfo) -> Result<(), Status> {
        self.authorizer.authorize(user, info).await
    }

    /// Authorizes the request itself, and records the decision in the metrics and the audit annotations.
    async fn authorize_request(&self, user: &UserInfo, info: &RequestInfo) -> Result<(), Status> {
        let started_at = Instant::now();
        let outcome = self.authorize(user, info).await;
        self.metrics.observe_authorization(outcome.is_ok(), started_at.elapsed());
        audit::annotate(DECISION, || if outcome.is_ok() { "allow" } else { "forbid" }.to_owned());
        audit::annotate(REASON, || self.authorizer.explain_request(user, info));
        outcome
    }

    /// Runs the handler of a watch or stream, which is counted and audited until its body is dropped.
    async fn serve_long_running(
        &self,
        parts: &Parts,
        info: &RequestInfo,
        user: UserInfo,
        body: Body,
    ) -> Result<Response<Body>, Status> {
        let share = self.reserve_long_running(parts, info, &user);
        let share = share.inspect_err(|status| self.count_termination(parts, info, status))?;
        let running = self.track_long_running(parts, info);
        let response = self.dispatch_with_node_restrictions(parts, info, user, body).await?;

        let completion =
            AuditContext::from_parts(parts).map(|context| context.completion_guard(response.status()));
        let response = self.until_stopped(response, (running, completion, share));
        Ok(websocket::upgrade_if_requested(parts, info, response).await)
    }

    /// Ends a streaming body at shutdown, and holds the `running` guards until it is dropped.
    fn until_stopped(&self, response: Response<Body>, running: StreamGuards) -> Response<Body> {
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            return response;
        }
        let stopping = Box::pin(self.stopping.clone().cancelled_owned());
        response.map(|body| Body::new(UntilStopped { body, stopping, _guards: running }))
    }
}

/// Adds a deprecated resource's warning, except to 401 and 403 responses.
fn warn_deprecated(row: Option<&ResourceRow>, response: &mut Response<Body>) {
    if let Some(row) = row.filter(|row| !row.resource.deprecation.is_empty())
        && !matches!(response.status(), StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN)
    {
        respond::add_warning_headers(response, &[&*row.resource.deprecation]);
    }
}

/// What counts a stream in the metrics, the audit log and its user's share.
type StreamGuards = (GaugeGuard, Option<PendingCompletion>, Option<Share>);

/// A streaming body that ends at shutdown and holds its guards.
struct UntilStopped {
    body: Body,
    stopping: Pin<Box<WaitForCancellationFutureOwned>>,
    _guards: StreamGuards,
}

impl http_body::Body for UntilStopped {
    type Data = Bytes;
    type Error = axum::Error;

    /// Polls the body first, since checking for shutdown costs more than a small frame.
    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        match Pin::new(&mut self.body).poll_frame(cx) {
            Poll::Pending => self.stopping.as_mut().poll(cx).map(|()| None),
            frame => frame,
        }
    }
}

/// Whether the frontend has already handled this request and passed it on to a proxied page.
fn is_proxied_page(parts: &Parts) -> bool {
    parts.extensions.get::<proxy::PagePrefix>().is_some()
}

/// A proxied page is admitted by its ticket, whatever its origin.
fn check_origin_unless_proxied(parts: &Parts) -> Result<(), Status> {
    if is_proxied_page(parts) { Ok(()) } else { check_origin(parts) }
}

/// Rejects cross-origin upgrades: browsers attach client certificates to them, and the same-origin policy
/// does not cover WebSockets. Localhost origins, as behind `kubectl proxy`, are trusted.
fn check_origin(parts: &Parts) -> Result<(), Status> {
    if !parts.headers.contains_key(UPGRADE) {
        return Ok(());
    }
    let Some(origin) = parts.headers.get(ORIGIN) else { return Ok(()) };

    let origin: Option<Uri> = origin.to_str().ok().and_then(|origin| origin.parse().ok());
    let site = origin.as_ref().and_then(Uri::authority);
    let own = parts.headers.get(HOST).and_then(|host| host.to_str().ok());

    match site {
        Some(site) if Some(site.as_str()) == own || coracle_util::host::is_localhost(site.host()) => Ok(()),
        _ => Err(Status::failure(403, "Forbidden", "cross-origin streaming requests are not allowed")),
    }
}

/// Logs the `RequestReceived` stage, if auditing is enabled.
async fn audit_received(parts: &Parts, info: &RequestInfo, user: &UserInfo) {
    if let Some(context) = AuditContext::from_parts(parts) {
        context.log_received(parts, info, user).await;
    }
}

fn timed_out() -> Status {
    Status::timeout("request did not complete within the allotted timeout", 0)
}

/// The id of a request: the client's own if it is short and printable, else a new one.
fn audit_id(parts: &Parts) -> HeaderValue {
    let given = parts.headers.get(AUDIT_ID).filter(|id| (1..=AUDIT_ID_BYTES_MAX).contains(&id.len()));
    if let Some(given) = given.filter(|id| id.to_str().is_ok()) {
        return given.clone();
    }
    HeaderValue::from_str(&uuid::Uuid::new_v4().to_string())
        .unwrap_or_else(|_| HeaderValue::from_static("unknown"))
}

fn panic_text(panic: &(dyn Any + Send)) -> &str {
    panic
        .downcast_ref::<&'static str>()
        .copied()
        .or_else(|| panic.downcast_ref::<String>().map(String::as_str))
        .unwrap_or("unknown panic payload")
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::Method;

    #[test]
    fn only_watches_and_streams_have_no_deadline() {
        let table = [
            ("/api/v1/pods?watch=1", true),
            ("/api/v1/namespaces/a/pods/p/log", true),
            ("/api/v1/namespaces/a/pods/p/exec", true),
            ("/api/v1/namespaces/a/pods/p/status", false),
            ("/api/v1/pods", false),
            ("/healthz", false),
        ];
        for (uri, want) in table {
            let (path, query) = uri.split_once('?').map_or((uri, None), |(p, q)| (p, Some(q)));
            assert_eq!(is_long_running(&RequestInfo::parse(&Method::GET, path, query)), want, "{uri}");
        }
    }

    // Threat model: Authorization bypass
    #[test]
    fn streams_require_same_origin() {
        let rejected = |origin: &str, upgrade: bool| {
            let mut request = Request::get("/").header(HOST, "api.example:6443").header(ORIGIN, origin);
            if upgrade {
                request = request.header(UPGRADE, "websocket");
            }
            check_origin(&request.body(()).unwrap().into_parts().0).is_err()
        };
        assert!(rejected("https://evil.example", true) && rejected("null", true));
        assert!(rejected("https://api.example", true), "a different port is a different origin");
        assert!(!rejected("https://evil.example", false));
        assert!(!rejected("https://api.example:6443", true) && !rejected("http://localhost:8001", true));
    }

    #[test]
    fn preserves_short_client_audit_ids() {
        let id = |text: &str| {
            let (parts, ()) = Request::builder().header(AUDIT_ID, text).body(()).unwrap().into_parts();
            audit_id(&parts)
        };
        assert_eq!(id("mine"), "mine");
        assert_ne!(id(&"x".repeat(AUDIT_ID_BYTES_MAX + 1)).len(), AUDIT_ID_BYTES_MAX + 1);
        assert_eq!(id("").len(), 36);
    }
}
