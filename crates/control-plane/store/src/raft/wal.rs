//! The write-ahead log: records in a ring buffer, so that any commit is one write and one sync. The crate
//! documentation describes the format.
//!
//! Checksums are chained, so stale data from an earlier lap or a torn write ends the log and is never
//! mistaken for part of it. A bad record is corruption, and not the end, if a header records a later position
//! or a later commit follows. Space is reused only once a header that frees it is durable. A full ring is
//! copied to a larger one after it in the file, and a new header points there.
//!
//! Each commit is followed by a record head of zeros, which the next one overwrites. Recovery can therefore tell a
//! discarded commit from stale data, and report it.
//!
//! A failed commit may be retried, because the retry overwrites everything that it wrote. Nothing else may be
//! written in between.

use std::{collections::VecDeque, sync::Arc};

use parking_lot::RwLock;

use super::{Entry, LogId, Vote, codec};
use crate::{
    backend::StorageBackend,
    codec::{put_bytes, put_varint},
    db::{DatabaseSource, SharedBackend},
    fault::Fault,
};

/// The start of each header. It has no zero byte: a file that starts with zero is uninitialized.
pub(super) const MAGIC: [u8; 8] = *b"CORALOG1";
/// Size of a header slot. The file starts with two, which are written alternately.
pub(super) const HEADER_BYTES: u64 = 4_096;
/// Where the first ring begins.
pub(super) const RINGS_BEGIN: u64 = 2 * HEADER_BYTES;
/// Bytes before the payload of a record: its length and its checksum.
pub(super) const RECORD_HEAD: usize = 8;
/// Initial ring size in a file. The file is sparse until written.
const RING_BYTES: u64 = 16 * 1024 * 1024;
/// Initial ring size for other backends, which may be in memory.
const RING_BYTES_NON_FILE: u64 = 128 * 1024;
/// Ring sizes are multiples of this.
const RING_ALIGN: u64 = 4_096;
/// A commit also writes a header if that frees at least `1 / RECLAIM_DIVISOR` of the ring.
const RECLAIM_DIVISOR: u64 = 4;
/// How much is copied at once into a larger ring.
const COPY_BYTES: u64 = 1024 * 1024;
/// How much of a new ring is preallocated with zeros at a time. Syncing already allocated blocks is cheaper,
/// by a quarter on ext4.
const PREALLOCATE_BYTES: u64 = 1024 * 1024;
/// Maximum capacity of a commit buffer that is kept for reuse.
const BUFFER_BYTES_KEPT: usize = 1024 * 1024;

pub(super) const ENTRY: u8 = 1;
pub(super) const VOTE: u8 = 2;
pub(super) const TRUNCATED: u8 = 3;
pub(super) const PURGED: u8 = 4;
pub(super) const COMMITTED: u8 = 5;
/// Added to the kind of a commit's first record.
pub(super) const FIRST: u8 = 0x80;

/// The Raft state that is persisted besides the entries.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct HardState {
    pub(super) vote: Option<Vote>,
    /// The commit index, which may be stale.
    pub(super) committed: Option<LogId>,
    /// The last purged entry.
    pub(super) purged: Option<LogId>,
}

/// Where a ring is in the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Ring {
    pub(super) start: u64,
    pub(super) bytes: u64,
}

impl Ring {
    pub(super) fn end(self) -> u64 {
        self.start + self.bytes
    }

    /// Reads from a position on, which must be in the ring.
    pub(super) fn read(self, backend: &SharedBackend, at: u64, out: &mut [u8]) -> Result<(), Fault> {
        let offset = at % self.bytes;
        let first = (self.bytes - offset).min(out.len() as u64) as usize;
        let (before, after) = out.split_at_mut(first);
        backend.read(self.start + offset, before).map_err(io_fault)?;
        if !after.is_empty() {
            backend.read(self.start, after).map_err(io_fault)?;
        }
        Ok(())
    }

    pub(super) fn write(self, backend: &SharedBackend, at: u64, data: &[u8]) -> Result<(), Fault> {
        let offset = at % self.bytes;
        let first = (self.bytes - offset).min(data.len() as u64) as usize;
        let (before, after) = data.split_at(first);
        if !before.is_empty() {
            backend.write(self.start + offset, before).map_err(io_fault)?;
        }
        if !after.is_empty() {
            backend.write(self.start, after).map_err(io_fault)?;
        }
        Ok(())
    }
}

/// The location of a record. Positions count all bytes ever written and never decrease.
#[derive(Debug, Clone, Copy)]
pub(super) struct LogPosition {
    pub(super) at: u64,
    /// The payload's length.
    pub(super) bytes: u32,
    /// Checksum of the record before.
    pub(super) chain: u32,
}

/// The in-memory map from log indices to positions, used by readers.
#[derive(Debug)]
pub(super) struct Index {
    pub(super) ring: Ring,
    /// Index of the first entry in `positions`.
    pub(super) first: u64,
    pub(super) positions: VecDeque<LogPosition>,
}

impl Index {
    /// Index after the last entry.
    pub(super) fn next(&self) -> u64 {
        self.first + self.positions.len() as u64
    }

    fn position(&self, index: u64) -> Option<LogPosition> {
        let at = usize::try_from(index.checked_sub(self.first)?).ok()?;
        self.positions.get(at).copied()
    }

    /// Adds an entry. If it does not follow the last one, all earlier entries are dropped.
    pub(super) fn push(&mut self, index: u64, position: LogPosition) {
        if self.positions.is_empty() || index != self.next() {
            self.positions.clear();
            self.first = index;
        }
        self.positions.push_back(position);
    }

    pub(super) fn truncate(&mut self, from: u64) {
        self.positions.truncate(usize::try_from(from.saturating_sub(self.first)).unwrap_or(usize::MAX));
    }

    pub(super) fn purge(&mut self, upto: u64) {
        while self.first <= upto && self.positions.pop_front().is_some() {
            self.first += 1;
        }
    }
}

/// The part of the WAL that is shared with readers.
#[derive(Debug)]
pub(super) struct WalReader {
    pub(super) backend: SharedBackend,
    pub(super) index: RwLock<Index>,
}

impl WalReader {
    /// Reads the entries in `from..to`, skipping those before the start of the log.
    ///
    /// # Errors
    /// When one is missing or corrupt.
    pub(super) fn read(&self, from: u64, to: u64) -> Result<Vec<Entry>, Fault> {
        self.read_with(&self.index.read(), from, to)
    }

    /// Like `read`, for a caller that holds the index lock, which keeps the records from being overwritten.
    pub(super) fn read_with(&self, index: &Index, from: u64, to: u64) -> Result<Vec<Entry>, Fault> {
        let mut found = Vec::new();
        let mut buffer = Vec::new();
        for n in from.max(index.first)..to {
            let position = index
                .position(n)
                .ok_or_else(|| Fault::corrupted(format!("Raft log entry {n} is missing")))?;
            buffer.resize(RECORD_HEAD + position.bytes as usize, 0);
            index.ring.read(&self.backend, position.at, &mut buffer)?;
            let (head, payload) = buffer.split_at(RECORD_HEAD);
            if head[4..] != checksum(position.chain, position.at, payload).to_le_bytes() {
                let reason = format!("Raft log entry {n} is corrupt");
                self.backend.report_corruption(&reason);
                return Err(Fault::corrupted(reason));
            }
            found.push(super::replay::decode_entry(payload)?.1);
        }
        Ok(found)
    }
}

/// The WAL's single write handle.
#[derive(Debug)]
pub(super) struct Wal {
    pub(super) shared: Arc<WalReader>,
    pub(super) hard_state: HardState,
    /// Where the next record goes.
    pub(super) head: u64,
    /// Checksum of the last record.
    pub(super) chain: u32,
    /// The position of the first live record, according to the newest header.
    pub(super) tail: u64,
    /// Checksum of the record before that.
    pub(super) tail_chain: u32,
    /// Sequence number of the newest header.
    pub(super) header_sequence: u64,
    /// The size of the ring in a new log.
    pub(super) first_ring_bytes: u64,
    /// The target of a failed `grow`. A header on disk may already point to it.
    attempted: Option<Ring>,
    /// The position up to which the ring is preallocated; `None` if preallocation is off.
    preallocated: Option<u64>,
    /// Reused between commits.
    buffer: Vec<u8>,
}

/// An index update to apply after a commit.
enum WalChange {
    Entry(u64, LogPosition),
    Truncate(u64),
    Purge(u64),
}

/// Records that are committed together.
pub(super) struct Batch<'a> {
    wal: &'a mut Wal,
    buffer: Vec<u8>,
    changes: Vec<WalChange>,
    hard_state: HardState,
    chain: u32,
}

/// A record's checksum, over the previous checksum, its position and its payload.
pub(super) fn checksum(chain: u32, at: u64, payload: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(chain);
    hasher.update(&at.to_le_bytes());
    hasher.update(payload);
    hasher.finalize()
}

pub(super) fn io_fault(e: std::io::Error) -> Fault {
    redb::StorageError::Io(e).into()
}

impl Wal {
    /// Opens or creates the log, discarding a torn write at its end.
    pub(super) fn open(source: DatabaseSource) -> Result<Self, Fault> {
        let path = match &source {
            DatabaseSource::File(path) | DatabaseSource::Unsynced(path) => Some(path.clone()),
            DatabaseSource::Overlay(_) | DatabaseSource::Backend(_) => None,
        };
        let is_file = path.is_some();
        let ring_bytes = if is_file { RING_BYTES } else { RING_BYTES_NON_FILE };
        let (backend, staged) = source.open().map_err(io_fault)?;
        let mut wal = match backend.len().map_err(io_fault)? {
            0 => Self::create(backend, ring_bytes)?,
            _ => super::replay::open(backend, ring_bytes, path.as_deref())?,
        };
        if let Some(staged) = staged {
            staged.rename_into_place().map_err(io_fault)?;
        }
        // Only the first lap of the first ring is preallocated.
        let is_first_lap = wal.shared.index.read().ring.start == RINGS_BEGIN && wal.head < ring_bytes;
        wal.preallocated = (is_file && is_first_lap).then_some(wal.head);
        Ok(wal)
    }

    pub(super) fn new(backend: SharedBackend, ring: Ring, hard_state: HardState) -> Self {
        let index = Index { ring, first: 0, positions: VecDeque::new() };
        let shared = Arc::new(WalReader { backend, index: RwLock::new(index) });
        Self {
            shared,
            hard_state,
            head: 0,
            chain: 0,
            tail: 0,
            tail_chain: 0,
            header_sequence: 0,
            first_ring_bytes: ring.bytes,
            attempted: None,
            preallocated: None,
            buffer: Vec::new(),
        }
    }

    fn create(backend: SharedBackend, ring_bytes: u64) -> Result<Self, Fault> {
        let ring = Ring { start: RINGS_BEGIN, bytes: ring_bytes };
        backend.set_len(ring.end()).map_err(io_fault)?;
        let mut wal = Self::new(backend, ring, HardState::default());
        let header = wal.encode_header(ring, 0, 0);
        let at = (wal.header_sequence + 1) % 2 * HEADER_BYTES;
        // Write the magic number last: it marks the file as initialized.
        wal.backend().write(at, &header).map_err(io_fault)?;
        wal.backend().sync_data().map_err(io_fault)?;
        wal.backend().write(0, &MAGIC).map_err(io_fault)?;
        wal.backend().sync_data().map_err(io_fault)?;
        wal.header_sequence += 1;
        Ok(wal)
    }

    pub(super) fn backend(&self) -> &SharedBackend {
        &self.shared.backend
    }

    /// Begins a commit.
    pub(super) fn batch(&mut self) -> Batch<'_> {
        let mut buffer = std::mem::take(&mut self.buffer);
        buffer.clear();
        let hard_state = self.hard_state.clone();
        let chain = self.chain;
        Batch { wal: self, buffer, changes: Vec::new(), hard_state, chain }
    }

    /// Encodes the next header. Its hard state supersedes the records before `tail`.
    fn encode_header(&self, ring: Ring, tail: u64, tail_chain: u32) -> Vec<u8> {
        let mut body = Vec::new();
        for n in [self.header_sequence + 1, ring.start, ring.bytes, tail] {
            put_varint(&mut body, n);
        }
        put_varint(&mut body, tail_chain.into());
        put_varint(&mut body, self.head);
        put_bytes(&mut body, &self.hard_state.vote.as_ref().map(codec::encode_vote).unwrap_or_default());
        put_bytes(&mut body, &codec::encode_log_id(self.hard_state.committed.as_ref()));
        put_bytes(&mut body, &codec::encode_log_id(self.hard_state.purged.as_ref()));
        let mut out = MAGIC.to_vec();
        out.extend_from_slice(&(body.len() as u32).to_le_bytes());
        out.extend_from_slice(&crc32fast::hash(&body).to_le_bytes());
        out.extend_from_slice(&body);
        out
    }

    /// The position of the oldest live entry, and the checksum of the record before it.
    fn live_start(&self) -> (u64, u32) {
        let index = self.shared.index.read();
        index.positions.front().map_or((self.head, self.chain), |position| (position.at, position.chain))
    }

    /// Writes the next header without syncing. No space is freed until it is durable.
    fn write_header(&self, ring: Ring, (tail, chain): (u64, u32)) -> Result<(), Fault> {
        let at = (self.header_sequence + 1) % 2 * HEADER_BYTES;
        self.backend().write(at, &self.encode_header(ring, tail, chain)).map_err(io_fault)
    }

    fn on_header_synced(&mut self, (tail, chain): (u64, u32)) {
        self.tail = tail;
        self.tail_chain = chain;
        self.header_sequence += 1;
    }

    /// Makes room for `bytes`, by reclaiming purged records or growing the ring.
    fn reserve(&mut self, bytes: u64) -> Result<(), Fault> {
        let ring = self.shared.index.read().ring;
        if self.head + bytes - self.tail <= ring.bytes {
            return Ok(());
        }

        let from = self.live_start();
        if self.head + bytes - from.0 > ring.bytes {
            return self.grow(ring, from, bytes);
        }

        self.write_header(ring, from)?;
        self.backend().sync_data().map_err(io_fault)?;
        self.on_header_synced(from);
        Ok(())
    }

    /// Moves to a larger ring with room for `bytes` more.
    fn grow(&mut self, old: Ring, from: (u64, u32), bytes: u64) -> Result<(), Fault> {
        let needed = self.head - from.0 + bytes;
        let larger = |start| Ring { start, bytes: (2 * needed.max(old.bytes)).next_multiple_of(RING_ALIGN) };
        let new = match self.attempted {
            // A header may already point to this ring, so rewrite the same data there.
            Some(ring) if needed <= ring.bytes => ring,
            Some(ring) => larger(ring.end()),
            None => larger(old.end()),
        };
        self.attempted = Some(new);
        self.move_to(old, new, from)?;
        self.attempted = None;
        Ok(())
    }

    /// Copies the live records to `new`, which must not overlap `old`, and switches to it.
    pub(super) fn move_to(&mut self, old: Ring, new: Ring, from: (u64, u32)) -> Result<(), Fault> {
        if self.backend().len().map_err(io_fault)? < new.end() {
            self.backend().set_len(new.end()).map_err(io_fault)?;
        }
        let mut at = from.0;
        let mut buffer = Vec::new();
        while at < self.head {
            buffer.resize((self.head - at).min(COPY_BYTES) as usize, 0);
            old.read(self.backend(), at, &mut buffer)?;
            new.write(self.backend(), at, &buffer)?;
            at += buffer.len() as u64;
        }
        // The records must be durable before the header that points to them.
        self.backend().sync_data().map_err(io_fault)?;
        self.write_header(new, from)?;
        self.backend().sync_data().map_err(io_fault)?;
        self.on_header_synced(from);
        self.shared.index.write().ring = new;
        Ok(())
    }

    /// Moves back to the first ring and releases the rest of the file, if a burst of large writes has grown
    /// the ring and the live records fit again.
    pub(super) fn shrink(&mut self) -> Result<(), Fault> {
        let small = Ring { start: RINGS_BEGIN, bytes: self.first_ring_bytes };
        let ring = self.shared.index.read().ring;
        let from = self.live_start();
        if small.end() <= ring.start && self.head - from.0 <= small.bytes / 2 {
            self.move_to(ring, small, from)?;
            self.backend().set_len(small.end()).map_err(io_fault)?;
        }
        Ok(())
    }

    /// Preallocates the next part of a new ring. Called between commits.
    pub(super) fn preallocate(&mut self) {
        let Some(preallocated) = self.preallocated else { return };
        let ring = self.shared.index.read().ring;
        let from = preallocated.max(self.head);
        if ring.start != RINGS_BEGIN || from >= ring.bytes {
            self.preallocated = None;
        } else if from - self.head < PREALLOCATE_BYTES / 4 {
            let bytes = PREALLOCATE_BYTES.min(ring.bytes - from);
            // Best effort: a failure only makes commits slower.
            // Linux caches a large write as one folio, and would count all of it as written by every commit.
            let page = [0; RING_ALIGN as usize];
            let written = (0..bytes).step_by(page.len()).all(|at| {
                self.backend().try_write(ring.start + from + at, &page[..RING_ALIGN.min(bytes - at) as usize])
            });
            self.preallocated = written.then_some(from + bytes);
        }
    }

    /// Advances the tail past purged records to shorten the next replay, and records the end of the log, so
    /// that corruption of the last commit is not mistaken for a torn write. A failure loses no data.
    pub(super) fn close(&mut self) {
        let ring = self.shared.index.read().ring;
        let from = self.live_start();
        if self.attempted.is_some() {
            // A header may already point to another ring.
            return;
        }
        let written = self.write_header(ring, from);
        match written.and_then(|()| self.backend().sync_data().map_err(io_fault)) {
            Ok(()) => self.on_header_synced(from),
            Err(fault) => tracing::debug!(%fault, "failed to update Raft log header"),
        }
    }
}

impl Batch<'_> {
    fn record(&mut self, kind: u8, write: impl FnOnce(&mut Vec<u8>)) -> LogPosition {
        let begin = self.buffer.len();
        let kind = if begin == 0 { kind | FIRST } else { kind };
        let at = self.wal.head + begin as u64;
        self.buffer.extend_from_slice(&[0; RECORD_HEAD]);
        self.buffer.push(kind);
        write(&mut self.buffer);
        let (head, payload) = self.buffer[begin..].split_at_mut(RECORD_HEAD);
        let position = LogPosition { at, bytes: payload.len() as u32, chain: self.chain };
        self.chain = checksum(self.chain, at, payload);
        head[..4].copy_from_slice(&position.bytes.to_le_bytes());
        head[4..].copy_from_slice(&self.chain.to_le_bytes());
        position
    }

    pub(super) fn append_entry(&mut self, entry: &Entry) {
        let index = entry.log_id.index;
        let position = self.record(ENTRY, |out| {
            put_varint(out, index);
            codec::encode_entry(entry, out);
        });
        self.changes.push(WalChange::Entry(index, position));
    }

    pub(super) fn save_vote(&mut self, vote: &Vote) {
        self.record(VOTE, |out| out.extend_from_slice(&codec::encode_vote(vote)));
        self.hard_state.vote = Some(*vote);
    }

    pub(super) fn save_committed(&mut self, id: &LogId) {
        self.record(COMMITTED, |out| out.extend_from_slice(&codec::encode_log_id(Some(id))));
        self.hard_state.committed = Some(*id);
    }

    /// Removes the entries from this index on.
    pub(super) fn truncate(&mut self, from: u64) {
        self.record(TRUNCATED, |out| put_varint(out, from));
        self.changes.push(WalChange::Truncate(from));
    }

    /// Removes the entries up to this one.
    pub(super) fn purge(&mut self, upto: &LogId) {
        self.record(PURGED, |out| out.extend_from_slice(&codec::encode_log_id(Some(upto))));
        self.hard_state.purged = Some(*upto);
        self.changes.push(WalChange::Purge(upto.index));
    }

    /// Writes and syncs the batch. After a failure, the same batch may be retried.
    pub(super) fn commit(self) -> Result<(), Fault> {
        let Self { wal, mut buffer, changes, hard_state, chain } = self;
        let records_bytes = buffer.len();
        buffer.extend_from_slice(&[0; RECORD_HEAD]);
        let done = wal.write(&buffer);

        // The head and the index change only after the sync, so a retry writes to the same position and
        // readers never find a record that is not durable.
        if done.is_ok() {
            wal.head += records_bytes as u64;
            wal.chain = chain;
            wal.hard_state = hard_state;

            let mut index = wal.shared.index.write();
            for change in changes {
                match change {
                    WalChange::Entry(n, position) => index.push(n, position),
                    WalChange::Truncate(from) => index.truncate(from),
                    WalChange::Purge(upto) => index.purge(upto),
                }
            }
        }

        if buffer.capacity() <= BUFFER_BYTES_KEPT {
            wal.buffer = buffer;
        }
        done
    }
}

impl Wal {
    fn write(&mut self, records: &[u8]) -> Result<(), Fault> {
        self.reserve(records.len() as u64)?;

        // This header can share the records' sync, because they fit without the space that it frees. That
        // usually saves `reserve` a separate sync later.
        let ring = self.shared.index.read().ring;
        let from = self.live_start();
        let frees = from.0 - self.tail >= ring.bytes / RECLAIM_DIVISOR;
        if frees {
            self.write_header(ring, from)?;
        }

        ring.write(self.backend(), self.head, records)?;
        self.backend().sync_data().map_err(io_fault)?;
        if frees {
            self.on_header_synced(from);
        }
        Ok(())
    }
}
