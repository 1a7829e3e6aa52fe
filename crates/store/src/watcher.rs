//! One watch, and the queue of what waits for it. It is bounded in messages and in bytes: a
//! watcher that does not keep up gets [`Error::WatchLagging`] and is dropped.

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

/// Most messages that wait for one watcher; the next one ends its watch.
pub(crate) const QUEUE_MESSAGES_MAX: usize = 8_192;
/// Most bytes of keys and values that wait for one watcher, whatever their number.
pub(crate) const QUEUE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Bytes of history that wait for one watcher; it is sent more when it has received some.
const HISTORY_BYTES_MAX: usize = 8 * 1024 * 1024;

/// What an event weighs beside its keys and values.
const EVENT_BYTES: usize = 192;

/// How much may wait for one watcher.
#[derive(Debug, Clone)]
pub(crate) struct QueueLimits {
    /// Messages; see [`QUEUE_MESSAGES_MAX`].
    pub(crate) messages: usize,
    /// Bytes; see [`QUEUE_BYTES_MAX`].
    pub(crate) bytes: usize,
    /// Shares a bound with other watchers.
    pub(crate) budget: Option<Arc<QueueBudget>>,
}

impl Default for QueueLimits {
    fn default() -> Self {
        Self { messages: QUEUE_MESSAGES_MAX, bytes: QUEUE_BYTES_MAX, budget: None }
    }
}

/// A watcher's part of a bound that several share. Whoever receives its messages takes them
/// off again with [`Account::received`].
#[derive(Debug)]
pub(crate) struct QueueBudget {
    /// Bytes that wait; `None` once nobody receives any more.
    queued: Mutex<Option<usize>>,
    /// Bytes that wait for all who share the bound.
    total: Arc<AtomicUsize>,
    bytes_max: usize,
}

impl QueueBudget {
    /// An account below a bound of `bytes_max` for all that share `total`.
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

    /// A message does not wait any more.
    pub(crate) fn release(&self, message: &WatchMessage) {
        if let Some(queued) = &mut *self.queued.lock() {
            let bytes = message_bytes(message).min(*queued);
            *queued -= bytes;
            self.total.fetch_sub(bytes, Ordering::Relaxed);
        }
    }

    /// Nothing of it will be received any more.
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
    /// Sizes of the messages that wait, oldest first.
    queued: VecDeque<usize>,
    queued_bytes: usize,
    /// Whether anything was sent since the last progress message was due.
    pub(crate) busy: bool,
}

impl Watcher {
    /// Begins a watch. One place of its queue is kept for the reason of its end.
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

    /// Forgets the sizes of what was received, and answers how many messages have room.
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

    /// Sends a message; answers whether the watch goes on.
    pub(crate) fn send(&mut self, message: WatchMessage) -> bool {
        let free = self.update_queued();
        let shared_full = self.budget.as_ref().is_some_and(|budget| budget.is_full());
        if free <= 1 || self.queued_bytes > self.bytes_max || shared_full {
            tracing::debug!(range = ?self.range, "a watcher fell behind");
            self.end(Error::WatchLagging);
            return false;
        }
        self.record_sent(message_bytes(&message));
        self.busy = true;
        !matches!(self.sender.try_send(Ok(message)), Err(TrySendError::Closed(_)))
    }

    /// Sends what the watch reports of a message of history, as soon as there is room for it;
    /// answers whether the watch goes on.
    pub(crate) async fn send_history(&mut self, message: WatchMessage) -> bool {
        let Some(message) = apply_filters(self.filters, message) else { return true };
        loop {
            let free = self.update_queued();
            if self.queued_bytes < HISTORY_BYTES_MAX {
                break;
            }
            // There is room for one more when the oldest was received.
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

    /// Says why the watch ends.
    pub(crate) fn end(&self, error: Error) {
        // Whoever watched may be gone.
        let _ = self.sender.try_send(Err(error));
    }
}

/// Leaves out of a message what filters do not let pass; `None` when nothing is left.
pub(crate) fn apply_filters(filters: WatchFilters, message: WatchMessage) -> Option<WatchMessage> {
    match message {
        WatchMessage::Events { revision, mut events } => {
            events.retain(|event| filters.allows(event.kind));
            (!events.is_empty()).then_some(WatchMessage::Events { revision, events })
        }
        progress @ WatchMessage::Progress { .. } => Some(progress),
    }
}

/// About how much memory a message holds.
pub(crate) fn message_bytes(message: &WatchMessage) -> usize {
    let kv = |kv: &KeyValue| kv.key.len() + kv.value.len();
    let event = |event: &Event| EVENT_BYTES + kv(&event.kv) + event.prev.as_ref().map_or(0, kv);
    match message {
        WatchMessage::Events { events, .. } => events.iter().map(event).sum(),
        WatchMessage::Progress { .. } => 0,
    }
}
