//! A watch and its queue, which is bounded in messages and bytes. A watcher that falls behind gets
//! [`Error::WatchLagging`] and is dropped.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use parking_lot::Mutex;
use tokio::sync::mpsc::{self, error::TrySendError};

use crate::kv::{
    Error, Event, EventKind, KeyRange, KeyValue, WatchFilters, WatchMessage, WatchRequest, WatchStream,
};

/// Maximum messages queued for one watcher. The next one ends its watch.
pub(crate) const QUEUE_MESSAGES_MAX: usize = 8_192;
/// Maximum bytes queued for one watcher, regardless of the number of messages.
pub(crate) const QUEUE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Maximum bytes of history queued for one watcher. Catch-up pauses until it receives some.
const HISTORY_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Overhead per event, in addition to its keys and values.
const EVENT_BYTES: usize = 192;

/// The limits of one watcher's queue.
#[derive(Debug, Clone)]
pub(crate) struct QueueLimits {
    /// Messages; see [`QUEUE_MESSAGES_MAX`].
    pub(crate) messages: usize,
    /// Bytes; see [`QUEUE_BYTES_MAX`].
    pub(crate) bytes: usize,
    /// A byte budget shared with other watchers.
    pub(crate) budget: Option<Arc<QueueBudget>>,
}

impl Default for QueueLimits {
    fn default() -> Self {
        Self { messages: QUEUE_MESSAGES_MAX, bytes: QUEUE_BYTES_MAX, budget: None }
    }
}

/// Tracks one watcher's use of a shared byte budget. The receiver releases each message with
/// [`QueueBudget::release`].
#[derive(Debug)]
pub(crate) struct QueueBudget {
    /// This watcher's queued bytes; `None` once closed.
    queued: Mutex<Option<usize>>,
    /// The queued bytes of all watchers that share the budget.
    total: Arc<AtomicUsize>,
    bytes_max: usize,
}

impl QueueBudget {
    /// Creates a share in a budget of `bytes_max`, whose usage is counted in `total`.
    pub(crate) fn new(total: &Arc<AtomicUsize>, bytes_max: usize) -> Arc<Self> {
        Arc::new(Self { queued: Mutex::new(Some(0)), total: total.clone(), bytes_max })
    }

    fn is_full(&self) -> bool {
        self.total.load(Ordering::Relaxed) > self.bytes_max
    }

    fn charge(&self, bytes: usize) {
        if let Some(queued) = &mut *self.queued.lock() {
            *queued += bytes;
            self.total.fetch_add(bytes, Ordering::Relaxed);
        }
    }

    /// Releases the bytes of a received message.
    pub(crate) fn release(&self, message: &WatchMessage) {
        if let Some(queued) = &mut *self.queued.lock() {
            let bytes = message_bytes(message).min(*queued);
            *queued -= bytes;
            self.total.fetch_sub(bytes, Ordering::Relaxed);
        }
    }

    /// Releases all of this watcher's bytes and stops counting.
    pub(crate) fn close(&self) {
        if let Some(queued) = self.queued.lock().take() {
            self.total.fetch_sub(queued, Ordering::Relaxed);
        }
    }
}

type Sender = mpsc::Sender<Result<WatchMessage, Error>>;

/// One watch.
pub(crate) struct Watcher {
    pub(crate) range: KeyRange,
    pub(crate) prev_kv: bool,
    filters: WatchFilters,
    pub(crate) progress: bool,
    pub(crate) group: u64,
    bytes_max: usize,
    budget: Option<Arc<QueueBudget>>,
    /// First revision to send.
    pub(crate) from: i64,
    pub(crate) sender: Sender,
    /// Sizes of the queued messages, oldest first.
    queued: VecDeque<usize>,
    queued_bytes: usize,
    /// Whether anything was sent since the last progress message was due.
    pub(crate) busy: bool,
}

impl Watcher {
    /// Creates a watcher and its stream. One queue slot is reserved for the final error.
    pub(crate) fn new(request: WatchRequest, limits: QueueLimits) -> (Self, WatchStream) {
        let (sender, receiver) = mpsc::channel(limits.messages + 1);
        let watcher = Self {
            range: request.range,
            prev_kv: request.prev_kv,
            filters: request.filters,
            progress: request.progress_notify,
            group: request.group,
            bytes_max: limits.bytes,
            budget: limits.budget,
            from: request.start_revision,
            sender,
            queued: VecDeque::new(),
            queued_bytes: 0,
            busy: false,
        };
        (watcher, receiver)
    }

    /// Stops counting the messages that were received, and returns the number of free slots.
    fn update_queued(&mut self) -> usize {
        let free = self.sender.capacity();
        let queued = self.sender.max_capacity() - free;
        while self.queued.len() > queued {
            self.queued_bytes -= self.queued.pop_front().unwrap_or_default();
        }
        free
    }

    fn record_sent(&mut self, bytes: usize) {
        self.queued.push_back(bytes);
        self.queued_bytes += bytes;
        if let Some(budget) = &self.budget {
            budget.charge(bytes);
        }
    }

    /// Queues a message without blocking. Returns whether the watch continues.
    pub(crate) fn send(&mut self, message: WatchMessage) -> bool {
        let free = self.update_queued();
        let shared_full = self.budget.as_ref().is_some_and(|budget| budget.is_full());
        if free <= 1 || self.queued_bytes > self.bytes_max || shared_full {
            tracing::debug!(range = ?self.range, "watcher fell behind");
            self.end(Error::WatchLagging);
            return false;
        }
        self.record_sent(message_bytes(&message));
        self.busy = true;
        !matches!(self.sender.try_send(Ok(message)), Err(TrySendError::Closed(_)))
    }

    /// Filters and sends a history message, waiting for queue space. Returns whether the watch continues.
    pub(crate) async fn send_history(&mut self, message: WatchMessage) -> bool {
        let Some(message) = apply_filters(self.filters, message) else { return true };
        loop {
            let free = self.update_queued();
            if self.queued_bytes < HISTORY_BYTES_MAX {
                break;
            }
            // Wait until the oldest message has been received.
            if self.sender.reserve_many(free + 1).await.is_err() {
                return false;
            }
        }
        self.record_sent(message_bytes(&message));
        self.sender.send(Ok(message)).await.is_ok()
    }

    /// Whether the watch reports changes of this kind.
    pub(crate) fn allows(&self, kind: EventKind) -> bool {
        self.filters.allows(kind)
    }

    /// Sends the error that ends the watch.
    pub(crate) fn end(&self, error: Error) {
        // The receiver may have been dropped.
        let _ = self.sender.try_send(Err(error));
    }
}

/// Applies `filters` to a message; `None` if no event remains.
pub(crate) fn apply_filters(filters: WatchFilters, message: WatchMessage) -> Option<WatchMessage> {
    match message {
        WatchMessage::Events { revision, mut events } => {
            events.retain(|event| filters.allows(event.kind));
            (!events.is_empty()).then_some(WatchMessage::Events { revision, events })
        }
        progress @ WatchMessage::Progress { .. } => Some(progress),
    }
}

/// Approximate size of a message in memory.
pub(crate) fn message_bytes(message: &WatchMessage) -> usize {
    let kv = |kv: &KeyValue| kv.key.len() + kv.value.len();
    let event = |event: &Event| EVENT_BYTES + kv(&event.kv) + event.prev.as_ref().map_or(0, kv);
    match message {
        WatchMessage::Events { events, .. } => events.iter().map(event).sum(),
        WatchMessage::Progress { .. } => 0,
    }
}
