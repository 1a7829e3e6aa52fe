//! A running [`Watch`]: optional initial events, then every change until the watch ends.
//!
//! The client pulls the stream, and undelivered events wait in a bounded queue. When that overflows, the feed
//! drops the subscription. The watch then resumes from the cache's history, or ends with 410 if those events
//! were evicted. So a slow client uses bounded memory and never delays others.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use coracle_api::QUIET_WATCH_TIMEOUT_S;
use coracle_api::status::Status;
use coracle_metrics::Counter;
use futures::StreamExt as _;
use futures::future::OptionFuture;
use futures::stream::{self, BoxStream};
use serde_json::{Value, json};
use tokio::sync::oneshot;
use tokio::time::{Duration, Instant, Sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::registry::selection::Selection;
use crate::request::ListOptions;
use crate::resources::ResourceRow;
use crate::storage::{
    Attached, Caches, Event, EventType, KindCache, Object, OnCorrupt, Resume, Subscription,
};

/// The minimum default timeout. The actual one is up to twice this, so that clients do not all reconnect at
/// once.
const TIMEOUT_S: u64 = 1_800;
/// Time between bookmarks of an idle watch, in seconds.
const BOOKMARK_S: u64 = 60;
/// The same for a watch that lasts at least [`QUIET_WATCH_TIMEOUT_S`].
const QUIET_BOOKMARK_S: u64 = 3_600;
/// How long before its end a watch gets a last bookmark, in seconds.
const LAST_BOOKMARK_S: u64 = 2;
/// The delay before retrying a bookmark that was held back by queued events.
const BOOKMARK_RETRY_MS: u64 = 100;
/// Initial events are sent in chunks of about this size, in bytes.
const CHUNK_BYTES: usize = 64 * 1024;
/// The backlog capacity that a waiting watch retains, so that single events need no allocation.
const IDLE_BACKLOG_EVENTS: usize = 4;

/// The encoded events of a watch, one or more per item. The stream ends when the watch does (timeout, error
/// event, slow reader, lost quorum, shutdown).
pub(crate) type Frames = BoxStream<'static, Bytes>;

/// Encodes the events of a watch for its consumer. Frames must be self-delimiting, since those that are ready
/// together are concatenated. An error ends the watch with an `ERROR` event.
pub(crate) trait FrameEncoder: Send {
    /// Whether [`Self::initial`] calls [`ResourceRow::served`], which is cheaper when done ahead in batches.
    fn needs_served_form(&self) -> bool;

    /// The `ADDED` event of an object that existed when the watch began.
    fn initial(&mut self, row: &ResourceRow, object: &Arc<Object>) -> Result<Bytes, Status>;

    /// A change, which this watch sees as `event_type`.
    fn change(&mut self, row: &ResourceRow, event: &Event, event_type: EventType) -> Result<Bytes, Status>;

    /// A `BOOKMARK` event, whose `object` has only a kind and metadata.
    fn bookmark(&mut self, row: &ResourceRow, object: Value) -> Result<Bytes, Status>;

    /// An `ERROR` event.
    fn error(&self, status: &Status) -> Bytes;
}

/// The state of a running watch.
pub(crate) struct Watch {
    caches: Caches,
    pub(super) cache: Arc<KindCache>,
    row: Arc<ResourceRow>,
    pub(super) selection: Selection,
    bookmarks: bool,
    bookmark_interval_s: u64,
    initial: VecDeque<Arc<Object>>,
    /// Whether the initial-events-end bookmark is still to be sent.
    pub(super) initial_end: bool,
    backlog: VecDeque<Arc<Event>>,
    subscription: Option<Subscription>,
    resume: Resume,
    /// The client already has this revision. The cache may lag behind it, so events up to it are skipped.
    start_revision: i64,
    /// The revision up to which the client is current, as reported in bookmarks.
    pub(super) progress: i64,
    failure: Option<Box<Status>>,
    /// Fires when fault injection expires the watch with 410.
    pub(super) expiry: Option<oneshot::Receiver<()>>,
    /// Ends the watch without an error, so that the client resumes it instead of listing again.
    pub(super) quorum_lost: CancellationToken,
    ended: bool,
    deadline: Instant,
    next_bookmark: Instant,
    /// Fires at the deadline or the next bookmark, whichever is first.
    timer: Pin<Box<Sleep>>,
    /// Shared with all watches of the resource, so it is updated once per chunk.
    events_sent: Counter,
    /// The events in the current chunk.
    events_in_chunk: usize,
}

impl Watch {
    pub(super) fn new(
        caches: Caches,
        cache: Arc<KindCache>,
        row: Arc<ResourceRow>,
        selection: Selection,
        options: &ListOptions,
        events_sent: Counter,
    ) -> Self {
        let now = Instant::now();
        let seconds = match options.timeout_s {
            Some(seconds) if seconds > 0 => u64::try_from(seconds).unwrap_or(TIMEOUT_S),
            _ => rand::random_range(TIMEOUT_S..TIMEOUT_S * 2),
        };
        let deadline = now + Duration::from_secs(seconds.min(MAX_TIMEOUT_S));
        let is_quiet = seconds >= u64::from(QUIET_WATCH_TIMEOUT_S);
        let mut watch = Self {
            caches,
            cache,
            row,
            selection,
            bookmarks: options.allow_watch_bookmarks,
            bookmark_interval_s: if is_quiet { QUIET_BOOKMARK_S } else { BOOKMARK_S },
            initial: VecDeque::new(),
            initial_end: false,
            backlog: VecDeque::new(),
            subscription: None,
            resume: Resume::AfterRevision(0),
            start_revision: 0,
            progress: 0,
            failure: None,
            expiry: None,
            quorum_lost: CancellationToken::new(),
            ended: false,
            deadline,
            next_bookmark: now,
            timer: Box::pin(sleep_until(deadline)),
            events_sent,
            events_in_chunk: 0,
        };
        watch.schedule_bookmark(now);
        watch
    }

    /// Takes the initial events from a cache snapshot.
    pub(super) fn begin_with_cached(&mut self) -> Result<(), Status> {
        // Read the revision before taking the snapshot, so that the snapshot has every change up to it.
        let reached = self.caches.synced_revision();
        let stored = &self.selection.stored;
        let field_value = stored.indexed_value(self.cache.indexed_field());
        let snapshot = self.cache.snapshot(&stored.scope, field_value, stored.on_corrupt)?;
        let objects = snapshot.objects.into_iter().filter(|object| stored.matches(object)).collect();

        // The watch subscribes only after its initial events are sent. It gets the changes made in the
        // meantime from the cache's history.
        self.resume = Resume::AfterRevision(snapshot.changed_at);
        self.progress = snapshot.changed_at.max(reached);
        self.begin_with(objects)
    }

    /// Queues initial events for `objects`, after filtering on the served form.
    pub(super) fn begin_with(&mut self, objects: Vec<Arc<Object>>) -> Result<(), Status> {
        let (selected, _) = self.selection.select_page(&self.row, objects, None)?;
        self.initial = selected.into();
        Ok(())
    }

    /// Continues with the changes after `revision`.
    pub(super) fn resume_after(&mut self, revision: i64) {
        self.resume = Resume::AfterRevision(revision);
        self.start_revision = revision;
    }

    /// Schedules the next bookmark after the usual interval, or just before the deadline if that is sooner.
    fn schedule_bookmark(&mut self, now: Instant) {
        let usual = now + Duration::from_secs(self.bookmark_interval_s);
        let last = self.deadline.checked_sub(Duration::from_secs(LAST_BOOKMARK_S)).unwrap_or(now);
        self.next_bookmark = if last > now && last < usual { last } else { usual };
    }

    /// Makes `status` the next and last event.
    pub(super) fn fail(&mut self, status: Status) {
        self.failure = Some(Box::new(status));
    }

    /// Runs the watch as the returned stream is polled. The stream may be polled again after it has ended.
    pub(crate) fn into_frames(self: Box<Self>, encoder: impl FrameEncoder + 'static) -> Frames {
        let frames = stream::unfold((self, encoder), |(mut watch, mut encoder)| async move {
            let frame = watch.next(&mut encoder).await?;
            Some((frame, (watch, encoder)))
        });
        Box::pin(frames.fuse())
    }

    /// Returns the next frame, batched with any others that are ready, to save per-write overhead.
    async fn next(&mut self, encoder: &mut dyn FrameEncoder) -> Option<Bytes> {
        let first = self.next_frame(encoder).await?;

        // The chunk stays empty unless a second frame is ready, so a single frame is never copied.
        let mut chunk = BytesMut::new();
        while first.len().max(chunk.len()) < CHUNK_BYTES
            && let Some(frame) = self.ready_frame(encoder)
        {
            if chunk.is_empty() {
                chunk.extend_from_slice(&first);
            }
            chunk.extend_from_slice(&frame);
        }

        self.events_sent.add(std::mem::take(&mut self.events_in_chunk));
        Some(if chunk.is_empty() { first } else { chunk.freeze() })
    }

    /// The next event's frame, if one is queued and nothing must precede it.
    fn ready_frame(&mut self, encoder: &mut dyn FrameEncoder) -> Option<Bytes> {
        while !self.ended && self.failure.is_none() && self.initial.is_empty() && !self.initial_end {
            let event = self.backlog.pop_front().or_else(|| self.subscription.as_mut()?.try_recv())?;
            if let Some(frame) = self.process_event(&event, encoder) {
                return Some(frame);
            }
        }
        None
    }

    async fn next_frame(&mut self, encoder: &mut dyn FrameEncoder) -> Option<Bytes> {
        loop {
            if let Some(status) = self.failure.take() {
                return Some(self.terminate(&status, encoder));
            }
            if self.ended {
                return None;
            }

            if !self.initial.is_empty() {
                return Some(self.initial_chunk(encoder));
            }
            if std::mem::take(&mut self.initial_end) {
                return Some(self.bookmark(true, encoder));
            }

            if let Some(event) = self.backlog.pop_front() {
                if let Some(frame) = self.process_event(&event, encoder) {
                    return Some(frame);
                }
                continue;
            }

            if let Some(frame) = self.wait(encoder).await {
                return Some(frame);
            }
        }
    }

    /// Advances past an event and returns its frame, unless the client already has it or it is filtered out.
    fn process_event(&mut self, event: &Event, encoder: &mut dyn FrameEncoder) -> Option<Bytes> {
        // One revision can have several events, so only the sequence number identifies the position.
        self.resume = Resume::AfterSequence(event.sequence);
        if event.revision <= self.start_revision {
            return None;
        }
        self.progress = self.progress.max(event.revision);
        self.frame(event, encoder)
    }

    /// Waits for an event, the next bookmark or the deadline. Returns a frame only for a bookmark.
    async fn wait(&mut self, encoder: &mut dyn FrameEncoder) -> Option<Bytes> {
        let Some(subscription) = &mut self.subscription else {
            self.attach();
            return None;
        };

        // A watch can be idle for hours after a large list or backlog.
        self.initial.shrink_to_fit();
        self.backlog.shrink_to(IDLE_BACKLOG_EVENTS);

        let wake = if self.bookmarks { self.next_bookmark.min(self.deadline) } else { self.deadline };
        if self.timer.deadline() != wake {
            self.timer.as_mut().reset(wake);
        }

        tokio::select! {
            biased;
            Some(_) = OptionFuture::from(self.expiry.as_mut()) => {
                self.fail(Status::expired("too old resource version: injected fault"));
                None
            }
            event = subscription.next() => {
                match event {
                    Some(event) => self.backlog.push_back(event),
                    // The queue overflowed or the cache was closed. The next call attaches again.
                    None => self.subscription = None,
                }
                None
            }
            () = self.quorum_lost.cancelled() => {
                self.ended = true;
                None
            }
            () = &mut self.timer => self.on_timer(Instant::now(), encoder),
        }
    }

    fn on_timer(&mut self, now: Instant, encoder: &mut dyn FrameEncoder) -> Option<Bytes> {
        if now >= self.deadline {
            self.ended = true;
            return None;
        }

        // Read the revision before checking the queue: all events up to it were queued by then.
        let reached = self.caches.synced_revision();
        if let Some(event) = self.subscription.as_mut().and_then(Subscription::try_recv) {
            self.backlog.push_back(event);
            self.next_bookmark = now + Duration::from_millis(BOOKMARK_RETRY_MS);
            return None;
        }
        if self.subscription.take_if(|subscription| subscription.is_closed()).is_some() {
            // Changes up to `reached` may not have been queued.
            return None;
        }

        self.progress = self.progress.max(reached);
        self.schedule_bookmark(now);
        Some(self.bookmark(false, encoder))
    }

    fn attach(&mut self) {
        let scope = self.selection.stored.watcher_scope(self.cache.indexed_field());
        match self.cache.attach(&scope, self.resume) {
            Attached::Closed => self.ended = true,
            Attached::TooOld { floor } => {
                let stored = &self.selection.stored;
                if stored.on_corrupt == OnCorrupt::Fail
                    && let Err(error) = self.cache.check_readable(&stored.scope)
                {
                    return self.fail(error.into());
                }

                let from = match self.resume {
                    Resume::AfterRevision(revision) => revision,
                    Resume::AfterSequence(_) => self.progress,
                };
                self.fail(Status::expired(format!("too old resource version: {from} ({floor})")));
            }
            Attached::Behind(events) => self.backlog.extend(events),
            Attached::Live(events, subscription) => {
                self.backlog.extend(events);
                self.subscription = Some(subscription);
            }
        }
    }

    fn initial_chunk(&mut self, encoder: &mut dyn FrameEncoder) -> Bytes {
        if encoder.needs_served_form() {
            // Convert the next objects in one batch to fill the cache. Any error recurs below.
            let ahead = self.initial.len().min(INITIAL_BATCH);
            drop(self.row.served_all(&self.initial.make_contiguous()[..ahead]));
        }

        let mut chunk = BytesMut::new();
        while !self.ended && chunk.len() < CHUNK_BYTES {
            let Some(object) = self.initial.pop_front() else { break };
            let frame = encoder.initial(&self.row, &object);
            self.events_in_chunk += 1;
            chunk.extend_from_slice(&frame.unwrap_or_else(|status| self.terminate(&status, encoder)));
        }
        chunk.freeze()
    }

    fn frame(&mut self, event: &Event, encoder: &mut dyn FrameEncoder) -> Option<Bytes> {
        let frame = match self.selection.event_type(&self.row, event) {
            Ok(event_type) => encoder.change(&self.row, event, event_type?),
            Err(status) => Err(status),
        };
        self.events_in_chunk += 1;
        Some(frame.unwrap_or_else(|status| self.terminate(&status, encoder)))
    }

    fn bookmark(&mut self, ends_initial_events: bool, encoder: &mut dyn FrameEncoder) -> Bytes {
        let mut metadata = json!({"resourceVersion": self.progress.to_string()});
        if ends_initial_events {
            metadata["annotations"] = json!({"k8s.io/initial-events-end": "true"});
        }
        let row = &self.row;
        let object = json!({"kind": row.resource.kind, "apiVersion": row.api_version, "metadata": metadata});
        let frame = encoder.bookmark(row, object);
        self.events_in_chunk += 1;
        frame.unwrap_or_else(|status| self.terminate(&status, encoder))
    }

    /// Ends the watch and returns its `ERROR` frame.
    fn terminate(&mut self, status: &Status, encoder: &dyn FrameEncoder) -> Bytes {
        self.ended = true;
        encoder.error(status)
    }
}

/// Initial objects converted per batch.
const INITIAL_BATCH: usize = 200;

/// The maximum watch timeout: one year.
const MAX_TIMEOUT_S: u64 = 365 * 24 * 3600;
