//! The state of a request, from its head to the last byte of the response. The response body owns it, so
//! however the request ends, its upstream connection is released and it is recorded exactly once.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use coracle_telemetry::Span;
use http::header::{CONNECTION, HOST, ORIGIN, SET_COOKIE, USER_AGENT};
use http::request::Parts;
use http::{HeaderName, HeaderValue, Response, StatusCode};
use http_body::{Body, Frame, SizeHint};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::time::{Instant, Sleep};

use super::connection::{Connection, InFlight};
use super::forward::{IDLE_TIMEOUT, Lease};
use super::is_last_hop;
use crate::access::RequestSlot;
use crate::body::{BodyError, IncomingBody, RequestBody, Upload};
use crate::cache::Fill;
use crate::io::splice;
use crate::refusal::Refusal;
use crate::routing::{Backend, Rule};
use crate::telemetry::{RequestLine, RequestOutcome, RequestSummary};

/// The default idle timeout of a WebSocket or TLS stream.
pub(crate) const TUNNEL_IDLE_TIMEOUT: Duration = Duration::from_secs(3600);
/// The status recorded if the client disconnects before the response.
const CLIENT_CLOSED: u16 = 499;

/// One request and its response.
pub(super) struct Exchange {
    pub(super) connection: InFlight,
    /// The deadline for the complete response.
    pub(super) deadline: Option<Instant>,
    /// Counts the request as load on a scale-to-zero Service.
    pub(super) load: Option<coracle_network_client::load_reports::InFlight>,
    /// Set if the rule has access control.
    pub(super) admission: Option<Box<Admission>>,
    /// Set while the response is copied into the cache.
    pub(super) fill: Option<Box<Fill>>,
    started_at: Instant,
    summary: Option<Box<RequestSummary>>,
    /// Set if the request counts as traffic of its route.
    line: Option<RequestLine>,
    rule: Option<Arc<Rule>>,
    /// Index into the rule's backends.
    backend: Option<usize>,
    /// The request's `Origin` header.
    origin: Option<HeaderValue>,
    upload: Option<Arc<Upload>>,
    lease: Option<Lease>,
    status: u16,
    refusal: Option<Refusal>,
    /// Why the response body was aborted.
    failure: Option<String>,
    bytes_sent: u64,
}

/// What access control holds for a request and adds to its response.
#[derive(Default)]
pub(super) struct Admission {
    pub(super) slot: Option<RequestSlot>,
    /// Such as `WWW-Authenticate`.
    pub(super) headers: Vec<(HeaderName, HeaderValue)>,
    /// The authentication server's cookies.
    pub(super) cookies: Vec<HeaderValue>,
    /// Whether error responses also get `cookies`.
    pub(super) always_sets_cookies: bool,
}

/// The source of a response body.
pub(super) enum Content {
    Local(Bytes),
    Endpoint(IncomingBody),
    /// No body: after the upgrade, the client's and the endpoint's connections are spliced.
    Tunnel((OnUpgrade, OnUpgrade)),
}

/// A response body for a client. A truncated one ends with an error, so it never looks complete.
pub(crate) struct ResponseBody {
    content: Content,
    /// `None` if a tunnel task owns it.
    exchange: Option<Box<Exchange>>,
    /// The timeout while waiting for the endpoint, and the byte count when it was set.
    timer: Option<(Pin<Box<Sleep>>, u64)>,
}

impl Exchange {
    pub(super) fn begin(connection: Arc<Connection>, head: &mut Parts) -> Box<Self> {
        let telemetry = &connection.gateway.telemetry;
        let summary = telemetry.wants_summaries().then(|| {
            Box::new(RequestSummary {
                time: SystemTime::now(),
                client: connection.client,
                method: head.method.clone(),
                host: head.headers.get(HOST).cloned().or_else(|| head.uri.authority()?.as_str().parse().ok()),
                uri: head.uri.clone(),
                version: head.version,
                user_agent: head.headers.get(USER_AGENT).cloned(),
                span: telemetry.tracer.as_ref().and_then(|tracer| {
                    let scheme = if connection.client_has_tls(&head.headers) { "https" } else { "http" };
                    let client = connection.client_address(&head.headers).unwrap_or(connection.client);
                    tracer.start_server(head, scheme, client)
                }),
            })
        });
        Box::new(Self {
            connection: InFlight::begin(connection),
            deadline: None,
            load: None,
            admission: None,
            fill: None,
            started_at: Instant::now(),
            summary,
            line: None,
            rule: None,
            backend: None,
            origin: None,
            upload: None,
            lease: None,
            status: CLIENT_CLOSED,
            refusal: None,
            failure: None,
            bytes_sent: 0,
        })
    }

    pub(super) fn set_rule(&mut self, rule: &Arc<Rule>, head: &Parts) {
        self.deadline = rule.timeouts.request.map(|time| self.started_at + time);
        self.connection.activity.extend_idle_timeout(rule.timeouts.idle.unwrap_or(IDLE_TIMEOUT));
        self.origin = head.headers.get(ORIGIN).cloned();
        self.rule = Some(Arc::clone(rule));

        // Servers send such requests during a deployment, and they never reach the application.
        if !is_last_hop(head) {
            self.line = Some(RequestLine::of(head));
        }
    }

    pub(super) fn set_backend<'a>(&mut self, rule: &'a Rule, backend: usize) -> &'a Backend {
        self.backend = Some(backend);
        &rule.backends[backend]
    }

    /// Wraps the client's body for forwarding.
    pub(super) fn start_upload(&mut self, body: IncomingBody, bytes_max: u64) -> RequestBody {
        if body.incoming.is_end_stream() {
            return RequestBody::Empty;
        }
        let in_flight = InFlight::begin(Arc::clone(&self.connection));
        let upload = Arc::clone(self.upload.insert(Arc::default()));
        RequestBody::from_client(
            body,
            bytes_max,
            upload,
            Box::new(move || in_flight.activity.mark_progress()),
        )
    }

    pub(super) fn span(&self) -> Option<&Span> {
        self.summary.as_ref()?.span.as_ref()
    }

    pub(super) fn upload_progress(&self) -> Option<Arc<Upload>> {
        self.upload.clone()
    }

    pub(super) fn set_lease(&mut self, lease: Lease) {
        self.deadline = lease.deadline;
        self.lease = Some(lease);
    }

    pub(super) fn set_refusal(&mut self, refusal: Refusal) {
        self.refusal = Some(refusal);
    }

    /// Applies the response filters, and moves the exchange into the response body.
    pub(super) fn respond(mut self: Box<Self>, response: Response<Content>) -> Response<ResponseBody> {
        let (mut head, content) = response.into_parts();
        self.status = self.refusal.as_ref().map_or(head.status, |refusal| refusal.status).as_u16();
        let filters = self
            .backend()
            .into_iter()
            .flat_map(|backend| &backend.filters)
            .chain(self.rule.iter().flat_map(|rule| &rule.filters));
        filters.for_each(|filter| filter.on_response(&mut head.headers, self.origin.as_ref()));
        if let Some(admission) = &mut self.admission {
            let sets_cookies = admission.always_sets_cookies || self.status < 400;
            let cookies =
                admission.cookies.drain(..).filter(|_| sets_cookies).map(|cookie| (SET_COOKIE, cookie));
            for (name, value) in admission.headers.drain(..).chain(cookies) {
                head.headers.append(name, value);
            }
        }
        if self.refusal.is_some() && head.status == StatusCode::BAD_REQUEST {
            // Close, so that the bytes after a malformed request are not parsed as another request.
            head.headers.insert(CONNECTION, HeaderValue::from_static("close"));
        }
        let body = match content {
            Content::Tunnel(upgrades) => {
                tokio::spawn(self.tunnel(upgrades));
                ResponseBody { content: Content::Local(Bytes::new()), exchange: None, timer: None }
            }
            content => ResponseBody { content, exchange: Some(self), timer: None },
        };
        Response::from_parts(head, body)
    }

    async fn tunnel(self: Box<Self>, (client, endpoint): (OnUpgrade, OnUpgrade)) {
        if let Ok((client, endpoint)) = tokio::try_join!(client, endpoint) {
            let idle = self.idle_timeout().unwrap_or(TUNNEL_IDLE_TIMEOUT);
            splice(Box::new(TokioIo::new(client)), &mut TokioIo::new(endpoint), idle).await;
        }
    }

    fn backend(&self) -> Option<&Backend> {
        self.rule.as_ref()?.backends.get(self.backend?)
    }

    fn idle_timeout(&self) -> Option<Duration> {
        self.rule.as_ref()?.timeouts.idle
    }

    fn bytes_received(&self) -> u64 {
        self.upload.as_ref().map_or(0, |upload| upload.bytes())
    }

    /// Ready when the deadline passes, or neither body makes progress for the rule's idle timeout.
    fn poll_timeout(&self, timer: &mut Option<(Pin<Box<Sleep>>, u64)>, cx: &mut Context<'_>) -> Poll<()> {
        let transferred = self.bytes_sent + self.bytes_received();
        let end = || {
            let idle_deadline = Instant::now() + self.idle_timeout().unwrap_or(IDLE_TIMEOUT);
            self.deadline.map_or(idle_deadline, |deadline| deadline.min(idle_deadline))
        };
        let (sleep, last_transferred) =
            timer.get_or_insert_with(|| (Box::pin(tokio::time::sleep_until(end())), transferred));
        if std::mem::replace(last_transferred, transferred) != transferred {
            sleep.as_mut().reset(end());
        }
        sleep.as_mut().poll(cx)
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        if let Some(lease) = &mut self.lease {
            lease.release(&self.connection.pool);
        }
        let summary = self.summary.take();
        let telemetry = &self.connection.gateway.telemetry;
        let upstream = self.backend().and_then(|backend| backend.upstream().ok());
        let outcome = RequestOutcome {
            source: self.rule.as_ref().map(|rule| &rule.source),
            service: upstream.map_or("", |upstream| &upstream.port.name),
            endpoint: self.lease.as_ref().map(|lease| (lease.endpoint.host.as_str(), lease.endpoint.port)),
            status: self.status,
            error: self.refusal.as_ref().map(|refusal| &*refusal.message).or(self.failure.as_deref()),
            duration: self.started_at.elapsed(),
            bytes_received: self.bytes_received(),
            bytes_sent: self.bytes_sent,
        };
        let route = self.rule.as_ref().map_or(&telemetry.metrics.unrouted, |rule| {
            self.backend().map_or(&rule.metrics, |backend| &backend.metrics)
        });
        telemetry.metrics.observe(route, &outcome);
        if let Some(line) = &self.line {
            telemetry.traffic.record(line, &outcome, self.failure.is_some());
        }
        if let Some(summary) = summary {
            telemetry.record(*summary, &outcome);
        }
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let Self { content, exchange: Some(exchange), timer } = self.get_mut() else {
            return Poll::Ready(None);
        };
        let frame = match content {
            Content::Endpoint(_) if exchange.deadline.is_some_and(|end| end <= Instant::now()) => {
                Some(Err(BodyError::TimedOut))
            }
            Content::Endpoint(body) => match body.poll_frame(cx) {
                Poll::Ready(frame) => frame,
                Poll::Pending => {
                    ready!(exchange.poll_timeout(timer, cx));
                    Some(Err(BodyError::TimedOut))
                }
            },
            Content::Local(bytes) if !bytes.is_empty() => Some(Ok(Frame::data(std::mem::take(bytes)))),
            Content::Local(_) | Content::Tunnel(_) => None,
        };
        exchange.connection.activity.mark_progress();
        match &frame {
            Some(Ok(frame)) => {
                if let Some(data) = frame.data_ref() {
                    exchange.bytes_sent += data.len() as u64;
                    exchange.fill = exchange.fill.take().and_then(|fill| fill.append(data));
                }
            }
            Some(Err(error)) => exchange.failure = Some(format!("response interrupted: {error}")),
            None => {}
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        match &self.content {
            Content::Local(bytes) => bytes.is_empty(),
            Content::Endpoint(body) => body.incoming.is_end_stream(),
            Content::Tunnel(_) => true,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.content {
            Content::Local(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Content::Endpoint(body) => body.incoming.size_hint(),
            Content::Tunnel(_) => SizeHint::with_exact(0),
        }
    }
}
