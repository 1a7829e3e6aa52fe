//! The keyspace's interface to the rest of the crate: applies entries, serves reads and history, and flushes
//! memtables in the background.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use bytes::Bytes;
use openraft::storage::ApplyResponder;
use parking_lot::{Condvar, Mutex, RwLock};
use tokio::sync::{Notify, watch};

use super::{
    apply::{self, Effects},
    disk::{Disk, Meta, View},
    hub::Hub,
    image::{Cursor, Image, IncomingSnapshot, Transfers},
    memtable::Memtable,
    record::Record,
    state::State,
};
use crate::{
    command::{AlarmKind, Reply},
    datadir::STATE_FILE,
    disk_health::{DiskFile, DiskHealth},
    fault::Fault,
    kv::{Error, KeyRange, KeyValue, RangeRequest, RangeResponse, TxnRequest, TxnResponse, WatchMessage},
    lessor::Lessor,
    raft::{Entry, LogId, Payload, StoredMembership, TypeConfig},
};

/// The number of changes that triggers a flush. A higher value makes flushes cheaper per change, but crash
/// recovery slower, and a stream of small writes then holds more memory. Changes of 4 KiB, the size of a pod, reach
/// this and [`FLUSH_BYTES`] together.
const FLUSH_RECORDS: usize = 2_048;
/// The memtable size that triggers a flush.
const FLUSH_BYTES: usize = 8 * 1024 * 1024;
/// The same for an in-memory store, where the log's ring grows to several memtables and never shrinks, and
/// apply waits for the flush.
const FLUSH_BYTES_EPHEMERAL: usize = 1024 * 1024;
/// Maximum time before a change triggers a flush.
const FLUSH_AFTER: Duration = Duration::from_secs(5);
/// The same for a few updates of existing keys, such as the heartbeats of an idle cluster. They are durable in the log,
/// and even the smallest flush writes about 60 KiB.
const FLUSH_AFTER_IDLE: Duration = Duration::from_secs(600);
/// The memtable size up to which updates count as few.
const IDLE_BYTES_MAX: usize = 256 * 1024;
/// Maximum attempts at a flush that fails with read errors.
const WRITE_ATTEMPTS: usize = 5;
/// The size of the active memtable at which apply waits for a running flush.
const MEMTABLE_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Approximate limits on the records and bytes in one batch of history.
const HISTORY_RECORDS_MAX: usize = 1_024;
/// See [`HISTORY_RECORDS_MAX`].
const HISTORY_BYTES_MAX: usize = 4 * 1024 * 1024;

/// How far a cluster reset advances the revision. The survivor may lack the newest writes, and clients that saw
/// them must list again. This is more than a week of writes at 1,500 per second.
const RESET_REVISION_BUMP: i64 = 1_000_000_000;

/// An entry to apply, with the responder if a client is waiting.
pub(crate) type ApplyRequest = (Entry, Option<ApplyResponder<TypeConfig>>);

/// The keyspace.
pub(crate) struct Store {
    state: RwLock<State>,
    disk: Disk,
    hub: Hub,
    lessor: Arc<Lessor>,
    /// The last log id that is durable in the state file.
    durable: watch::Sender<Option<LogId>>,
    flush: Mutex<FlushState>,
    wake: Condvar,
    /// Notified after each flush.
    flushed: Notify,
    /// Serializes flushes.
    flushing: Mutex<()>,
    /// Set while a defragmentation blocks flushes.
    defragmenting: AtomicBool,
    /// Set after a read error.
    needs_reopen: AtomicBool,
    flush_mode: FlushMode,
    incoming: Arc<Mutex<Transfers>>,
    disk_health: DiskHealth,
}

/// How memtables are flushed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FlushMode {
    /// Flush during apply instead of on a background thread.
    pub(crate) inline: bool,
    /// Skip the final flush on close.
    pub(crate) ephemeral: bool,
}

/// The flush thread's control state.
#[derive(Default)]
struct FlushState {
    due: Option<Instant>,
    close: bool,
    failed: Option<String>,
    thread: Option<thread::JoinHandle<()>>,
}

/// A batch of watch history.
pub(crate) struct History {
    /// Complete revisions, in order.
    pub(crate) messages: Vec<WatchMessage>,
    /// The first revision that it does not cover.
    pub(crate) next: i64,
    /// Whether it reaches the current revision.
    pub(crate) is_complete: bool,
}

impl Store {
    /// Loads the store from the state file.
    pub(crate) fn new(
        disk: Disk,
        lessor: Arc<Lessor>,
        flush_mode: FlushMode,
        disk_health: DiskHealth,
    ) -> Result<Arc<Self>, Fault> {
        let state = State::new(disk.view()?)?;
        let store = Arc::new(Self {
            hub: Hub::new(state.meta.revision),
            durable: watch::Sender::new(state.meta.applied),
            state: RwLock::new(state),
            disk,
            lessor,
            flush: Mutex::default(),
            wake: Condvar::new(),
            flushed: Notify::new(),
            flushing: Mutex::new(()),
            flush_mode,
            incoming: Arc::default(),
            defragmenting: AtomicBool::new(false),
            needs_reopen: AtomicBool::new(false),
            disk_health,
        });
        if !flush_mode.inline {
            store.disk.enable_retries(&store.disk_health);
            let this = store.clone();
            let thread = thread::Builder::new().name("store-flush".into()).spawn(move || this.flush_loop());
            store.flush.lock().thread = Some(thread.map_err(redb::StorageError::Io)?);
        }
        Ok(store)
    }

    #[cfg(test)]
    pub(crate) fn disk_for_test(&self) -> &Disk {
        &self.disk
    }

    pub(crate) fn hub(&self) -> &Hub {
        &self.hub
    }

    /// Whether flushes happen in the caller.
    pub(crate) fn is_inline(&self) -> bool {
        self.flush_mode.inline
    }

    /// Whether writes to the state file are currently failing.
    pub(crate) fn has_disk_error(&self) -> bool {
        self.disk_health.has_error(DiskFile::State)
    }

    /// Whether [`Self::close`] was called.
    pub(crate) fn is_closed(&self) -> bool {
        self.flush.lock().close
    }

    /// Size of the file.
    pub(crate) fn file_bytes(&self) -> u64 {
        self.disk.bytes()
    }

    /// Subscribes to the last flushed log id, up to which the log may be purged.
    pub(crate) fn watch_flushed_log_id(&self) -> watch::Receiver<Option<LogId>> {
        self.durable.subscribe()
    }

    pub(crate) fn meta(&self) -> Meta {
        self.state.read().meta.clone()
    }

    /// Index of the last entry that was applied.
    pub(crate) fn applied_index(&self) -> u64 {
        self.state.read().meta.applied.map_or(0, |id| id.index)
    }

    /// The file as of its last commit.
    pub(crate) fn view(&self) -> Arc<View> {
        self.state.read().view.clone()
    }

    /// Promotes the lessor with all current leases.
    pub(crate) fn promote_lessor(&self) {
        let state = self.state.read();
        self.lessor.promote(state.leases.iter().map(|(id, lease)| (*id, lease.ttl)));
    }

    /// The remaining seconds at a lease's last checkpoint; 0 if there is none.
    pub(crate) fn lease_checkpoint(&self, id: i64) -> i64 {
        self.state.read().leases.get(&id).map_or(0, |lease| lease.ttl.remaining_s)
    }

    /// A lease's granted time to live and, if requested, its attached keys.
    pub(crate) fn lease(&self, id: i64, keys: bool) -> Option<(i64, Vec<Bytes>)> {
        let state = self.state.read();
        let lease = state.leases.get(&id)?;
        let keys = if keys { lease.keys.iter().cloned().collect() } else { Vec::new() };
        Some((lease.ttl.ttl_s, keys))
    }

    /// The newest revision.
    pub(crate) fn revision(&self) -> i64 {
        self.state.read().meta.revision
    }

    /// The active alarms.
    pub(crate) fn alarms(&self) -> Vec<(u64, AlarmKind)> {
        self.state.read().meta.alarms.iter().copied().collect()
    }

    /// Runs `read` under the state's read lock. It blocks apply, so it must be quick.
    pub(crate) fn read_state<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        read(&self.state.read())
    }

    /// The id and granted TTL of every lease.
    pub(crate) fn lease_ttls(&self) -> Vec<(i64, i64)> {
        self.state.read().leases.iter().map(|(id, lease)| (*id, lease.ttl.ttl_s)).collect()
    }

    /// Ids of all leases.
    pub(crate) fn lease_ids(&self) -> Vec<i64> {
        self.state.read().leases.keys().copied().collect()
    }

    /// Reads a range from the local state.
    pub(crate) fn range(&self, request: &RangeRequest) -> Result<RangeResponse, Error> {
        let (scan, revision) = {
            let state = self.state.read();
            let at = state.resolve_revision(request.revision)?;
            (state.scan(&request.range, at), state.meta.revision)
        };
        scan.into_response(request, revision).map_err(|fault| self.read_failed(fault))
    }

    /// Runs a read-only transaction.
    pub(crate) fn read_txn(&self, txn: &TxnRequest) -> Result<TxnResponse, Error> {
        let begun = apply::read_txn(&self.state.read(), txn);
        let begun = begun.map_err(|fault| self.read_failed(fault))??;
        begun.execute().map_err(|fault| self.read_failed(fault))
    }

    /// Converts a read fault to a client error. After an I/O error redb fails every operation, so this also
    /// schedules a reopen.
    fn read_failed(&self, fault: Fault) -> Error {
        if fault.is_io() && !self.needs_reopen.swap(true, Ordering::AcqRel) && !self.flush_mode.inline {
            self.flush.lock().due = Some(Instant::now());
            self.wake.notify_one();
        }
        io_error(fault)
    }

    /// Backpressure: waits while the active memtable is full and cannot be flushed yet.
    pub(crate) async fn wait_for_capacity(&self) {
        loop {
            // Register before checking, so that a flush that finishes in between is not missed.
            let flushed = self.flushed.notified();
            {
                let state = self.state.read();
                let stopped = self.flush.lock().failed.is_some();
                let stuck = state.frozen.is_some() || self.defragmenting.load(Ordering::Acquire);
                if stopped || !stuck || state.active.bytes() < MEMTABLE_BYTES_MAX {
                    return;
                }
            }
            flushed.await;
        }
    }

    /// Applies entries in order, notifies watchers, then sends the replies.
    pub(crate) fn apply(&self, requests: Vec<ApplyRequest>) -> Result<(), Fault> {
        if let Some(reason) = &self.flush.lock().failed {
            return Err(redb::StorageError::Io(io::Error::other(reason.clone())).into());
        }

        let mut done: Vec<(Option<ApplyResponder<TypeConfig>>, Reply, Effects)> =
            Vec::with_capacity(requests.len());
        let delay = {
            let mut state = self.state.write();
            state.check_poisoned()?;
            for (entry, responder) in requests {
                let applied = apply_entry(&mut state, entry);
                // A failed entry may be partly applied, so that state must not be read or flushed.
                state.is_poisoned = applied.is_err();
                let (reply, effects) = applied?;
                done.push((responder, reply, effects));
            }

            let full = if self.flush_mode.ephemeral { FLUSH_BYTES_EPHEMERAL } else { FLUSH_BYTES };
            let is_update =
                |effects: &Effects| matches!(&effects.changes[..], [only] if only.head.version > 1);
            if state.active.log().len() >= FLUSH_RECORDS || state.active.bytes() >= full {
                Duration::ZERO
            } else if state.active.bytes() < IDLE_BYTES_MAX
                && done.iter().all(|(.., effects)| is_update(effects))
            {
                FLUSH_AFTER_IDLE
            } else {
                FLUSH_AFTER
            }
        };
        self.flush_within(delay)?;

        // The write lock must be released by now, because `prev_kv` takes the read lock. Replies do not
        // depend on a flush: the entries are committed in the log, which is replayed after a crash.
        for (responder, reply, effects) in done {
            self.lessor.apply(&effects.leases);
            self.hub.publish(&effects.changes, |record| self.prev_kv(record));
            if let Some(responder) = responder {
                responder.send(reply);
            }
        }
        Ok(())
    }

    /// The key-value before a change, if it is still available.
    fn prev_kv(&self, record: &Record) -> Option<KeyValue> {
        let old = self.state.read().record(record.prev?);
        let old = old.map_err(|fault| self.read_failed(fault));
        let old = old
            .inspect_err(|error| tracing::error!(%error, "failed to read previous value for watch event"))
            .ok()??;
        old.head.is_live().then(|| old.kv(false))
    }

    /// Reads one batch of history, starting at revision `from`.
    pub(crate) fn history(&self, range: &KeyRange, from: i64, prev_kv: bool) -> Result<History, Error> {
        let (view, newest, recent) = {
            let state = self.state.read();
            state.check_poisoned().map_err(io_error)?;
            if from < state.meta.compact_revision {
                return Err(Error::Compacted { compact_revision: state.meta.compact_revision });
            }
            let on_disk = from <= state.view.meta.revision;
            let recent = (!on_disk).then(|| state.unflushed_changes(from));
            (state.view.clone(), state.meta.revision, recent)
        };
        let batch = match recent {
            Some(records) => HistoryBatch { records, next: newest + 1, is_complete: true },
            None => read_history(&view, from, newest).map_err(|fault| self.read_failed(fault))?,
        };
        let mut messages: Vec<WatchMessage> = Vec::new();
        for record in batch.records.iter().filter(|record| range.contains(&record.key)) {
            let at = record.head.change_id.revision;
            let event = record.event(if prev_kv { self.prev_kv(record) } else { None });
            match messages.last_mut() {
                Some(WatchMessage::Events { revision, events }) if *revision == at => events.push(event),
                _ => messages.push(WatchMessage::Events { revision: at, events: vec![event] }),
            }
        }
        Ok(History { messages, next: batch.next, is_complete: batch.is_complete })
    }

    /// Starts receiving a snapshot from another member.
    pub(crate) fn receive_snapshot(&self) -> Result<IncomingSnapshot, Fault> {
        let begun = IncomingSnapshot::begin(&self.disk, &self.incoming);
        if begun.as_ref().is_err_and(Fault::is_io) {
            // Reopen the file for the sender's retry.
            let _flushing = self.flushing.lock();
            self.reopen()?;
        }
        begun
    }

    /// Reopens the file at its last commit after a failure. With the memtables, that is the full state.
    fn reopen(&self) -> Result<(), Fault> {
        self.needs_reopen.store(false, Ordering::Release);
        self.disk.reopen()?;
        let view = self.disk.view()?;
        self.state.write().view = view;
        Ok(())
    }

    /// Replaces the state with a snapshot. All watches end and must be restarted.
    pub(crate) fn install_snapshot(&self, image: &Image) -> Result<(), Fault> {
        let incoming = match image {
            Image::Received(incoming) => incoming.clone(),
            Image::View { view, .. } => {
                let incoming = self.receive_snapshot()?;
                let mut cursor = Cursor::default();
                while let Some(rows) = view.next_rows(&mut cursor)? {
                    incoming.write(vec![rows.into()])?;
                }
                incoming
            }
        };
        let _flushing = self.flushing.lock();
        incoming.install()?;
        let state = State::new(self.disk.view()?)?;
        let revision = state.meta.revision;
        let applied = state.meta.applied;
        *self.state.write() = state;
        self.durable.send_replace(applied);
        self.hub.end_all(&Error::WatchLagging, Some(revision));
        Ok(())
    }

    /// Schedules a flush after at most `delay`.
    pub(crate) fn flush_within(&self, delay: Duration) -> Result<(), Fault> {
        let mut flush = self.flush.lock();
        if self.flush_mode.inline {
            drop(flush);
            return match self.flush_all_if(delay.is_zero()) {
                // `leader_tasks::flush_loop` retries until it succeeds.
                Err(_) if self.disk_health.has_error(DiskFile::State) => Ok(()),
                flushed => flushed,
            };
        }

        let due = Instant::now() + delay;
        if flush.due.is_none_or(|scheduled| due < scheduled) {
            flush.due = Some(due);
            self.wake.notify_one();
        }
        Ok(())
    }

    fn flush_loop(&self) {
        while self.wait_for_work() {
            if let Err(fault) = self.flush_all() {
                tracing::error!(%fault, "failed to write {STATE_FILE}; stopping the datastore");
                self.flush.lock().failed = Some(format!("{STATE_FILE}: {fault}"));
                self.flushed.notify_waiters();
                return;
            }
        }
    }

    #[cfg(test)]
    pub(super) fn take_flush_delay(&self) -> Option<Duration> {
        self.flush.lock().due.take().map(|due| due.saturating_duration_since(Instant::now()))
    }

    /// Waits until a flush is due. Returns `false` when the store is closing.
    fn wait_for_work(&self) -> bool {
        let mut flush = self.flush.lock();
        loop {
            if flush.close {
                return false;
            }
            match flush.due {
                None => self.wake.wait(&mut flush),
                Some(due) => {
                    if Instant::now() >= due {
                        flush.due = None;
                        return true;
                    }
                    self.wake.wait_until(&mut flush, due);
                }
            }
        }
    }

    fn flush_all_if(&self, urgent: bool) -> Result<(), Fault> {
        if urgent { self.flush_all() } else { Ok(()) }
    }

    /// Flushes the memtables and finishes any pending compaction.
    pub(crate) fn flush_all(&self) -> Result<(), Fault> {
        let _flushing = self.flushing.lock();
        if self.needs_reopen.load(Ordering::Acquire) {
            self.reopen()?;
        }

        loop {
            let (memtable, meta, is_left_over) = {
                let mut state = self.state.write();
                state.check_poisoned()?;

                // First retry a memtable whose flush failed.
                let left_over = state.frozen.clone().zip(state.frozen_meta.clone());
                let compacted = state.meta.compacted >= state.meta.compact_revision;
                match left_over {
                    Some((memtable, meta)) => (memtable, meta, true),
                    None if compacted && state.meta == state.view.meta && state.active.is_empty() => {
                        return Ok(());
                    }
                    None => {
                        // Readers still see the frozen memtable, while new entries go to an empty one.
                        let memtable = Arc::new(std::mem::take(&mut state.active));
                        state.frozen = Some(memtable.clone());
                        state.frozen_meta = Some(state.meta.clone());
                        (memtable, state.meta.clone(), false)
                    }
                }
            };

            let applied = meta.applied;
            let written = self.persist(&memtable, &meta)?;
            let behind = written.compacted < written.compact_revision;

            // This allows the log to be purged up to `applied`, so it must follow the write.
            self.durable.send_replace(applied);
            self.flushed.notify_waiters();

            if !behind && !is_left_over {
                return Ok(());
            }
        }
    }

    /// Flushes a memtable, recovering from I/O errors. Idempotent.
    fn persist(&self, memtable: &Memtable, meta: &Meta) -> Result<Meta, Fault> {
        if self.flush_mode.inline {
            return self.disk_health.try_once(
                DiskFile::State,
                || self.write(memtable, meta.clone()),
                || self.reopen(),
            );
        }
        for _ in 1..WRITE_ATTEMPTS {
            match self.write(memtable, meta.clone()) {
                // The backend retries failed writes, so this must have been a read error.
                Err(fault) if fault.is_io() && !self.disk_health.is_shutting_down() => {
                    tracing::error!(%fault, "reopening {STATE_FILE} after an I/O error");
                    self.reopen()?;
                }
                done => return done,
            }
        }
        self.write(memtable, meta.clone())
    }

    fn write(&self, memtable: &Memtable, meta: Meta) -> Result<Meta, Fault> {
        let started_at = Instant::now();
        let written = self.disk.write(memtable, meta)?;
        self.disk_health.metrics().state_commit.with([]).observe(started_at.elapsed());

        // The new view replaces the frozen memtable under one lock, so readers find each record in exactly
        // one of them.
        let view = self.disk.view()?;
        let mut state = self.state.write();
        state.meta.compacted = written.compacted;
        state.view = view;
        state.frozen_meta = None;
        let frozen = state.frozen.take();
        drop(state);
        // Freeing thousands of records takes a while; not under the lock.
        drop(frozen);
        Ok(written)
    }

    /// Releases unused space by copying the file's contents into a new file. Reads and writes continue;
    /// writes stay in the memtable until it is done.
    pub(crate) fn defragment(&self) -> Result<(), Fault> {
        self.flush_all()?;
        let flushing = self.flushing.lock();
        // Invalidate any incoming snapshot, which would otherwise be split over two files.
        let mut incoming = self.incoming.lock();
        incoming.invalidate()?;
        self.defragmenting.store(true, Ordering::Release);
        let done = self.replace_file().and_then(|()| self.disk.view());
        let done = done.map(|view| self.state.write().view = view);
        self.defragmenting.store(false, Ordering::Release);
        drop((incoming, flushing));
        self.flushed.notify_waiters();
        done
    }

    /// Copies the file on a temporary thread.
    ///
    /// The copy fills the new file's page cache, and the allocator reserves that memory for the allocating thread
    /// until it exits. A pooled thread would retain it long after the pages were evicted.
    fn replace_file(&self) -> Result<(), Fault> {
        if self.flush_mode.inline {
            return self.disk.defragment();
        }
        thread::scope(|scope| {
            let copy = thread::Builder::new().name("store-defrag".into());
            let copy = copy.spawn_scoped(scope, || self.disk.defragment()).map_err(redb::StorageError::Io)?;
            copy.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    /// Ends all watches, stops the flush thread, flushes, and closes the file.
    pub(crate) fn close(&self) -> Result<(), Fault> {
        self.hub.end_all(&Error::Closed, None);
        let thread = {
            let mut flush = self.flush.lock();
            if std::mem::replace(&mut flush.close, true) {
                return Ok(());
            }
            flush.thread.take()
        };
        self.wake.notify_one();
        if let Some(thread) = thread
            && thread.join().is_err()
        {
            tracing::error!("datastore flush thread panicked");
        }
        let flushed = if self.flush_mode.ephemeral { Ok(()) } else { self.flush_all() };
        self.disk.close();
        flushed
    }
}

fn apply_entry(state: &mut State, entry: Entry) -> Result<(Reply, Effects), Fault> {
    let Entry { log_id, payload } = entry;
    let done = match payload {
        Payload::Blank => (Reply::Done(Ok(())), Effects::default()),
        Payload::Membership(membership) => {
            let before = state.meta.cluster_id();
            state.meta.membership = StoredMembership::new(Some(log_id), membership);
            if let Some(retired) = before.filter(|before| state.meta.cluster_id() != Some(*before)) {
                // Only a cluster reset changes the ID.
                state.meta.retired_clusters.insert(retired);
                state.meta.revision = state.meta.revision.saturating_add(RESET_REVISION_BUMP);
                state.meta.compact_revision = state.meta.revision;
            }
            (Reply::Done(Ok(())), Effects::default())
        }
        Payload::Normal(proposal) => apply::apply(state, log_id.index, proposal.command())?,
    };
    state.meta.applied = Some(log_id);
    Ok(done)
}

struct HistoryBatch {
    records: Vec<Arc<Record>>,
    next: i64,
    is_complete: bool,
}

/// Reads one batch of changes from the file, starting at revision `from`.
fn read_history(view: &View, from: i64, newest: i64) -> Result<HistoryBatch, Fault> {
    let mut records: Vec<Arc<Record>> = Vec::new();
    let mut bytes = 0;
    for record in view.changes(from)? {
        let record = record?;
        let is_new =
            records.last().is_some_and(|last| last.head.change_id.revision < record.head.change_id.revision);
        if is_new && (records.len() >= HISTORY_RECORDS_MAX || bytes >= HISTORY_BYTES_MAX) {
            return Ok(HistoryBatch { next: record.head.change_id.revision, records, is_complete: false });
        }
        bytes += record.bytes();
        records.push(Arc::new(record));
    }
    let next = view.meta.revision + 1;
    Ok(HistoryBatch { records, next, is_complete: next > newest })
}

/// Converts a state file fault to a client error.
pub(crate) fn io_error(fault: Fault) -> Error {
    match fault.into_inner() {
        redb::Error::DatabaseClosed => Error::Closed,
        e => Error::Io(format!("{STATE_FILE}: {}", io::Error::other(e))),
    }
}
