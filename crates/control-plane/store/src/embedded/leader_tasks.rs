//! Background tasks of the embedded engine: log purging, lease expiry and checkpoints, progress
//! notifications, and watcher catch-up.

use std::{sync::Arc, time::Duration};

use tokio::time::Instant;

use super::read::propose;
use crate::{
    clock::Clock,
    command::Command,
    lessor::{CHECKPOINT_INTERVAL, Lessor},
    mvcc::store::Store,
    raft::log::Log,
    state_machine::RaftHandle,
    watcher::Watcher,
};

/// Interval of progress notifications for idle watches that requested them.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of leases per expiry round and per checkpoint entry.
const LEASES_PER_ROUND: usize = 1_000;
/// Maximum number of concurrent revocations.
const REVOCATIONS_IN_FLIGHT: usize = 64;

/// Memtable flush interval in inline mode.
const FLUSH_INTERVAL: Duration = Duration::from_secs(5);
/// Retry interval for failed disk writes in inline mode.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Purges the log whenever the state file catches up: openraft purges up to its latest snapshot, and the
/// state file is the snapshot. With peers, some entries are retained, up to a size limit.
pub(crate) async fn purge_log_loop(raft: RaftHandle, store: Arc<Store>, log: Log) {
    let mut durable = store.watch_flushed_log_id();
    while durable.changed().await.is_ok() {
        let mut purged = raft.trigger().snapshot().await;
        let file = durable.borrow_and_update().map_or(0, |id| id.index);
        if let Some(upto) = log.size_limit_purge_index().map(|upto| upto.min(file)).filter(|upto| *upto > 0) {
            purged = purged.and(raft.trigger().purge_log(upto).await);
        }
        if let Err(e) = purged {
            tracing::debug!(error = %e, "failed to purge Raft log");
            return;
        }
    }
}

/// Periodically flushes the memtable and retries failed disk writes, in inline mode.
pub(crate) async fn flush_loop(store: Arc<Store>, log: Log) {
    let mut next = Instant::now() + FLUSH_INTERVAL;
    loop {
        tokio::time::sleep(RETRY_INTERVAL).await;
        log.retry();
        if !store.has_disk_error() && Instant::now() < next {
            continue;
        }
        next = Instant::now() + FLUSH_INTERVAL;
        if let Err(fault) = store.flush_all() {
            tracing::error!(%fault, "failed to flush state; the changes remain in the Raft log");
        }
    }
}

/// Replays history to a watcher until it has caught up, then registers it with the hub.
pub(crate) async fn catch_up_watcher(store: Arc<Store>, mut watcher: Watcher, mut from: i64) {
    loop {
        let history = match store.history(&watcher.range, from, watcher.prev_kv) {
            Ok(history) => history,
            Err(e) => {
                // The watcher may have been dropped.
                let _ = watcher.sender.send(Err(e)).await;
                return;
            }
        };
        for message in history.messages {
            if !watcher.send_history(message).await {
                return;
            }
        }
        from = history.next;
        if history.is_complete {
            match store.hub().register(watcher, from, 0) {
                None => return,
                Some(behind) => watcher = behind,
            }
        } else {
            // Yield, so that a long history does not starve other tasks.
            tokio::task::yield_now().await;
        }
    }
}

/// The leader's periodic tasks: revoking expired leases, checkpointing the others, and sending progress
/// notifications to idle watches.
pub(crate) struct LeaderTasks {
    raft: RaftHandle,
    store: Arc<Store>,
    lessor: Arc<Lessor>,
    clock: Arc<dyn Clock>,
    next_checkpoint: Duration,
    next_progress: Duration,
}

impl LeaderTasks {
    pub(crate) fn new(
        raft: &RaftHandle,
        store: &Arc<Store>,
        lessor: &Arc<Lessor>,
        clock: &Arc<dyn Clock>,
    ) -> Self {
        let now = clock.now();
        Self {
            raft: raft.clone(),
            store: store.clone(),
            lessor: lessor.clone(),
            clock: clock.clone(),
            next_checkpoint: now + CHECKPOINT_INTERVAL,
            next_progress: now + PROGRESS_INTERVAL,
        }
    }

    pub(crate) async fn run(mut self) {
        loop {
            let lease = self.lessor.next_deadline();
            let checkpoint = self.lessor.has_long_leases().then_some(self.next_checkpoint);
            let due = [lease, checkpoint, Some(self.next_progress)].into_iter().flatten().min();
            let due = due.unwrap_or(self.next_progress);
            tokio::select! {
                biased;
                () = self.clock.sleep_until(due) => {}
                () = self.lessor.changed() => continue,
            }
            self.revoke_expired().await;
            let now = self.clock.now();
            if now >= self.next_checkpoint {
                self.next_checkpoint = now + CHECKPOINT_INTERVAL;
                self.checkpoint().await;
            }
            if now >= self.next_progress {
                self.next_progress = now + PROGRESS_INTERVAL;
                if self.store.hub().wants_progress() {
                    self.store.hub().send_progress();
                }
            }
        }
    }

    async fn revoke_expired(&self) {
        let expired = self.lessor.expired(LEASES_PER_ROUND);
        for ids in expired.chunks(REVOCATIONS_IN_FLIGHT) {
            let revocations = ids.iter().map(|id| propose(&self.raft, Command::LeaseRevoke { id: *id }));
            for (id, revoked) in ids.iter().zip(futures::future::join_all(revocations).await) {
                if let Err(e) = revoked {
                    tracing::warn!(lease = id, error = %e, "failed to revoke expired lease");
                }
            }
        }
    }

    async fn checkpoint(&self) {
        for remaining in self.lessor.checkpoint(CHECKPOINT_INTERVAL).chunks(LEASES_PER_ROUND) {
            let remaining = remaining.to_vec();
            if let Err(e) = propose(&self.raft, Command::LeaseCheckpoint { remaining }).await {
                tracing::warn!(error = %e, "failed to checkpoint leases");
                return;
            }
        }
    }
}
