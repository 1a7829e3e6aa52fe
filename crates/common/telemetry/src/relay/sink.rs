//! The destination of a tracer's or logger's records, which depends on the process that it runs in.

use std::sync::Arc;

use opentelemetry_sdk::Resource;

use super::{Outbox, Relayed};
use crate::queue::Queue;

/// Accepts the finished records of one resource and signal, without waiting.
#[derive(Debug)]
pub(crate) enum Sink<R> {
    Node(Arc<Resource>, Arc<Queue<R>>),
    Worker(Outbox),
}

impl<R: Relayed> Sink<R> {
    /// Queues a record that points to `heap_bytes` of memory, or drops it.
    pub(crate) fn push(&self, record: R, heap_bytes: usize) {
        match self {
            Self::Node(resource, queue) => queue.push(resource, record, heap_bytes),
            Self::Worker(outbox) => outbox.push(&record.into_wire()),
        }
    }
}

impl<R> Clone for Sink<R> {
    fn clone(&self) -> Self {
        match self {
            Self::Node(resource, queue) => Self::Node(Arc::clone(resource), Arc::clone(queue)),
            Self::Worker(outbox) => Self::Worker(outbox.clone()),
        }
    }
}
