//! A watcher's queue, bounded in messages and bytes. Sending never blocks.

use std::collections::VecDeque;

use tokio::sync::mpsc::{self, error::TrySendError};

use crate::{
    kv::{Error, WatchMessage, WatchStream},
    watcher::{QUEUE_BYTES_MAX, QUEUE_MESSAGES_MAX, message_bytes},
};

/// The sending end of a [`WatchStream`].
pub(super) struct Outbox {
    sender: mpsc::Sender<Result<WatchMessage, Error>>,
    /// Sizes of the queued messages, oldest first.
    queued: VecDeque<usize>,
    queued_bytes: usize,
}

impl Outbox {
    /// Creates a queue for [`QUEUE_MESSAGES_MAX`] messages, plus one slot for the final error.
    pub(super) fn new() -> (Self, WatchStream) {
        let (sender, receiver) = mpsc::channel(QUEUE_MESSAGES_MAX + 1);
        (Self { sender, queued: VecDeque::new(), queued_bytes: 0 }, receiver)
    }

    /// Waits until the receiver is dropped.
    pub(super) async fn closed(&self) {
        self.sender.closed().await;
    }

    /// Whether the receiver was dropped.
    pub(super) fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }

    /// Queues a message and returns whether the watch continues. A full queue ends it with
    /// [`Error::WatchLagging`].
    pub(super) fn send(&mut self, message: WatchMessage) -> bool {
        let free = self.sender.capacity();
        let queued = self.sender.max_capacity() - free;
        while self.queued.len() > queued {
            self.queued_bytes -= self.queued.pop_front().unwrap_or_default();
        }
        if free <= 1 || self.queued_bytes > QUEUE_BYTES_MAX {
            self.end(Error::WatchLagging);
            return false;
        }
        let bytes = message_bytes(&message);
        self.queued.push_back(bytes);
        self.queued_bytes += bytes;
        !matches!(self.sender.try_send(Ok(message)), Err(TrySendError::Closed(_)))
    }

    /// Sends the error that ends the watch.
    pub(super) fn end(&self, error: Error) {
        // The receiver may have been dropped.
        let _ = self.sender.try_send(Err(error));
    }
}
