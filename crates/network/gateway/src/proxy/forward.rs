//! Forwards a request to an endpoint. It is retried only when that is safe: nothing was sent, or it is
//! idempotent, has no body, and the connection failed before any response (RFC 9110, 9.2.2). A request that was
//! sent is replayed at most once, because it may be what crashed the endpoint. Responses of any status and timeouts
//! are never retried.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use coracle_network_client::load_reports::{BusyEndpoint, InFlight};
use coracle_routing::gateway::table::Timeouts;
use coracle_telemetry::Span;
use http::header::{CONTENT_LENGTH, HOST};
use http::request::Parts;
use http::{Request, Response, StatusCode};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout, timeout_at};
use tracing::debug;

use super::connection::Connection;
use super::headers::{self, user_agent};
use crate::body::{RequestBody, Upload, UploadState};
use crate::io::BoxIo;
use crate::network::ConnectError;
use crate::refusal::Refusal;
use crate::telemetry::ColdStart;
use crate::upstream::{AffinityKey, Endpoint, Endpoints, Failures, InUse, Pool, PoolKey, Sender, Upstream};

/// The default idle timeout of an exchange. Event and gRPC streams are often idle for minutes.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(300);
/// The default timeout for connecting to an endpoint.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum connection attempts per request, spread across nodes where possible.
const CONNECTS_MAX: usize = 6;
/// How long a request that every endpoint has refused waits for others. A pod can stop before its replacement is known.
const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum send attempts per request, including those on connections that closed before anything was sent.
const SENDS_MAX: usize = 4;
/// Limits in-flight mirrored requests per process; further ones are not mirrored.
static MIRRORS: Semaphore = Semaphore::const_new(1024);
const MIRROR_TIMEOUT: Duration = Duration::from_secs(60);

/// Forwards one request.
pub(super) struct Forwarder<'a> {
    pub(super) connection: &'a Connection,
    pub(super) upstream: &'a Upstream,
    pub(super) timeouts: Timeouts,
    /// The endpoint id in the client's session cookie.
    pub(super) session: Option<u64>,
    pub(super) upload: Option<Arc<Upload>>,
    /// Whether the request counts as load on a scale-to-zero Service, so that a pod is started for it.
    pub(super) activates: bool,
    /// The request's span, which is the parent of a cold start's.
    pub(super) span: Option<&'a Span>,
}

/// An endpoint's response, whose body is still to be read.
pub(super) struct UpstreamResponse {
    pub(super) response: Response<Incoming>,
    pub(super) lease: Lease,
}

/// Holds an endpoint's connection until the response has ended.
pub(super) struct Lease {
    pub(super) endpoint: Arc<Endpoint>,
    /// The deadline for the complete response.
    pub(super) deadline: Option<Instant>,
    sender: Option<Sender>,
    /// The key under which the connection returns to the pool; `None` drops it.
    pool_key: Option<PoolKey>,
    _in_use: (InUse, Option<BusyEndpoint>),
}

impl<'a> Forwarder<'a> {
    /// Uses the default timeouts and no session affinity.
    pub(super) fn with_defaults(connection: &'a Connection, upstream: &'a Upstream, activates: bool) -> Self {
        Self {
            connection,
            upstream,
            timeouts: Timeouts::default(),
            session: None,
            upload: None,
            activates,
            span: None,
        }
    }

    /// Sends the request, retrying where safe, and waits for the response head until `deadline`.
    pub(super) async fn send(
        &self,
        request: Request<RequestBody>,
        deadline: Option<Instant>,
    ) -> Result<UpstreamResponse, Refusal> {
        let mut next = Some(request);
        let mut attempts = Attempts::default();
        for _ in 0..SENDS_MAX {
            if next.is_none() {
                break;
            }
            let (mut sender, mut lease) = match deadline {
                // Boxed, so that the second timer does not enlarge the future of requests without a deadline.
                Some(deadline) => Box::pin(timeout_at(deadline, self.lease(&mut attempts)))
                    .await
                    .map_err(|_| timed_out())??,
                None => self.lease(&mut attempts).await?,
            };

            let Some(request) = next.take() else { break };
            let attempt_deadline = self.timeouts.backend_request.map(|time| Instant::now() + time);
            lease.deadline = deadline.into_iter().chain(attempt_deadline).min();
            let (head, body) = request.into_parts();
            let is_retryable =
                !attempts.is_replay && head.method.is_idempotent() && matches!(body, RequestBody::Empty);
            let retry_head = is_retryable.then(|| head.clone());

            let pending = pin!(sender.send(Request::from_parts(head, body)));
            match self.await_response(pending, lease.deadline).await? {
                Ok(response) => {
                    lease.sender = Some(sender);
                    return Ok(UpstreamResponse { response, lease });
                }
                Err(mut failure) => {
                    debug!(endpoint = lease.endpoint.host, error = ?failure.error(), "upstream request failed");
                    attempts.failures.broken.push(lease.endpoint);
                    if let Some(unsent) = failure.take_message() {
                        next = Some(unsent);
                    } else if let Some(head) = retry_head {
                        attempts.is_replay = true;
                        next = Some(Request::from_parts(head, RequestBody::Empty));
                    }
                }
            }
        }

        Err(match self.upload.as_ref().map(|upload| upload.state()) {
            Some(UploadState::TooLarge) => {
                Refusal::new(StatusCode::PAYLOAD_TOO_LARGE, "request body too large")
            }
            Some(UploadState::Broken) => Refusal::bad_request("failed to read request body"),
            _ => Refusal::new(StatusCode::BAD_GATEWAY, "no valid HTTP response from the endpoint"),
        })
    }

    /// Waits for the response until `deadline` or the idle timeout, which upload progress extends.
    async fn await_response<T>(
        &self,
        mut pending: Pin<&mut impl Future<Output = T>>,
        deadline: Option<Instant>,
    ) -> Result<T, Refusal> {
        let uploaded = || self.upload.as_ref().map(|upload| upload.bytes());
        loop {
            let before = uploaded();
            let idle_deadline = Instant::now() + self.timeouts.idle.unwrap_or(IDLE_TIMEOUT);
            let end = deadline.map_or(idle_deadline, |deadline| deadline.min(idle_deadline));
            match timeout_at(end, &mut pending).await {
                Ok(pending) => return Ok(pending),
                Err(_) if end == idle_deadline && uploaded() != before => {}
                Err(_)
                    if self
                        .upload
                        .as_ref()
                        .is_some_and(|upload| upload.state() == UploadState::AwaitingClient) =>
                {
                    return Err(Refusal::new(StatusCode::REQUEST_TIMEOUT, "timed out reading request body"));
                }
                Err(_) => return Err(timed_out()),
            }
        }
    }

    /// Takes a connection from the pool, or opens a new one.
    async fn lease(&self, attempts: &mut Attempts) -> Result<(Sender, Lease), Refusal> {
        let Connection { gateway, pool, .. } = self.connection;
        self.upstream.load_endpoints(&gateway.network).await;
        loop {
            let (endpoint, endpoints) = self.next_endpoint(attempts).await?;
            let address = self.activates.then(|| endpoint.host.parse().ok()).flatten();
            let _in_use = (
                endpoint.begin_request(endpoints.concurrency().map(|_| Arc::clone(&self.upstream.released))),
                address.map(|address| gateway.reporter.track_endpoint(address)),
            );
            let key = self.upstream.pool_key(&endpoint, &gateway.certificates);
            let may_share = self.connection.may_share(&endpoint, &endpoints);
            // Otherwise, each client without a verdict would add a connection to the pool.
            let mut pool_key = (may_share || !pool.has_ready(key)).then_some(key);

            // An endpoint may close several idle connections at once, so the only replay gets a new connection.
            let pooled = if may_share && !attempts.is_replay { pool.take(key) } else { None };
            let sender = match pooled {
                Some(sender) => sender,
                None => {
                    // Boxed, since a handshake is large and most requests have none.
                    let sender = Box::pin(self.handshake(&endpoint, &endpoints)).await;
                    let Some(sender) = sender.inspect_err(|_| attempts.finish_cold_start("error"))? else {
                        attempts.failures.refused.push(endpoint);
                        continue;
                    };
                    if let Some((key, shared)) = pool_key.zip(sender.clone_if_multiplexed()) {
                        pool.put(key, shared);
                    }
                    sender
                }
            };
            attempts.finish_cold_start("success");
            // An HTTP/2 connection is shared and never left the pool.
            pool_key.take_if(|_| matches!(sender, Sender::Http2(..)));
            return Ok((sender, Lease { endpoint, deadline: None, sender: None, pool_key, _in_use }));
        }
    }

    /// The endpoint to try next.
    async fn next_endpoint(
        &self,
        attempts: &mut Attempts,
    ) -> Result<(Arc<Endpoint>, Arc<Endpoints>), Refusal> {
        let endpoints = self.upstream.endpoints();
        let affinity = AffinityKey { client: self.connection.client, session: self.session };
        if self.activates {
            return Box::pin(self.await_endpoint(affinity, attempts)).await;
        }
        let refused = attempts.failures.refused.len();
        match self.upstream.pick(&endpoints, affinity, &attempts.failures) {
            Some(endpoint) if refused < CONNECTS_MAX => Ok((endpoint, endpoints)),
            None if refused == 0 => {
                Err(Refusal::new(StatusCode::SERVICE_UNAVAILABLE, "the Service has no ready endpoints"))
            }
            None => Box::pin(self.await_replacement(affinity, attempts)).await.ok_or_else(unreachable),
            Some(_) => Err(unreachable()),
        }
    }

    /// Waits briefly for an endpoint that has not refused the request.
    async fn await_replacement(
        &self,
        affinity: AffinityKey,
        attempts: &mut Attempts,
    ) -> Option<(Arc<Endpoint>, Arc<Endpoints>)> {
        let deadline = *attempts.first_wait.get_or_insert_with(Instant::now) + REPLACEMENT_TIMEOUT;
        loop {
            let changed = self.upstream.changed();
            let endpoints = self.upstream.endpoints();
            if let Some(endpoint) = self.upstream.pick(&endpoints, affinity, &attempts.failures) {
                return Some((endpoint, endpoints));
            }
            timeout_at(deadline, changed).await.ok()?;
        }
    }

    /// Waits until a scale-to-zero Service has a free endpoint that has not just failed. A terminating pod
    /// refuses connections before the gateway learns of it, and a new one may not be listening yet.
    async fn await_endpoint(
        &self,
        affinity: AffinityKey,
        attempts: &mut Attempts,
    ) -> Result<(Arc<Endpoint>, Arc<Endpoints>), Refusal> {
        let unavailable = |message: String| Refusal::new(StatusCode::SERVICE_UNAVAILABLE, message);
        let mut permit = None;
        // Endpoints that refused are ejected for a while, and then retried.
        attempts.failures.refused.clear();
        loop {
            let changed = self.upstream.changed();
            let endpoints = self.upstream.endpoints();
            let endpoint = self.upstream.pick(&endpoints, affinity, &attempts.failures);
            let ejected = endpoint.as_ref().and_then(|endpoint| endpoint.ejected_for());
            let wait_max =
                endpoints.activation.as_ref().map_or(Duration::ZERO, |activation| activation.timeout);
            let remaining =
                wait_max.saturating_sub(attempts.first_wait.get_or_insert_with(Instant::now).elapsed());
            // After the timeout, a request joins the queue of a busy pod.
            let limit =
                endpoints.concurrency().filter(|_| affinity.session.is_none() && !remaining.is_zero());
            let endpoint = endpoint.filter(|endpoint| limit.is_none_or(|limit| endpoint.in_flight() < limit));
            if let (Some(endpoint), None) = (endpoint, ejected) {
                return Ok((endpoint, endpoints));
            }
            if endpoints.usable.is_empty() && attempts.cold_start.is_none() {
                let metrics = &self.connection.gateway.telemetry.metrics;
                attempts.cold_start = Some(metrics.begin_cold_start(&self.upstream.port));
                attempts.cold_start_span = self.cold_start_span();
            }
            if remaining.is_zero() {
                attempts.finish_cold_start("timeout");
                // The cause is only logged: it may name files and hosts that clients should not see.
                let unreported = self
                    .connection
                    .gateway
                    .reporter
                    .is_failing()
                    .then_some("this node cannot write to the API server");
                let known = endpoints.activation.as_ref().and_then(|activation| activation.reason.as_deref());
                let reason = unreported.or(known).unwrap_or("no pod failure was reported");
                return Err(unavailable(format!("no pod became ready in time: {reason}")));
            }
            if permit.is_none() {
                permit = Some(
                    self.upstream
                        .waiting
                        .try_acquire()
                        .inspect_err(|_| attempts.finish_cold_start("error"))
                        .map_err(|_| unavailable("too many requests are waiting for a pod".to_owned()))?,
                );
                self.connection.activity.extend_idle_timeout(wait_max);
            }
            // Check again after a change, the end of a request, or the timeout.
            let changed = pin!(changed);
            let released = pin!(self.upstream.released.notified());
            let changed = futures::future::select(changed, released);
            let _ = timeout(ejected.map_or(remaining, |ejected| ejected.min(remaining)), changed).await;
        }
    }

    fn cold_start_span(&self) -> Option<Span> {
        let tracer = self.connection.gateway.telemetry.tracer.as_ref()?;
        let mut span = tracer.start_step("cold start", self.span?.context());
        span.set_text("k8s.namespace.name", &self.upstream.port.namespace);
        span.set_text("k8s.service.name", &self.upstream.port.name);
        Some(span)
    }

    async fn handshake(&self, endpoint: &Endpoint, endpoints: &Endpoints) -> Result<Option<Sender>, Refusal> {
        // HTTP/2 writes its preface here, which waits until the pod has accepted the connection.
        let handshake = |io| Sender::handshake(io, self.upstream.port.is_http2);
        self.connect(endpoint, endpoints, true, handshake).await
    }

    /// Connects to `endpoint` and runs `handshake`, within one timeout. `None` means that either failed, and that
    /// another endpoint should be tried.
    async fn connect<T, F: Future<Output = std::io::Result<T>>>(
        &self,
        endpoint: &Endpoint,
        endpoints: &Endpoints,
        is_http: bool,
        handshake: impl FnOnce(BoxIo) -> F,
    ) -> Result<Option<T>, Refusal> {
        let Connection { gateway, client, .. } = self.connection;
        let started_at = Instant::now();
        let connect = async {
            let io =
                self.upstream.connect(endpoint, *client, is_http, &gateway.network, &gateway.certificates);
            Ok(handshake(io.await?).await?)
        };
        let error = match timeout(self.timeouts.connect.unwrap_or(CONNECT_TIMEOUT), connect).await {
            Ok(Ok(connected)) => {
                endpoint.record_success();
                if endpoints.is_isolated {
                    gateway.verdicts.record_accepted(endpoint.id, *client, started_at.into_std());
                }
                return Ok(Some(connected));
            }
            // A policy denial says nothing about this endpoint's health, and applies to the others too.
            Ok(Err(ConnectError::DeniedByPolicy)) => return Err(unreachable()),
            Ok(Err(ConnectError::Failed(error))) => error,
            Err(elapsed) => elapsed.into(),
        };
        debug!(endpoint = endpoint.host, port = endpoint.port, %error, "failed to connect to endpoint");
        endpoint.record_failure(started_at.elapsed());
        Ok(None)
    }
}

/// The retry state of one request.
#[derive(Default)]
struct Attempts {
    failures: Failures,
    /// Whether an endpoint may already have received the request.
    is_replay: bool,
    /// When it began to wait for a pod.
    first_wait: Option<Instant>,
    /// Set from when the Service is found to have no pod until a connection is open.
    cold_start: Option<Box<ColdStart>>,
    cold_start_span: Option<Span>,
}

impl Attempts {
    fn finish_cold_start(&mut self, result: &'static str) {
        if let Some(cold_start) = self.cold_start.take() {
            cold_start.finish(result);
        }
        if let Some(mut span) = self.cold_start_span.take().filter(|_| result != "success") {
            span.set_error(result, "");
        }
    }
}

impl Lease {
    /// Returns the connection to the pool.
    pub(super) fn release(&mut self, pool: &Arc<Pool>) {
        if let (Some(key), Some(sender)) = (self.pool_key, self.sender.take()) {
            pool.put(key, sender);
        }
    }
}

/// Opens a raw stream to an endpoint. It counts as load until the returned guard is dropped.
pub(crate) async fn connect_stream(
    connection: &Connection,
    upstream: &Upstream,
) -> Result<(BoxIo, Option<InFlight>), Refusal> {
    let load = upstream.track_request(&connection.gateway.reporter, "", "");
    upstream.load_endpoints(&connection.gateway.network).await;
    let forwarder = Forwarder::with_defaults(connection, upstream, load.is_some());
    let mut attempts = Attempts::default();
    loop {
        let (endpoint, endpoints) = forwarder.next_endpoint(&mut attempts).await?;
        let io = forwarder.connect(&endpoint, &endpoints, false, futures::future::ok).await;
        if let Some(io) = io.inspect_err(|_| attempts.finish_cold_start("error"))? {
            attempts.finish_cold_start("success");
            return Ok((io, load));
        }
        attempts.failures.refused.push(endpoint);
    }
}

/// Sends a copy of a request and discards the response.
pub(super) fn mirror(connection: &Arc<Connection>, upstream: Arc<Upstream>, request: Request<RequestBody>) {
    let Ok(permit) = MIRRORS.try_acquire() else { return };
    let connection = Arc::clone(connection);
    tokio::spawn(timeout(MIRROR_TIMEOUT, async move {
        let _permit = permit;
        let load = upstream.track_request(
            &connection.gateway.reporter,
            request.uri().path(),
            user_agent(request.headers()),
        );
        let forwarder = Forwarder::with_defaults(&connection, &upstream, load.is_some());
        if let Ok(UpstreamResponse { mut response, mut lease }) = forwarder.send(request, None).await {
            while let Some(Ok(_)) = response.body_mut().frame().await {}
            lease.release(&connection.pool);
        }
    }));
}

/// Converts a request to the upstream's HTTP version.
pub(super) fn upstream_request(
    mut head: Parts,
    body: RequestBody,
    upstream: &Upstream,
) -> Result<Request<RequestBody>, Refusal> {
    if upstream.port.is_http2 {
        let host = head.headers.remove(HOST);
        let host = host.as_ref().map_or(upstream.port.name.as_bytes(), |host| host.as_bytes());
        let scheme = if upstream.port.tls.is_some() { "https" } else { "http" };
        let path = head.uri.path_and_query().map_or("/", |path| path.as_str());
        let uri = http::Uri::builder().scheme(scheme).authority(host).path_and_query(path).build();
        head.uri = uri.map_err(|_| Refusal::bad_request("invalid host"))?;
        head.version = http::Version::HTTP_2;
    } else {
        let needs_chunks = !body.is_end_stream() && !head.headers.contains_key(CONTENT_LENGTH);
        headers::to_http1(&mut head, needs_chunks, &upstream.port.name);
    }
    Ok(Request::from_parts(head, body))
}

fn unreachable() -> Refusal {
    Refusal::new(StatusCode::BAD_GATEWAY, "failed to connect to any endpoint")
}

fn timed_out() -> Refusal {
    Refusal::new(StatusCode::GATEWAY_TIMEOUT, "timed out waiting for the endpoint to respond")
}
