//! WAL recovery: picks the newest valid header and replays the records from its tail.

use std::path::Path;

use bytes::Bytes;

use super::{
    Entry, codec, discarded,
    wal::{
        COMMITTED, ENTRY, FIRST, HEADER_BYTES, HardState, LogPosition, MAGIC, PURGED, RECORD_HEAD,
        RINGS_BEGIN, Ring, TRUNCATED, VOTE, Wal, checksum, io_fault,
    },
};
use crate::{
    backend::StorageBackend,
    codec::{DecodeError, Reader},
    db::SharedBackend,
    fault::Fault,
};

/// How much is read at once.
const READ_BYTES: usize = 256 * 1024;
/// Bytes before a header's body: magic, length and checksum.
const HEADER_PREFIX_BYTES: usize = 16;

struct Header {
    sequence: u64,
    ring: Ring,
    tail: u64,
    chain: u32,
    /// Everything before this position was committed.
    head: u64,
    hard_state: HardState,
}

/// Opens an existing log. A torn or corrupt write at its end is discarded, and saved next to `path`.
///
/// # Errors
/// If committed records are missing: continuing would break guarantees made to clients and peers.
pub(super) fn open(backend: SharedBackend, new_ring_bytes: u64, path: Option<&Path>) -> Result<Wal, Fault> {
    let headers = [read_header(&backend, 0)?, read_header(&backend, 1)?];
    let newest = headers.into_iter().flatten().max_by_key(|header| header.sequence);
    let newest = newest.ok_or_else(|| Fault::corrupted("both Raft log headers are unreadable"))?;
    if newest.ring.end() > backend.len().map_err(io_fault)? {
        return Err(Fault::corrupted("the Raft log is shorter than its header specifies"));
    }
    let mut wal = Wal::new(backend, newest.ring, newest.hard_state);
    wal.header_sequence = newest.sequence;
    wal.tail = newest.tail;
    wal.head = newest.tail;
    wal.tail_chain = newest.chain;
    wal.chain = newest.chain;
    replay(&mut wal, newest.ring)?;
    if wal.head < newest.head {
        return Err(missing_commit(wal.head));
    }
    // A killed process may have left unsynced records. Sync them before acting on them.
    wal.backend().sync_data().map_err(io_fault)?;
    discarded::discard_tail(&wal, newest.head, path)?;
    wal.first_ring_bytes = new_ring_bytes;
    wal.shrink()?;
    Ok(wal)
}

fn read_header(backend: &SharedBackend, slot: u64) -> Result<Option<Header>, Fault> {
    let length = backend.len().map_err(io_fault)?;
    if length < RINGS_BEGIN {
        return Err(Fault::corrupted("the Raft log is shorter than its headers"));
    }
    let mut bytes = vec![0; HEADER_BYTES as usize];
    backend.read(slot * HEADER_BYTES, &mut bytes).map_err(io_fault)?;
    let (head, rest) = bytes.split_at(HEADER_PREFIX_BYTES);
    let field = |at: usize| u32::from_le_bytes([head[at], head[at + 1], head[at + 2], head[at + 3]]);
    // In a new file, the first header slot holds only the magic number.
    let body = rest.get(..field(8) as usize).filter(|body| !body.is_empty());
    let Some(body) = body else { return Ok(None) };
    if head[..8] != MAGIC || crc32fast::hash(body) != field(12) {
        return Ok(None);
    }
    Ok(Some(decode_header(body)?))
}

fn decode_header(body: &[u8]) -> Result<Header, Fault> {
    let mut reader = Reader::new("log header", Bytes::copy_from_slice(body));
    let sequence = reader.varint()?;
    let ring = Ring { start: reader.varint()?, bytes: reader.varint()? };
    let tail = reader.varint()?;
    let chain = reader.u32()?;
    let head = reader.varint()?;
    let vote = reader.bytes()?;
    let vote = if vote.is_empty() { None } else { Some(codec::decode_vote(&vote)?) };
    let committed = codec::decode_log_id(&reader.bytes()?)?;
    let purged = codec::decode_log_id(&reader.bytes()?)?;
    reader.expect_end()?;
    let is_possible = ring.bytes > RECORD_HEAD as u64
        && ring.start >= RINGS_BEGIN
        && ring.start.checked_add(ring.bytes).is_some()
        && tail.checked_add(ring.bytes).is_some();
    if !is_possible {
        return Err(Fault::corrupted("invalid ring bounds in the Raft log header"));
    }
    Ok(Header { sequence, ring, tail, chain, head, hard_state: HardState { vote, committed, purged } })
}

/// A buffered reader over a ring.
struct RingReader<'a> {
    backend: &'a SharedBackend,
    ring: Ring,
    /// Position of the first byte of `bytes`.
    at: u64,
    bytes: Vec<u8>,
    /// Position after the last byte that can be a part of the log.
    end: u64,
}

impl RingReader<'_> {
    /// Returns `bytes` bytes at position `at`, or `None` if they extend past `end`.
    fn get(&mut self, at: u64, bytes: usize) -> Result<Option<&[u8]>, Fault> {
        if self.end.saturating_sub(at) < bytes as u64 {
            return Ok(None);
        }
        let is_buffered = at >= self.at && at + bytes as u64 <= self.at + self.bytes.len() as u64;
        if !is_buffered {
            let wanted = bytes.max(READ_BYTES).min((self.end - at) as usize);
            self.bytes.resize(wanted, 0);
            self.ring.read(self.backend, at, &mut self.bytes)?;
            self.at = at;
        }
        let begin = (at - self.at) as usize;
        Ok(self.bytes.get(begin..begin + bytes))
    }

    /// Reads a record's checksum and payload without verifying them.
    fn record(&mut self, at: u64) -> Result<Option<(u32, &[u8])>, Fault> {
        let Some(head) = self.get(at, RECORD_HEAD)? else { return Ok(None) };
        let bytes = u32::from_le_bytes([head[0], head[1], head[2], head[3]]);
        let sum = u32::from_le_bytes([head[4], head[5], head[6], head[7]]);
        if bytes == 0 {
            return Ok(None);
        }
        Ok(self.get(at + RECORD_HEAD as u64, bytes as usize)?.map(|payload| (sum, payload)))
    }

    /// Whether the valid records that continue `chain` at `at` include the start of a commit.
    fn has_commit(&mut self, mut at: u64, mut chain: u32) -> Result<bool, Fault> {
        while let Some((sum, payload)) = self.record(at)? {
            if checksum(chain, at, payload) != sum {
                return Ok(false);
            }
            if payload[0] & FIRST != 0 {
                return Ok(true);
            }
            at += (RECORD_HEAD + payload.len()) as u64;
            chain = sum;
        }
        Ok(false)
    }

    /// Whether a later commit follows the record at `at` if one bit of its length is wrong.
    fn has_commit_after_bad_length(&mut self, at: u64) -> Result<bool, Fault> {
        let Some(&[a, b, c, d, e, f, g, h]) = self.get(at, RECORD_HEAD)? else { return Ok(false) };
        let bytes = u32::from_le_bytes([a, b, c, d]);
        let sum = u32::from_le_bytes([e, f, g, h]);
        if (bytes, sum) == (0, 0) {
            return Ok(false);
        }
        for bit in 0..u32::BITS {
            if self.has_commit(at + RECORD_HEAD as u64 + u64::from(bytes ^ (1 << bit)), sum)? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

fn missing_commit(at: u64) -> Fault {
    Fault::corrupted(format!("missing committed data at Raft log position {at}"))
}

/// Replays records from the tail until the checksum chain breaks.
fn replay(wal: &mut Wal, ring: Ring) -> Result<(), Fault> {
    let backend = wal.backend().clone();
    let end = wal.tail + ring.bytes;
    let mut reader = RingReader { backend: &backend, ring, at: wal.tail, bytes: Vec::new(), end };
    loop {
        let at = wal.head;
        let Some((sum, payload)) = reader.record(at)? else { break };
        let found = checksum(wal.chain, at, payload);
        let bytes = payload.len() as u32;
        let next = at + RECORD_HEAD as u64 + u64::from(bytes);
        if found != sum {
            // Only the last commit can be torn; a later one proves corruption.
            if reader.has_commit(next, sum)? || reader.has_commit(next, found)? {
                return Err(missing_commit(at));
            }
            break;
        }
        apply_record(wal, payload, LogPosition { at, bytes, chain: wal.chain })?;
        wal.chain = sum;
        wal.head = next;
    }
    if reader.has_commit_after_bad_length(wal.head)? { Err(missing_commit(wal.head)) } else { Ok(()) }
}

fn apply_record(wal: &mut Wal, payload: &[u8], position: LogPosition) -> Result<(), Fault> {
    let Some((kind, rest)) = payload.split_first() else {
        return Err(Fault::corrupted("empty Raft log record"));
    };
    let mut index = wal.shared.index.write();
    match *kind & !FIRST {
        ENTRY => {
            let n = Reader::new("log entry", Bytes::copy_from_slice(&rest[..rest.len().min(10)])).varint()?;
            if wal.hard_state.purged.is_some_and(|purged| n <= purged.index) {
                return Ok(());
            }
            if !index.positions.is_empty() && n != index.next() {
                return Err(Fault::corrupted(format!("missing Raft log entries before {n}")));
            }
            index.push(n, position);
        }
        VOTE => wal.hard_state.vote = Some(codec::decode_vote(rest)?),
        COMMITTED => wal.hard_state.committed = codec::decode_log_id(rest)?,
        TRUNCATED => {
            let mut reader = Reader::new("log truncation record", Bytes::copy_from_slice(rest));
            index.truncate(reader.varint()?);
            reader.expect_end()?;
        }
        PURGED => {
            wal.hard_state.purged = wal.hard_state.purged.max(codec::decode_log_id(rest)?);
            if let Some(purged) = wal.hard_state.purged {
                index.purge(purged.index);
            }
        }
        _ => return Err(Fault::corrupted("unknown Raft log record type")),
    }
    Ok(())
}

/// Decodes an entry record into its index and entry.
pub(super) fn decode_entry(payload: &[u8]) -> Result<(u64, Entry), DecodeError> {
    let mut reader = Reader::new("log entry", Bytes::copy_from_slice(payload));
    if reader.u8()? & !FIRST != ENTRY {
        return Err(reader.error("unexpected record type"));
    }
    let index = reader.varint()?;
    Ok((index, codec::decode_entry(index, &reader.rest())?))
}

/// Fuzzes recovery by corrupting a valid log. Each three bytes of `damage` are an offset and a new value.
/// Opening and reading may fail, but must not panic.
#[cfg(any(test, feature = "fuzz"))]
pub(crate) fn corrupt_log(damage: &[u8]) -> Result<(), Fault> {
    use super::{LogId, Payload, Vote};
    use crate::db::DatabaseSource;

    let mut whole = Wal::open(DatabaseSource::memory())?;
    let entry = |index| Entry { log_id: LogId::new_term_index(1, index), payload: Payload::Blank };
    for index in 0..8 {
        let mut batch = whole.batch();
        batch.append_entry(&entry(index));
        batch.save_vote(&Vote::new(index, 1));
        if index == 4 {
            batch.truncate(3);
            batch.purge(&LogId::new_term_index(1, 2));
            batch.append_entry(&entry(3));
            batch.append_entry(&entry(4));
        }
        batch.commit()?;
    }
    // Only the start of the file holds data to corrupt.
    let mut bytes = vec![0; RINGS_BEGIN as usize + whole.head as usize + RECORD_HEAD];
    let used = bytes.len();
    whole.backend().read(0, &mut bytes).map_err(io_fault)?;
    bytes.resize(whole.backend().len().map_err(io_fault)? as usize, 0);
    for damage in damage.as_chunks::<3>().0 {
        bytes[usize::from(u16::from_le_bytes([damage[0], damage[1]])) % used] = damage[2];
    }
    let DatabaseSource::Backend(memory) = DatabaseSource::memory() else { return Ok(()) };
    memory.set_len(bytes.len() as u64).and_then(|()| memory.write(0, &bytes)).map_err(io_fault)?;
    let opened = Wal::open(DatabaseSource::Backend(memory))?;
    let (from, to) = {
        let index = opened.shared.index.read();
        (index.first, index.first + index.positions.len() as u64)
    };
    opened.shared.read(from, to).map(drop)
}
