//! The state file: every revision's changes, the latest head of every key, the leases, and a metadata record
//! with the applied log id.
//!
//! Only [`Disk::write`] updates it, one whole memtable per commit, so it always holds the state at some log
//! index. Reads go through a [`View`], a snapshot unaffected by later commits.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    sync::Arc,
};

use bytes::Bytes;
use parking_lot::Mutex;
use redb::{ReadOnlyTable, ReadTransaction, ReadableTable, Table, TableDefinition, WriteTransaction};

use super::{
    copy::Generation,
    image,
    memtable::Memtable,
    record::{ChangeId, Head, Record},
};
use crate::{
    codec::{DecodeError, Reader, put_bytes, put_i64, put_varint},
    command::AlarmKind,
    datadir::STATE_FILE,
    db::{DatabaseSource, Db},
    disk_health::{DiskFile, DiskHealth},
    fault::Fault,
    kv::KeyRange,
    lessor::LeaseTtl,
    raft::{LogId, StoredMembership, codec as raft_codec},
};

/// Maps revision and sub-revision to a `Record`.
pub(super) const REVS: TableDefinition<(u64, u32), &[u8]> = TableDefinition::new("revs");
/// Maps a key to its latest `Head`.
pub(super) const KEYS: TableDefinition<&[u8], &[u8]> = TableDefinition::new("keys");
/// Maps a lease id to its `LeaseTtl`.
pub(super) const LEASES: TableDefinition<i64, &[u8]> = TableDefinition::new("leases");
/// Lease id and key attached to it.
pub(super) const LEASE_KEYS: TableDefinition<(i64, &[u8]), ()> = TableDefinition::new("lease_keys");
/// Single records by name.
pub(super) const META: TableDefinition<&str, &[u8]> = TableDefinition::new("meta");
/// Name of the [`Meta`] record.
pub(super) const META_ROW: &str = "state";
/// Name of the alarms record, which is absent while no alarm is active.
const ALARMS_ROW: &str = "alarms";
/// Name of the record of [`Meta::retired_clusters`], which is absent while there are none.
pub(super) const RETIRED_ROW: &str = "retired";
/// Name of the record with the total size of the rows' keys and values.
const BYTES_ROW: &str = "bytes";

/// Maximum number of records that compaction visits per commit.
pub(crate) const COMPACT_RECORDS_MAX: usize = 2_048;

/// The state's metadata: revisions, applied log id, membership and alarms.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Meta {
    /// Newest revision; a new store is at 1, as etcd's.
    pub(crate) revision: i64,
    /// Oldest revision that can still be read.
    pub(crate) compact_revision: i64,
    /// The revision up to which compaction has freed the space. Lags behind `compact_revision` while a
    /// compaction is in progress.
    pub(crate) compacted: i64,
    /// Last applied log entry.
    pub(crate) applied: Option<LogId>,
    /// Last applied membership.
    pub(crate) membership: StoredMembership,
    /// The active alarms, as member id and type.
    pub(crate) alarms: BTreeSet<(u64, AlarmKind)>,
    /// IDs of the clusters that this one replaced through a reset or a restore. Their members are fenced off.
    pub(crate) retired_clusters: BTreeSet<u64>,
}

const META_FORMAT: u8 = 1;
const ALARMS_FORMAT: u8 = 1;
const RETIRED_FORMAT: u8 = 1;
const LEASE_FORMAT: u8 = 1;

impl Meta {
    fn encode(&self) -> Vec<u8> {
        let mut out = vec![META_FORMAT];
        for n in [self.revision, self.compact_revision, self.compacted] {
            put_i64(&mut out, n);
        }
        put_bytes(&mut out, &raft_codec::encode_log_id(self.applied.as_ref()));
        put_bytes(&mut out, &raft_codec::encode_stored_membership(&self.membership));
        out
    }

    pub(crate) fn decode(row: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new("state record", Bytes::copy_from_slice(row));
        reader.expect_format(META_FORMAT)?;
        let revision = reader.i64()?;
        let compact_revision = reader.i64()?;
        let compacted = reader.i64()?;
        let applied = raft_codec::decode_log_id(&reader.bytes()?)?;
        let membership = raft_codec::decode_stored_membership(&reader.bytes()?)?;
        reader.expect_end()?;
        Ok(Self { revision, compact_revision, compacted, applied, membership, ..Self::default() })
    }

    /// The cluster ID in the applied membership, if there is one.
    pub(crate) fn cluster_id(&self) -> Option<u64> {
        crate::raft::cluster_id(self.membership.membership())
    }

    pub(super) fn decode_retired(row: &[u8]) -> Result<BTreeSet<u64>, DecodeError> {
        let mut reader = Reader::new("retired clusters", Bytes::copy_from_slice(row));
        reader.expect_format(RETIRED_FORMAT)?;
        (0..reader.count()?).map(|_| reader.varint()).collect()
    }

    fn encode_alarms(&self) -> Vec<u8> {
        let mut out = vec![ALARMS_FORMAT];
        put_varint(&mut out, self.alarms.len() as u64);
        for (member, kind) in &self.alarms {
            put_varint(&mut out, *member);
            out.push(kind.byte());
        }
        out
    }

    pub(crate) fn decode_alarms(row: &[u8]) -> Result<BTreeSet<(u64, AlarmKind)>, DecodeError> {
        let mut reader = Reader::new("alarms", Bytes::copy_from_slice(row));
        reader.expect_format(ALARMS_FORMAT)?;
        let mut alarms = BTreeSet::new();
        for _ in 0..reader.count()? {
            let member = reader.varint()?;
            let kind = AlarmKind::from_byte(reader.u8()?).ok_or_else(|| reader.error("unknown alarm"))?;
            alarms.insert((member, kind));
        }
        reader.expect_end()?;
        Ok(alarms)
    }

    pub(super) fn write(&self, table: &mut Table<'_, &'static str, &'static [u8]>) -> Result<(), Fault> {
        table.insert(META_ROW, self.encode().as_slice())?;
        if !self.retired_clusters.is_empty() {
            let mut row = vec![RETIRED_FORMAT];
            put_varint(&mut row, self.retired_clusters.len() as u64);
            self.retired_clusters.iter().for_each(|id| put_varint(&mut row, *id));
            table.insert(RETIRED_ROW, row.as_slice())?;
        }
        if self.alarms.is_empty() {
            table.remove(ALARMS_ROW)?;
        } else {
            table.insert(ALARMS_ROW, self.encode_alarms().as_slice())?;
        }
        Ok(())
    }

    fn read(table: &ReadOnlyTable<&'static str, &'static [u8]>) -> Result<Self, Fault> {
        let row = table
            .get(META_ROW)?
            .ok_or_else(|| Fault::corrupted(format!("{STATE_FILE}: missing state record")))?;
        let mut meta = Self::decode(row.value())?;
        if let Some(row) = table.get(ALARMS_ROW)? {
            meta.alarms = Self::decode_alarms(row.value())?;
        }
        if let Some(row) = table.get(RETIRED_ROW)? {
            meta.retired_clusters = Self::decode_retired(row.value())?;
        }
        Ok(meta)
    }
}

impl LeaseTtl {
    fn encode(self) -> Vec<u8> {
        let mut out = vec![LEASE_FORMAT];
        put_i64(&mut out, self.ttl_s);
        put_i64(&mut out, self.remaining_s);
        out
    }

    fn decode(row: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new("lease", Bytes::copy_from_slice(row));
        reader.expect_format(LEASE_FORMAT)?;
        Ok(Self { ttl_s: reader.i64()?, remaining_s: reader.i64()? })
    }
}

/// A handle to the state file.
#[derive(Clone)]
pub(crate) struct Disk {
    pub(super) db: Db,
    pub(super) generation: Arc<Mutex<Generation>>,
    pub(super) cache_bytes: usize,
}

impl Disk {
    /// Opens the file; creates its tables if it is new.
    pub(crate) fn open(source: DatabaseSource, cache_bytes: usize) -> Result<Self, Fault> {
        let db = Db::open(source, cache_bytes, u64::MAX)?;
        let disk = Self { db, generation: Arc::default(), cache_bytes };
        let is_new = match disk.db.read()?.open_table(META) {
            Ok(_) => false,
            Err(redb::TableError::TableDoesNotExist(_)) => true,
            Err(e) => return Err(e.into()),
        };
        if is_new {
            // A file this small does not need quick repair.
            let txn = disk.db.write()?;
            txn.open_table(REVS)?;
            txn.open_table(KEYS)?;
            txn.open_table(LEASES)?;
            txn.open_table(LEASE_KEYS)?;
            let meta = Meta { revision: 1, ..Meta::default() };
            meta.write(&mut txn.open_table(META)?)?;
            txn.commit()?;
        }
        image::discard_incomplete(&disk)?;
        Ok(disk)
    }

    /// From now on, retries failed writes until they succeed.
    pub(crate) fn enable_retries(&self, disk_health: &DiskHealth) {
        self.db.backend().enable_retries(disk_health.clone(), DiskFile::State);
    }

    /// Begins a durable write transaction. Quick repair makes commits slightly slower, but crash recovery
    /// independent of the file's size.
    pub(super) fn begin_write(&self) -> Result<WriteTransaction, Fault> {
        let mut txn = self.db.write()?;
        txn.set_quick_repair(true);
        Ok(txn)
    }

    pub(super) fn begin_read(&self) -> Result<ReadTransaction, Fault> {
        self.db.read()
    }

    /// The state as of the last commit.
    pub(crate) fn view(&self) -> Result<Arc<View>, Fault> {
        let generation = self.generation.lock();
        View::new(self.db.read()?, self.db.bytes(), generation.reader_token()).map(Arc::new)
    }

    pub(crate) fn close(&self) {
        self.db.close();
        self.generation.lock().retire(None);
    }

    /// Reopens the file after a failure, rolling back to the last commit.
    pub(crate) fn reopen(&self) -> Result<(), Fault> {
        self.db.reopen()
    }

    /// Size of the file.
    pub(crate) fn bytes(&self) -> u64 {
        self.db.bytes()
    }

    /// Writes a memtable, then compacts up to [`COMPACT_RECORDS_MAX`] records; all in one
    /// durable commit. Returns the meta record written.
    pub(crate) fn write(&self, memtable: &Memtable, mut meta: Meta) -> Result<Meta, Fault> {
        let txn = self.begin_write()?;
        {
            let mut table = txn.open_table(META)?;
            let mut revs = txn.open_table(REVS)?;
            let mut keys = txn.open_table(KEYS)?;
            let mut bytes = match table.get(BYTES_ROW)? {
                Some(row) => decode_bytes(row.value())?,
                None => count_bytes(&revs, &keys)?,
            };
            bytes = append(&mut revs, memtable.log(), bytes)?;
            let mut row = Vec::new();
            for (key, record) in memtable.keys() {
                row.clear();
                record.head.encode(&mut row);
                bytes += row.len() as u64;
                match keys.insert(key.as_ref(), row.as_slice())? {
                    Some(old) => bytes = bytes.saturating_sub(old.value().len() as u64),
                    None => bytes += key.len() as u64,
                }
            }
            if meta.compacted < meta.compact_revision {
                let (reached, freed) = compact(&mut revs, &mut keys, meta.compacted, meta.compact_revision)?;
                meta.compacted = reached;
                bytes = bytes.saturating_sub(freed);
            }
            let mut row = Vec::new();
            put_varint(&mut row, bytes);
            table.insert(BYTES_ROW, row.as_slice())?;
            let mut leases = txn.open_table(LEASES)?;
            for (id, ttl) in memtable.leases() {
                match ttl {
                    Some(ttl) => leases.insert(id, ttl.encode().as_slice())?,
                    None => leases.remove(id)?,
                };
            }
            let mut lease_keys = txn.open_table(LEASE_KEYS)?;
            for ((id, key), attached) in memtable.lease_keys() {
                match attached {
                    true => lease_keys.insert((*id, key.as_ref()), ())?,
                    false => lease_keys.remove((*id, key.as_ref()))?,
                };
            }
            meta.write(&mut table)?;
        }
        txn.commit()?;
        self.generation.lock().close_unused();
        Ok(meta)
    }
}

pub(super) fn copy<K: redb::Key, V: redb::Value>(
    from: &ReadOnlyTable<K, V>,
    to: &mut Table<'_, K, V>,
) -> Result<(), Fault> {
    for row in from.iter()? {
        let (key, value) = row?;
        to.insert(key.value(), value.value())?;
    }
    Ok(())
}

/// Appends changes to `revs`. Takes the total row size in `bytes` and returns the new total.
///
/// A cursor buffers rows and inserts them a megabyte at a time. Inserted one by one, most would start a new
/// page, and redb rebuilds the parent branch for each new page.
fn append(
    revs: &mut Table<'_, (u64, u32), &'static [u8]>,
    log: &[Arc<Record>],
    mut bytes: u64,
) -> Result<u64, Fault> {
    let Some(first) = log.first() else { return Ok(bytes) };
    let mut end = revs.lower_bound_mut(Bound::Included(first.head.change_id.row_key()))?;
    // Remove the rows of an earlier attempt that failed but still reached the file.
    while let Some((_, old)) = end.remove_next()? {
        bytes = bytes.saturating_sub(REV_BYTES + old.value().len() as u64);
    }
    let mut row = Vec::new();
    for record in log {
        row.clear();
        record.encode(&mut row);
        bytes += REV_BYTES + row.len() as u64;
        end.insert_before(record.head.change_id.row_key(), row.as_slice())?;
    }
    end.close()?;
    Ok(bytes)
}

/// Runs one step of compaction up to `target`. Each change in `(done, target]` frees its key's previous
/// version. A tombstone also frees itself, unless it is at `target`, where a watch may still start. The cost
/// is thus proportional to the changes since the last compaction, not to the store's size. Stops only between
/// revisions, and returns the revision reached and the bytes freed.
fn compact(
    revs: &mut Table<'_, (u64, u32), &'static [u8]>,
    keys: &mut Table<'_, &'static [u8], &'static [u8]>,
    done: i64,
    target: i64,
) -> Result<(i64, u64), Fault> {
    let mut reached = done;
    let mut freed = 0;
    let mut stale: Vec<ChangeId> = Vec::new();
    let mut tombstones: Vec<Record> = Vec::new();
    let mut rows = revs.range((done as u64, 0)..=(target as u64, u32::MAX))?.enumerate();
    loop {
        let Some((seen, row)) = rows.next() else {
            reached = target;
            break;
        };
        let (change_id, value) = row?;
        let revision = change_id.value().0 as i64;
        // At least one new revision per step, however large, or there would be no progress.
        if seen >= COMPACT_RECORDS_MAX && revision > reached && reached > done {
            break;
        }
        reached = revision;
        let record = Record::decode(value.value())?;
        stale.extend(record.prev);
        if !record.head.is_live() && revision < target {
            tombstones.push(record);
        }
    }
    drop(rows);
    for change_id in stale {
        freed += revs.remove(change_id.row_key())?.map_or(0, |row| REV_BYTES + row.value().len() as u64);
    }
    for record in tombstones {
        let row = revs.remove(record.head.change_id.row_key())?;
        freed += row.map_or(0, |row| REV_BYTES + row.value().len() as u64);
        let newest = keys.get(record.key.as_ref())?.map(|row| Head::decode(row.value())).transpose()?;
        if newest.is_some_and(|head| head.change_id == record.head.change_id) {
            let row = keys.remove(record.key.as_ref())?;
            freed += row.map_or(0, |row| (record.key.len() + row.value().len()) as u64);
        }
    }
    Ok((reached, freed))
}

/// Bytes of a key of [`REVS`].
const REV_BYTES: u64 = 12;

fn decode_bytes(row: &[u8]) -> Result<u64, DecodeError> {
    Reader::new("byte count", Bytes::copy_from_slice(row)).varint()
}

/// Computes the total row size with a full scan. Needed once for a file that lacks the count.
fn count_bytes(
    revs: &Table<'_, (u64, u32), &'static [u8]>,
    keys: &Table<'_, &'static [u8], &'static [u8]>,
) -> Result<u64, Fault> {
    let mut bytes = 0;
    for row in revs.iter()? {
        bytes += REV_BYTES + row?.1.value().len() as u64;
    }
    for row in keys.iter()? {
        let (key, value) = row?;
        bytes += (key.value().len() + value.value().len()) as u64;
    }
    Ok(bytes)
}

/// The state file as of one commit.
pub(crate) struct View {
    pub(super) txn: ReadTransaction,
    revs: ReadOnlyTable<(u64, u32), &'static [u8]>,
    keys: ReadOnlyTable<&'static [u8], &'static [u8]>,
    pub(crate) meta: Meta,
    /// The total row size, if it has been recorded.
    pub(crate) bytes_in_use: Option<u64>,
    /// Size of the file after that commit.
    pub(crate) file_bytes: u64,
    /// Keeps the database open even after it has been replaced.
    _alive: Arc<()>,
}

/// Rows of the `keys` table in a range.
pub(crate) type Heads<'a> = redb::Range<'a, &'static [u8], &'static [u8]>;

impl View {
    fn new(txn: ReadTransaction, file_bytes: u64, alive: Arc<()>) -> Result<Self, Fault> {
        let table = txn.open_table(META)?;
        let meta = Meta::read(&table)?;
        let bytes_in_use = table.get(BYTES_ROW)?.map(|row| decode_bytes(row.value())).transpose()?;
        Ok(Self {
            revs: txn.open_table(REVS)?,
            keys: txn.open_table(KEYS)?,
            meta,
            bytes_in_use,
            file_bytes,
            txn,
            _alive: alive,
        })
    }

    pub(super) fn revs(&self) -> &ReadOnlyTable<(u64, u32), &'static [u8]> {
        &self.revs
    }

    pub(super) fn keys(&self) -> &ReadOnlyTable<&'static [u8], &'static [u8]> {
        &self.keys
    }

    pub(super) fn txn(&self) -> &ReadTransaction {
        &self.txn
    }

    /// Newest head of a key.
    pub(crate) fn head(&self, key: &[u8]) -> Result<Option<Head>, Fault> {
        Ok(self.keys.get(key)?.map(|row| Head::decode(row.value())).transpose()?)
    }

    /// Looks up a change; `None` if it has been compacted.
    pub(crate) fn record(&self, change_id: ChangeId) -> Result<Option<Record>, Fault> {
        Ok(self.revs.get(change_id.row_key())?.map(|row| Record::decode(row.value())).transpose()?)
    }

    /// Keys and heads in a range, in order, deleted keys included.
    pub(crate) fn heads(&self, range: &KeyRange) -> Result<Heads<'_>, Fault> {
        let (from, to): (Bound<&[u8]>, Bound<&[u8]>) = match range {
            KeyRange::Key(key) => (Bound::Included(key), Bound::Included(key)),
            KeyRange::Range(from, to) if from >= to => (Bound::Included(b""), Bound::Excluded(b"")),
            KeyRange::Range(from, to) => (Bound::Included(from), Bound::Excluded(to)),
            KeyRange::From(from) => (Bound::Included(from), Bound::Unbounded),
        };
        Ok(self.keys.range((from, to))?)
    }

    /// Changes from `from` on, in order.
    pub(crate) fn changes(&self, from: i64) -> Result<impl Iterator<Item = Result<Record, Fault>>, Fault> {
        let rows = self.revs.range((from.max(0) as u64, 0)..)?;
        Ok(rows.map(|row| Ok(Record::decode(row?.1.value())?)))
    }

    /// All leases with the keys attached to them.
    pub(crate) fn leases(&self) -> Result<BTreeMap<i64, (LeaseTtl, Vec<Bytes>)>, Fault> {
        let mut leases = BTreeMap::new();
        for row in self.txn.open_table(LEASES)?.iter()? {
            let (id, ttl) = row?;
            leases.insert(id.value(), (LeaseTtl::decode(ttl.value())?, Vec::new()));
        }
        for row in self.txn.open_table(LEASE_KEYS)?.iter()? {
            let row = row?.0;
            let (id, key) = row.value();
            let lease = leases.get_mut(&id).ok_or_else(|| {
                Fault::corrupted(format!("{STATE_FILE}: key is attached to an unknown lease"))
            })?;
            lease.1.push(Bytes::copy_from_slice(key));
        }
        Ok(leases)
    }
}
