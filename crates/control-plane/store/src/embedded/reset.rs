//! Cluster reset: turns one member into a new single-member cluster after quorum is lost.
//!
//! The reset is a single log entry: a membership with a new cluster ID. The member then elects itself, which
//! commits its whole log, including writes that the lost members may have acknowledged. Applying the entry
//! retires the old ID, as restoring a snapshot does. A member that presents a retired ID is told that it was
//! removed.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
    path::Path,
};

use openraft::{
    RaftLogReader as _,
    metrics::Metric,
    storage::{RaftLogStorage as _, RaftLogStorageExt as _},
};

use super::{Embedded, LEADERSHIP_TIMEOUT};
use crate::{
    datadir::{OpenError, clear_removed},
    kv::Error,
    mvcc::store::{Store, io_error},
    raft::{Entry, LogId, Member, Membership, Payload, Vote, log::Log, runtime},
};

/// Appends the entry that makes `member` the only member of a new cluster. Raft must not be running.
pub(super) async fn reset_cluster(
    mut log: Log,
    store: &Store,
    (id, member): (u64, &Member),
    dir: Option<&Path>,
) -> Result<(), OpenError> {
    let mut last = log.get_log_state().await.map_err(failed)?.last_log_id;
    if let Some(applied) = store.meta().applied.filter(|applied| Some(*applied) > last) {
        // The process stopped right after it had installed a snapshot.
        log.purge(applied).await.map_err(failed)?;
        last = Some(applied);
    }
    let voted_term = log.read_vote().await.map_err(failed)?.map_or(0, |vote| vote.leader_id.term);
    let term = voted_term.max(last.map_or(0, |last| *last.leader_id)) + 1;
    let member = Member { cluster: runtime::random().max(1), ..member.clone() };
    let membership = Membership::new(vec![BTreeSet::from([id])], BTreeMap::from([(id, member)]));
    let entry = Entry {
        log_id: LogId::new_term_index(term, last.map_or(0, |last| last.index + 1)),
        payload: Payload::Membership(membership.map_err(failed)?),
    };
    log.save_vote(&Vote::new(term, id)).await.map_err(failed)?;
    log.blocking_append([entry]).await.map_err(failed)?;
    dir.map_or(Ok(()), clear_removed)
}

impl Embedded {
    /// Purges the log if replaying it on an empty store would not rebuild this cluster, so that new members
    /// get a snapshot. That is the case after a restore, whose data was never in the log, and after a reset.
    /// Called on a sole voter before it serves.
    pub(super) async fn discard_foreign_history(&self) -> Result<(), OpenError> {
        let meta = self.store.meta();
        let has_base = self.log.purged().is_none() && self.store.view().meta.revision > 1;
        let Some(applied) = meta.applied.filter(|_| has_base || !meta.retired_clusters.is_empty()) else {
            return Ok(());
        };
        // A reset advances the revision without an event.
        self.store.hub().end_all(&Error::WatchLagging, Some(meta.revision));
        self.run_blocking(|store| store.flush_all().map_err(io_error)).await.map_err(failed)?;
        self.raft.trigger().snapshot().await.map_err(failed)?;
        let wait = self.raft.wait(Some(LEADERSHIP_TIMEOUT));
        wait.ge(Metric::Snapshot(Some(applied)), "snapshot").await.map_err(failed)?;
        self.raft.trigger().purge_log(applied.index).await.map_err(failed)?;
        wait.ge(Metric::Purged(Some(applied)), "purge").await.map(drop).map_err(failed)
    }
}

fn failed(error: impl Display) -> OpenError {
    OpenError::Raft(error.to_string())
}
