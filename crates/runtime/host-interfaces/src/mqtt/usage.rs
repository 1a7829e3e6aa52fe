//! A snapshot of a container's stored messages, for metrics.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tokio::sync::OnceCell;

use super::{Outbox, SetAside, queue};
use crate::Context;

/// The state of a container's queues.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueUsage {
    /// The messages in the outbox.
    pub outbox_messages: u64,
    /// How much of the outbox's capacity they take.
    pub outbox_bytes: u64,
    /// The age of the first of them, or 0.
    pub outbox_age_seconds: u64,
    /// The messages that the outbox has failed to store.
    pub outbox_failures: u64,
    /// The messages that triggers and the outbox have set aside.
    pub set_aside_messages: u64,
    /// The stored bytes that were skipped because they are corrupt.
    pub corrupt_bytes: u64,
}

impl QueueUsage {
    /// Returns `None` if the container uses neither an outbox nor an MQTT trigger. This does no I/O.
    #[must_use]
    pub fn of(context: &Context) -> Option<Self> {
        let outbox = context.state::<OnceCell<Option<Arc<Outbox>>>>().get().cloned().flatten();
        let set_aside = context.state::<OnceCell<Arc<SetAside>>>().get().map(|store| store.stats());
        if outbox.is_none() && set_aside.is_none() {
            return None;
        }

        let rejected = outbox.as_ref().map(|outbox| outbox.rejected_stats()).unwrap_or_default();
        let (queued, outbox_failures) = outbox.map(|outbox| outbox.stats()).unwrap_or_default();
        let set_aside = set_aside.unwrap_or_default();
        Some(Self {
            outbox_messages: queued.messages,
            outbox_bytes: queued.bytes,
            outbox_age_seconds: queued.oldest.map_or(0, |time| queue::now().saturating_sub(time)),
            outbox_failures,
            set_aside_messages: set_aside.messages + rejected.messages,
            corrupt_bytes: queued.corrupt_bytes + set_aside.corrupt_bytes + rejected.corrupt_bytes,
        })
    }
}
