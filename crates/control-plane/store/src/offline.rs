//! Takes a snapshot of a stopped member, without a quorum and without modifying its files.
//!
//! The whole log is applied, including entries that are not known to be committed: the persisted commit index may
//! lag behind writes that were acknowledged. The snapshot can thus contain a write that its client saw time out.

use std::{path::Path, sync::Arc};

use futures::future::BoxFuture;
use openraft::{RaftLogReader as _, storage::RaftLogStorage as _};

use crate::{
    clock::ManualClock,
    datadir::{LOG_FILE, OpenError, STATE_FILE, check_readable},
    db::DatabaseSource,
    disk_health::DiskHealth,
    lessor::Lessor,
    mvcc::{
        disk::Disk,
        store::{FlushMode, Store},
    },
    raft::log::Log,
    snapshot::{Snapshot, SnapshotError},
};

/// Page cache size. A snapshot reads each page once or twice.
const CACHE_BYTES: usize = 8 << 20;

/// Starts a snapshot of the store in `dir`. The caller must ensure that no process has it open.
///
/// # Errors
/// If a file is missing or corrupt, or has an unsupported format.
pub fn snapshot_stopped_store(dir: &Path) -> BoxFuture<'_, Result<Snapshot, SnapshotError>> {
    Box::pin(snapshot_stopped_store_inner(dir))
}

async fn snapshot_stopped_store_inner(dir: &Path) -> Result<Snapshot, SnapshotError> {
    check_readable(dir)?;
    let corrupt = |file: &str, reason: String| OpenError::Corrupt { path: dir.join(file), reason };
    let source = |file: &str| DatabaseSource::Overlay(dir.join(file));
    let log = Log::open(source(LOG_FILE), true, DiskHealth::default());
    let mut log = log.map_err(|e| corrupt(LOG_FILE, e.to_string()))?;
    if log.is_new() {
        return Err(corrupt(LOG_FILE, "the Raft log is empty".to_owned()).into());
    }
    let lessor = Arc::new(Lessor::new(Arc::new(ManualClock::default())));
    let mode = FlushMode { inline: true, ephemeral: false };
    let store = Disk::open(source(STATE_FILE), CACHE_BYTES)
        .and_then(|disk| Store::new(disk, lessor, mode, DiskHealth::default()))
        .map_err(|e| corrupt(STATE_FILE, e.to_string()))?;
    apply_log(&mut log, &store).await.map_err(|e| corrupt(STATE_FILE, e.to_string()))?;
    Snapshot::of_owned_store(store).await.map_err(SnapshotError::Store)
}

/// Applies the entries that the state file lacks, and flushes them.
async fn apply_log(log: &mut Log, store: &Store) -> std::io::Result<()> {
    let state = log.get_log_state().await?;
    if state.last_purged_log_id > store.meta().applied {
        return Err(std::io::Error::other(format!("the file is older than {LOG_FILE}")));
    }
    let end = state.last_log_id.map_or(0, |id| id.index + 1);
    let mut next = store.meta().applied.map_or(0, |id| id.index + 1);
    while next < end {
        let entries = log.limited_get_log_entries(next, end).await?;
        if entries.is_empty() {
            return Err(std::io::Error::other(format!("{LOG_FILE} lacks entry {next}")));
        }
        next += entries.len() as u64;
        store.apply(entries.into_iter().map(|entry| (entry, None)).collect())?;
    }
    Ok(store.flush_all()?)
}
