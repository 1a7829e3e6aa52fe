//! The replicated state as readers see it: the active memtable, the frozen one, and a view of the state file.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;

use super::{
    disk::{Heads, Meta, View},
    memtable::Memtable,
    record::{ChangeId, Head, Record},
};
use crate::{
    fault::Fault,
    kv::{Error, KeyRange, KeyValue},
    lessor::LeaseTtl,
};

/// A lease with the keys attached to it.
#[derive(Debug)]
pub(crate) struct GrantedLease {
    pub(crate) ttl: LeaseTtl,
    pub(crate) keys: BTreeSet<Bytes>,
}

/// All state that commands modify, behind one `RwLock`. Apply takes the write lock; readers release the read
/// lock before they scan the file.
pub(crate) struct State {
    pub(crate) meta: Meta,
    pub(crate) active: Memtable,
    /// The memtable that is being flushed.
    pub(crate) frozen: Option<Arc<Memtable>>,
    /// The metadata to flush with `frozen`.
    pub(crate) frozen_meta: Option<Meta>,
    pub(crate) view: Arc<View>,
    pub(crate) leases: BTreeMap<i64, GrantedLease>,
    /// Set if a read error left an entry partially applied. The state must then no longer be read or flushed;
    /// the log still has every entry.
    pub(crate) is_poisoned: bool,
}

/// A key that a scan found.
pub(crate) struct ScannedKey {
    pub(crate) key: Bytes,
    pub(crate) head: Head,
    /// The full record, if it is already loaded.
    pub(crate) record: Option<Arc<Record>>,
}

/// A key's version at a revision, as far as the memtables determine it.
enum OverlayEntry {
    /// The version is in memory.
    Record(Arc<Record>),
    /// The version is in the file, at or before this change.
    Before(ChangeId),
    /// The key did not exist.
    Absent,
}

/// What a scan needs once the lock is released.
pub(crate) struct Scan {
    overlay: Vec<(Bytes, OverlayEntry)>,
    view: Arc<View>,
    range: KeyRange,
    /// The revision to read at.
    at: i64,
}

impl State {
    /// Loads the state from a view of the file.
    pub(crate) fn new(view: Arc<View>) -> Result<Self, Fault> {
        let leases = view.leases()?;
        let leases = leases.into_iter().map(|(id, (ttl, keys))| {
            let keys = keys.into_iter().collect();
            (id, GrantedLease { ttl, keys })
        });
        let leases = leases.collect();
        Ok(Self {
            meta: view.meta.clone(),
            active: Memtable::default(),
            frozen: None,
            frozen_meta: None,
            view,
            leases,
            is_poisoned: false,
        })
    }

    /// Fails if an entry was partially applied.
    pub(crate) fn check_poisoned(&self) -> Result<(), Fault> {
        if self.is_poisoned {
            Err(Fault::corrupted("a Raft log entry was only partially applied"))
        } else {
            Ok(())
        }
    }

    /// Validates and resolves a read's revision; 0 means the latest.
    pub(crate) fn resolve_revision(&self, revision: i64) -> Result<i64, Error> {
        if self.is_poisoned {
            return Err(Error::Io("failed to read state; the datastore must be restarted".into()));
        }
        match revision {
            ..=0 => Ok(self.meta.revision),
            r if r > self.meta.revision => Err(Error::FutureRevision),
            r if r < self.meta.compact_revision => {
                Err(Error::Compacted { compact_revision: self.meta.compact_revision })
            }
            r => Ok(r),
        }
    }

    /// Newest head of a key, deleted or not.
    pub(crate) fn head(&self, key: &[u8]) -> Result<Option<Head>, Fault> {
        let in_memory = self.active.newest(key).or_else(|| self.frozen.as_ref()?.newest(key));
        match in_memory {
            Some(record) => Ok(Some(record.head)),
            None => self.view.head(key),
        }
    }

    fn in_memory(&self, change_id: ChangeId) -> Option<&Arc<Record>> {
        self.active.get(change_id).or_else(|| self.frozen.as_ref()?.get(change_id))
    }

    /// Looks up a change; `None` if it has been compacted.
    pub(crate) fn record(&self, change_id: ChangeId) -> Result<Option<Arc<Record>>, Fault> {
        match self.in_memory(change_id) {
            Some(record) => Ok(Some(record.clone())),
            None => Ok(self.view.record(change_id)?.map(Arc::new)),
        }
    }

    /// Prepares a scan by copying the memtable entries in `range`. The memtables' size bounds the cost.
    pub(crate) fn scan(&self, range: &KeyRange, at: i64) -> Scan {
        let mut overlay = Vec::new();
        let mut active = self.active.range(range).peekable();
        let mut frozen = self.frozen.iter().flat_map(|frozen| frozen.range(range)).peekable();
        loop {
            let record = match (active.peek(), frozen.peek()) {
                (None, None) => break,
                (Some(_), None) => active.next(),
                (None, Some(_)) => frozen.next(),
                (Some((a, _)), Some((f, _))) if a < f => active.next(),
                (Some((a, _)), Some((f, _))) if a > f => frozen.next(),
                (Some(_), Some(_)) => {
                    frozen.next();
                    active.next()
                }
            };
            if let Some((key, record)) = record {
                overlay.push((key.clone(), self.overlay_entry(record, at)));
            }
        }
        Scan { overlay, view: self.view.clone(), range: range.clone(), at }
    }

    /// Changes from `from` on that are in memory.
    pub(crate) fn unflushed_changes(&self, from: i64) -> Vec<Arc<Record>> {
        let frozen = self.frozen.iter().flat_map(|frozen| frozen.log_from(from));
        frozen.chain(self.active.log_from(from)).cloned().collect()
    }

    /// Walks back from a key's latest in-memory change to the version visible at `at`.
    fn overlay_entry(&self, newest: &Arc<Record>, at: i64) -> OverlayEntry {
        let mut record = newest;
        while record.head.change_id.revision > at {
            record = match record.prev {
                None => return OverlayEntry::Absent,
                Some(change_id) => match self.in_memory(change_id) {
                    Some(record) => record,
                    None => return OverlayEntry::Before(change_id),
                },
            };
        }
        OverlayEntry::Record(record.clone())
    }
}

impl Scan {
    /// Calls `each` for every live key, in order.
    pub(crate) fn run(self, mut each: impl FnMut(ScannedKey) -> Result<(), Fault>) -> Result<(), Fault> {
        let mut disk = self.view.heads(&self.range)?;
        let mut row = next_head(&mut disk)?;
        for (key, entry) in self.overlay {
            while let Some((on_disk, head)) = row.take_if(|(on_disk, _)| *on_disk < key) {
                if let Some(found) = resolve_on_disk(&self.view, on_disk, head, self.at)? {
                    each(found)?;
                }
                row = next_head(&mut disk)?;
            }
            if row.take_if(|(on_disk, _)| *on_disk == key).is_some() {
                row = next_head(&mut disk)?;
            }
            let record = match entry {
                OverlayEntry::Record(record) => Some(record),
                OverlayEntry::Before(change_id) => version_at(&self.view, change_id, self.at)?,
                OverlayEntry::Absent => None,
            };
            if let Some(record) = record.filter(|record| record.head.is_live()) {
                each(ScannedKey { key, head: record.head, record: Some(record) })?;
            }
        }
        while let Some((on_disk, head)) = row {
            if let Some(found) = resolve_on_disk(&self.view, on_disk, head, self.at)? {
                each(found)?;
            }
            row = next_head(&mut disk)?;
        }
        Ok(())
    }

    /// The underlying view of the state file.
    pub(crate) fn view(&self) -> Arc<View> {
        self.view.clone()
    }
}

impl ScannedKey {
    /// Returns the key and, unless `keys_only` is set, its value.
    pub(crate) fn kv(&self, view: &View, keys_only: bool) -> Result<KeyValue, Fault> {
        if let Some(record) = &self.record {
            return Ok(record.kv(keys_only));
        }
        let Head { change_id, create_revision, version, lease } = self.head;
        if keys_only {
            let key = self.key.clone();
            let value = Bytes::new();
            return Ok(KeyValue {
                key,
                value,
                create_revision,
                mod_revision: change_id.revision,
                version,
                lease,
            });
        }
        match view.record(change_id)? {
            Some(record) => Ok(record.kv(false)),
            None => Err(Fault::corrupted(format!(
                "the datastore has no record of revision {}.{}",
                change_id.revision, change_id.sub
            ))),
        }
    }
}

fn next_head(disk: &mut Heads<'_>) -> Result<Option<(Bytes, Head)>, Fault> {
    let Some(row) = disk.next() else { return Ok(None) };
    let (key, head) = row?;
    Ok(Some((Bytes::copy_from_slice(key.value()), Head::decode(head.value())?)))
}

/// Resolves a key in the file at revision `at`; `None` if it did not exist then.
fn resolve_on_disk(view: &View, key: Bytes, head: Head, at: i64) -> Result<Option<ScannedKey>, Fault> {
    if head.change_id.revision <= at {
        return Ok(head.is_live().then_some(ScannedKey { key, head, record: None }));
    }
    let record = version_at(view, head.change_id, at)?.filter(|record| record.head.is_live());
    Ok(record.map(|record| ScannedKey { key, head: record.head, record: Some(record) }))
}

/// Walks back from the change `from` in the file to the version visible at `at`.
fn version_at(view: &View, from: ChangeId, at: i64) -> Result<Option<Arc<Record>>, Fault> {
    let mut change_id = from;
    loop {
        let Some(record) = view.record(change_id)? else { return Ok(None) };
        if record.head.change_id.revision <= at {
            return Ok(Some(Arc::new(record)));
        }
        match record.prev {
            Some(prev) => change_id = prev,
            None => return Ok(None),
        }
    }
}
