//! Raft snapshots: the state file's contents as batches of rows. The sender reads them incrementally from a
//! view, and the receiver stages them alongside its current state until all have arrived.
//!
//! A batch is a table number followed by length-prefixed keys and values. Keys are big-endian.

use std::{
    ops::Bound,
    sync::{Arc, Weak},
};

use bytes::Bytes;
use parking_lot::Mutex;
use redb::{ReadableTable, TableDefinition, TableHandle, WriteTransaction};

use super::disk::{Disk, KEYS, LEASE_KEYS, LEASES, META, REVS, View};
use crate::{
    codec::{DecodeError, Reader, put_bytes},
    datadir::STATE_FILE,
    fault::Fault,
};

/// Target size of a batch. Its last row may exceed it.
pub(crate) const ROWS_BYTES_MAX: usize = 1024 * 1024;

const NEW_REVS: TableDefinition<(u64, u32), &[u8]> = TableDefinition::new("incoming_revs");
const NEW_KEYS: TableDefinition<&[u8], &[u8]> = TableDefinition::new("incoming_keys");
const NEW_LEASES: TableDefinition<i64, &[u8]> = TableDefinition::new("incoming_leases");
const NEW_LEASE_KEYS: TableDefinition<(i64, &[u8]), ()> = TableDefinition::new("incoming_lease_keys");
const NEW_META: TableDefinition<&str, &[u8]> = TableDefinition::new("incoming_meta");

/// Numbers of tables, in the order in which they are sent.
const TABLES: std::ops::Range<u8> = 0..5;

/// A read position in a view.
#[derive(Debug, Clone, Default)]
pub(crate) struct Cursor {
    table: u8,
    /// Last key that was read.
    after: Option<Vec<u8>>,
}

/// A snapshot of the whole state, for a member that is too far behind.
#[derive(Clone)]
pub(crate) enum Image {
    /// The local state.
    View {
        /// The file as of a commit.
        view: Arc<View>,
        /// Size of the file.
        bytes: u64,
    },
    /// A snapshot received from another member.
    Received(IncomingSnapshot),
}

impl View {
    /// Returns the next batch of rows, or `None` after the last.
    pub(crate) fn next_rows(&self, cursor: &mut Cursor) -> Result<Option<Vec<u8>>, Fault> {
        while TABLES.contains(&cursor.table) {
            let mut out = vec![cursor.table];
            self.read_batch(cursor, &mut out)?;
            if out.len() > 1 {
                return Ok(Some(out));
            }
            *cursor = Cursor { table: cursor.table + 1, after: None };
        }
        Ok(None)
    }

    fn read_batch(&self, cursor: &mut Cursor, out: &mut Vec<u8>) -> Result<(), Fault> {
        let after = cursor.after.take();
        let after = after.as_deref();
        let mut last = None;
        // The arms differ in their tables' key types.
        match cursor.table {
            0 => {
                let from = after.map_or(Bound::Unbounded, |key| Bound::Excluded(revs_key(key)));
                for row in self.revs().range((from, Bound::Unbounded))? {
                    let (key, value) = row?;
                    let (revision, sub) = key.value();
                    let mut bytes = Vec::with_capacity(12);
                    bytes.extend(revision.to_be_bytes());
                    bytes.extend(sub.to_be_bytes());
                    if !push_row(out, &mut last, bytes, value.value()) {
                        break;
                    }
                }
            }
            1 => {
                let from: Bound<&[u8]> = after.map_or(Bound::Unbounded, Bound::Excluded);
                for row in self.keys().range((from, Bound::Unbounded))? {
                    let (key, value) = row?;
                    if !push_row(out, &mut last, key.value().to_vec(), value.value()) {
                        break;
                    }
                }
            }
            2 => {
                let from = after.map_or(Bound::Unbounded, |key| Bound::Excluded(be_i64(key)));
                for row in self.txn().open_table(LEASES)?.range((from, Bound::Unbounded))? {
                    let (key, value) = row?;
                    if !push_row(out, &mut last, key.value().to_be_bytes().to_vec(), value.value()) {
                        break;
                    }
                }
            }
            3 => {
                let from = after.map_or(Bound::Unbounded, |key| {
                    Bound::Excluded((be_i64(key), key.get(8..).unwrap_or_default()))
                });
                for row in self.txn().open_table(LEASE_KEYS)?.range((from, Bound::Unbounded))? {
                    let row = row?.0;
                    let (id, key) = row.value();
                    if !push_row(out, &mut last, [&id.to_be_bytes(), key].concat(), &[]) {
                        break;
                    }
                }
            }
            _ => {
                let after = after.map(|key| String::from_utf8_lossy(key).into_owned());
                let from: Bound<&str> = after.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
                for row in self.txn().open_table(META)?.range((from, Bound::Unbounded))? {
                    let (key, value) = row?;
                    if !push_row(out, &mut last, key.value().as_bytes().to_vec(), value.value()) {
                        break;
                    }
                }
            }
        }
        cursor.after = last;
        Ok(())
    }
}

/// Appends a row and returns whether the batch has room for more.
fn push_row(out: &mut Vec<u8>, last: &mut Option<Vec<u8>>, key: Vec<u8>, value: &[u8]) -> bool {
    put_bytes(out, &key);
    put_bytes(out, value);
    *last = Some(key);
    out.len() < ROWS_BYTES_MAX
}

fn revs_key(key: &[u8]) -> (u64, u32) {
    let sub = key.get(8..12).and_then(|bytes| bytes.try_into().ok()).map_or(0, u32::from_be_bytes);
    (be_i64(key) as u64, sub)
}

fn be_i64(key: &[u8]) -> i64 {
    key.get(..8).and_then(|bytes| bytes.try_into().ok()).map_or(0, i64::from_be_bytes)
}

/// Decides which transfer owns the staged rows.
#[derive(Default)]
pub(crate) struct Transfers {
    /// The generation of the only transfer that can still write.
    newest: u64,
    /// Alive while a complete snapshot waits to be installed.
    complete: Weak<()>,
}

impl Transfers {
    /// Invalidates the transfer in progress, if any.
    ///
    /// Fails while a complete snapshot waits to be installed, because Raft stops if an installation fails.
    pub(super) fn invalidate(&mut self) -> Result<(), Fault> {
        if self.complete.strong_count() > 0 {
            return Err(redb::CompactionError::TransactionInProgress.into());
        }
        self.newest += 1;
        Ok(())
    }
}

/// A snapshot that is being received. Until it is [complete](Self::complete), starting another one invalidates it.
#[derive(Clone)]
pub(crate) struct IncomingSnapshot {
    disk: Disk,
    /// This transfer is valid while its generation is the newest.
    generation: u64,
    transfers: Arc<Mutex<Transfers>>,
    token: Arc<()>,
}

impl IncomingSnapshot {
    /// Starts a transfer, discarding any previously staged rows.
    pub(crate) fn begin(disk: &Disk, transfers: &Arc<Mutex<Transfers>>) -> Result<Self, Fault> {
        let mut locked = transfers.lock();
        locked.invalidate()?;
        let txn = disk.begin_write()?;
        drop_incoming(&txn)?;
        txn.open_table(NEW_REVS)?;
        txn.open_table(NEW_KEYS)?;
        txn.open_table(NEW_LEASES)?;
        txn.open_table(NEW_LEASE_KEYS)?;
        txn.open_table(NEW_META)?;
        txn.commit()?;
        Ok(Self {
            disk: disk.clone(),
            generation: locked.newest,
            transfers: transfers.clone(),
            token: Arc::default(),
        })
    }

    /// Stages batches of rows in one commit.
    pub(crate) fn write(&self, batches: Vec<Bytes>) -> Result<(), Fault> {
        let transfers = self.transfers.lock();
        self.check(&transfers)?;
        let txn = self.disk.begin_write()?;
        for batch in batches {
            insert_batch(&txn, batch)?;
        }
        txn.commit()?;
        Ok(())
    }

    /// Protects the staged rows until this is dropped. Fails if the transfer has been invalidated.
    pub(crate) fn complete(self) -> Result<Self, Fault> {
        let mut transfers = self.transfers.lock();
        self.check(&transfers)?;
        transfers.complete = Arc::downgrade(&self.token);
        drop(transfers);
        Ok(self)
    }

    /// Replaces the current state with the staged one, in one commit.
    pub(crate) fn install(&self) -> Result<(), Fault> {
        let transfers = self.transfers.lock();
        self.check(&transfers)?;
        let txn = self.disk.begin_write()?;
        if txn.open_table(NEW_META)?.get(super::disk::META_ROW)?.is_none() {
            return Err(Fault::corrupted(format!("{STATE_FILE}: the received snapshot has no state record")));
        }
        txn.delete_table(REVS)?;
        txn.delete_table(KEYS)?;
        txn.delete_table(LEASES)?;
        txn.delete_table(LEASE_KEYS)?;
        txn.delete_table(META)?;
        txn.rename_table(NEW_REVS, REVS)?;
        txn.rename_table(NEW_KEYS, KEYS)?;
        txn.rename_table(NEW_LEASES, LEASES)?;
        txn.rename_table(NEW_LEASE_KEYS, LEASE_KEYS)?;
        txn.rename_table(NEW_META, META)?;
        txn.commit()?;
        Ok(())
    }

    fn check(&self, transfers: &Transfers) -> Result<(), Fault> {
        if self.generation == transfers.newest {
            Ok(())
        } else {
            Err(Fault::corrupted("snapshot transfer was superseded by a newer one"))
        }
    }
}

/// Discards a snapshot that was still incomplete when the file was closed.
pub(super) fn discard_incomplete(disk: &Disk) -> Result<(), Fault> {
    let tables: Vec<_> = disk.begin_read()?.list_tables()?.collect();
    if tables.iter().any(|table| table.name().starts_with("incoming_")) {
        let txn = disk.begin_write()?;
        drop_incoming(&txn)?;
        txn.commit()?;
    }
    Ok(())
}

fn drop_incoming(txn: &WriteTransaction) -> Result<(), Fault> {
    for table in txn.list_tables()?.collect::<Vec<_>>() {
        if table.name().starts_with("incoming_") {
            txn.delete_table(table)?;
        }
    }
    Ok(())
}

fn insert_batch(txn: &WriteTransaction, batch: Bytes) -> Result<(), Fault> {
    let mut reader = Reader::new("snapshot rows", batch);
    let table = reader.u8()?;
    let mut row = || -> Result<Option<(Bytes, Bytes)>, DecodeError> {
        if reader.expect_end().is_ok() {
            return Ok(None);
        }
        Ok(Some((reader.bytes()?, reader.bytes()?)))
    };
    match table {
        0 => {
            let mut to = txn.open_table(NEW_REVS)?;
            while let Some((key, value)) = row()? {
                to.insert(revs_key(&key), value.as_ref())?;
            }
        }
        1 => {
            let mut to = txn.open_table(NEW_KEYS)?;
            while let Some((key, value)) = row()? {
                to.insert(key.as_ref(), value.as_ref())?;
            }
        }
        2 => {
            let mut to = txn.open_table(NEW_LEASES)?;
            while let Some((key, value)) = row()? {
                to.insert(be_i64(&key), value.as_ref())?;
            }
        }
        3 => {
            let mut to = txn.open_table(NEW_LEASE_KEYS)?;
            while let Some((key, _)) = row()? {
                to.insert((be_i64(&key), key.get(8..).unwrap_or_default()), ())?;
            }
        }
        4 => {
            let mut to = txn.open_table(NEW_META)?;
            while let Some((key, value)) = row()? {
                to.insert(String::from_utf8_lossy(&key).as_ref(), value.as_ref())?;
            }
        }
        _ => return Err(Fault::corrupted("the snapshot contains a table from a newer version")),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::db::DatabaseSource;

    #[test]
    fn a_retry_supersedes_a_transfer_only_until_it_is_complete() {
        let directory = tempfile::tempdir().unwrap();
        let disk = Disk::open(DatabaseSource::File(directory.path().join(STATE_FILE)), 1 << 20).unwrap();
        let transfers = Arc::default();
        let stalled = IncomingSnapshot::begin(&disk, &transfers).unwrap();
        let retry = IncomingSnapshot::begin(&disk, &transfers).unwrap();
        assert!(stalled.complete().is_err());

        let mut rows = vec![4];
        push_row(&mut rows, &mut None, super::super::disk::META_ROW.into(), b"state");
        retry.write(vec![rows.into()]).unwrap();
        let complete = retry.complete().unwrap();
        let too_late = IncomingSnapshot::begin(&disk, &transfers);
        complete.install().unwrap();
        assert!(too_late.is_err());

        drop(complete);
        assert!(IncomingSnapshot::begin(&disk, &transfers).is_ok());
    }
}
