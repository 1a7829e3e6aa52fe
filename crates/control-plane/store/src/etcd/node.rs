//! State shared by all services: the store, this member's identity, and response headers.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use http::HeaderName;
use tokio_util::sync::CancellationToken;
use tonic::{Status, metadata::MetadataMap};

use super::{pb::etcdserverpb::ResponseHeader, status::to_status};
use crate::{embedded::Embedded, kv::Error};

/// The reported server version. It is an etcd version, because clients detect features by it.
pub(super) const API_VERSION: &str = "3.6.0";

/// The metadata key with which a client requires the member to have a leader.
static REQUIRE_LEADER: HeaderName = HeaderName::from_static("hasleader");

/// Cheap to clone; all clones are the same member.
#[derive(Clone)]
pub(super) struct EtcdMember {
    pub(super) store: Arc<Embedded>,
    pub(super) client_urls: Arc<[String]>,
    /// Streams end when this is canceled.
    pub(super) stopping: CancellationToken,
    next_group: Arc<AtomicU64>,
    /// 0 until it is known; it never changes.
    cluster_id: Arc<AtomicU64>,
}

impl EtcdMember {
    pub(super) fn new(store: Arc<Embedded>, client_urls: Vec<String>) -> Self {
        Self {
            store,
            client_urls: client_urls.into(),
            stopping: CancellationToken::new(),
            // Lower ids are reserved for direct callers of `Kv`.
            next_group: Arc::new(AtomicU64::new(1 << 63)),
            cluster_id: Arc::default(),
        }
    }

    /// A response header for `revision`.
    pub(super) fn header(&self, revision: i64) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.cluster_id(),
            member_id: self.store.member_id(),
            revision,
            raft_term: self.store.term(),
        }
    }

    fn cluster_id(&self) -> u64 {
        let cached = self.cluster_id.load(Ordering::Relaxed);
        if cached != 0 {
            return cached;
        }
        let id = self.store.cluster_id();
        self.cluster_id.store(id, Ordering::Relaxed);
        id
    }

    /// A response header for the current revision.
    pub(super) fn current_header(&self) -> ResponseHeader {
        self.header(self.store.store.revision())
    }

    /// Allocates the watch group id for a stream.
    pub(super) fn new_watch_group(&self) -> u64 {
        self.next_group.fetch_add(1, Ordering::Relaxed)
    }

    /// Rejects a request that requires a leader if there is none.
    pub(super) fn check_leader(&self, metadata: &MetadataMap) -> Result<(), Status> {
        if requires_leader(metadata) && self.store.leader().is_none() {
            return Err(to_status(&Error::NoLeader));
        }
        Ok(())
    }
}

/// Whether the request must fail if the member has no leader.
pub(super) fn requires_leader(metadata: &MetadataMap) -> bool {
    metadata.as_ref().get(&REQUIRE_LEADER).is_some_and(|value| value == "true")
}

/// `to_status` by value, for `map_err`.
pub(super) fn into_status(error: Error) -> Status {
    to_status(&error)
}
