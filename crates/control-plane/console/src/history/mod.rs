//! The last hour of metrics for nodes, pods, namespaces and routes, and the endpoint that streams them.
//!
//! Each server keeps its own history in memory. Sampling starts with the first stream. An hour after the last
//! one it stops and drops the data, so that devices on slow links are not polled forever. Gateways retain an
//! hour of requests, so the history of routes begins before sampling does.

mod prometheus;
mod ring;
mod routes;
mod sampler;
mod series;
mod view;

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::FromRequestParts as _;
use axum::extract::ws::{Message, WebSocket, WebSocketUpgrade};
use axum::response::IntoResponse as _;
use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use futures::stream::{self, BoxStream, StreamExt as _};
use http::request::Parts;
use http::{Response, header};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::api::ApiServer;
use crate::wire::{self, HandlerResult};
pub use prometheus::Prometheus;
use ring::Ring;
use sampler::Sampler;
use view::View;

/// Maximum lifetime of a stream; reconnecting authorizes the user again.
const STREAM_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// How long sampling continues after the last stream closes.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3600);
/// Maximum number of concurrent streams; further ones get 429.
const STREAMS_MAX: usize = 1024;
/// Maximum size of a WebSocket message from a client; none is expected.
const MESSAGE_BYTES_MAX: usize = 1024;
/// The line that marks the end of the stored samples.
const SYNCED: &str = "{\"synced\":true}\n";

/// The history of one server.
pub(crate) struct History {
    prometheus: Option<prometheus::Client>,
    /// `Some` while the sampling task runs. Each stream holds a receiver.
    ring: Mutex<Option<watch::Sender<Ring>>>,
}

impl History {
    pub(crate) fn new(prometheus: Option<Prometheus>) -> Self {
        Self { prometheus: prometheus.map(prometheus::Client::new), ring: Mutex::default() }
    }

    pub(crate) fn has_prometheus(&self) -> bool {
        self.prometheus.is_some()
    }

    /// Streams the requested series that the user may see.
    pub(crate) async fn serve(
        self: &Arc<Self>,
        api: Arc<dyn ApiServer>,
        user: &UserInfo,
        parts: &Parts,
    ) -> HandlerResult {
        let mut view = View::authorized(&*api, user, parts).await?;
        let first = stream::iter([view.encode_header()]);
        let lines = match number(parts, "range")? {
            Some(range_s) => {
                let absent = || {
                    Status::failure(
                        404,
                        "NotFound",
                        "Prometheus is not configured; set --console-prometheus-url",
                    )
                };
                let samples = self.prometheus.as_ref().ok_or_else(absent)?.samples(&view, range_s).await?;
                let lines = stream::iter(samples).map(move |sample| view.encode_sample(&sample));
                lines.chain(stream::iter([SYNCED.to_owned()])).boxed()
            }
            None => stream_samples(self.subscribe(&api)?, view, number(parts, "since")?.unwrap_or(0)),
        };
        let lines = first.chain(lines).take_until(tokio::time::sleep(STREAM_TIMEOUT));
        let lines = lines.take_until(api.stopping().cancelled_owned()).boxed();
        if parts.headers.contains_key(header::UPGRADE) {
            return Ok(match WebSocketUpgrade::from_request_parts(&mut parts.clone(), &()).await {
                Ok(upgrade) => upgrade
                    .protocols(["binary.k8s.io"])
                    .read_buffer_size(MESSAGE_BYTES_MAX)
                    .max_frame_size(MESSAGE_BYTES_MAX)
                    .max_message_size(MESSAGE_BYTES_MAX)
                    .on_upgrade(|socket| send(socket, lines)),
                Err(rejection) => rejection.into_response(),
            });
        }
        let mut response = Response::new(Body::from_stream(lines.map(Ok::<_, std::convert::Infallible>)));
        wire::set_header(&mut response, header::CONTENT_TYPE, "application/x-ndjson");
        Ok(response)
    }

    fn subscribe(self: &Arc<Self>, api: &Arc<dyn ApiServer>) -> Result<watch::Receiver<Ring>, Status> {
        let mut ring = self.ring.lock();
        let ring = ring.get_or_insert_with(|| {
            let ring = watch::Sender::default();
            let sampling = Arc::clone(self).run_sampler(Arc::clone(api), ring.clone());
            tokio::spawn(api.stopping().run_until_cancelled_owned(sampling));
            ring
        });
        if ring.receiver_count() >= STREAMS_MAX {
            return Err(Status::too_many_requests("too many open metrics history streams", 10));
        }
        Ok(ring.subscribe())
    }

    async fn run_sampler(self: Arc<Self>, api: Arc<dyn ApiServer>, ring: watch::Sender<Ring>) {
        let mut sampler = Sampler::default();
        let mut last_watched = Instant::now();
        loop {
            let started_at = Instant::now();
            match sampler.sample(&*api).await {
                Ok(samples) => {
                    ring.send_modify(|ring| samples.into_iter().for_each(|sample| ring.push(sample)));
                }
                Err(status) => tracing::debug!(why = status.message, "failed to collect metrics sample"),
            }
            let period = ring.borrow().sampling_interval().max(sampler.interval_min());
            tokio::time::sleep_until(started_at + period).await;
            // Check under the lock, so that no client subscribes to an abandoned ring.
            let mut current = self.ring.lock();
            if ring.receiver_count() > 0 {
                last_watched = Instant::now();
            } else if last_watched.elapsed() > IDLE_TIMEOUT {
                *current = None;
                return;
            }
        }
    }
}

/// Streams the samples after `since` lazily, so that a slow client holds no copy of the ring.
fn stream_samples(ring: watch::Receiver<Ring>, view: View, since: i64) -> BoxStream<'static, String> {
    let next = |(mut ring, mut view, mut since, is_synced): (watch::Receiver<Ring>, View, i64, bool)| async move {
        loop {
            let sample = ring.borrow_and_update().first_after(since);
            match sample {
                Some(sample) if !view.includes(&sample) => since = sample.time,
                Some(sample) => {
                    return Some((view.encode_sample(&sample), (ring, view, sample.time, is_synced)));
                }
                None if !is_synced => return Some((SYNCED.to_owned(), (ring, view, since, true))),
                None => ring.changed().await.ok()?,
            }
        }
    };
    stream::unfold((ring, view, since, false), next).boxed()
}

async fn send(mut socket: WebSocket, mut lines: BoxStream<'static, String>) {
    loop {
        let message = tokio::select! {
            line = lines.next() => line.map_or(Message::Close(None), Message::text),
            received = socket.recv() => match received {
                Some(Ok(Message::Close(_)) | Err(_)) | None => return,
                Some(Ok(_)) => continue,
            },
        };
        let is_last = matches!(message, Message::Close(_));
        if socket.send(message).await.is_err() || is_last {
            return;
        }
    }
}

fn number(parts: &Parts, name: &str) -> Result<Option<i64>, Status> {
    let number = wire::query_parameter(parts, name).map(|text| text.parse()).transpose();
    number.map_err(|_| Status::bad_request(format!("{name} must be a whole number of seconds")))
}
