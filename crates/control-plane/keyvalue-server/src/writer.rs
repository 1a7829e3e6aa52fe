//! Commits writes. An application's writes that arrive during one transaction form the next, so that a contended
//! counter costs one fsync per batch and conflicts only with other servers.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use coracle_keyvalue_protocol::{Operation, Response, VALUE_BYTES_MAX};
use http::StatusCode;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::Failure;
use super::quota::{InFlight, Quotas};
use super::storage::{Owner, Storage, read_failure, write_failure};

/// Writes per transaction. With their values of at most [`VALUE_BYTES_MAX`] in total, they fit etcd's limits.
const BATCH_WRITES_MAX: usize = 32;
/// How often a batch is tried while other servers write to the same application. After that, clients get 429.
const ATTEMPTS_MAX: usize = 8;
/// How long this server relies on its copy of the other applications' usage.
const USAGE_AGE_MAX: Duration = Duration::from_secs(1);

pub(crate) struct Writer {
    storage: Storage,
    quotas: Arc<Quotas>,
    /// Has an entry while a task commits that application's writes. The quota on requests in flight bounds it.
    queues: Mutex<HashMap<Owner, Vec<Write>>>,
    usage: Mutex<Usage>,
}

#[derive(Default)]
struct Usage {
    bytes: HashMap<Owner, u64>,
    read_at: Option<Instant>,
}

struct Write {
    key: Bytes,
    operation: Operation,
    reply: oneshot::Sender<Result<Response, Failure>>,
    _in_flight: InFlight,
}

impl Writer {
    pub(crate) fn new(storage: Storage, quotas: Arc<Quotas>) -> Arc<Self> {
        Arc::new(Self { storage, quotas, queues: Mutex::default(), usage: Mutex::default() })
    }

    /// Returns once the write is durable.
    pub(crate) async fn write(
        self: &Arc<Self>,
        owner: Owner,
        key: Bytes,
        operation: Operation,
        in_flight: InFlight,
    ) -> Result<Response, Failure> {
        let (reply, response) = oneshot::channel();
        let write = Write { key, operation, reply, _in_flight: in_flight };
        match self.queues.lock().entry(owner) {
            Entry::Occupied(mut queue) => queue.get_mut().push(write),
            Entry::Vacant(queue) => {
                tokio::spawn(Arc::clone(self).drain(queue.key().clone()));
                queue.insert(vec![write]);
            }
        }
        response.await.map_err(|_| write_failure(coracle_store::Error::Closed))?
    }

    async fn drain(self: Arc<Self>, owner: Owner) {
        while let Some(writes) = self.next_batch(&owner) {
            let results =
                self.commit(&owner, &writes).await.unwrap_or_else(|failure| vec![Err(failure); writes.len()]);
            for (write, result) in writes.into_iter().zip(results) {
                // The client may have disconnected.
                let _ = write.reply.send(result);
            }
        }
    }

    fn next_batch(&self, owner: &Owner) -> Option<Vec<Write>> {
        let mut queues = self.queues.lock();
        let queue = queues.get_mut(owner)?;
        // A write that its client has given up on must not take effect after that client's later ones.
        queue.retain(|write| !write.reply.is_closed());
        let mut bytes = 0;
        let fitting = queue.iter().take(BATCH_WRITES_MAX).take_while(|write| {
            bytes += write.operation.value_bytes();
            bytes <= VALUE_BYTES_MAX
        });
        match fitting.count() {
            0 => queues.remove(owner).and(None),
            count => Some(queue.drain(..count).collect()),
        }
    }

    /// Returns the result of each write.
    async fn commit(
        &self,
        owner: &Owner,
        writes: &[Write],
    ) -> Result<Vec<Result<Response, Failure>>, Failure> {
        let bytes_max = self.bytes_max(owner).await?;
        for _ in 0..ATTEMPTS_MAX {
            let keys = writes.iter().map(|write| write.key.clone()).collect();
            let (mut batch, revision) = self.storage.begin(owner, keys).await.map_err(read_failure)?;
            self.quotas.charge_work(&owner.namespace, batch.value_bytes());
            let results =
                writes.iter().map(|write| batch.apply(&write.key, &write.operation, bytes_max)).collect();
            if self.storage.commit(owner, &batch, revision).await.map_err(write_failure)? {
                self.usage.lock().bytes.insert(owner.clone(), batch.bytes());
                return Ok(results);
            }
        }
        Err((StatusCode::TOO_MANY_REQUESTS, "too many concurrent writes to the key-value store".to_owned()))
    }

    /// The size that an application may have, given what the others use. Concurrent writes of other applications can
    /// exceed a quota by up to the burst of the write rate.
    async fn bytes_max(&self, owner: &Owner) -> Result<u64, Failure> {
        if self.usage.lock().read_at.is_none_or(|at| at.elapsed() > USAGE_AGE_MAX) {
            let bytes = self.storage.usage().await.map_err(read_failure)?.into_iter().collect();
            *self.usage.lock() = Usage { bytes, read_at: Some(Instant::now()) };
        }
        let mut in_namespace = 0;
        let mut in_cluster = 0;
        for (other, bytes) in self.usage.lock().bytes.iter().filter(|(other, _)| *other != owner) {
            in_cluster += bytes;
            in_namespace += if other.namespace_uid == owner.namespace_uid { *bytes } else { 0 };
        }
        Ok(self
            .quotas
            .namespace_bytes_max()
            .saturating_sub(in_namespace)
            .min(self.quotas.bytes_max().saturating_sub(in_cluster)))
    }
}
