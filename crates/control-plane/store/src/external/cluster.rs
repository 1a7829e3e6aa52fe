//! State shared by a client's requests and watches: the member pool, cached cluster information, and watch
//! groups.

use std::sync::{
    Arc, Weak,
    atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering},
};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, transport::Channel};

use super::{
    ExternalError,
    failure::{self, Failure},
    pool::{Pool, RetryPolicy, require_leader},
    version::Version,
    wire,
};
use crate::{
    etcd::{
        convert,
        pb::etcdserverpb::{
            self as pb, kv_client::KvClient, lease_client::LeaseClient,
            maintenance_client::MaintenanceClient, watch_client::WatchClient,
        },
    },
    kv::{Error, KeyRange, RangeRequest, RangeResponse, WatchRequest},
};

/// Maximum response size, as in etcd's own clients. A larger response is an error.
const RESPONSE_BYTES_MAX: usize = i32::MAX as usize;
/// A key that is never written, used to probe revisions. It is under the API server's prefix, so that a user
/// restricted to that prefix can read it.
const PROBE_KEY: &[u8] = b"/coracle/none";

/// The client's view of the cluster, shared by requests and watches.
pub(super) struct EtcdCluster {
    pub(super) pool: Pool,
    /// The cluster that all members must belong to.
    pub(super) cluster_id: AtomicU64,
    /// The highest known compact revision.
    pub(super) compacted: AtomicI64,
    /// Whether any member seen so far has unreliable progress notifications.
    pub(super) unreliable_progress: AtomicBool,
    /// Each watch's group, and the handle that makes it request progress.
    pub(super) groups: Mutex<Vec<(u64, Weak<Notify>)>>,
    pub(super) stop: CancellationToken,
}

impl EtcdCluster {
    /// Creates the state before any member has been contacted.
    pub(super) fn new(pool: Pool) -> Self {
        Self {
            pool,
            cluster_id: AtomicU64::new(0),
            compacted: AtomicI64::new(0),
            unreliable_progress: AtomicBool::new(false),
            groups: Mutex::default(),
            stop: CancellationToken::new(),
        }
    }

    /// Validates and records a member's version and cluster id.
    pub(super) fn check_status(
        &self,
        url: &str,
        status: &pb::StatusResponse,
        first: Option<&str>,
    ) -> Result<(), ExternalError> {
        let version = Version::parse(&status.version);
        if version.is_none_or(|version| !version.is_supported()) {
            return Err(ExternalError::TooOld { endpoint: url.to_owned(), version: status.version.clone() });
        }
        if !version.is_some_and(Version::has_reliable_progress) {
            self.unreliable_progress.store(true, Ordering::Relaxed);
        }
        let id = status.header.as_ref().map_or(0, |header| header.cluster_id);
        let known = self.cluster_id.compare_exchange(0, id, Ordering::Relaxed, Ordering::Relaxed);
        if known.is_err_and(|known| known != id) {
            let first = first.unwrap_or("the previously connected endpoint").to_owned();
            return Err(ExternalError::DifferentClusters(first, url.to_owned()));
        }
        Ok(())
    }

    /// Checks a member's status before opening a watch on it: it may have been down at startup, or replaced
    /// since.
    pub(super) async fn verify_member(&self, member: usize) -> Result<(), Failure> {
        let member = &self.pool.members()[member];
        match member_status(member.channel.clone()).await {
            Ok(status) => self
                .check_status(&member.url, &status, None)
                .map_err(|error| Failure::NotExecuted(Error::Unavailable(error.to_string()))),
            Err(status) => match failure::classify(&status) {
                Failure::Rejected(_) => {
                    // The status call was denied, so the version is unknown.
                    self.unreliable_progress.store(true, Ordering::Relaxed);
                    Ok(())
                }
                other => Err(other),
            },
        }
    }

    pub(super) fn join_watch_group(&self, group: u64, progress_requested: &Arc<Notify>) {
        let mut groups = self.groups.lock();
        groups.retain(|(_, member)| member.strong_count() > 0);
        groups.push((group, Arc::downgrade(progress_requested)));
    }

    /// Records a compact revision.
    pub(super) fn record_compaction(&self, revision: i64) {
        self.compacted.fetch_max(revision, Ordering::Relaxed);
    }

    pub(super) async fn range(&self, request: &RangeRequest) -> Result<RangeResponse, Error> {
        let wire = convert::range_to_pb(request);
        let serializable = request.serializable;
        let response = self.pool.call(RetryPolicy::Always, |channel| {
            let wire = wire.clone();
            let request = if serializable { Request::new(wire) } else { require_leader(wire) };
            async move { kv_client(channel).range(request).await }
        });
        Ok(convert::range_response_from_pb(response.await?))
    }

    /// Probes for the compact revision, which etcd reveals only to requests for compacted history.
    pub(super) async fn compact_revision(&self) -> Result<i64, Error> {
        let known = self.compacted.load(Ordering::Relaxed);
        let mut read = RangeRequest::new(KeyRange::Key(Bytes::from_static(PROBE_KEY)));
        read.revision = known.max(1);
        read.count_only = true;
        read.serializable = true;
        match self.range(&read).await {
            Ok(_) | Err(Error::FutureRevision) => Ok(known),
            Err(Error::Compacted { .. }) => {
                let found = self.pool.call(RetryPolicy::Always, find_compaction).await?;
                self.record_compaction(found);
                Ok(found)
            }
            Err(other) => Err(other),
        }
    }

    /// Fills in the missing revision of a `Compacted` error.
    pub(super) async fn fill_compact_revision(&self, error: Error) -> Error {
        match error {
            Error::Compacted { compact_revision: 0 } => match self.compact_revision().await {
                Ok(compact_revision) => Error::Compacted { compact_revision },
                Err(_) => error,
            },
            other => other,
        }
    }
}

/// Watches from the first revision on, which etcd cancels with the revision of the
/// compaction.
async fn find_compaction(channel: Channel) -> Result<Response<i64>, Status> {
    let range = KeyRange::Key(Bytes::from_static(PROBE_KEY));
    let (requests, queue) = mpsc::channel(1);
    let lost = |_| Status::unavailable("stream closed");
    requests.try_send(wire::watch(&WatchRequest::new(range), 1)).map_err(lost)?;
    let stream = ReceiverStream::new(queue);
    let mut responses = watch_client(channel).watch(require_leader(stream)).await?.into_inner();
    while let Some(response) = responses.message().await? {
        if response.compact_revision > 0 {
            return Ok(Response::new(response.compact_revision));
        }
    }
    Err(Status::unavailable("stream closed"))
}

pub(super) async fn member_status(channel: Channel) -> Result<pb::StatusResponse, Status> {
    Ok(maintenance_client(channel).status(pb::StatusRequest {}).await?.into_inner())
}

pub(super) fn kv_client(channel: Channel) -> KvClient<Channel> {
    KvClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX)
}

pub(super) fn watch_client(channel: Channel) -> WatchClient<Channel> {
    WatchClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX)
}

pub(super) fn lease_client(channel: Channel) -> LeaseClient<Channel> {
    LeaseClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX)
}

pub(super) fn maintenance_client(channel: Channel) -> MaintenanceClient<Channel> {
    MaintenanceClient::new(channel)
}
