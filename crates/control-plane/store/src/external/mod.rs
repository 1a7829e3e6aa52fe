//! [`External`]: the client of a real etcd cluster, as an engine behind [`Kv`].
//!
//! It owns connections and nothing else. Keys are used as they are: the API server's begin
//! with `/coracle/`, so that others can keep theirs in the same etcd.
//!
//! | concern | module |
//! |---|---|
//! | endpoints, TLS | `config`, `dial` |
//! | shared cluster state | `cluster` |
//! | member selection and retries | `pool` |
//! | error classification | `failure` |
//! | messages that need more than plain conversion | `wire` |
//! | features by etcd version | `version` |
//! | watches that survive reconnects | `watch`, `assemble`, `outbox` |
//!
//! It must never retry a write whose outcome is unknown.

mod assemble;
mod cluster;
mod config;
mod dial;
mod failure;
mod outbox;
mod pool;
mod version;
mod watch;
mod wire;

use std::sync::{Arc, atomic::Ordering};

use futures::future::{BoxFuture, join_all};
use tokio::time::timeout;
use tonic::{Response, Status};

pub use self::config::{ExternalConfig, ExternalError};
use self::{
    cluster::{EtcdCluster, kv_client, lease_client, member_status},
    pool::{Pool, RetryPolicy, require_leader},
};
use crate::{
    check,
    etcd::{convert, pb::etcdserverpb as pb},
    kv::{
        Error, Kv, LEASE_TTL_S_MAX, Lease, LeaseInfo, RangeRequest, RangeResponse, RevisionTracking,
        StoreStatus, TxnRequest, TxnResponse, WatchRequest, WatchStream,
    },
};

/// A client of an etcd cluster.
///
/// A watch that starts exactly at the compact revision is rejected as compacted, because older etcd versions
/// lose the deletions of that revision.
pub struct External {
    cluster: Arc<EtcdCluster>,
}

impl External {
    /// Connects, and verifies that at least one endpoint responds and that all that do belong to one cluster
    /// and run a supported version.
    ///
    /// # Errors
    /// See [`ExternalError`].
    pub fn connect(config: ExternalConfig) -> BoxFuture<'static, Result<Arc<Self>, ExternalError>> {
        Box::pin(Self::connect_inner(config))
    }

    async fn connect_inner(config: ExternalConfig) -> Result<Arc<Self>, ExternalError> {
        let pool = Pool::new(dial::channels(&config)?, config.request_timeout);
        let cluster = EtcdCluster::new(pool);
        let members = cluster.pool.members();
        let results = join_all(members.iter().map(|member| async {
            timeout(config.request_timeout, member_status(member.channel.clone())).await
        }));
        let mut reachable: Vec<usize> = Vec::new();
        let mut failures = Vec::new();
        for (index, result) in results.await.into_iter().enumerate() {
            let url = &members[index].url;
            match result {
                Ok(Ok(status)) => {
                    cluster.check_status(
                        url,
                        &status,
                        reachable.first().map(|first| members[*first].url.as_str()),
                    )?;
                    reachable.push(index);
                }
                Ok(Err(status)) => failures.push(endpoint_error(url, &status)),
                Err(_) => failures.push(format!("{url}: timed out after {:?}", config.request_timeout)),
            }
        }
        if reachable.is_empty() {
            return Err(ExternalError::Unreachable(failures));
        }
        for failure in &failures {
            tracing::warn!("etcd endpoint is unreachable: {failure}");
        }
        // Pick a random member to spread clients over the cluster.
        cluster.pool.set_current(reachable[rand::random_range(0..reachable.len())]);
        Ok(Arc::new(Self { cluster: Arc::new(cluster) }))
    }

    /// Ends all watches with [`Error::Closed`] and rejects further requests.
    pub fn shutdown(&self) {
        self.cluster.stop.cancel();
    }

    fn check_open(&self) -> Result<(), Error> {
        if self.cluster.stop.is_cancelled() { Err(Error::Closed) } else { Ok(()) }
    }
}

/// Formats an endpoint's error, prefixed with its URL unless it already is.
fn endpoint_error(url: &str, status: &Status) -> String {
    let error = failure::classify(status).into_error();
    let text = if let Error::Unavailable(reason) = error { reason } else { status.message().to_owned() };
    if text.starts_with(url) { text } else { format!("{url}: {text}") }
}

impl Kv for External {
    fn range(&self, request: RangeRequest) -> BoxFuture<'_, Result<RangeResponse, Error>> {
        Box::pin(async move {
            self.check_open()?;
            check::range(&request)?;
            match self.cluster.range(&request).await {
                Ok(response) => Ok(response),
                Err(error) => Err(self.cluster.fill_compact_revision(error).await),
            }
        })
    }

    fn txn(&self, request: TxnRequest) -> BoxFuture<'_, Result<TxnResponse, Error>> {
        Box::pin(async move {
            self.check_open()?;
            check::txn(&request)?;
            let retry =
                if check::is_read_only(&request) { RetryPolicy::Always } else { RetryPolicy::IfNotExecuted };
            let wire = convert::txn_to_pb(&request);
            let result = self.cluster.pool.call(retry, |channel| {
                let request = require_leader(wire.clone());
                async move { kv_client(channel).txn(request).await }
            });
            match result.await {
                Ok(response) => convert::txn_response_from_pb(response),
                Err(error) => Err(self.cluster.fill_compact_revision(error).await),
            }
        })
    }

    fn watch(&self, request: WatchRequest) -> BoxFuture<'_, Result<WatchStream, Error>> {
        Box::pin(async move {
            self.check_open()?;
            check::key_range(&request.range)?;
            watch::open(self.cluster.clone(), request).await
        })
    }

    /// Does nothing where [`Kv::tracking`] is [`RevisionTracking::Reads`].
    fn watch_progress(&self, group: u64) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            self.check_open()?;
            if self.tracking() == RevisionTracking::Progress {
                let groups = self.cluster.groups.lock();
                let members = groups.iter().filter(|(of, _)| *of == group);
                members.filter_map(|(_, member)| member.upgrade()).for_each(|member| member.notify_one());
            }
            Ok(())
        })
    }

    fn tracking(&self) -> RevisionTracking {
        if self.cluster.unreliable_progress.load(Ordering::Relaxed) {
            RevisionTracking::Reads
        } else {
            RevisionTracking::Progress
        }
    }

    fn lease_grant(&self, id: i64, ttl_s: i64) -> BoxFuture<'_, Result<Lease, Error>> {
        Box::pin(async move {
            self.check_open()?;
            if ttl_s > LEASE_TTL_S_MAX {
                return Err(Error::LeaseTtlTooLarge);
            }
            let result = self.cluster.pool.call(RetryPolicy::IfNotExecuted, |channel| async move {
                let request = require_leader(pb::LeaseGrantRequest { ttl: ttl_s.max(1), id });
                lease_client(channel).lease_grant(request).await
            });
            let lease = result.await?;
            Ok(Lease { id: lease.id, ttl_s: lease.ttl })
        })
    }

    fn lease_revoke(&self, id: i64) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            self.check_open()?;
            let result = self.cluster.pool.call(RetryPolicy::IfNotExecuted, |channel| async move {
                lease_client(channel).lease_revoke(require_leader(pb::LeaseRevokeRequest { id })).await
            });
            result.await.map(drop)
        })
    }

    fn lease_keep_alive(&self, id: i64) -> BoxFuture<'_, Result<Lease, Error>> {
        Box::pin(async move {
            self.check_open()?;
            let result = self.cluster.pool.call(RetryPolicy::Always, |channel| async move {
                let once = futures::stream::iter([pb::LeaseKeepAliveRequest { id }]);
                let stream = lease_client(channel).lease_keep_alive(require_leader(once)).await?;
                let first = stream.into_inner().message().await?;
                first.map(Response::new).ok_or_else(|| Status::unavailable("stream closed"))
            });
            let lease = result.await?;
            if lease.ttl <= 0 { Err(Error::LeaseNotFound) } else { Ok(Lease { id, ttl_s: lease.ttl }) }
        })
    }

    fn lease_time_to_live(&self, id: i64, keys: bool) -> BoxFuture<'_, Result<LeaseInfo, Error>> {
        Box::pin(async move {
            self.check_open()?;
            let result = self.cluster.pool.call(RetryPolicy::Always, |channel| async move {
                let request = require_leader(pb::LeaseTimeToLiveRequest { id, keys });
                lease_client(channel).lease_time_to_live(request).await
            });
            wire::lease_info(result.await?)
        })
    }

    fn lease_list(&self) -> BoxFuture<'_, Result<Vec<i64>, Error>> {
        Box::pin(async move {
            self.check_open()?;
            let result = self.cluster.pool.call(RetryPolicy::Always, |channel| async move {
                lease_client(channel).lease_leases(require_leader(pb::LeaseLeasesRequest {})).await
            });
            let mut ids: Vec<i64> = result.await?.leases.into_iter().map(|lease| lease.id).collect();
            ids.sort_unstable();
            Ok(ids)
        })
    }

    fn compact(&self, revision: i64) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            self.check_open()?;
            let result = self.cluster.pool.call(RetryPolicy::IfNotExecuted, |channel| async move {
                let request = require_leader(pb::CompactionRequest { revision, physical: false });
                kv_client(channel).compact(request).await
            });
            match result.await {
                Ok(_) => {
                    self.cluster.record_compaction(revision);
                    Ok(())
                }
                Err(error) => Err(self.cluster.fill_compact_revision(error).await),
            }
        })
    }

    fn status(&self) -> BoxFuture<'_, Result<StoreStatus, Error>> {
        Box::pin(async move {
            self.check_open()?;
            let result = self.cluster.pool.call(RetryPolicy::Always, |channel| async move {
                member_status(channel).await.map(Response::new)
            });
            let status = result.await?;
            let compact_revision = self.cluster.compact_revision().await?;
            let header = status.header.unwrap_or_default();
            Ok(StoreStatus {
                revision: header.revision,
                compact_revision,
                db_bytes: u64::try_from(status.db_size).unwrap_or_default(),
                term: status.raft_term,
                applied_index: status.raft_index,
                leader: status.leader == header.member_id,
            })
        })
    }
}
