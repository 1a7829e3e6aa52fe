//! Online maintenance: quota and alarms, defragmentation, auto-compaction, hashes and snapshots.

use std::sync::Arc;

use futures::future::BoxFuture;
use openraft::{ServerState, async_runtime::watch::WatchReceiver};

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
    kv::{Error, KeyRange, Kv, Op, RangeRequest, TxnRequest},
    mvcc::{
        hash::HashKv,
        store::{Store, io_error},
    },
    snapshot::{self, Snapshot},
    state_machine::RaftHandle,
};

/// Maximum number of concurrent snapshots; each occupies a thread and pins old pages of the state file.
/// Further requests fail with [`Error::TooManyRequests`].
pub(crate) const SNAPSHOTS_MAX: usize = 4;

/// An active alarm.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Alarm {
    /// The member that raised it, or for which it was raised.
    pub member: u64,
    /// The alarm type.
    pub kind: AlarmKind,
}

impl Embedded {
    /// The active alarms of all members.
    #[must_use]
    pub fn alarms(&self) -> Vec<Alarm> {
        self.store.alarms().into_iter().map(|(member, kind)| Alarm { member, kind }).collect()
    }

    /// Raises or clears an alarm cluster-wide. While one is active, puts and lease grants are rejected;
    /// reads, deletes and compactions still work.
    ///
    /// # Errors
    /// If the Raft proposal fails.
    pub fn set_alarm(&self, alarm: Alarm, raised: bool) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(self.set_alarm_inner(alarm, raised))
    }

    async fn set_alarm_inner(&self, alarm: Alarm, raised: bool) -> Result<(), Error> {
        self.check_open()?;
        let Alarm { member, kind } = alarm;
        match self.propose(Command::Alarm { member, kind, raised }).await? {
            Reply::Done(result) => result,
            _ => Err(unexpected_response()),
        }
    }

    /// Rejects a transaction with puts if an alarm is active or the quota would be exceeded, which raises the
    /// alarm. In-flight writes are not counted, so they may overshoot the quota.
    pub(crate) async fn check_quota(&self, request: &TxnRequest) -> Result<(), Error> {
        if !check::has_puts(request) {
            return Ok(());
        }
        self.check_quota_for(check::txn_bytes(request)).await
    }

    /// [`Self::check_quota`] for a write of about `bytes`.
    pub(crate) async fn check_quota_for(&self, bytes: usize) -> Result<(), Error> {
        let alarm = self.store.read_state(|state| state.meta.alarms.iter().map(|(_, kind)| *kind).max());
        match alarm {
            None => {}
            Some(AlarmKind::NoSpace) => return Err(Error::NoSpace),
            Some(AlarmKind::Corrupt) => return Err(Error::Corrupt),
        }
        if self.settings.quota_bytes == 0 || self.quota_usage() + bytes as u64 <= self.settings.quota_bytes {
            return Ok(());
        }
        tracing::warn!(
            quota_bytes = self.settings.quota_bytes,
            "datastore quota exceeded; rejecting writes until data is deleted or the quota is raised"
        );
        self.set_alarm(Alarm { member: self.member_id(), kind: AlarmKind::NoSpace }, true).await?;
        Err(Error::NoSpace)
    }

    /// Whether a transaction can create a key, or grow a value by more than deleting an object requires. Deleting
    /// updates the object first, and its namespace and quota.
    pub(super) fn adds_data(&self, request: &TxnRequest) -> Result<bool, Error> {
        /// Enough for a deletion timestamp, a condition, or a pod's final status, in bytes.
        const GROWTH_BYTES_MAX: usize = 8 << 10;

        for op in request.success.iter().chain(&request.failure) {
            let adds_data = match op {
                Op::Put(put) => {
                    let current = self.store.range(&RangeRequest::new(KeyRange::Key(put.key.clone())))?;
                    current
                        .kvs
                        .first()
                        .is_none_or(|current| put.value.len() > current.value.len() + GROWTH_BYTES_MAX)
                }
                Op::Txn(nested) => self.adds_data(nested)?,
                Op::Range(_) | Op::Delete(_) => false,
            };
            if adds_data {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The cached file size plus the unflushed memtables. A `stat` per write would cost more than the rest of
    /// the quota check.
    pub(super) fn quota_usage(&self) -> u64 {
        self.store.read_state(|state| {
            let in_memory = state.active.bytes() + state.frozen.as_ref().map_or(0, |frozen| frozen.bytes());
            state.view.file_bytes + in_memory as u64
        })
    }

    /// The state file's size on disk, or in memory for an in-memory store.
    #[must_use]
    pub fn db_bytes(&self) -> u64 {
        self.store.file_bytes()
    }

    /// The size of keys, values and their history in the state file, excluding free pages and B-tree
    /// overhead.
    #[must_use]
    pub fn db_bytes_in_use(&self) -> u64 {
        self.store.view().bytes_in_use.unwrap_or_else(|| self.db_bytes())
    }

    /// Releases the state file's unused disk space. Reads and writes continue meanwhile.
    ///
    /// # Errors
    /// [`Error::Io`] if there is no space for the copy, in which case nothing changes.
    pub async fn defragment(&self) -> Result<(), Error> {
        self.check_open()?;
        self.run_blocking(|store| store.defragment().map_err(io_error)).await
    }

    /// Hashes the keyspace up to `revision` (0 for the latest). Members with the same data and compact
    /// revision return the same hash.
    ///
    /// # Errors
    /// [`Error::Compacted`], [`Error::FutureRevision`].
    pub async fn hash_kv(&self, revision: i64) -> Result<HashKv, Error> {
        self.check_open()?;
        self.run_blocking(move |store| store.hash_kv(revision)).await
    }

    /// Hashes the entire store, including leases.
    ///
    /// # Errors
    /// [`Error::Io`].
    pub async fn hash(&self) -> Result<HashKv, Error> {
        self.check_open()?;
        self.run_blocking(|store| store.hash_all()).await
    }

    /// Compacts, and waits until the compacted revisions are removed from this member's state file.
    ///
    /// # Errors
    /// Those of [`Kv::compact`], and [`Error::Io`].
    pub async fn compact_physically(&self, revision: i64) -> Result<(), Error> {
        self.compact(revision).await?;
        self.run_blocking(|store| store.flush_all().map_err(io_error)).await
    }

    /// Starts streaming a snapshot of the currently applied state.
    ///
    /// # Errors
    /// [`Error::TooManyRequests`] if `SNAPSHOTS_MAX` are in progress, or [`Error::Io`].
    pub fn snapshot(&self) -> BoxFuture<'_, Result<Snapshot, Error>> {
        Box::pin(async move {
            self.check_open()?;
            let permit = self.snapshots.clone().try_acquire_owned().map_err(|_| Error::TooManyRequests)?;
            self.run_blocking(|store| store.flush_all().map_err(io_error)).await?;
            snapshot::send(self.store.view(), permit).await
        })
    }

    /// Runs a slow store operation on the blocking pool, unless in inline mode.
    pub(crate) async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Store) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let store = self.store.clone();
        let done = blocking(self.settings.inline, move || work(&store)).await;
        done.map_err(|e| Error::Io(e.to_string()))?
    }
}

/// The auto-compaction task. Compacts only while this member is the leader.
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
        let due = compactor.observe(clock.now(), store.revision(), store.meta().compact_revision);
        let Some(revision) = due.filter(|_| is_leader(&raft)) else { continue };
        match propose(&raft, Command::Compact { revision }).await {
            Ok(Reply::Done(Ok(()))) => tracing::info!(revision, "completed automatic compaction"),
            // Already compacted by a concurrent request.
            Ok(Reply::Done(Err(Error::Compacted { .. }))) => {}
            Ok(other) => tracing::warn!(revision, ?other, "automatic compaction was rejected"),
            Err(error) => tracing::warn!(revision, %error, "automatic compaction failed"),
        }
    }
}

fn is_leader(raft: &RaftHandle) -> bool {
    raft.metrics().borrow_watched().state == ServerState::Leader
}
