//! The records of one signal that wait for export, in batches for each resource.
//!
//! A resource can hold only as much as remains free, which is at most half of the queue. A container that floods the
//! queue therefore loses its own records rather than those of others.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use coracle_metrics::{Counter, metrics};
use opentelemetry::{Array, KeyValue, Value};
use opentelemetry_sdk::Resource;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::config::ExportConfig;

/// Maximum memory of a queue, in bytes. Further records are dropped. As much again can be in flight.
const QUEUE_BYTES_MAX: usize = 16 << 20;
/// Maximum memory of a batch, in bytes. Collectors accept gRPC messages of 4 MiB by default.
const BATCH_BYTES_MAX: usize = 1 << 20;

metrics! {
    /// What became of the records that a node created.
    pub(crate) struct QueueMetrics {
        /// Number of spans or log records that the OTLP collector received.
        exported: Counter("coracle_telemetry_exported_total", ["signal"]),
        /// Number of spans or log records that were lost because the queue was full or the export failed.
        dropped: Counter("coracle_telemetry_dropped_total", ["signal"]),
    }
}

/// A bounded queue with many producers and one consumer.
#[derive(Debug)]
pub(crate) struct Queue<R> {
    pub(crate) exported: Counter,
    pub(crate) dropped: Counter,
    capacity: Size,
    batch_size: Size,
    state: Mutex<State<R>>,
    /// Notified when the queue gets its first record, and when it becomes due.
    changed: Notify,
}

/// Records of one resource that are sent in one request.
#[derive(Debug)]
pub(crate) struct Batch<R> {
    pub(crate) resource: Arc<Resource>,
    pub(crate) records: Vec<R>,
    size: Size,
}

impl<R> Batch<R> {
    /// A batch that bypasses the queue.
    pub(crate) fn new(resource: Arc<Resource>, records: Vec<R>) -> Self {
        Self { resource, records, size: Size::default() }
    }
}

#[derive(Debug)]
struct State<R> {
    /// By the address of the resource, which the batches keep alive.
    backlogs: HashMap<usize, (Size, Vec<Batch<R>>)>,
    size: Size,
    /// Whether the records should be sent without waiting for more.
    is_due: bool,
}

impl<R> Default for State<R> {
    fn default() -> Self {
        Self { backlogs: HashMap::new(), size: Size::default(), is_due: false }
    }
}

#[derive(Debug, Clone, Copy, Default)]
struct Size {
    records: usize,
    bytes: usize,
}

impl Size {
    fn plus(self, other: Self) -> Self {
        Self { records: self.records + other.records, bytes: self.bytes + other.bytes }
    }

    fn fits(self, limit: Self) -> bool {
        self.records <= limit.records && self.bytes <= limit.bytes
    }
}

impl<R> Queue<R> {
    pub(crate) fn new(signal: &str, config: &ExportConfig, metrics: &QueueMetrics) -> Arc<Self> {
        Arc::new(Self {
            exported: metrics.exported.with([signal]),
            dropped: metrics.dropped.with([signal]),
            capacity: Size { records: config.queue_records, bytes: QUEUE_BYTES_MAX },
            batch_size: Size { records: config.batch_records, bytes: BATCH_BYTES_MAX },
            state: Mutex::default(),
            changed: Notify::new(),
        })
    }

    /// Adds a record that points to `heap_bytes` of memory, or drops it.
    pub(crate) fn push(&self, resource: &Arc<Resource>, record: R, heap_bytes: usize) {
        let key = Arc::as_ptr(resource).addr();
        let size = Size { records: 1, bytes: size_of::<R>() + heap_bytes };
        let mut state = self.state.lock();
        let was_empty = state.backlogs.is_empty();
        let was_due = state.is_due;
        let held = state.backlogs.get(&key).map_or_else(Size::default, |(held, _)| *held);
        if state.size.plus(held).plus(size).fits(self.capacity) {
            state.size = state.size.plus(size);
            state.is_due |= !state.size.plus(size).fits(self.batch_size);
            let (held, batches) = state.backlogs.entry(key).or_default();
            *held = held.plus(size);
            match batches.last_mut().filter(|batch| batch.size.plus(size).fits(self.batch_size)) {
                Some(batch) => {
                    batch.records.push(record);
                    batch.size = batch.size.plus(size);
                }
                None => batches.push(Batch { resource: Arc::clone(resource), records: vec![record], size }),
            }
        } else {
            state.is_due = true;
            self.dropped.inc();
        }
        if was_empty || state.is_due != was_due {
            self.changed.notify_one();
        }
    }

    /// Waits for a record, and then for `delay` or enough records to fill a batch.
    pub(crate) async fn wait_until_due(&self, delay: Duration) {
        self.wait_until(|state| !state.backlogs.is_empty()).await;
        // On timeout, the partial batches are due.
        let _ = tokio::time::timeout(delay, self.wait_until(|state| state.is_due)).await;
    }

    /// Removes all records.
    pub(crate) fn take(&self) -> Vec<Batch<R>> {
        let state = std::mem::take(&mut *self.state.lock());
        state.backlogs.into_values().flat_map(|(_, batches)| batches).collect()
    }

    async fn wait_until(&self, condition: fn(&State<R>) -> bool) {
        while !condition(&self.state.lock()) {
            self.changed.notified().await;
        }
    }
}

/// The memory of attributes, in bytes.
pub(crate) fn attribute_bytes<'a>(attributes: impl IntoIterator<Item = &'a KeyValue>) -> usize {
    let bytes = |pair: &KeyValue| size_of::<KeyValue>() + pair.key.as_str().len() + value_bytes(&pair.value);
    attributes.into_iter().map(bytes).sum()
}

/// The memory that a value points to, in bytes.
pub(crate) fn value_bytes(value: &Value) -> usize {
    // The size of an element once it is converted for export.
    const ELEMENT_BYTES: usize = 32;
    match value {
        Value::String(text) => text.as_str().len(),
        Value::Array(Array::Bool(items)) => items.len() * ELEMENT_BYTES,
        Value::Array(Array::I64(items)) => items.len() * ELEMENT_BYTES,
        Value::Array(Array::F64(items)) => items.len() * ELEMENT_BYTES,
        Value::Array(Array::String(items)) => {
            items.iter().map(|text| ELEMENT_BYTES + text.as_str().len()).sum()
        }
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // Threat model: Queued spans and exported logs; Telemetry
    #[test]
    fn flooding_resource_leaves_space_for_others() {
        let config = crate::config::tests::parse("*ENDPOINT=http://a").unwrap().traces.unwrap().export;
        // One flood exceeds the limit on records, and the other the limit on bytes.
        for (bytes, accepted, batches) in [(0, config.queue_records / 2, 16), (BATCH_BYTES_MAX / 2, 16, 8)] {
            let queue = Queue::new("spans", &config, &QueueMetrics::default());
            let [noisy, quiet] = [(); 2].map(|()| Arc::new(Resource::builder_empty().build()));
            (0..config.queue_records).for_each(|_| queue.push(&noisy, (), bytes));
            queue.push(&quiet, (), bytes);
            assert_eq!(queue.dropped.get() as usize, config.queue_records - accepted);
            let taken = queue.take();
            assert_eq!(taken.len(), batches + 1);
            assert_eq!(taken.iter().map(|batch| batch.records.len()).sum::<usize>(), accepted + 1);
        }
    }
}
