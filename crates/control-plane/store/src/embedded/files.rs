//! Opens the Raft log and the state file, and checks that they belong together.
//!
//! A file that is missing or older than the other is corruption. Without these checks it would look like a new
//! store, or like one with fewer writes.

use std::path::PathBuf;

use super::Storage;
use crate::{
    datadir::{LOG_FILE, OpenError, STATE_FILE},
    db::{DatabaseSource, blocking, is_corruption},
    disk_health::DiskHealth,
    fault::Fault,
    mvcc::disk::{Disk, Meta},
    raft::log::Log,
};

/// The location of a store's files.
pub(super) struct Files {
    /// The data directory; empty for storage other than files.
    pub(super) dir: PathBuf,
    /// Whether I/O runs on the calling thread.
    pub(super) inline: bool,
}

impl Files {
    /// Opens both files concurrently: each needs an fsync or two when new, and a scan otherwise.
    pub(super) async fn open(
        &self,
        storage: Storage,
        cache_bytes: usize,
        disk_health: DiskHealth,
    ) -> Result<(Log, Disk), OpenError> {
        let inline = self.inline;
        let log_path = self.dir.join(LOG_FILE);
        let state_path = self.dir.join(STATE_FILE);
        let lacks_state = matches!(storage, Storage::Dir(_) | Storage::Unsynced(_))
            && log_path.exists()
            && state_path.try_exists().is_ok_and(|exists| !exists);
        let (log, state) = match storage {
            Storage::Dir(_) => (DatabaseSource::File(log_path), DatabaseSource::File(state_path)),
            Storage::Unsynced(_) => {
                (DatabaseSource::Unsynced(log_path), DatabaseSource::Unsynced(state_path))
            }
            Storage::Memory => (DatabaseSource::memory(), DatabaseSource::memory()),
            Storage::Backends { log, state } => {
                (DatabaseSource::Backend(log), DatabaseSource::Backend(state))
            }
        };
        let log = blocking(inline, move || Log::open(log, inline, disk_health));
        let state = blocking(inline, move || Disk::open(state, cache_bytes));
        let opened = if lacks_state {
            // Check before the state file is created, which would hide its loss from the next start.
            match log.await {
                Ok(Ok(log)) if !log.is_new() => return Err(self.corrupt(STATE_FILE, "the file is missing")),
                Ok(Err(fault)) => return Err(self.error(LOG_FILE, fault)),
                Ok(log) => state.await.map(|state| (log, state)),
                Err(e) => Err(e),
            }
        } else {
            tokio::try_join!(log, state)
        };
        let (log, disk) = opened.map_err(|e| OpenError::Raft(e.to_string()))?;
        Ok((log.map_err(|e| self.error(LOG_FILE, e))?, disk.map_err(|e| self.error(STATE_FILE, e))?))
    }

    /// Checks that the log continues where the state ends. With `must_exist`, they must not both be empty.
    pub(super) fn check(&self, log: &Log, state: &Meta, must_exist: bool) -> Result<(), OpenError> {
        if log.is_new() && state.applied.is_some() {
            // Such a member could contradict its earlier votes.
            return Err(self.corrupt(LOG_FILE, "the Raft log is missing, so acknowledged writes may be lost"));
        }
        if log.is_new() && state.revision <= 1 && must_exist {
            return Err(self.corrupt(STATE_FILE, "the datastore is missing, but this server has run before"));
        }
        if log.purged() > state.applied {
            return Err(self.corrupt(STATE_FILE, "the file lacks writes that are no longer in the Raft log"));
        }
        Ok(())
    }

    /// Classifies a failure to open `file`.
    pub(super) fn error(&self, file: &str, fault: Fault) -> OpenError {
        let path = self.dir.join(file);
        match fault.into_inner() {
            redb::Error::Io(source) if !is_corruption(&source) => OpenError::NotWritable { path, source },
            redb::Error::DatabaseAlreadyOpen => OpenError::Locked { path, holder: "another process".into() },
            redb::Error::Corrupted(reason) => OpenError::Corrupt { path, reason },
            other => OpenError::Corrupt { path, reason: other.to_string() },
        }
    }

    fn corrupt(&self, file: &str, reason: &str) -> OpenError {
        OpenError::Corrupt { path: self.dir.join(file), reason: reason.to_owned() }
    }
}
