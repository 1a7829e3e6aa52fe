//! openraft's state machine: a thin adapter over the keyspace.
//!
//! The state file may lag behind the applied state. The snapshot reported to openraft is always the file's
//! last commit, and openraft purges the log only up to the snapshot, so unflushed entries stay in the log.
//! Taking a snapshot is free: it is a read transaction on the file.

use std::{io, sync::Arc, time::Duration};

use futures::{Stream, StreamExt};
use openraft::{
    Raft, RaftSnapshotBuilder,
    storage::{EntryResponder, RaftStateMachine},
    type_config::alias::{SnapshotMetaOf, SnapshotOf},
};

use crate::{
    db::blocking,
    mvcc::{
        image::Image,
        store::{ApplyRequest, Store},
    },
    raft::{LogId, StoredMembership, TypeConfig},
};

/// The Raft node for this state machine.
pub(crate) type RaftHandle = Raft<TypeConfig, StateMachine>;

/// Poll interval while waiting for the disk to recover.
const DISK_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum entries applied per lock acquisition, so that readers are not starved.
const APPLY_ENTRIES_MAX: usize = 128;

/// The state machine. Clones share the store.
#[derive(Clone)]
pub(crate) struct StateMachine {
    store: Arc<Store>,
}

impl StateMachine {
    pub(crate) fn new(store: Arc<Store>) -> Self {
        Self { store }
    }

    fn snapshot(&self) -> SnapshotOf<TypeConfig, Image> {
        let view = self.store.view();
        let meta = SnapshotMetaOf::<TypeConfig> {
            last_log_id: view.meta.applied,
            last_membership: view.meta.membership.clone(),
        };
        SnapshotOf::<TypeConfig, Image> {
            meta,
            snapshot: Image::View { view, bytes: self.store.file_bytes() },
        }
    }
}

pub(crate) struct SnapshotBuilder {
    machine: StateMachine,
    /// Bring the state file up to date first, so that the snapshot has everything.
    flush: bool,
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = Image;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<TypeConfig, Image>, io::Error> {
        if self.flush {
            let store = self.machine.store.clone();
            // Inline writes do not block on a failing disk, so wait for it here.
            while store.is_inline() && store.has_disk_error() {
                tokio::time::sleep(DISK_POLL_INTERVAL).await;
            }
            match blocking(store.is_inline(), {
                let store = store.clone();
                move || store.flush_all()
            })
            .await?
            {
                Err(_) if store.is_inline() && store.has_disk_error() => {}
                flushed => flushed?,
            }
        }
        Ok(self.machine.snapshot())
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = Image;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        let meta = self.store.meta();
        Ok((meta.applied, meta.membership))
    }

    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + Send,
    {
        let mut batch: Vec<ApplyRequest> = Vec::new();
        loop {
            let entry = entries.next().await.transpose()?;
            let is_last = entry.is_none();
            batch.extend(entry);
            if is_last || batch.len() >= APPLY_ENTRIES_MAX {
                self.store.wait_for_capacity().await;
                self.store.apply(std::mem::take(&mut batch))?;
            }
            if is_last {
                return Ok(());
            }
        }
    }

    /// An unforced snapshot, as taken after each flush, needs no additional flush: it only tells openraft how
    /// far it may purge the log.
    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<SnapshotBuilder> {
        Some(SnapshotBuilder { machine: self.clone(), flush: force })
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder { machine: self.clone(), flush: true }
    }

    async fn install_snapshot(
        &mut self,
        _: &SnapshotMetaOf<TypeConfig>,
        snapshot: Image,
    ) -> Result<(), io::Error> {
        let store = self.store.clone();
        Ok(blocking(store.is_inline(), move || store.install_snapshot(&snapshot)).await??)
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<SnapshotOf<TypeConfig, Image>>, io::Error> {
        let snapshot = self.snapshot();
        Ok(snapshot.meta.last_log_id.is_some().then_some(snapshot))
    }
}

#[cfg(test)]
mod tests {
    //! openraft's own suite for log stores and state machines, over files.

    use openraft::{
        StorageError,
        testing::log::{StoreBuilder, Suite},
    };

    use super::*;
    use crate::{
        clock::ManualClock,
        datadir::{LOG_FILE, STATE_FILE},
        db::DatabaseSource,
        disk_health::DiskHealth,
        lessor::Lessor,
        mvcc::{disk::Disk, store::FlushMode},
        raft::log::Log,
    };

    struct Files;

    impl StoreBuilder<TypeConfig, Log, StateMachine, tempfile::TempDir> for Files {
        async fn build(&self) -> Result<(tempfile::TempDir, Log, StateMachine), StorageError<TypeConfig>> {
            let dir = tempfile::tempdir().unwrap();
            let lessor = Arc::new(Lessor::new(Arc::new(ManualClock::default())));
            let disk = Disk::open(DatabaseSource::File(dir.path().join(STATE_FILE)), 1 << 20).unwrap();
            let store = Store::new(
                disk,
                lessor,
                FlushMode { inline: false, ephemeral: false },
                DiskHealth::default(),
            )
            .unwrap();
            let log =
                Log::open(DatabaseSource::File(dir.path().join(LOG_FILE)), false, DiskHealth::default())
                    .unwrap();
            Ok((dir, log, StateMachine::new(store)))
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn passes_openraft_storage_suite() {
        Suite::test_all(Files).await.unwrap();
    }
}
