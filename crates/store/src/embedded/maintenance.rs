//! What keeps a store healthy while it serves: the quota and its alarm, defragmentation,
//! automatic compaction, hashes, and snapshots.

use std::sync::Arc;

use openraft::{ServerState, async_runtime::watch::WatchReceiver};
use tokio_stream::wrappers::ReceiverStream;

use super::{
    Embedded,
    read::{propose, unexpected_response},
};
use crate::{
    auto_compaction::{AutoCompaction, AutoCompactor},
    check,
    clock::Clock,
    command::{AlarmKind, Command, Reply},
    db::blocking,
    kv::{Error, Kv, TxnRequest},
    mvcc::{
        hash::HashKv,
        store::{Store, io_error},
    },
    snapshot::{self, Snapshot, SnapshotError, SnapshotInfo},
    state_machine::RaftHandle,
};

/// Most snapshots that are read at the same time; each holds a thread and keeps old pages
/// of the state file. Beyond it: [`Error::TooManyRequests`].
pub(crate) const SNAPSHOTS_MAX: usize = 4;

/// An alarm that is raised.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Alarm {
    /// The member that raised it, or for which it was raised.
    pub member: u64,
    /// What it says.
    pub kind: AlarmKind,
}

impl Embedded {
    /// Alarms that are raised, of all members.
    #[must_use]
    pub fn alarms(&self) -> Vec<Alarm> {
        self.store.alarms().into_iter().map(|(member, kind)| Alarm { member, kind }).collect()
    }

    /// Raises or clears an alarm for all members. While one is raised nothing is put and no
    /// lease is granted; reads, deletions and compactions go on.
    ///
    /// # Errors
    /// Those of consensus.
    pub async fn set_alarm(&self, alarm: Alarm, raised: bool) -> Result<(), Error> {
        self.check_open()?;
        let Alarm { member, kind } = alarm;
        match self.propose(Command::Alarm { member, kind, raised }).await? {
            Reply::Done(result) => result,
            _ => Err(unexpected_response()),
        }
    }

    /// Refuses what would put something while an alarm is raised, or beyond the quota, for
    /// which the alarm is raised. What is on its way may still pass, so the quota may be
    /// exceeded by that much.
    pub(crate) async fn check_quota(&self, request: &TxnRequest) -> Result<(), Error> {
        if !check::has_puts(request) {
            return Ok(());
        }
        self.check_quota_for(check::txn_bytes(request)).await
    }

    /// See [`Self::check_quota`]; for a change of about so many bytes.
    pub(crate) async fn check_quota_for(&self, bytes: usize) -> Result<(), Error> {
        // What the file takes, and will take once what is in memory is written. Asking the system for
        // each write would cost more than all the rest of this.
        let (alarm, used) = self.store.read_state(|state| {
            let in_memory = state.active.bytes() + state.frozen.as_ref().map_or(0, |frozen| frozen.bytes());
            let alarm = state.meta.alarms.iter().map(|(_, kind)| *kind).max();
            (alarm, state.view.file_bytes + in_memory as u64)
        });
        match alarm {
            None => {}
            Some(AlarmKind::NoSpace) => return Err(Error::NoSpace),
            Some(AlarmKind::Corrupt) => return Err(Error::Corrupt),
        }
        if self.settings.quota_bytes == 0 || used + bytes as u64 <= self.settings.quota_bytes {
            return Ok(());
        }
        tracing::warn!(
            quota_bytes = self.settings.quota_bytes,
            "the store reached its quota: compact, defragment and disarm the alarm, or raise the quota"
        );
        self.set_alarm(Alarm { member: self.member_id(), kind: AlarmKind::NoSpace }, true).await?;
        Err(Error::NoSpace)
    }

    /// Bytes of disk that the state file takes, or of memory if it is there.
    #[must_use]
    pub fn db_bytes(&self) -> u64 {
        self.store.file_bytes()
    }

    /// Bytes that keys, values and their history take in the state file, without free pages
    /// and the tree around them.
    #[must_use]
    pub fn db_bytes_in_use(&self) -> u64 {
        self.store.view().bytes_in_use.unwrap_or_else(|| self.db_bytes())
    }

    /// Gives back the disk space that the state file does not use. Reads and writes go on.
    ///
    /// # Errors
    /// [`Error::Io`] when there is no room for the copy, in which case nothing changes.
    pub async fn defragment(&self) -> Result<(), Error> {
        self.check_open()?;
        self.run_blocking(|store| store.defragment().map_err(io_error)).await
    }

    /// One number for what the store holds up to `revision` (0 for the newest): equal on all
    /// members that hold the same and are compacted alike.
    ///
    /// # Errors
    /// [`Error::Compacted`], [`Error::FutureRevision`].
    pub async fn hash_kv(&self, revision: i64) -> Result<HashKv, Error> {
        self.check_open()?;
        self.run_blocking(move |store| store.hash_kv(revision)).await
    }

    /// One number for everything that the store holds, leases included.
    ///
    /// # Errors
    /// [`Error::Io`].
    pub async fn hash(&self) -> Result<HashKv, Error> {
        self.check_open()?;
        self.run_blocking(|store| store.hash_all()).await
    }

    /// Compacts, and returns only when this member's file holds no more than it has to.
    ///
    /// # Errors
    /// Those of [`Kv::compact`], and [`Error::Io`].
    pub async fn compact_physically(&self, revision: i64) -> Result<(), Error> {
        self.compact(revision).await?;
        self.run_blocking(|store| store.flush_all().map_err(io_error)).await
    }

    /// Begins a snapshot of everything that is applied now.
    ///
    /// # Errors
    /// [`Error::TooManyRequests`] when [`SNAPSHOTS_MAX`] are under way, [`Error::Io`].
    pub async fn snapshot(&self) -> Result<Snapshot, Error> {
        self.check_open()?;
        let permit = self.snapshots.clone().try_acquire_owned().map_err(|_| Error::TooManyRequests)?;
        self.run_blocking(|store| store.flush_all().map_err(io_error)).await?;
        snapshot::send(self.store.view(), permit).await
    }

    /// Saves a snapshot to a file, which appears only when it is whole.
    ///
    /// # Errors
    /// When the store fails or the file cannot be written.
    pub async fn save_snapshot(&self, path: &std::path::Path) -> Result<SnapshotInfo, SnapshotError> {
        let snapshot = self.snapshot().await.map_err(SnapshotError::Store)?;
        snapshot::save(ReceiverStream::new(snapshot.chunks), path).await
    }

    /// Does what may take long where it holds up nobody.
    pub(crate) async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Store) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let store = self.store.clone();
        let done = blocking(self.settings.inline, move || work(&store)).await;
        done.map_err(|e| Error::Io(e.to_string()))?
    }
}

/// Compacts by itself, while this member leads.
pub(crate) async fn auto_compact(
    mode: AutoCompaction,
    raft: RaftHandle,
    store: Arc<Store>,
    clock: Arc<dyn Clock>,
) {
    let mut compactor = AutoCompactor::new(mode);
    loop {
        let now = clock.now();
        clock.sleep_until(now + compactor.interval()).await;
        let Some(revision) = compactor.observe(clock.now(), store.revision()) else { continue };
        if !is_leader(&raft) || revision <= store.meta().compact_revision {
            continue;
        }
        match propose(&raft, Command::Compact { revision }).await {
            Ok(Reply::Done(Ok(()))) => tracing::info!(revision, "compacted automatically"),
            // Somebody else was faster.
            Ok(Reply::Done(Err(Error::Compacted { .. }))) => {}
            Ok(other) => tracing::warn!(revision, ?other, "automatic compaction was refused"),
            Err(error) => tracing::warn!(revision, %error, "automatic compaction failed"),
        }
    }
}

fn is_leader(raft: &RaftHandle) -> bool {
    raft.metrics().borrow_watched().state == ServerState::Leader
}
