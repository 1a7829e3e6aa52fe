//! A non-blocking recorder of Kubernetes Events.
//!
//! A [`Recorder`] sends events to one writer task over bounded channels. The task aggregates repeats into one
//! Event object (core/v1, with count, firstTimestamp and lastTimestamp) and rate-limits each object and
//! namespace. After a burst it writes at a steady rate, so that events do not slow down a hundred pods starting
//! at once, and in batches, which the store commits together. Warnings go first, as they explain why something
//! is stuck.
//! Delivery is best effort: events that overflow the queue or fail a few retries are dropped and counted.
//! With a spool, they are instead persisted during an API server outage and written later, oldest first.

mod spam;
mod spool;

use std::hash::{BuildHasher as _, Hash, RandomState};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use coracle_json::ToJson as _;
use coracle_util::backoff::Backoff;
use coracle_util::clock::Clock;
use coracle_util::lru::{self, LruCache};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Event, EventSource, ObjectReference};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use kube::api::{Patch, PatchParams, PostParams};
use kube::core::{Request, request};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::sync::mpsc;
use tokio::time::Instant;

use self::spam::SpamFilter;
use self::spool::Spool;

/// Queue capacity per event type; further events are dropped.
const QUEUED_EVENTS_MAX: usize = 4096;
/// One component's write burst, and the interval between further writes (the kubelet's `eventBurst` of 100
/// and `eventRecordQPS` of 50).
const WRITE_BURST: u32 = 100;
const WRITE_INTERVAL: Duration = Duration::from_millis(20);
/// Batch size once the burst is used up.
const WRITE_BATCH: u32 = 25;
/// Capacity of the LRU cache used to aggregate repeats.
const CACHED_EVENTS_MAX: usize = 4096;
/// Maximum attempts to create one Event.
const WRITE_TRIES_MAX: u32 = 3;
/// Delay before retrying a write.
const WRITE_RETRY: Duration = Duration::from_millis(200);
/// Write timeout, after which the API server counts as unavailable.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum back-off between attempts to drain the spool.
const SPOOL_RETRY_MAX: Duration = Duration::from_secs(10);
/// The API's limit on an Event's message; longer ones are truncated.
pub const MESSAGE_BYTES_MAX: usize = 1024;

/// The type of an Event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Type {
    /// Expected behavior.
    Normal,
    /// A problem that may need a user's attention.
    Warning,
}

impl Type {
    fn as_str(self) -> &'static str {
        match self {
            Type::Normal => "Normal",
            Type::Warning => "Warning",
        }
    }
}

/// The recorder's counters.
#[derive(Debug, Default)]
pub struct Counters {
    /// Events created or updated.
    pub written: AtomicU64,
    /// Events dropped: queue full, object rate-limited, or write failed.
    pub dropped: AtomicU64,
}

#[derive(Serialize, Deserialize)]
struct PendingEvent {
    regarding: ObjectReference,
    kind: Type,
    reason: String,
    message: String,
    #[serde(with = "spool::nanoseconds")]
    at: Timestamp,
    instance: String,
}

/// Records events with one component as their source. Cheap to clone.
#[derive(Clone)]
pub struct Recorder {
    /// Events are boxed, since even an empty channel allocates 32 slots and a cluster has seventy channels.
    warnings: mpsc::Sender<Box<PendingEvent>>,
    others: mpsc::Sender<Box<PendingEvent>>,
    counters: Arc<Counters>,
    instance: Arc<str>,
    clock: Clock,
}

impl Recorder {
    /// A recorder for `component` (`kubelet`, `deployment-controller`, …) running at `instance` (the node's
    /// name for a kubelet). Its task exits when the last clone is dropped. Must be called inside a tokio
    /// runtime.
    #[must_use]
    pub fn new(client: kube::Client, component: &str, instance: &str) -> Self {
        Self::with_spool(client, component, instance, None)
    }

    /// Like [`Recorder::new`]. With a spool file, events survive an API server outage, even across a restart.
    #[must_use]
    pub fn with_spool(client: kube::Client, component: &str, instance: &str, file: Option<PathBuf>) -> Self {
        let (warnings, first) = mpsc::channel(QUEUED_EVENTS_MAX);
        let (others, second) = mpsc::channel(QUEUED_EVENTS_MAX);
        let counters = Arc::new(Counters::default());
        let writer = Writer {
            client,
            component: component.to_owned(),
            seen: HashedCache::new(CACHED_EVENTS_MAX),
            spam: SpamFilter::new(),
            counters: Arc::clone(&counters),
            spool: file.map(Spool::open),
        };
        tokio::spawn(writer.run(Queue { warnings: first, others: second }));
        Recorder { warnings, others, counters, instance: instance.into(), clock: Clock::default() }
    }

    /// Sets the clock for event timestamps.
    #[must_use]
    pub fn with_clock(self, clock: Clock) -> Self {
        Self { clock, ..self }
    }

    /// The clock used for event timestamps.
    #[must_use]
    pub fn clock(&self) -> &Clock {
        &self.clock
    }

    /// A recorder for another instance of the component, which shares this one's queue and rate.
    #[must_use]
    pub fn for_instance(&self, instance: &str) -> Self {
        Self { instance: instance.into(), ..self.clone() }
    }

    /// Records an event about `regarding`. Never blocks and never fails; see the module docs for what is
    /// dropped.
    pub fn event(&self, regarding: &ObjectReference, kind: Type, reason: &str, message: &str) {
        let queue = match kind {
            Type::Warning => &self.warnings,
            Type::Normal => &self.others,
        };
        let Ok(permit) = queue.try_reserve() else {
            self.counters.dropped.fetch_add(1, Ordering::Relaxed);
            return;
        };
        permit.send(Box::new(PendingEvent {
            regarding: regarding.clone(),
            kind,
            reason: reason.to_owned(),
            message: truncate(message).to_owned(),
            at: self.clock.now(),
            instance: self.instance.to_string(),
        }));
    }

    /// Counts of written and dropped events.
    #[must_use]
    pub fn counters(&self) -> &Counters {
        &self.counters
    }
}

/// The receiving ends of the event channels.
struct Queue {
    warnings: mpsc::Receiver<Box<PendingEvent>>,
    others: mpsc::Receiver<Box<PendingEvent>>,
}

impl Queue {
    /// The next event, warnings first; `None` once all recorders are dropped.
    async fn next(&mut self) -> Option<PendingEvent> {
        tokio::select! {
            biased;
            Some(pending) = self.warnings.recv() => Some(*pending),
            Some(pending) = self.others.recv() => Some(*pending),
            else => None,
        }
    }

    /// The next event, without waiting.
    fn try_next(&mut self) -> Option<PendingEvent> {
        self.warnings.try_recv().or_else(|_| self.others.try_recv()).ok().map(|pending| *pending)
    }
}

/// Truncates `message` to [`MESSAGE_BYTES_MAX`] at a character boundary.
fn truncate(message: &str) -> &str {
    let mut end = message.len().min(MESSAGE_BYTES_MAX);
    while !message.is_char_boundary(end) {
        end -= 1;
    }
    &message[..end]
}

/// A bounded map that evicts its least recently used entries.
///
/// It stores a randomly keyed 64-bit hash in place of each key. Keys contain names and messages, which would take
/// megabytes per component. A collision is improbable, and would only merge or drop an event.
struct HashedCache<V> {
    entries: LruCache<u64, V>,
    hasher: RandomState,
}

impl<V> HashedCache<V> {
    fn new(capacity: usize) -> Self {
        Self { entries: lru::new(capacity), hasher: RandomState::new() }
    }

    fn get_or_insert(&mut self, key: impl Hash, new: impl FnOnce() -> V) -> &mut V {
        let key = self.hasher.hash_one(key);
        // Unlike `insert`, `entry` would exceed the capacity by one.
        if self.entries.len() >= self.entries.capacity() && !self.entries.contains_key(&key) {
            self.entries.remove_lru();
        }
        self.entries.entry(key).or_insert_with(new)
    }
}

/// Limits all writes to a burst, then a steady rate.
struct RateLimiter {
    /// When all writes so far would have happened at that rate.
    due: Instant,
}

impl RateLimiter {
    /// Returns how many writes are allowed now, at least one. If none is, first waits for a full batch.
    async fn acquire(&mut self) -> usize {
        if self.available() == 0 {
            let ahead = self.due.saturating_duration_since(Instant::now());
            tokio::time::sleep(ahead.saturating_sub(WRITE_INTERVAL * (WRITE_BURST - WRITE_BATCH))).await;
        }
        self.available().max(1)
    }

    fn available(&mut self) -> usize {
        let now = Instant::now();
        self.due = self.due.max(now);
        let ahead = (self.due - now).as_nanos().div_ceil(WRITE_INTERVAL.as_nanos());
        (WRITE_BURST as usize).saturating_sub(usize::try_from(ahead).unwrap_or(usize::MAX))
    }

    fn consume(&mut self, count: usize) {
        self.due += WRITE_INTERVAL * u32::try_from(count).unwrap_or(u32::MAX);
    }
}

/// The key by which repeats are aggregated.
#[derive(PartialEq, Eq, Hash)]
struct EventKey {
    object: String,
    kind: Type,
    reason: String,
    message: String,
}

impl EventKey {
    fn of(pending: &PendingEvent) -> Self {
        Self {
            object: object_key(&pending.regarding),
            kind: pending.kind,
            reason: pending.reason.clone(),
            message: pending.message.clone(),
        }
    }
}

/// The Event object that aggregates an event and its repeats.
#[derive(Clone, Copy)]
struct StoredEvent {
    /// The time of the first occurrence, which is part of the name.
    first_at: Timestamp,
    count: i32,
}

struct Writer {
    client: kube::Client,
    component: String,
    seen: HashedCache<Option<StoredEvent>>,
    spam: SpamFilter,
    counters: Arc<Counters>,
    spool: Option<Spool>,
}

/// The API server is unavailable.
struct Outage;

impl Writer {
    async fn run(mut self, mut queue: Queue) {
        let mut limiter = RateLimiter { due: Instant::now() };
        self.drain_spool(None, &mut queue).await;
        let mut next = queue.next().await;
        while next.is_some() {
            let allowed = limiter.acquire().await;
            let mut batch: Vec<(EventKey, PendingEvent)> = Vec::new();
            while let Some(pending) = next.take() {
                let key = EventKey::of(&pending);
                // A repeat must wait for the next batch, as it patches the Event that this one creates.
                if batch.iter().any(|(existing, _)| *existing == key) {
                    next = Some(pending);
                    break;
                }
                match self.spam.allows(&pending.regarding, pending.kind, pending.at) {
                    true => batch.push((key, pending)),
                    false => _ = self.counters.dropped.fetch_add(1, Ordering::Relaxed),
                }
                if batch.len() < allowed {
                    next = queue.try_next();
                }
            }
            limiter.consume(batch.len());
            self.write(batch).await;
            next = self.drain_spool(next, &mut queue).await;
            if next.is_none() {
                next = queue.next().await;
            }
        }
    }

    /// Writes spooled events one by one, retrying until the spool is empty. New events, starting with `next`,
    /// are spooled meanwhile. Returns `next` if the spool was empty.
    async fn drain_spool(
        &mut self,
        mut next: Option<PendingEvent>,
        queue: &mut Queue,
    ) -> Option<PendingEvent> {
        let Some(mut spool) = self.spool.take() else { return next };
        let mut backoff = Backoff::new(WRITE_RETRY, SPOOL_RETRY_MAX);
        while !spool.is_empty() {
            let new: Vec<PendingEvent> =
                next.take().into_iter().chain(std::iter::from_fn(|| queue.try_next())).collect();
            for pending in new {
                let is_dropped =
                    !self.spam.allows(&pending.regarding, pending.kind, pending.at) || spool.push(pending);
                self.counters.dropped.fetch_add(u64::from(is_dropped), Ordering::Relaxed);
            }
            let Some(pending) = spool.oldest() else { break };
            let key = EventKey::of(pending);
            let existing = *self.seen.get_or_insert(&key, || None);
            if let Ok(written) = self.write_one(pending, existing).await {
                self.record_result(&key, written);
                spool.remove_oldest();
                backoff.reset();
            } else if queue.others.is_closed() {
                break;
            } else {
                // Spool new events at once, in case of a power loss.
                next = tokio::time::timeout(backoff.next_delay(), queue.next()).await.ok().flatten();
            }
        }
        self.spool = Some(spool);
        next
    }

    /// Writes distinct events concurrently.
    async fn write(&mut self, batch: Vec<(EventKey, PendingEvent)>) {
        let existing: Vec<_> = batch.iter().map(|(key, _)| *self.seen.get_or_insert(key, || None)).collect();
        let writes =
            batch.iter().zip(existing).map(|((_, pending), existing)| self.write_one(pending, existing));
        let written = futures::future::join_all(writes).await;
        for ((key, pending), written) in batch.into_iter().zip(written) {
            match (written, &mut self.spool) {
                (Ok(written), _) => self.record_result(&key, written),
                (Err(Outage), Some(spool)) => _ = spool.push(pending),
                (Err(Outage), None) => _ = self.counters.dropped.fetch_add(1, Ordering::Relaxed),
            }
        }
    }

    fn record_result(&mut self, key: &EventKey, written: Option<StoredEvent>) {
        let counter = if written.is_some() { &self.counters.written } else { &self.counters.dropped };
        counter.fetch_add(1, Ordering::Relaxed);
        *self.seen.get_or_insert(key, || None) = written;
    }

    /// Creates the Event or increments its count. Returns `None` if the API rejected the creation.
    async fn write_one(
        &self,
        pending: &PendingEvent,
        existing: Option<StoredEvent>,
    ) -> Result<Option<StoredEvent>, Outage> {
        let write = async {
            match existing {
                Some(existing) => self.increment_count(pending, existing).await,
                None => self.create(pending).await,
            }
        };
        tokio::time::timeout(WRITE_TIMEOUT, write).await.unwrap_or(Err(Outage))
    }

    async fn create(&self, pending: &PendingEvent) -> Result<Option<StoredEvent>, Outage> {
        let event = self.build_event(pending);
        let Ok(json) = event.to_json().map(String::into_bytes) else { return Ok(None) };
        let written = StoredEvent { first_at: pending.at, count: 1 };
        for attempt in 1..=WRITE_TRIES_MAX {
            match self.send(events(pending).create(&PostParams::default(), json.clone())).await {
                Ok(()) => return Ok(Some(written)),
                // An earlier attempt succeeded, but its response was lost.
                Err(kube::Error::Api(status)) if status.is_already_exists() => return Ok(Some(written)),
                // Retrying a rejection is pointless. (A terminating namespace rejects new events.)
                Err(error) if is_permanent(&error) => {
                    tracing::debug!(reason = %pending.reason, %error, "API server rejected event");
                    return Ok(None);
                }
                Err(error) if attempt == WRITE_TRIES_MAX => {
                    tracing::debug!(reason = %pending.reason, %error, "failed to write event");
                }
                Err(_) => tokio::time::sleep(WRITE_RETRY).await,
            }
        }
        Err(Outage)
    }

    async fn increment_count(
        &self,
        pending: &PendingEvent,
        existing: StoredEvent,
    ) -> Result<Option<StoredEvent>, Outage> {
        let count = existing.count.saturating_add(1);
        let patch = Patch::Merge(json!({ "count": count, "lastTimestamp": Time(pending.at) }));
        let name = event_name(&pending.regarding, existing.first_at);
        match self.send(events(pending).patch(&name, &PatchParams::default(), &patch)).await {
            Ok(()) => Ok(Some(StoredEvent { count, ..existing })),
            // The Event has expired or its namespace was emptied: create a new one.
            Err(kube::Error::Api(status)) if status.code == 404 => self.create(pending).await,
            Err(error) => {
                tracing::debug!(reason = %pending.reason, %error, "failed to update event count");
                if is_permanent(&error) { Ok(Some(existing)) } else { Err(Outage) }
            }
        }
    }

    /// Sends a write without decoding the response.
    async fn send(&self, request: Result<http::Request<Vec<u8>>, request::Error>) -> Result<(), kube::Error> {
        crate::send(&self.client, request.map_err(kube::Error::BuildRequest)?).await
    }

    fn build_event(&self, pending: &PendingEvent) -> Event {
        Event {
            metadata: ObjectMeta {
                name: Some(event_name(&pending.regarding, pending.at)),
                namespace: Some(namespace(pending).to_owned()),
                ..ObjectMeta::default()
            },
            involved_object: pending.regarding.clone(),
            reason: Some(pending.reason.clone()),
            message: Some(pending.message.clone()),
            type_: Some(pending.kind.as_str().to_owned()),
            count: Some(1),
            first_timestamp: Some(Time(pending.at)),
            last_timestamp: Some(Time(pending.at)),
            source: Some(EventSource {
                component: Some(self.component.clone()),
                host: (!pending.instance.is_empty()).then(|| pending.instance.clone()),
            }),
            reporting_component: Some(self.component.clone()),
            reporting_instance: Some(pending.instance.clone()),
            ..Event::default()
        }
    }
}

/// Whether retrying the write would fail the same way.
fn is_permanent(error: &kube::Error) -> bool {
    match error {
        kube::Error::Api(status) => status.code < 500 && status.code != 429,
        kube::Error::BuildRequest(_) => true,
        _ => false,
    }
}

/// A request builder for the Events in the event's namespace.
fn events(pending: &PendingEvent) -> Request {
    Request::new(format!("/api/v1/namespaces/{}/events", namespace(pending)))
}

/// Names an Event as client-go does: the object and the time, in hexadecimal nanoseconds.
fn event_name(regarding: &ObjectReference, first_at: Timestamp) -> String {
    format!("{}.{:x}", regarding.name.as_deref().unwrap_or("unknown"), first_at.as_nanosecond())
}

/// Events about cluster-scoped objects live in `default`.
fn namespace(pending: &PendingEvent) -> &str {
    match pending.regarding.namespace.as_deref() {
        Some(namespace) if !namespace.is_empty() => namespace,
        _ => "default",
    }
}

fn object_key(regarding: &ObjectReference) -> String {
    let part = |field: &Option<String>| field.clone().unwrap_or_default();
    [
        part(&regarding.kind),
        part(&regarding.namespace),
        part(&regarding.name),
        part(&regarding.uid),
        part(&regarding.field_path),
    ]
    .join("\n")
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use kube::client::Body;
    use serde_json::Value;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_burst_is_written_at_once_and_the_rest_at_a_steady_rate() {
        let begin = Instant::now();
        let mut limiter = RateLimiter { due: begin };
        for allowed in [100, 60] {
            assert_eq!(limiter.acquire().await, allowed);
            limiter.consume(allowed.min(40));
        }
        assert_eq!(limiter.acquire().await, 20);
        limiter.consume(20);
        assert_eq!(begin.elapsed(), Duration::ZERO);
        for _ in 0..4 {
            assert_eq!(limiter.acquire().await, 25);
            limiter.consume(25);
        }
        assert_eq!(begin.elapsed(), Duration::from_secs(2));
    }

    #[tokio::test]
    async fn warnings_bypass_normal_events() {
        let (warnings, first) = mpsc::channel(QUEUED_EVENTS_MAX);
        let (others, second) = mpsc::channel(QUEUED_EVENTS_MAX);
        let recorder = Recorder {
            warnings,
            others,
            counters: Arc::default(),
            instance: "".into(),
            clock: Clock::default(),
        };
        let mut queue = Queue { warnings: first, others: second };
        for n in 0..QUEUED_EVENTS_MAX + 2 {
            recorder.event(&ObjectReference::default(), Type::Normal, "Scheduled", &n.to_string());
        }
        recorder.event(&ObjectReference::default(), Type::Warning, "FailedScheduling", "");
        assert_eq!(recorder.counters().dropped.load(Ordering::Relaxed), 2);
        assert_eq!(queue.try_next().unwrap().reason, "FailedScheduling");
        assert_eq!(queue.next().await.unwrap().message, "0");
        drop(recorder);
        while queue.try_next().is_some() {}
        assert!(queue.next().await.is_none());
    }

    #[tokio::test]
    async fn a_repeat_increments_the_count_of_the_first_event() {
        let (sender, mut requests) = mpsc::unbounded_channel();
        let server = tower::service_fn(move |request: http::Request<Body>| {
            let sender = sender.clone();
            async move {
                let (parts, body) = request.into_parts();
                let event: Value = serde_json::from_slice(&body.collect_bytes().await.unwrap()).unwrap();
                sender.send((parts.uri.path().to_owned(), event)).unwrap();
                Ok::<_, Infallible>(http::Response::new(Body::empty()))
            }
        });
        let recorder = Recorder::new(kube::Client::new(server, "default"), "test", "");
        let mut record = async |message| {
            recorder.event(&ObjectReference::default(), Type::Normal, "Pulled", message);
            requests.recv().await.unwrap()
        };
        let (collection, first) = record("a").await;
        assert_eq!(record("b").await.0, collection);
        let (path, patch) = record("a").await;
        assert_eq!(path, format!("{collection}/{}", first["metadata"]["name"].as_str().unwrap()));
        assert_eq!(patch["count"], 2);
    }

    #[test]
    fn cache_is_bounded_and_retains_recent_events() {
        let mut memory = HashedCache::new(10);
        for key in 0..1000 {
            *memory.get_or_insert(key, || 0) += 1;
            assert!(memory.entries.len() <= 10);
        }
        assert_eq!(*memory.get_or_insert(999, || 0), 1);
    }

    #[test]
    fn truncates_messages_at_character_boundary() {
        let long = "é".repeat(1000);
        assert_eq!(truncate(&long).len(), 1024);
        assert_eq!(truncate("short"), "short");
        assert_eq!(truncate(&format!("a{long}")).len(), 1023);
    }
}
