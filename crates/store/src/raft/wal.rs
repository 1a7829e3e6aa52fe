//! The file of the raft log: records one after the other in a ring, so that a commit is one
//! write and one sync, whatever it holds. The crate's documentation has the bytes.
//!
//! A record is checked with the one before it, so what an earlier lap or a torn write left
//! in the ring ends the log and is never taken for a part of it. That a record is damaged,
//! and not the end, is known by what follows: a header names a later position, or a later
//! commit is there. Space is used again only when a header that says so is on the disk. A
//! ring that is too small is copied into a larger one behind it, which a header then names.
//!
//! A commit that failed has changed nothing that a later one does not write again, so it may
//! be repeated. Nothing else may be written before.

use std::{collections::VecDeque, sync::Arc};

use parking_lot::RwLock;
use redb::StorageBackend;

use super::{Entry, LogId, Vote, codec};
use crate::{
    codec::{put_bytes, put_varint},
    db::{SharedBackend, Source},
    fault::Fault,
};

/// First bytes of each header. None is zero: a file whose first byte is zero was not
/// finished.
pub(super) const MAGIC: [u8; 8] = *b"CORALOG1";
/// Room of a header; there are two at the beginning of the file, written in turns.
pub(super) const HEADER_BYTES: u64 = 4_096;
/// Where the first ring begins.
pub(super) const RINGS_BEGIN: u64 = 2 * HEADER_BYTES;
/// Bytes before the payload of a record: its length and its checksum.
pub(super) const RECORD_HEAD: usize = 8;
/// Size of a file's first ring. It takes disk space as it is written.
const RING_BYTES: u64 = 16 * 1024 * 1024;
/// The same where the log is not in a file, and may be in memory.
const RING_BYTES_NON_FILE: u64 = 128 * 1024;
/// Rings are multiples of this.
const RING_ALIGN: u64 = 4_096;
/// A header is written along with a commit when it frees this part of the ring.
const RECLAIM_DIVISOR: u64 = 4;
/// How much is copied at once into a larger ring.
const COPY_BYTES: u64 = 1024 * 1024;
/// How much of a ring that is not yet on the disk is written with zeros at once. A sync of what has its
/// place there already is cheaper, by a quarter on ext4.
const PREALLOCATE_BYTES: u64 = 1024 * 1024;
/// Space of a commit that is kept for the next one; a large one gives it back.
const BUFFER_BYTES_KEPT: usize = 1024 * 1024;

pub(super) const ENTRY: u8 = 1;
pub(super) const VOTE: u8 = 2;
pub(super) const TRUNCATED: u8 = 3;
pub(super) const PURGED: u8 = 4;
pub(super) const COMMITTED: u8 = 5;
/// Added to the kind of a commit's first record.
pub(super) const FIRST: u8 = 0x80;

/// What the log says beside its entries.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct HardState {
    pub(super) vote: Option<Vote>,
    /// May be behind.
    pub(super) committed: Option<LogId>,
    /// The last entry that was removed from the beginning.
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

    fn write(self, backend: &SharedBackend, at: u64, data: &[u8]) -> Result<(), Fault> {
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

/// Where an entry is. Positions count all bytes ever written, and never go back.
#[derive(Debug, Clone, Copy)]
pub(super) struct LogPosition {
    pub(super) at: u64,
    /// Of the payload.
    pub(super) bytes: u32,
    /// Checksum of the record before.
    pub(super) chain: u32,
}

/// Which entries the file has, and where: what readers need.
#[derive(Debug)]
pub(super) struct Index {
    pub(super) ring: Ring,
    /// Index of the first entry in `places`.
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

    /// Adds an entry. What it says of the ones before it is believed.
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

/// The file as its readers see it.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) backend: SharedBackend,
    pub(super) index: RwLock<Index>,
}

impl Shared {
    /// Reads the entries of a range, or those of its end where the log begins later.
    ///
    /// # Errors
    /// When one is missing or damaged.
    pub(super) fn read(&self, from: u64, to: u64) -> Result<Vec<Entry>, Fault> {
        self.read_with(&self.index.read(), from, to)
    }

    /// The same for whoever holds the index, so that nothing is written over what is read.
    pub(super) fn read_with(&self, index: &Index, from: u64, to: u64) -> Result<Vec<Entry>, Fault> {
        let mut found = Vec::new();
        let mut buffer = Vec::new();
        for n in from.max(index.first)..to {
            let position =
                index.position(n).ok_or_else(|| Fault::corrupted(format!("entry {n} is missing")))?;
            buffer.resize(RECORD_HEAD + position.bytes as usize, 0);
            index.ring.read(&self.backend, position.at, &mut buffer)?;
            let (head, payload) = buffer.split_at(RECORD_HEAD);
            if head[4..] != checksum(position.chain, position.at, payload).to_le_bytes() {
                return Err(Fault::corrupted(format!("entry {n} is damaged")));
            }
            found.push(super::replay::decode_entry(payload)?.1);
        }
        Ok(found)
    }
}

/// The file, for whom writes it; there is one.
#[derive(Debug)]
pub(super) struct Wal {
    pub(super) shared: Arc<Shared>,
    pub(super) hard_state: HardState,
    /// Where the next record goes.
    pub(super) head: u64,
    /// Checksum of the last record.
    pub(super) chain: u32,
    /// Where the first record that counts is, as the newest header says.
    pub(super) tail: u64,
    /// Checksum of the record before that.
    pub(super) tail_chain: u32,
    /// Number of the newest header.
    pub(super) header_sequence: u64,
    /// A larger ring that a header on the disk may name already, although moving there failed.
    attempted: Option<Ring>,
    /// Up to which position the ring has its place on the disk; none where that is not cared for.
    preallocated: Option<u64>,
    /// Kept for its space.
    buffer: Vec<u8>,
}

/// What a commit changes.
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

/// Checksum of a record: of the one before it, where it is, and what it holds.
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
    /// Opens the log, or makes it. What a crash left of a commit is forgotten.
    pub(super) fn open(source: Source) -> Result<Self, Fault> {
        let is_file = matches!(source, Source::File(_) | Source::Unsynced(_));
        let ring_bytes = if is_file { RING_BYTES } else { RING_BYTES_NON_FILE };
        let (backend, staged) = source.open().map_err(io_fault)?;
        let mut wal = match backend.len().map_err(io_fault)? {
            0 => Self::create(backend, ring_bytes)?,
            _ => super::replay::open(backend, ring_bytes)?,
        };
        if let Some(staged) = staged {
            staged.finish().map_err(io_fault)?;
        }
        // Later laps, and rings that took over from another, write where something was.
        let is_first_lap = wal.shared.index.read().ring.start == RINGS_BEGIN && wal.head < ring_bytes;
        wal.preallocated = (is_file && is_first_lap).then_some(wal.head);
        Ok(wal)
    }

    pub(super) fn new(backend: SharedBackend, ring: Ring, hard_state: HardState) -> Self {
        let index = Index { ring, first: 0, positions: VecDeque::new() };
        let shared = Arc::new(Shared { backend, index: RwLock::new(index) });
        Self {
            shared,
            hard_state,
            head: 0,
            chain: 0,
            tail: 0,
            tail_chain: 0,
            header_sequence: 0,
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
        // The file's first bytes come last: only they tell that it is whole.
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
        let (hard_state, chain) = (self.hard_state.clone(), self.chain);
        Batch { wal: self, buffer, changes: Vec::new(), hard_state, chain }
    }

    /// The next header: everything that the records before `tail` said.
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

    /// Where the first record that is needed is, and the checksum of the one before it.
    fn live_start(&self) -> (u64, u32) {
        let index = self.shared.index.read();
        index.positions.front().map_or((self.head, self.chain), |position| (position.at, position.chain))
    }

    /// Writes the next header, not yet synced. Frees nothing before it is.
    fn write_header(&self, ring: Ring, (tail, chain): (u64, u32)) -> Result<(), Fault> {
        let at = (self.header_sequence + 1) % 2 * HEADER_BYTES;
        self.backend().write(at, &self.encode_header(ring, tail, chain)).map_err(io_fault)
    }

    fn on_header_synced(&mut self, (tail, chain): (u64, u32)) {
        (self.tail, self.tail_chain) = (tail, chain);
        self.header_sequence += 1;
    }

    /// Makes room for so many bytes.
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

    /// Goes on in a ring that has room for so many bytes more.
    fn grow(&mut self, old: Ring, from: (u64, u32), bytes: u64) -> Result<(), Fault> {
        let needed = self.head - from.0 + bytes;
        let larger = |start| Ring { start, bytes: (2 * needed.max(old.bytes)).next_multiple_of(RING_ALIGN) };
        let new = match self.attempted {
            // What is there may be named already; the same is written once more.
            Some(ring) if needed <= ring.bytes => ring,
            Some(ring) => larger(ring.end()),
            None => larger(old.end()),
        };
        self.attempted = Some(new);
        self.move_to(old, new, from)?;
        self.attempted = None;
        Ok(())
    }

    /// Copies what is needed into another ring, which must not overlap, and goes on there.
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
        // The header must not be on the disk before what it names.
        self.backend().sync_data().map_err(io_fault)?;
        self.write_header(new, from)?;
        self.backend().sync_data().map_err(io_fault)?;
        self.on_header_synced(from);
        self.shared.index.write().ring = new;
        Ok(())
    }

    /// Gives the next part of a new ring its place on the disk, between two commits.
    pub(super) fn preallocate(&mut self) {
        let Some(preallocated) = self.preallocated else { return };
        let ring = self.shared.index.read().ring;
        let from = preallocated.max(self.head);
        if ring.start != RINGS_BEGIN || from >= ring.bytes {
            self.preallocated = None;
        } else if from - self.head < PREALLOCATE_BYTES / 4 {
            let bytes = PREALLOCATE_BYTES.min(ring.bytes - from);
            // Without it commits take longer, and that is all.
            let written = self.backend().try_write(ring.start + from, &vec![0; bytes as usize]);
            self.preallocated = written.then_some(from + bytes);
        }
    }

    /// Gives back what is not needed and leaves little to read for the next start. Failing
    /// at that loses nothing.
    pub(super) fn close(&mut self) {
        let (ring, from) = (self.shared.index.read().ring, self.live_start());
        if from.0 == self.tail {
            return;
        }
        let written = self.write_header(ring, from);
        match written.and_then(|()| self.backend().sync_data().map_err(io_fault)) {
            Ok(()) => self.on_header_synced(from),
            Err(fault) => tracing::debug!(%fault, "the log is left as it is"),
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

    pub(super) fn entry(&mut self, entry: &Entry) {
        let index = entry.log_id.index;
        let position = self.record(ENTRY, |out| {
            put_varint(out, index);
            codec::encode_entry(entry, out);
        });
        self.changes.push(WalChange::Entry(index, position));
    }

    pub(super) fn vote(&mut self, vote: &Vote) {
        self.record(VOTE, |out| out.extend_from_slice(&codec::encode_vote(vote)));
        self.hard_state.vote = Some(*vote);
    }

    pub(super) fn committed(&mut self, id: &LogId) {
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

    /// Makes it all durable, or fails and may be done again.
    pub(super) fn commit(self) -> Result<(), Fault> {
        let Self { wal, buffer, changes, hard_state, chain } = self;
        let done = wal.write(&buffer);
        if done.is_ok() {
            wal.head += buffer.len() as u64;
            (wal.chain, wal.hard_state) = (chain, hard_state);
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
        let (ring, from) = (self.shared.index.read().ring, self.live_start());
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
