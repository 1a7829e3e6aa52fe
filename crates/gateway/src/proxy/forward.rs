//! A request's way to an endpoint. It is tried again only where that is safe: when nothing of it was sent, or when it
//! is idempotent, has no body, and its connection broke before any answer (RFC 9110, 9.2.2). An answer is final,
//! whatever its status, and so is a timeout.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use coracle_client::load::InFlight;
use coracle_plan::gateway::table::Timeouts;
use http::{Request, Response, StatusCode};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout, timeout_at};
use tracing::debug;

use super::connection::Connection;
use super::headers::user_agent;
use crate::body::{RequestBody, Upload, UploadState};
use crate::io::BoxIo;
use crate::refusal::Refusal;
use crate::upstream::{AffinityKey, Endpoint, Endpoints, Failures, Pool, PoolKey, Sender, Upstream};

/// How long an exchange may be silent, unless its rule says. Streams of events and of gRPC are often so for minutes.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(300);
/// How long a connection to an endpoint may take, unless the rule says.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// A refusal that takes longer is a NetworkPolicy's: the network waits three seconds for one that allows.
const POLICY_REFUSAL_MIN: Duration = Duration::from_secs(2);
/// Endpoints that one request tries to connect to; each is of another node, as far as there are any.
const CONNECTS_MAX: usize = 6;
/// How often a request is sent. An endpoint that closes its idle connections may break several at once.
const SENDS_MAX: usize = 4;
/// Mirrored requests under way in a process; further ones are not mirrored.
static MIRRORS: Semaphore = Semaphore::const_new(1024);
const MIRROR_TIMEOUT: Duration = Duration::from_secs(60);

/// The way of one request.
pub(super) struct Forwarder<'a> {
    pub(super) connection: &'a Connection,
    pub(super) upstream: &'a Upstream,
    pub(super) timeouts: Timeouts,
    /// The endpoint that the client's cookie names.
    pub(super) session: Option<u64>,
    pub(super) upload: Option<Arc<Upload>>,
    /// Whether the request counts as load of a Service that scales to zero, so that a pod will come for it.
    pub(super) activates: bool,
}

/// The head of an endpoint's answer.
pub(super) struct UpstreamResponse {
    pub(super) response: Response<Incoming>,
    pub(super) lease: Lease,
}

/// The use of an endpoint until an answer has ended.
pub(super) struct Lease {
    pub(super) endpoint: Arc<Endpoint>,
    /// When it must have.
    pub(super) deadline: Option<Instant>,
    sender: Option<Sender>,
    /// Where the connection goes afterwards; `None` closes it.
    pool_key: Option<PoolKey>,
}

impl<'a> Forwarder<'a> {
    /// With the gateway's defaults.
    fn with_defaults(connection: &'a Connection, upstream: &'a Upstream, activates: bool) -> Self {
        Self { connection, upstream, timeouts: Timeouts::default(), session: None, upload: None, activates }
    }

    /// The answer, by `deadline` if there is one.
    pub(super) async fn send(
        &self,
        request: Request<RequestBody>,
        deadline: Option<Instant>,
    ) -> Result<UpstreamResponse, Refusal> {
        let (mut next, mut attempts) = (Some(request), Attempts::default());
        for _ in 0..SENDS_MAX {
            if next.is_none() {
                break;
            }
            let (mut sender, mut lease) = match deadline {
                // Boxed, so that requests without one carry no room for a second timer.
                Some(deadline) => Box::pin(timeout_at(deadline, self.lease(&mut attempts)))
                    .await
                    .map_err(|_| timed_out())??,
                None => self.lease(&mut attempts).await?,
            };
            let Some(request) = next.take() else { break };
            let attempt_deadline = self.timeouts.backend_request.map(|time| Instant::now() + time);
            lease.deadline = deadline.into_iter().chain(attempt_deadline).min();
            let (head, body) = request.into_parts();
            let is_retryable = head.method.is_idempotent() && matches!(body, RequestBody::Empty);
            let retry_head = is_retryable.then(|| head.clone());
            let pending = pin!(sender.send(Request::from_parts(head, body)));
            match self.await_response(pending, lease.deadline).await? {
                Ok(response) => {
                    lease.sender = Some(sender);
                    return Ok(UpstreamResponse { response, lease });
                }
                Err(mut failure) => {
                    debug!(endpoint = lease.endpoint.host, error = ?failure.error(), "a request has no answer");
                    attempts.failures.broken.push(lease.endpoint);
                    next = failure
                        .take_message()
                        .or_else(|| Some(Request::from_parts(retry_head?, RequestBody::Empty)));
                }
            }
        }
        Err(match self.upload.as_ref().map(|upload| upload.state()) {
            Some(UploadState::TooLarge) => {
                Refusal::new(StatusCode::PAYLOAD_TOO_LARGE, "the body is too large")
            }
            Some(UploadState::Broken) => Refusal::bad_request("the body broke off"),
            _ => Refusal::new(StatusCode::BAD_GATEWAY, "the endpoint did not answer with HTTP"),
        })
    }

    /// Waits for an answer for as long as the upload moves, and the rule's idle time beyond.
    async fn await_response<T>(
        &self,
        mut pending: Pin<&mut impl Future<Output = T>>,
        deadline: Option<Instant>,
    ) -> Result<T, Refusal> {
        let uploaded = || self.upload.as_ref().map(|upload| upload.bytes());
        loop {
            let (before, idle_deadline) =
                (uploaded(), Instant::now() + self.timeouts.idle.unwrap_or(IDLE_TIMEOUT));
            let end = deadline.map_or(idle_deadline, |deadline| deadline.min(idle_deadline));
            match timeout_at(end, &mut pending).await {
                Ok(pending) => return Ok(pending),
                Err(_) if end == idle_deadline && uploaded() != before => {}
                Err(_)
                    if self.upload.as_ref().is_some_and(|it| it.state() == UploadState::AwaitingClient) =>
                {
                    return Err(Refusal::new(StatusCode::REQUEST_TIMEOUT, "the body did not come in time"));
                }
                Err(_) => return Err(timed_out()),
            }
        }
    }

    /// A connection that can take a request: an idle one, or a new one.
    async fn lease(&self, attempts: &mut Attempts) -> Result<(Sender, Lease), Refusal> {
        let Connection { shared, pool, .. } = self.connection;
        loop {
            let (endpoint, endpoints) = self.next_endpoint(attempts).await?;
            let mut pool_key =
                (!endpoints.is_isolated).then(|| self.upstream.pool_key(&endpoint, &shared.certificates));
            let sender = match pool_key.and_then(|key| pool.take(key)) {
                Some(sender) => sender,
                None => {
                    // Boxed, since a handshake is large and most requests have none.
                    let Some(sender) = Box::pin(self.handshake(&endpoint, &endpoints)).await? else {
                        attempts.failures.refused.push(endpoint);
                        continue;
                    };
                    if let Some((key, shared)) = pool_key.zip(sender.share()) {
                        pool.put(key, shared);
                    }
                    sender
                }
            };
            // One of HTTP/2 has never left the pool.
            pool_key.take_if(|_| matches!(sender, Sender::Http2(..)));
            return Ok((sender, Lease { endpoint, deadline: None, sender: None, pool_key }));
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
            None if refused == 0 => Err(Refusal::new(
                StatusCode::SERVICE_UNAVAILABLE,
                "the Service has no endpoint that is ready",
            )),
            _ => Err(unreachable()),
        }
    }

    /// Waits until a Service that scales to zero has an endpoint that has not just failed: one that is on its way out
    /// refuses before the gateway hears of it, and one that has just started may not listen yet.
    async fn await_endpoint(
        &self,
        affinity: AffinityKey,
        attempts: &mut Attempts,
    ) -> Result<(Arc<Endpoint>, Arc<Endpoints>), Refusal> {
        let unavailable = |message: String| Refusal::new(StatusCode::SERVICE_UNAVAILABLE, message);
        let mut permit = None;
        // Those are avoided for a while, and then tried again.
        attempts.failures.refused.clear();
        loop {
            let changed = self.upstream.changed();
            let endpoints = self.upstream.endpoints();
            let endpoint = self.upstream.pick(&endpoints, affinity, &attempts.failures);
            let ejected = endpoint.as_ref().and_then(|endpoint| endpoint.ejected_for());
            let wait_max =
                endpoints.activation.as_ref().map_or(Duration::ZERO, |activation| activation.timeout);
            if let (Some(endpoint), None) = (endpoint, ejected) {
                return Ok((endpoint, endpoints));
            }
            let remaining =
                wait_max.saturating_sub(attempts.first_wait.get_or_insert_with(Instant::now).elapsed());
            if remaining.is_zero() {
                // The cause is in the log. It may name files and hosts, which are no visitor's business.
                let unreported = self
                    .connection
                    .shared
                    .reporter
                    .is_failing()
                    .then_some("the API server takes no writes from this node");
                let known = endpoints.activation.as_ref().and_then(|activation| activation.reason.as_deref());
                let reason = unreported.or(known).unwrap_or("none is known to have failed");
                return Err(unavailable(format!("no pod became ready in time: {reason}")));
            }
            if permit.is_none() {
                permit = Some(
                    self.upstream
                        .waiting
                        .try_acquire()
                        .map_err(|_| unavailable("too many requests wait for a pod".to_owned()))?,
                );
                self.connection.activity.extend_idle_timeout(wait_max);
            }
            // Whichever comes first, it looks again.
            let _ = timeout(ejected.map_or(remaining, |ejected| ejected.min(remaining)), changed).await;
        }
    }

    async fn handshake(&self, endpoint: &Endpoint, endpoints: &Endpoints) -> Result<Option<Sender>, Refusal> {
        let Some(io) = self.connect(endpoint, endpoints).await? else { return Ok(None) };
        Sender::handshake(io, self.upstream.port.is_http2).await.map(Some).map_err(|_| unreachable())
    }

    /// `None` where another endpoint may do.
    async fn connect(&self, endpoint: &Endpoint, endpoints: &Endpoints) -> Result<Option<BoxIo>, Refusal> {
        let (shared, started_at) = (&self.connection.shared, Instant::now());
        let connect =
            self.upstream.connect(endpoint, self.connection.client, &shared.network, &shared.certificates);
        let error = match timeout(self.timeouts.connect.unwrap_or(CONNECT_TIMEOUT), connect).await {
            Ok(Ok(io)) => {
                endpoint.record_success();
                return Ok(Some(io));
            }
            // That says nothing of the endpoint, and holds for the others too.
            Ok(Err(_)) if endpoints.is_isolated && started_at.elapsed() > POLICY_REFUSAL_MIN => {
                return Err(unreachable());
            }
            Ok(Err(error)) => error,
            Err(elapsed) => elapsed.into(),
        };
        debug!(endpoint = endpoint.host, port = endpoint.port, %error, "an endpoint was not reached");
        endpoint.record_failure(started_at.elapsed());
        Ok(None)
    }
}

/// The connections that one request has tried to make.
#[derive(Default)]
struct Attempts {
    failures: Failures,
    /// When it began to wait for a pod.
    first_wait: Option<Instant>,
}

impl Lease {
    /// Gives the connection back.
    pub(super) fn release(&mut self, pool: &Arc<Pool>) {
        if let (Some(key), Some(sender)) = (self.pool_key, self.sender.take()) {
            pool.put(key, sender);
        }
    }
}

/// A connection to an endpoint for a stream of bytes, which counts as load until the second is dropped.
pub(crate) async fn connect_stream(
    connection: &Connection,
    upstream: &Upstream,
) -> Result<(BoxIo, Option<InFlight>), Refusal> {
    let load = upstream.begin_load(&connection.shared.reporter, "", "");
    let forwarder = Forwarder::with_defaults(connection, upstream, load.is_some());
    let mut attempts = Attempts::default();
    loop {
        let (endpoint, endpoints) = forwarder.next_endpoint(&mut attempts).await?;
        if let Some(io) = forwarder.connect(&endpoint, &endpoints).await? {
            return Ok((io, load));
        }
        attempts.failures.refused.push(endpoint);
    }
}

/// Sends a copy of a request, and throws the answer away.
pub(super) fn mirror(connection: &Arc<Connection>, upstream: Arc<Upstream>, request: Request<RequestBody>) {
    let Ok(permit) = MIRRORS.try_acquire() else { return };
    let connection = Arc::clone(connection);
    tokio::spawn(timeout(MIRROR_TIMEOUT, async move {
        let _permit = permit;
        let load = upstream.begin_load(
            &connection.shared.reporter,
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

fn unreachable() -> Refusal {
    Refusal::new(StatusCode::BAD_GATEWAY, "no endpoint accepts the connection")
}

fn timed_out() -> Refusal {
    Refusal::new(StatusCode::GATEWAY_TIMEOUT, "the endpoint did not answer in time")
}
