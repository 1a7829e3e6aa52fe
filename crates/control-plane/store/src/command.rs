//! The commands replicated through Raft, their replies, and their encoding.
//!
//! Commands must apply deterministically on every member, so none depends on a clock or randomness.

use std::{fmt, sync::Arc};

use bytes::Bytes;

use crate::{
    check,
    codec::{DecodeError, Reader, put_bytes, put_i64, put_varint},
    kv::{
        Compare, CompareResult, CompareTarget, DeleteRequest, Error, KeyRange, Lease, Op, PutRequest,
        RangeRequest, Sort, SortOrder, SortTarget, TxnRequest, TxnResponse,
    },
};

/// A change of the replicated state.
#[derive(Debug)]
pub(crate) enum Command {
    /// Runs a transaction.
    Txn(TxnRequest),
    /// Grants a lease; id 0 lets the state machine choose.
    LeaseGrant { id: i64, ttl_s: i64 },
    /// Revokes a lease, on request or on expiry, and deletes its keys.
    LeaseRevoke { id: i64 },
    /// Persists the remaining TTLs of leases for the leader after a restart. Pairs of lease id and seconds,
    /// where 0 means the full TTL.
    LeaseCheckpoint { remaining: Vec<(i64, i64)> },
    /// Compacts history up to `revision`.
    Compact { revision: i64 },
    /// Raises or clears an alarm of a member.
    Alarm { member: u64, kind: AlarmKind, raised: bool },
}

/// The type of an alarm (etcd's `AlarmType`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AlarmKind {
    /// The member's state file reached its quota; nothing is written until it is cleared.
    NoSpace,
    /// The member's data differ from the others'; nothing is written until it is cleared.
    Corrupt,
}

impl AlarmKind {
    /// The encoded value, which is the same as etcd's.
    pub(crate) fn byte(self) -> u8 {
        match self {
            Self::NoSpace => 1,
            Self::Corrupt => 2,
        }
    }

    /// Decodes an alarm type; `None` if it is unknown.
    pub(crate) fn from_byte(byte: u8) -> Option<Self> {
        match byte {
            1 => Some(Self::NoSpace),
            2 => Some(Self::Corrupt),
            _ => None,
        }
    }
}

/// A command proposed to the Raft log. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Proposal {
    command: Arc<Command>,
    bytes: usize,
}

impl Proposal {
    pub(crate) fn new(command: Command) -> Self {
        let bytes = match &command {
            Command::Txn(txn) => check::txn_bytes(txn),
            Command::LeaseCheckpoint { remaining } => remaining.len() * 16,
            _ => 16,
        };
        Self { command: Arc::new(command), bytes }
    }

    pub(crate) fn command(&self) -> &Command {
        &self.command
    }

    /// Approximate size in memory.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }
}

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = match &*self.command {
            Command::Txn(_) => "txn",
            Command::LeaseGrant { .. } => "lease grant",
            Command::LeaseRevoke { .. } => "lease revoke",
            Command::LeaseCheckpoint { .. } => "lease checkpoint",
            Command::Compact { .. } => "compact",
            Command::Alarm { .. } => "alarm",
        };
        f.write_str(name)
    }
}

/// The result of applying a command.
#[derive(Debug)]
pub(crate) enum Reply {
    /// The result of [`Command::Txn`].
    Txn(Result<TxnResponse, Error>),
    /// The result of [`Command::LeaseGrant`].
    Lease(Result<Lease, Error>),
    /// The result of any other command.
    Done(Result<(), Error>),
}

impl Command {
    /// Appends the encoded command. The crate documentation describes the format.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Txn(txn) => {
                out.push(1);
                put_txn(out, txn);
            }
            Self::LeaseGrant { id, ttl_s } => {
                out.push(2);
                put_i64(out, *id);
                put_i64(out, *ttl_s);
            }
            Self::LeaseRevoke { id } => {
                out.push(3);
                put_i64(out, *id);
            }
            Self::LeaseCheckpoint { remaining } => {
                out.push(4);
                put_varint(out, remaining.len() as u64);
                for (id, remaining_s) in remaining {
                    put_i64(out, *id);
                    put_i64(out, *remaining_s);
                }
            }
            Self::Compact { revision } => {
                out.push(5);
                put_i64(out, *revision);
            }
            Self::Alarm { member, kind, raised } => {
                out.push(6);
                put_varint(out, *member);
                out.push(kind.byte());
                out.push(u8::from(*raised));
            }
        }
    }

    /// Reads what [`Self::encode`] wrote.
    pub(crate) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(match reader.u8()? {
            1 => Self::Txn(decode_txn(reader, NESTING_MAX)?),
            2 => Self::LeaseGrant { id: reader.i64()?, ttl_s: reader.i64()? },
            3 => Self::LeaseRevoke { id: reader.i64()? },
            4 => {
                let n = reader.count()?;
                let remaining =
                    (0..n).map(|_| Ok((reader.i64()?, reader.i64()?))).collect::<Result<_, _>>()?;
                Self::LeaseCheckpoint { remaining }
            }
            5 => Self::Compact { revision: reader.i64()? },
            6 => {
                let member = reader.varint()?;
                let kind = AlarmKind::from_byte(reader.u8()?).ok_or_else(|| reader.error("unknown alarm"))?;
                Self::Alarm { member, kind, raised: reader.bool()? }
            }
            _ => return Err(reader.error("unknown command")),
        })
    }
}

/// Maximum transaction nesting when decoding. Request validation allows less, so only corrupt input reaches
/// it.
const NESTING_MAX: usize = crate::kv::TXN_OPS_MAX;

fn put_txn(out: &mut Vec<u8>, txn: &TxnRequest) {
    put_varint(out, txn.compare.len() as u64);
    for compare in &txn.compare {
        put_compare(out, compare);
    }
    for branch in [&txn.success, &txn.failure] {
        put_varint(out, branch.len() as u64);
        for op in branch {
            put_op(out, op);
        }
    }
}

fn decode_txn(reader: &mut Reader, depth: usize) -> Result<TxnRequest, DecodeError> {
    if depth == 0 {
        return Err(reader.error("transactions nested too deeply"));
    }
    let n = reader.count()?;
    let compare = (0..n).map(|_| decode_compare(reader)).collect::<Result<_, _>>()?;
    let mut branches = [Vec::new(), Vec::new()];
    for branch in &mut branches {
        let n = reader.count()?;
        for _ in 0..n {
            branch.push(decode_op(reader, depth)?);
        }
    }
    let [success, failure] = branches;
    Ok(TxnRequest { compare, success, failure })
}

fn put_range(out: &mut Vec<u8>, range: &KeyRange) {
    match range {
        KeyRange::Key(key) => {
            out.push(0);
            put_bytes(out, key);
        }
        KeyRange::Range(start, end) => {
            out.push(1);
            put_bytes(out, start);
            put_bytes(out, end);
        }
        KeyRange::From(start) => {
            out.push(2);
            put_bytes(out, start);
        }
    }
}

fn decode_range(reader: &mut Reader) -> Result<KeyRange, DecodeError> {
    Ok(match reader.u8()? {
        0 => KeyRange::Key(reader.bytes()?),
        1 => KeyRange::Range(reader.bytes()?, reader.bytes()?),
        2 => KeyRange::From(reader.bytes()?),
        _ => return Err(reader.error("unknown key range type")),
    })
}

fn put_compare(out: &mut Vec<u8>, compare: &Compare) {
    put_range(out, &compare.range);
    out.push(match compare.result {
        CompareResult::Equal => 0,
        CompareResult::Greater => 1,
        CompareResult::Less => 2,
        CompareResult::NotEqual => 3,
    });
    let (tag, number) = match &compare.target {
        CompareTarget::Version(n) => (0, n),
        CompareTarget::CreateRevision(n) => (1, n),
        CompareTarget::ModRevision(n) => (2, n),
        CompareTarget::Lease(n) => (4, n),
        CompareTarget::Value(value) => {
            out.push(3);
            return put_bytes(out, value);
        }
    };
    out.push(tag);
    put_i64(out, *number);
}

fn decode_compare(reader: &mut Reader) -> Result<Compare, DecodeError> {
    let range = decode_range(reader)?;
    let result = match reader.u8()? {
        0 => CompareResult::Equal,
        1 => CompareResult::Greater,
        2 => CompareResult::Less,
        3 => CompareResult::NotEqual,
        _ => return Err(reader.error("unknown comparison")),
    };
    let target = match reader.u8()? {
        0 => CompareTarget::Version(reader.i64()?),
        1 => CompareTarget::CreateRevision(reader.i64()?),
        2 => CompareTarget::ModRevision(reader.i64()?),
        3 => CompareTarget::Value(reader.bytes()?),
        4 => CompareTarget::Lease(reader.i64()?),
        _ => return Err(reader.error("unknown comparison target")),
    };
    Ok(Compare { range, result, target })
}

const KEYS_ONLY: u8 = 1;
const COUNT_ONLY: u8 = 2;
const SERIALIZABLE: u8 = 4;
/// Flag: the sort order and revision filters follow.
const EXTENDED: u8 = 8;
const PREV_KV: u8 = 1;
const IGNORE_VALUE: u8 = 2;
const IGNORE_LEASE: u8 = 4;

fn flag(bit: u8, set: bool) -> u8 {
    if set { bit } else { 0 }
}

fn revision_bounds(read: &RangeRequest) -> [i64; 4] {
    [read.min_mod_revision, read.max_mod_revision, read.min_create_revision, read.max_create_revision]
}

fn is_extended(read: &RangeRequest) -> bool {
    read.sort.is_some() || revision_bounds(read) != [0; 4]
}

fn put_range_request(out: &mut Vec<u8>, read: &RangeRequest) {
    put_range(out, &read.range);
    put_varint(out, read.limit as u64);
    put_i64(out, read.revision);
    let extended = is_extended(read);
    out.push(
        flag(KEYS_ONLY, read.keys_only)
            | flag(COUNT_ONLY, read.count_only)
            | flag(SERIALIZABLE, read.serializable)
            | flag(EXTENDED, extended),
    );
    if extended {
        out.push(read.sort.map_or(0, sort_byte));
        for bound in revision_bounds(read) {
            put_i64(out, bound);
        }
    }
}

/// Encodes sort target and order as one non-zero byte.
fn sort_byte(sort: Sort) -> u8 {
    let target = match sort.target {
        SortTarget::Key => 0,
        SortTarget::Version => 1,
        SortTarget::CreateRevision => 2,
        SortTarget::ModRevision => 3,
        SortTarget::Value => 4,
    };
    1 + target * 2 + u8::from(sort.order == SortOrder::Descend)
}

fn decode_sort(reader: &mut Reader) -> Result<Option<Sort>, DecodeError> {
    let byte = reader.u8()?;
    let Some(n) = byte.checked_sub(1) else { return Ok(None) };
    let target = match n / 2 {
        0 => SortTarget::Key,
        1 => SortTarget::Version,
        2 => SortTarget::CreateRevision,
        3 => SortTarget::ModRevision,
        4 => SortTarget::Value,
        _ => return Err(reader.error("unknown sort order")),
    };
    Ok(Some(Sort { target, order: if n % 2 == 0 { SortOrder::Ascend } else { SortOrder::Descend } }))
}

fn decode_range_request(reader: &mut Reader) -> Result<RangeRequest, DecodeError> {
    let mut read = RangeRequest::new(decode_range(reader)?);
    read.limit = reader.varint()? as usize;
    read.revision = reader.i64()?;
    let flags = reader.u8()?;
    read.keys_only = flags & KEYS_ONLY != 0;
    read.count_only = flags & COUNT_ONLY != 0;
    read.serializable = flags & SERIALIZABLE != 0;
    if flags & EXTENDED != 0 {
        read.sort = decode_sort(reader)?;
        read.min_mod_revision = reader.i64()?;
        read.max_mod_revision = reader.i64()?;
        read.min_create_revision = reader.i64()?;
        read.max_create_revision = reader.i64()?;
    }
    Ok(read)
}

fn put_op(out: &mut Vec<u8>, op: &Op) {
    match op {
        Op::Range(read) => {
            out.push(0);
            put_range_request(out, read);
        }
        Op::Put(put) => {
            out.push(1);
            put_bytes(out, &put.key);
            put_bytes(out, &put.value);
            put_i64(out, put.lease);
            out.push(
                flag(PREV_KV, put.prev_kv)
                    | flag(IGNORE_VALUE, put.ignore_value)
                    | flag(IGNORE_LEASE, put.ignore_lease),
            );
        }
        Op::Delete(delete) => {
            out.push(2);
            put_range(out, &delete.range);
            out.push(flag(PREV_KV, delete.prev_kv));
        }
        Op::Txn(nested) => {
            out.push(3);
            put_txn(out, nested);
        }
    }
}

fn decode_op(reader: &mut Reader, depth: usize) -> Result<Op, DecodeError> {
    Ok(match reader.u8()? {
        0 => Op::Range(decode_range_request(reader)?),
        1 => {
            let key: Bytes = reader.bytes()?;
            let value: Bytes = reader.bytes()?;
            let lease = reader.i64()?;
            let flags = reader.u8()?;
            let ignore_value = flags & IGNORE_VALUE != 0;
            let ignore_lease = flags & IGNORE_LEASE != 0;
            let prev_kv = flags & PREV_KV != 0;
            Op::Put(PutRequest { key, value, lease, prev_kv, ignore_value, ignore_lease })
        }
        2 => Op::Delete(DeleteRequest { range: decode_range(reader)?, prev_kv: reader.u8()? & PREV_KV != 0 }),
        3 => Op::Txn(decode_txn(reader, depth - 1)?),
        _ => return Err(reader.error("unknown operation")),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn round_trip(command: &Command) {
        let mut out = Vec::new();
        command.encode(&mut out);
        let mut reader = Reader::new("command", out.into());
        let decoded = Command::decode(&mut reader).unwrap();
        reader.expect_end().unwrap();
        assert_eq!(format!("{command:?}"), format!("{decoded:?}"));
    }

    fn every_op() -> TxnRequest {
        let compare =
            |target| Compare { range: KeyRange::prefix("/a"), result: CompareResult::NotEqual, target };
        let put = PutRequest { lease: -9, prev_kv: true, ..PutRequest::new("k", vec![0u8; 300]) };
        let read = RangeRequest {
            limit: 5,
            revision: 77,
            keys_only: true,
            ..RangeRequest::new(KeyRange::From("b".into()))
        };
        let sorted = RangeRequest {
            sort: Some(Sort { target: SortTarget::Value, order: SortOrder::Descend }),
            max_create_revision: 9,
            ..read.clone()
        };
        TxnRequest {
            compare: vec![
                compare(CompareTarget::Version(1)),
                compare(CompareTarget::CreateRevision(2)),
                compare(CompareTarget::ModRevision(3)),
                compare(CompareTarget::Value("v".into())),
                compare(CompareTarget::Lease(-1)),
            ],
            success: vec![
                Op::Put(put),
                Op::Range(read),
                Op::Range(sorted),
                Op::Delete(DeleteRequest { range: KeyRange::Key("k".into()), prev_kv: true }),
                Op::Txn(TxnRequest::default()),
            ],
            failure: vec![Op::Put(PutRequest { ignore_value: true, ..PutRequest::new("k", "") })],
        }
    }

    #[test]
    fn commands_round_trip() {
        round_trip(&Command::Txn(every_op()));
        round_trip(&Command::LeaseGrant { id: 5, ttl_s: 60 });
        round_trip(&Command::LeaseRevoke { id: -5 });
        round_trip(&Command::LeaseCheckpoint { remaining: vec![(1, 2), (i64::MAX, 0)] });
        round_trip(&Command::Compact { revision: 1 << 40 });
        round_trip(&Command::Alarm { member: u64::MAX, kind: AlarmKind::NoSpace, raised: true });
        let targets = [
            SortTarget::Key,
            SortTarget::Version,
            SortTarget::CreateRevision,
            SortTarget::ModRevision,
            SortTarget::Value,
        ];
        for target in targets {
            for order in [SortOrder::Ascend, SortOrder::Descend] {
                let all = RangeRequest::new(KeyRange::From("".into()));
                let read = RangeRequest { sort: Some(Sort { target, order }), ..all };
                round_trip(&Command::Txn(TxnRequest { failure: vec![Op::Range(read)], ..every_op() }));
            }
        }
    }

    #[test]
    fn rejects_corrupt_commands() {
        let mut out = Vec::new();
        Command::Txn(every_op()).encode(&mut out);
        for cut in 0..out.len() {
            let mut reader = Reader::new("command", Bytes::copy_from_slice(&out[..cut]));
            assert!(Command::decode(&mut reader).is_err(), "truncated at {cut}");
        }
        // Deeply nested transactions must not exhaust the stack.
        let bomb: Vec<u8> = std::iter::once(1).chain([0, 1, 3].into_iter().cycle().take(1 << 20)).collect();
        assert!(Command::decode(&mut Reader::new("command", bomb.into())).is_err());
    }
}
