//! A durable queue of messages on a volume: a checksummed log with group commit.
//!
//! # Invariants
//!
//! - A message is synced before [`Queue::push`] returns. Concurrent calls share one write and one sync.
//! - Removals are not synced, so a power cut can repeat messages but cannot lose any.
//! - Corruption loses only the records that it touches, and is counted and logged.
//! - Reading and removing succeed on a full or read-only disk.
//! - Containers with the same path share one [`Log`], since a namespace's pods run in one process. A lock excludes
//!   other processes.

mod backlog;
mod directory;
mod log;
mod record;
mod segment;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::{Arc, Weak};

use coracle_util::budget::{Budget, Reservation, Resource};
use parking_lot::Mutex;
use tokio::sync::{Notify, OnceCell, OwnedMutexGuard, oneshot};

use self::backlog::Backlog;
use self::directory::{Directory, Identity};
use self::log::Log;
pub(super) use self::log::{Batch, Position, Stats};
pub(super) use self::record::Record;
use self::segment::SEGMENT_BYTES;
use crate::Container;
use crate::sqlite::PrivateDatabase;

/// The open files of a queue: its directory, its lock, and a segment.
const QUEUE_FILES: u64 = 3;

/// The queues that are open in this process.
static QUEUES: Mutex<BTreeMap<Identity, Weak<Shared>>> = Mutex::new(BTreeMap::new());

/// A container's handle to a queue.
pub(super) struct Queue {
    container: Arc<dyn Container>,
    path: String,
    shared: Arc<Shared>,
    /// The corrupt bytes that this container has logged.
    logged_bytes: Mutex<u64>,
    _files: Reservation,
}

#[derive(Default)]
struct Shared {
    /// `None` until the log has been opened.
    log: Arc<tokio::sync::Mutex<Option<Log>>>,
    /// Set once the queue has been opened as an outbox.
    backlog: OnceCell<Option<Backlog>>,
    /// The messages for the next commit. Each is charged to its container's memory limit.
    waiting: Mutex<VecDeque<Push>>,
    stats: Mutex<Stats>,
    added: Notify,
    consumer: tokio::sync::Mutex<u64>,
}

struct Push {
    record: Record,
    capacity_bytes: u64,
    result: oneshot::Sender<Result<(), PushError>>,
    _memory: Reservation,
}

/// A message was not stored.
#[derive(Debug, Clone, thiserror::Error)]
pub(super) enum PushError {
    #[error("the queue is full")]
    Full,
    #[error("{0}")]
    Io(Arc<io::Error>),
}

impl From<io::Error> for PushError {
    fn from(error: io::Error) -> Self {
        Self::Io(Arc::new(error))
    }
}

impl Queue {
    /// Opens or creates the queue that stands for `path` in the container.
    pub(super) async fn open(container: &Arc<dyn Container>, path: &str) -> io::Result<Self> {
        let _files =
            container.budget().reserve(Resource::Descriptors, QUEUE_FILES).map_err(io::Error::other)?;
        let locate = {
            let container = Arc::clone(container);
            let path = path.to_owned();
            move || Directory::new(container.private_file(&path)?)
        };
        let (directory, identity) = container.blocking(locate).await??;

        let shared = share(identity);
        let mut log = Arc::clone(&shared.log).lock_owned().await;
        let budget = container.budget().clone();
        let open = move || {
            if log.is_none() {
                *log = Some(Log::open(directory, &budget)?);
            }
            io::Result::Ok(())
        };
        container.blocking(open).await??;

        let container = Arc::clone(container);
        let queue = Self { container, path: path.to_owned(), shared, logged_bytes: Mutex::new(0), _files };
        // This publishes the statistics, and logs any corruption.
        queue.run(|_, _| Ok(())).await?;
        Ok(queue)
    }

    /// Like [`Self::open`], but the queue starts with the messages that an earlier version has left at `path`.
    pub(super) async fn open_outbox(container: &Arc<dyn Container>, path: &str) -> io::Result<Self> {
        let queue = Self::open(container, path).await?;
        let database = queue.database();
        queue.shared.backlog.get_or_try_init(|| Backlog::open(&database, now())).await?;
        Ok(queue)
    }

    pub(super) fn stats(&self) -> Stats {
        let mut stats = *self.shared.stats.lock();
        if let Some(backlog) = self.backlog() {
            backlog.add_to(&mut stats);
        }
        stats
    }

    /// Stores a message durably, unless the queue would then exceed `capacity_bytes`.
    pub(super) async fn push(&self, record: Record, capacity_bytes: u64) -> Result<(), PushError> {
        let memory = self.container.budget().reserve(Resource::Memory, record.size() as u64);
        let _memory = memory.map_err(io::Error::other)?;

        let capacity_bytes = capacity_bytes.saturating_sub(self.backlog().map_or(0, Backlog::bytes));
        if let Some(backlog) = self.backlog() {
            // The backlog is delivered first, so it can only grow while nothing follows it.
            let is_last = self.shared.stats.lock().messages == 0;
            let fits = record.size() as u64 <= capacity_bytes;
            if is_last && fits && backlog.push(&self.database(), &record).await? {
                self.shared.added.notify_one();
                return Ok(());
            }
        }

        let (result, mut committed) = oneshot::channel();
        self.shared.waiting.lock().push_back(Push { record, capacity_bytes, result, _memory });

        // The caller that gets the log commits the messages of all that are waiting.
        loop {
            let log = tokio::select! {
                biased;
                result = &mut committed => return result.map_err(io::Error::other)?,
                log = Arc::clone(&self.shared.log).lock_owned() => log,
            };
            let shared = Arc::clone(&self.shared);
            let commit = move |log: &mut Log, budget: &Budget| {
                shared.commit(log, budget);
                Ok(())
            };
            self.run_locked(log, commit).await?;
        }
    }

    /// Waits for the exclusive right to read and remove. The value is for the holder to recognize its own last turn:
    /// its positions are invalid after another's.
    pub(super) async fn become_consumer(&self) -> tokio::sync::MutexGuard<'_, u64> {
        self.shared.consumer.lock().await
    }

    /// Waits until a message has been added since the last call.
    pub(super) async fn added(&self) {
        self.shared.added.notified().await;
    }

    /// Returns up to `count` messages from `start` on that `select` accepts. The batch is empty only at the end.
    pub(super) async fn read(
        &self,
        start: Position,
        count: usize,
        select: impl Fn(&Record) -> bool + Send + Sync + 'static,
    ) -> io::Result<Batch> {
        if let Some(backlog) = self.backlog()
            && let Some(batch) = backlog.read(&self.database(), start, count, &select).await?
        {
            return Ok(batch);
        }
        self.run(move |log, budget| log.read(start, count, &select, budget)).await
    }

    /// Removes a batch. The caller must not use positions before `reader` again, except for the start.
    pub(super) async fn remove(&self, mut batch: Batch, reader: Position) -> io::Result<()> {
        if let Some(backlog) = self.backlog()
            && let Some(span) = batch.backlog.take()
        {
            backlog.remove(&self.database(), span).await;
            return Ok(());
        }
        self.run(move |log, budget| {
            log.remove(batch, budget)?;
            log.reclaim(reader, budget);
            Ok(())
        })
        .await
    }

    fn backlog(&self) -> Option<&Backlog> {
        self.shared.backlog.get()?.as_ref()
    }

    fn database(&self) -> PrivateDatabase {
        PrivateDatabase { container: Arc::clone(&self.container), path: self.path.clone() }
    }

    async fn run<T: Send + 'static>(
        &self,
        operation: impl FnOnce(&mut Log, &Budget) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        self.run_locked(Arc::clone(&self.shared.log).lock_owned().await, operation).await
    }

    async fn run_locked<T: Send + 'static>(
        &self,
        mut log: OwnedMutexGuard<Option<Log>>,
        operation: impl FnOnce(&mut Log, &Budget) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let shared = Arc::clone(&self.shared);
        let budget = self.container.budget().clone();
        let job = move || {
            let log = log.as_mut().ok_or_else(|| io::Error::other("the queue is closed"))?;
            let result = operation(log, &budget);
            *shared.stats.lock() = log.stats();
            result
        };
        let result = self.container.blocking(job).await?;
        self.log_corruption();
        result
    }

    fn log_corruption(&self) {
        let mut logged = self.logged_bytes.lock();
        let total = self.stats().corrupt_bytes;
        let bytes = total.saturating_sub(std::mem::replace(&mut *logged, total));
        if bytes > 0 {
            self.container.log(format!("skipped {bytes} corrupt bytes of MQTT messages in {}\n", self.path));
        }
    }
}

impl Shared {
    /// Appends as many waiting messages as fit in a segment, and reports the result to each.
    fn commit(&self, log: &mut Log, budget: &Budget) {
        let stored_bytes = log.stats().bytes;
        let mut group = Vec::new();
        let mut group_bytes = 0;
        let mut waiting = self.waiting.lock();
        while let Some(push) = waiting.pop_front() {
            let bytes = group_bytes + push.record.size();
            if !group.is_empty() && bytes > SEGMENT_BYTES {
                waiting.push_front(push);
                break;
            }
            if stored_bytes + bytes as u64 > push.capacity_bytes {
                let _ = push.result.send(Err(PushError::Full));
            } else if !push.result.is_closed() {
                group_bytes = bytes;
                group.push(push);
            }
        }
        drop(waiting);
        if group.is_empty() {
            return;
        }

        let records: Vec<Record> = group.iter().map(|push| push.record.clone()).collect();
        let result = log.append(&records, budget).map_err(PushError::from);
        self.added.notify_one();
        for push in group {
            // The caller may have been canceled.
            let _ = push.result.send(result.clone());
        }
    }
}

fn share(identity: Identity) -> Arc<Shared> {
    let mut queues = QUEUES.lock();
    queues.retain(|_, shared| shared.strong_count() > 0);
    let shared = queues.get(&identity).and_then(Weak::upgrade).unwrap_or_default();
    queues.insert(identity, Arc::downgrade(&shared));
    shared
}

/// The current time, in seconds since the Unix epoch.
pub(super) fn now() -> u64 {
    u64::try_from(jiff::Timestamp::now().as_second()).unwrap_or(0)
}
