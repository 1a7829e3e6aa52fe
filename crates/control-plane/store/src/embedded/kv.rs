//! The embedded engine's [`Kv`] implementation: validates and dispatches requests.

use futures::future::BoxFuture;
use openraft::{ServerState, async_runtime::watch::WatchReceiver};

use super::{
    Embedded,
    call::{Call, CallResponse},
    leader_tasks,
    read::unexpected_response,
};
use crate::{
    check,
    command::{Command, Proposal, Reply},
    kv::{
        Error, KeyRange, Kv, LEASE_TTL_S_MAX, Lease, LeaseInfo, RangeRequest, RangeResponse, StoreStatus,
        TxnRequest, TxnResponse, WatchRequest, WatchStream,
    },
    watcher::{QueueLimits, Watcher},
};

impl Embedded {
    /// [`Kv::range`] without boxing the future.
    pub(crate) async fn read_range(&self, request: RangeRequest) -> Result<RangeResponse, Error> {
        self.check_open()?;
        check::range(&request)?;
        if !request.serializable {
            self.linearize().await?;
        }
        match request.range {
            KeyRange::Key(_) => self.store.range(&request),
            // A scan may take long and must not block the async worker.
            _ => self.run_blocking(move |store| store.range(&request)).await,
        }
    }

    /// [`Kv::txn`] without boxing the future.
    pub(crate) async fn transact(&self, request: TxnRequest) -> Result<TxnResponse, Error> {
        self.check_open()?;
        check::txn(&request)?;
        if check::is_read_only(&request) {
            return Box::pin(self.read_txn(request)).await;
        }
        self.check_quota(&request).await?;
        match self.call(Call::Propose(Proposal::new(Command::Txn(request)))).await? {
            CallResponse::Reply(Reply::Txn(result)) => result,
            _ => Err(unexpected_response()),
        }
    }

    async fn read_txn(&self, request: TxnRequest) -> Result<TxnResponse, Error> {
        if !check::is_serializable(&request) {
            self.linearize().await?;
        }
        self.run_blocking(move |store| store.read_txn(&request)).await
    }

    /// Starts a watch whose queue is bounded by `limits`.
    pub(crate) fn watch_with_limits(
        &self,
        request: WatchRequest,
        limits: QueueLimits,
    ) -> Result<WatchStream, Error> {
        self.check_open()?;
        check::key_range(&request.range)?;
        let meta = self.store.meta();
        let start = request.start_revision.max(0);
        if start > 0 && start < meta.compact_revision {
            return Err(Error::Compacted { compact_revision: meta.compact_revision });
        }
        let (watcher, stream) = Watcher::new(request, limits);
        if start > 0 && start <= meta.revision {
            self.spawn(leader_tasks::catch_up_watcher(self.store.clone(), watcher, start));
        } else if let Some(behind) = self.store.hub().register(watcher, start, meta.revision) {
            self.spawn(leader_tasks::catch_up_watcher(self.store.clone(), behind, start));
        }
        Ok(stream)
    }
}

impl Kv for Embedded {
    fn range(&self, request: RangeRequest) -> BoxFuture<'_, Result<RangeResponse, Error>> {
        Box::pin(self.read_range(request))
    }

    fn txn(&self, request: TxnRequest) -> BoxFuture<'_, Result<TxnResponse, Error>> {
        Box::pin(self.transact(request))
    }

    fn watch(&self, request: WatchRequest) -> BoxFuture<'_, Result<WatchStream, Error>> {
        Box::pin(async move { self.watch_with_limits(request, QueueLimits::default()) })
    }

    fn watch_progress(&self, group: u64) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            self.check_open()?;
            self.store.hub().send_group_progress(group);
            Ok(())
        })
    }

    fn lease_grant(&self, id: i64, ttl_s: i64) -> BoxFuture<'_, Result<Lease, Error>> {
        Box::pin(async move {
            self.check_open()?;
            if ttl_s > LEASE_TTL_S_MAX {
                return Err(Error::LeaseTtlTooLarge);
            }
            self.check_quota_for(0).await?;
            match self.propose(Command::LeaseGrant { id, ttl_s: ttl_s.max(1) }).await? {
                Reply::Lease(result) => result,
                _ => Err(unexpected_response()),
            }
        })
    }

    fn lease_revoke(&self, id: i64) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            self.check_open()?;
            match self.propose(Command::LeaseRevoke { id }).await? {
                Reply::Done(result) => result,
                _ => Err(unexpected_response()),
            }
        })
    }

    fn lease_keep_alive(&self, id: i64) -> BoxFuture<'_, Result<Lease, Error>> {
        Box::pin(async move {
            self.check_open()?;
            self.keep_alive(id).await
        })
    }

    fn lease_time_to_live(&self, id: i64, keys: bool) -> BoxFuture<'_, Result<LeaseInfo, Error>> {
        Box::pin(async move {
            self.check_open()?;
            // Only the leader knows the remaining TTL.
            let (_, remaining_ttl_s) = self.lease_remaining(id).await?;
            self.linearize().await?;
            let (granted_ttl_s, keys) = self.store.lease(id, keys).ok_or(Error::LeaseNotFound)?;
            Ok(LeaseInfo { id, granted_ttl_s, remaining_ttl_s, keys })
        })
    }

    fn lease_list(&self) -> BoxFuture<'_, Result<Vec<i64>, Error>> {
        Box::pin(async move {
            self.check_open()?;
            self.linearize().await?;
            Ok(self.store.lease_ids())
        })
    }

    fn compact(&self, revision: i64) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            self.check_open()?;
            match self.propose(Command::Compact { revision }).await? {
                Reply::Done(result) => result,
                _ => Err(unexpected_response()),
            }
        })
    }

    fn status(&self) -> BoxFuture<'_, Result<StoreStatus, Error>> {
        Box::pin(async move {
            self.check_open()?;
            let meta = self.store.meta();
            let raft = self.metrics.borrow_watched();
            Ok(StoreStatus {
                revision: meta.revision,
                compact_revision: meta.compact_revision,
                db_bytes: self.db_bytes(),
                term: raft.current_term,
                applied_index: meta.applied.map_or(0, |id| id.index),
                leader: raft.state == ServerState::Leader,
            })
        })
    }
}
