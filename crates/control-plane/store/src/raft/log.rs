//! openraft's log storage, on top of the WAL.
//!
//! An appended entry is readable at once from memory, and durable once openraft's callback has been called.
//! The cache holds the newest entries up to [`CACHE_BYTES_MAX`], plus all that are not durable yet; older
//! ones are read from the file. Entries are purged once they are durable in the state file, which keeps the
//! file small and replay at startup fast.

use std::{
    collections::VecDeque,
    fmt::Debug,
    io,
    ops::{Bound, RangeBounds},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use openraft::{
    LogState, OptionalSend, RaftLogReader,
    storage::{IOFlushed, RaftLogStorage},
};
use parking_lot::RwLock;
use tokio::sync::oneshot;

use super::{
    Entry, LogId, Payload, TypeConfig, Vote, wal,
    wal::Wal,
    writer::{Job, Writer},
};
use crate::{db::DatabaseSource, disk_health::DiskHealth, fault::Fault};

/// Maximum bytes of durable entries in the cache.
const CACHE_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The most entries before the committed one that the cache holds. Only a lagging follower reads them, and a small
/// entry takes several times its size in memory.
const CACHE_COMMITTED_MAX: u64 = 1024;

/// The number of flushed entries that a member with peers retains, so that slightly lagging followers catch
/// up without a snapshot.
pub(crate) const LOG_ENTRIES_KEPT: u64 = 10_000;

/// Size limit for the retained entries; beyond it, fewer are kept.
const LOG_BYTES_KEPT: u64 = 64 * 1024 * 1024;

/// The cumulative log size is sampled once per this many bytes.
const SIZE_SAMPLE_BYTES: u64 = 1024 * 1024;

/// Target size of one append request. Its last entry may exceed it.
const APPEND_BYTES_MAX: usize = 1024 * 1024;

/// Entries that are read at once for an append.
const APPEND_STEP: u64 = 64;

/// Overhead per entry, in addition to its command.
const ENTRY_BYTES: usize = 64;

/// The log; cloning shares it. Clones are openraft's readers.
#[derive(Clone)]
pub(crate) struct Log {
    shared: Arc<LogInner>,
}

struct LogInner {
    state: RwLock<State>,
    /// Entries below this index are in the file.
    durable: Arc<AtomicU64>,
    writer: Writer,
    file: Arc<wal::WalReader>,
}

#[derive(Default)]
struct State {
    vote: Option<Vote>,
    committed: Option<LogId>,
    purged: Option<LogId>,
    last: Option<LogId>,
    /// The newest entries, without gap up to `last`.
    cache: VecDeque<Entry>,
    cache_bytes: usize,
    /// Total bytes appended since opening. `size_samples` pairs log indices with earlier totals.
    appended_bytes: u64,
    size_samples: VecDeque<(u64, u64)>,
}

impl State {
    /// Index of the oldest entry in memory; one past the end when there is none.
    fn cached_from(&self) -> u64 {
        self.cache.front().map_or_else(|| next_index(self.last.as_ref()), |entry| entry.log_id.index)
    }

    fn push(&mut self, entry: Entry) {
        self.last = Some(entry.log_id);
        let bytes = entry_bytes(&entry);
        self.appended_bytes += bytes as u64;
        if self
            .size_samples
            .back()
            .is_none_or(|(_, before)| self.appended_bytes - before >= SIZE_SAMPLE_BYTES)
        {
            self.size_samples.push_back((entry.log_id.index, self.appended_bytes));
        }
        self.cache_bytes += bytes;
        self.cache.push_back(entry);
    }

    /// Evicts durable entries while the cache is over a limit.
    fn trim(&mut self, durable: u64) {
        let needed_from = self.committed.map_or(0, |id| id.index.saturating_sub(CACHE_COMMITTED_MAX));
        while let Some(front) = self.cache.front()
            && front.log_id.index < durable
            && (self.cache_bytes > CACHE_BYTES_MAX || front.log_id.index < needed_from)
        {
            self.pop_front();
        }
    }

    fn pop_front(&mut self) {
        if let Some(entry) = self.cache.pop_front() {
            self.cache_bytes -= entry_bytes(&entry);
        }
    }

    fn pop_back(&mut self) {
        if let Some(entry) = self.cache.pop_back() {
            self.cache_bytes -= entry_bytes(&entry);
        }
    }
}

/// Approximate size of an entry, in memory or in the file.
pub(super) fn entry_bytes(entry: &Entry) -> usize {
    ENTRY_BYTES
        + match &entry.payload {
            Payload::Normal(proposal) => proposal.bytes(),
            Payload::Blank | Payload::Membership(_) => 0,
        }
}

/// Index after a log id.
fn next_index(id: Option<&LogId>) -> u64 {
    id.map_or(0, |id| id.index + 1)
}

impl Log {
    /// Opens the log. It is written by a dedicated thread, unless `inline`.
    pub(crate) fn open(source: DatabaseSource, inline: bool, disk_health: DiskHealth) -> Result<Self, Fault> {
        let wal = Wal::open(source)?;
        let state = load(&wal)?;
        let file = wal.shared.clone();
        let durable = Arc::new(AtomicU64::new(next_index(state.last.as_ref())));
        let writer = Writer::new(wal, inline, durable.clone(), disk_health).map_err(wal::io_fault)?;
        Ok(Self { shared: Arc::new(LogInner { state: RwLock::new(state), durable, writer, file }) })
    }

    /// Writes what is queued and closes the file.
    pub(crate) fn close(&self) {
        self.shared.writer.close();
    }

    /// Retries failed writes in inline mode.
    pub(crate) fn retry(&self) {
        self.shared.writer.retry();
    }

    /// Whether nothing was ever written to it.
    pub(crate) fn is_new(&self) -> bool {
        let state = self.shared.state.read();
        // Bootstrap writes a term 0 vote before the first entry. After a power loss between the two, the
        // store is still uninitialized.
        state.last.is_none() && state.vote.is_none_or(|vote| vote.leader_id.term == 0)
    }

    /// The last entry that was purged.
    pub(crate) fn purged(&self) -> Option<LogId> {
        self.shared.state.read().purged
    }

    /// The index to purge up to in order to meet `LOG_BYTES_KEPT`, if the log exceeds it.
    pub(crate) fn size_limit_purge_index(&self) -> Option<u64> {
        let state = self.shared.state.read();
        let beyond =
            state.size_samples.iter().take_while(|(_, bytes)| state.appended_bytes - bytes > LOG_BYTES_KEPT);
        beyond.last().map(|(index, _)| *index)
    }

    fn read(&self, from: u64, to: u64) -> Result<Vec<Entry>, Fault> {
        let (entries, cached, index): (_, Vec<Entry>, _) = {
            let state = self.shared.state.read();
            let from = from.max(next_index(state.purged.as_ref()));
            let to = to.min(next_index(state.last.as_ref()));
            if from >= to {
                return Ok(Vec::new());
            }
            let cached_from = state.cached_from();
            let skip = from.saturating_sub(cached_from) as usize;
            let take = to.saturating_sub(from.max(cached_from)) as usize;
            let cached = state.cache.range(skip.min(state.cache.len())..).take(take).cloned().collect();
            if from >= to.min(cached_from) {
                return Ok(cached);
            }
            // Lock the index before releasing the state, so that the two are consistent.
            (from..to.min(cached_from), cached, self.shared.file.index.read())
        };
        let mut found = self.shared.file.read_with(&index, entries.start, entries.end)?;
        found.extend(cached);
        Ok(found)
    }
}

fn load(wal: &Wal) -> Result<State, Fault> {
    let hard_state = wal.hard_state.clone();
    let end = {
        let index = wal.shared.index.read();
        (!index.positions.is_empty()).then(|| index.next())
    };
    let last = match end {
        Some(end) => wal.shared.read(end - 1, end)?.pop().map(|entry| entry.log_id),
        None => None,
    };
    Ok(State {
        vote: hard_state.vote,
        committed: hard_state.committed,
        purged: hard_state.purged,
        last: last.max(hard_state.purged),
        ..State::default()
    })
}

/// Waits for a writer job to complete.
async fn await_job(receiver: oneshot::Receiver<io::Result<()>>) -> io::Result<()> {
    receiver.await.unwrap_or_else(|_| Err(io::Error::other("the Raft log is closed")))
}

impl RaftLogReader<TypeConfig> for Log {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        let from = match range.start_bound() {
            Bound::Included(n) => *n,
            Bound::Excluded(n) => n + 1,
            Bound::Unbounded => 0,
        };
        let to = match range.end_bound() {
            Bound::Included(n) => n + 1,
            Bound::Excluded(n) => *n,
            Bound::Unbounded => u64::MAX,
        };
        Ok(self.read(from, to)?)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        let mut found: Vec<Entry> = Vec::new();
        let mut from = start;
        let mut bytes = 0;
        while from < end && bytes < APPEND_BYTES_MAX {
            let step = self.read(from, end.min(from + APPEND_STEP))?;
            if step.first().is_none_or(|first| first.log_id.index != from) {
                // It was purged meanwhile; openraft sends a snapshot instead.
                break;
            }
            for entry in step {
                from = entry.log_id.index + 1;
                bytes += entry_bytes(&entry);
                found.push(entry);
                if bytes >= APPEND_BYTES_MAX {
                    break;
                }
            }
        }
        Ok(found)
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.shared.state.read().vote)
    }
}

impl RaftLogStorage<TypeConfig> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let state = self.shared.state.read();
        Ok(LogState { last_purged_log_id: state.purged, last_log_id: state.last })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let (sender, receiver) = oneshot::channel();
        self.shared.writer.push(Job::Vote(*vote, sender));
        await_job(receiver).await?;
        self.shared.state.write().vote = Some(*vote);
        Ok(())
    }

    /// Costs no fsync: it reaches the file with the next entries. Losing it is harmless,
    /// since a new leader's first entry commits again what was committed.
    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        self.shared.state.write().committed = committed;
        self.shared.writer.set_committed(committed);
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.shared.state.read().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        {
            let mut state = self.shared.state.write();
            for entry in &entries {
                state.push(entry.clone());
            }
            state.trim(self.shared.durable.load(Ordering::Acquire));
        }

        // The entries are readable from the cache now, but count as persisted only once the writer has synced
        // them and invoked the callback.
        self.shared.writer.push(Job::Append(entries, callback));
        Ok(())
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        let from = next_index(last_log_id.as_ref());
        {
            let mut state = self.shared.state.write();
            if from >= next_index(state.last.as_ref()) {
                return Ok(());
            }
            while state.cache.back().is_some_and(|entry| entry.log_id.index >= from) {
                state.pop_back();
            }
            state.last = last_log_id;
            while state.size_samples.back().is_some_and(|(index, _)| *index >= from) {
                state.size_samples.pop_back();
            }
        }
        let (sender, receiver) = oneshot::channel();
        self.shared.writer.push(Job::Truncate(from, sender));
        await_job(receiver).await
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        {
            let mut state = self.shared.state.write();
            while state.cache.front().is_some_and(|entry| entry.log_id.index <= log_id.index) {
                state.pop_front();
            }
            while state.size_samples.front().is_some_and(|(index, _)| *index <= log_id.index) {
                state.size_samples.pop_front();
            }
            state.purged = Some(log_id);
            state.last = state.last.max(Some(log_id));
        }
        self.shared.writer.push(Job::Purge(log_id));
        Ok(())
    }
}
