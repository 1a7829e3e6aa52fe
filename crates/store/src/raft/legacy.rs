//! Migrates the log of data directory format 1, a redb file, to the WAL.

use std::{fs, io::ErrorKind, path::Path};

use redb::{ReadableTable, TableDefinition};

use super::{
    codec,
    wal::{Wal, io_fault},
};
use crate::{
    db::{DatabaseSource, Db},
    fault::Fault,
};

/// Index to entry.
const ENTRIES: TableDefinition<u64, &[u8]> = TableDefinition::new("entries");
/// Single records by name.
const META: TableDefinition<&str, &[u8]> = TableDefinition::new("meta");

const PAGE_CACHE_BYTES: usize = 4 * 1024 * 1024;
/// Entries that are written with one sync.
const ENTRIES_PER_COMMIT: usize = 1_000;

/// Converts the old log, if it exists, and deletes it. While it exists, the new log is considered incomplete.
pub(super) fn import(old: &Path, new: &Path) -> Result<(), Fault> {
    if !old.try_exists().map_err(io_fault)? {
        return Ok(());
    }
    match fs::remove_file(new) {
        Err(e) if e.kind() != ErrorKind::NotFound => return Err(io_fault(e)),
        _ => {}
    }
    let db = Db::open(DatabaseSource::File(old.to_owned()), PAGE_CACHE_BYTES, u64::MAX)?;
    copy(&db, &mut Wal::open(DatabaseSource::File(new.to_owned()))?)?;
    db.close();
    fs::remove_file(old).map_err(io_fault)?;
    let directory = old.parent().unwrap_or(Path::new("."));
    coracle_util::durable::sync_path(directory).map_err(io_fault)
}

fn copy(db: &Db, wal: &mut Wal) -> Result<(), Fault> {
    let txn = db.read()?;
    let meta = match txn.open_table(META) {
        Err(redb::TableError::TableDoesNotExist(_)) => return Ok(()),
        meta => meta?,
    };
    let mut batch = wal.batch();
    if let Some(row) = meta.get("vote")? {
        batch.save_vote(&codec::decode_vote(row.value())?);
    }
    for (name, is_purged) in [("committed", false), ("purged", true)] {
        let Some(row) = meta.get(name)? else { continue };
        match codec::decode_log_id(row.value())? {
            Some(id) if is_purged => batch.purge(&id),
            Some(id) => batch.save_committed(&id),
            None => {}
        }
    }
    batch.commit()?;
    let mut batch = wal.batch();
    for (n, row) in txn.open_table(ENTRIES)?.iter()?.enumerate() {
        let (index, bytes) = row?;
        batch.append_entry(&codec::decode_entry(index.value(), bytes.value())?);
        if (n + 1).is_multiple_of(ENTRIES_PER_COMMIT) {
            batch.commit()?;
            batch = wal.batch();
        }
    }
    batch.commit()
}
