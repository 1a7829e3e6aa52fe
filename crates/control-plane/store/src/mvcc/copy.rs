//! Copies the whole state, for defragmentation and for saving and restoring snapshots.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    path::Path,
    sync::Arc,
};

use redb::{Database, ReadableTable};

use super::{
    disk::{Disk, KEYS, LEASE_KEYS, LEASES, META, Meta, REVS, View, copy},
    snapshot::{ReadError, Section},
};
use crate::{
    datadir::STATE_FILE,
    db::{DatabaseSource, Db},
    fault::Fault,
};

/// The temporary file of a defragmentation. A leftover one is incomplete.
const COPY_FILE: &str = "state.redb.new";

/// Tracks the readers of the current database, and of replaced ones that are still in use.
#[derive(Default)]
pub(crate) struct Generation {
    token: Arc<()>,
    retired: Vec<(Database, Arc<()>)>,
}

impl Generation {
    /// The token that a reader holds while it uses the current database.
    pub(super) fn reader_token(&self) -> Arc<()> {
        self.token.clone()
    }

    /// Keeps a replaced database open until it has no readers. `None` closes all retired databases.
    pub(super) fn retire(&mut self, database: Option<Database>) {
        match database {
            Some(database) => self.retired.push((database, std::mem::take(&mut self.token))),
            None => self.retired.clear(),
        }
    }

    /// Closes replaced databases that no longer have readers, which frees their space.
    pub(super) fn close_unused(&mut self) {
        self.retired.retain(|(_, token)| Arc::strong_count(token) > 1);
    }
}

impl Disk {
    /// Copies all rows into a new file that replaces the old one. There must be no concurrent writes;
    /// existing readers keep using the old file.
    pub(super) fn defragment(&self) -> Result<(), Fault> {
        let Some(path) = self.db.path() else { return Ok(()) };
        let directory = path.parent().unwrap_or(Path::new("."));
        let new_path = directory.join(COPY_FILE);
        let io = |e: std::io::Error| Fault::from(redb::StorageError::Io(e));
        // Open the directory now: nothing may fail after the rename.
        let dir_file = File::open(directory).map_err(io)?;
        remove_if_exists(&new_path).map_err(io)?;
        let copied = self.copy_to(&new_path);
        if copied.is_err() {
            // The disk may be full, and a partial copy makes that worse.
            let _ = fs::remove_file(&new_path);
        }
        let new = copied?;
        fs::rename(&new_path, path).map_err(io)?;
        let mut generation = self.generation.lock();
        let old = self.db.replace(&new);
        if old.is_some() {
            generation.retire(old);
        }
        generation.close_unused();
        drop(generation);
        // Until this sync, a power loss brings back the old file, so the log is not purged before it.
        self.db.backend().with_retries(|| coracle_util::durable::sync_file(&dir_file)).map_err(io)
    }

    fn copy_to(&self, path: &Path) -> Result<Db, Fault> {
        let view = self.view()?;
        let new = Db::open(DatabaseSource::File(path.to_owned()), self.cache_bytes, u64::MAX)?;
        let txn = new.write()?;
        copy(&view.txn.open_table(REVS)?, &mut txn.open_table(REVS)?)?;
        copy(&view.txn.open_table(KEYS)?, &mut txn.open_table(KEYS)?)?;
        copy(&view.txn.open_table(LEASES)?, &mut txn.open_table(LEASES)?)?;
        copy(&view.txn.open_table(LEASE_KEYS)?, &mut txn.open_table(LEASE_KEYS)?)?;
        copy(&view.txn.open_table(META)?, &mut txn.open_table(META)?)?;
        txn.commit()?;
        Ok(new)
    }
}

fn remove_if_exists(path: &Path) -> std::io::Result<()> {
    match fs::remove_file(path) {
        Err(e) if e.kind() != std::io::ErrorKind::NotFound => Err(e),
        _ => Ok(()),
    }
}

impl View {
    /// Calls `each` for every row in snapshot encoding, stopping at the first error.
    pub(crate) fn for_each_row<E: From<Fault>>(
        &self,
        mut each: impl FnMut(Section, &[u8], &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        fn fault<E: From<Fault>>(e: impl Into<Fault>) -> E {
            E::from(e.into())
        }
        for row in self.txn.open_table(REVS).map_err(fault::<E>)?.iter().map_err(fault::<E>)? {
            let (key, value) = row.map_err(fault::<E>)?;
            let (revision, sub) = key.value();
            let mut key = [0; 12];
            key[..8].copy_from_slice(&revision.to_be_bytes());
            key[8..].copy_from_slice(&sub.to_be_bytes());
            each(Section::Revs, &key, value.value())?;
        }
        for row in self.txn.open_table(KEYS).map_err(fault::<E>)?.iter().map_err(fault::<E>)? {
            let (key, value) = row.map_err(fault::<E>)?;
            each(Section::Keys, key.value(), value.value())?;
        }
        for row in self.txn.open_table(LEASES).map_err(fault::<E>)?.iter().map_err(fault::<E>)? {
            let (id, value) = row.map_err(fault::<E>)?;
            each(Section::Leases, &id.value().to_be_bytes(), value.value())?;
        }
        for row in self.txn.open_table(LEASE_KEYS).map_err(fault::<E>)?.iter().map_err(fault::<E>)? {
            let row = row.map_err(fault::<E>)?;
            let (id, key) = row.0.value();
            each(Section::LeaseKeys, &[&id.to_be_bytes(), key].concat(), &[])?;
        }
        for row in self.txn.open_table(META).map_err(fault::<E>)?.iter().map_err(fault::<E>)? {
            let (name, value) = row.map_err(fault::<E>)?;
            each(Section::Meta, name.value().as_bytes(), value.value())?;
        }
        Ok(())
    }
}

/// Builds a new state file from a snapshot's rows.
pub(crate) struct Restorer {
    db: Db,
    txn: redb::WriteTransaction,
    meta: Option<Meta>,
    retired_clusters: BTreeSet<u64>,
}

impl Restorer {
    /// Creates the state file in a directory that has none.
    pub(crate) fn new(directory: &Path, cache_bytes: usize) -> Result<Self, Fault> {
        let db = Db::open(DatabaseSource::File(directory.join(STATE_FILE)), cache_bytes, u64::MAX)?;
        let txn = db.write()?;
        Ok(Self { db, txn, meta: None, retired_clusters: BTreeSet::new() })
    }

    /// Adds a row. Of the old cluster's metadata, only the revisions and cluster IDs are kept.
    pub(crate) fn add_row(&mut self, section: Section, key: &[u8], value: &[u8]) -> Result<(), ReadError> {
        let corrupt = || ReadError::Corrupt("invalid key size");
        let done = match section {
            Section::Revs => {
                let (revision, sub) = key.split_at_checked(8).ok_or_else(corrupt)?;
                let revision = u64::from_be_bytes(revision.try_into().map_err(|_| corrupt())?);
                let sub = u32::from_be_bytes(sub.try_into().map_err(|_| corrupt())?);
                let mut table = self.txn.open_table(REVS).map_err(Fault::from)?;
                table.insert((revision, sub), value).map(drop)
            }
            Section::Keys => self.txn.open_table(KEYS).map_err(Fault::from)?.insert(key, value).map(drop),
            Section::Leases => {
                let id = i64::from_be_bytes(key.try_into().map_err(|_| corrupt())?);
                self.txn.open_table(LEASES).map_err(Fault::from)?.insert(id, value).map(drop)
            }
            Section::LeaseKeys => {
                let (id, key) = key.split_at_checked(8).ok_or_else(corrupt)?;
                let id = i64::from_be_bytes(id.try_into().map_err(|_| corrupt())?);
                self.txn.open_table(LEASE_KEYS).map_err(Fault::from)?.insert((id, key), ()).map(drop)
            }
            Section::Meta => {
                if key == super::disk::META_ROW.as_bytes() {
                    self.meta = Some(Meta::decode(value)?);
                } else if key == super::disk::RETIRED_ROW.as_bytes() {
                    self.retired_clusters = Meta::decode_retired(value)?;
                }
                Ok(())
            }
        };
        Ok(done.map_err(Fault::from)?)
    }

    /// Commits the file and returns its revision, advanced by `bump` and to at least `min`. Advancing it also marks
    /// all earlier revisions compacted, so that clients that saw a later state notice the restore.
    pub(crate) fn finish(self, bump: i64, min: i64) -> Result<i64, ReadError> {
        let old = self.meta.ok_or(ReadError::Corrupt("missing state record"))?;
        let revision = old.revision.saturating_add(bump.max(0)).max(min);
        let compact_revision = if revision > old.revision { revision } else { old.compact_revision };
        let retired_clusters = self.retired_clusters.into_iter().chain(old.cluster_id()).collect();
        let meta = Meta {
            revision,
            compact_revision,
            compacted: old.compacted,
            retired_clusters,
            ..Meta::default()
        };
        // Create the tables that got no rows.
        self.txn.open_table(REVS).map_err(Fault::from)?;
        self.txn.open_table(KEYS).map_err(Fault::from)?;
        self.txn.open_table(LEASES).map_err(Fault::from)?;
        self.txn.open_table(LEASE_KEYS).map_err(Fault::from)?;
        meta.write(&mut self.txn.open_table(META).map_err(Fault::from)?)?;
        self.txn.commit().map_err(Fault::from)?;
        self.db.close();
        Ok(revision)
    }
}

/// A snapshot's metadata and key count, accumulated row by row.
#[derive(Default)]
pub(crate) struct Summary {
    pub(crate) meta: Option<Meta>,
    pub(crate) keys: u64,
}

impl Summary {
    pub(crate) fn add_row(&mut self, section: Section, key: &[u8], value: &[u8]) -> Result<(), ReadError> {
        match section {
            Section::Keys if super::record::Head::decode(value)?.is_live() => self.keys += 1,
            Section::Meta if key == super::disk::META_ROW.as_bytes() => {
                self.meta = Some(Meta::decode(value)?);
            }
            _ => {}
        }
        Ok(())
    }
}
