//! A store that behaves like an external etcd, with faults for tests to inject.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use coracle_store::{
    Embedded, EmbeddedConfig, Error, Kv, Lease, LeaseInfo, Op, PutRequest, RangeRequest, RangeResponse,
    RevisionTracking, StoreStatus, TxnRequest, TxnResponse, WatchRequest, WatchStream,
};
use futures::future::BoxFuture;
use tokio::sync::{mpsc, watch};

/// A shared store whose watches can be paused, and whose requests can fail.
pub(crate) struct SharedStore {
    pub(crate) inner: Arc<Embedded>,
    tracking: RevisionTracking,
    pub(crate) flowing: watch::Sender<bool>,
    /// Without a quorum, only serializable reads succeed.
    pub(crate) has_quorum: AtomicBool,
    /// How many of the next transactions time out without being applied.
    pub(crate) write_timeouts: AtomicUsize,
}

impl SharedStore {
    pub(crate) async fn open(tracking: RevisionTracking) -> Arc<Self> {
        Self::over(Embedded::open(EmbeddedConfig::default()).await.unwrap(), tracking)
    }

    /// Creates another client of `inner`, with separate faults.
    pub(crate) fn over(inner: Arc<Embedded>, tracking: RevisionTracking) -> Arc<Self> {
        Arc::new(Self {
            inner,
            tracking,
            flowing: watch::Sender::new(true),
            has_quorum: AtomicBool::new(true),
            write_timeouts: AtomicUsize::new(0),
        })
    }

    /// Writes a key outside the registry and returns the revision.
    pub(crate) async fn write_foreign_key(&self) -> i64 {
        let put = Op::Put(PutRequest::new("/somebody/else", "v"));
        self.inner.txn(TxnRequest { success: vec![put], ..TxnRequest::default() }).await.unwrap().revision
    }
}

impl Kv for SharedStore {
    fn range(&self, request: RangeRequest) -> BoxFuture<'_, Result<RangeResponse, Error>> {
        if !request.serializable && !self.has_quorum.load(Ordering::Relaxed) {
            return Box::pin(async { Err(Error::NoLeader) });
        }
        self.inner.range(request)
    }

    fn txn(&self, request: TxnRequest) -> BoxFuture<'_, Result<TxnResponse, Error>> {
        if self
            .write_timeouts
            .try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1))
            .is_ok()
        {
            return Box::pin(async { Err(Error::Timeout) });
        }
        self.inner.txn(request)
    }

    fn watch(&self, mut request: WatchRequest) -> BoxFuture<'_, Result<WatchStream, Error>> {
        request.progress_notify = false;
        let mut flowing = self.flowing.subscribe();
        Box::pin(async move {
            let mut stream = self.inner.watch(request).await?;
            let (sender, receiver) = mpsc::channel(1_000);
            tokio::spawn(async move {
                while let Some(message) = stream.recv().await {
                    let gone = flowing.wait_for(|flowing| *flowing).await.is_err();
                    if gone || sender.send(message).await.is_err() {
                        return;
                    }
                }
            });
            Ok(receiver)
        })
    }

    fn watch_progress(&self, group: u64) -> BoxFuture<'_, Result<(), Error>> {
        match self.tracking {
            RevisionTracking::Progress => self.inner.watch_progress(group),
            RevisionTracking::Everything | RevisionTracking::Reads => Box::pin(async { Ok(()) }),
        }
    }

    fn tracking(&self) -> RevisionTracking {
        self.tracking
    }

    fn lease_grant(&self, id: i64, ttl_s: i64) -> BoxFuture<'_, Result<Lease, Error>> {
        self.inner.lease_grant(id, ttl_s)
    }

    fn lease_revoke(&self, id: i64) -> BoxFuture<'_, Result<(), Error>> {
        self.inner.lease_revoke(id)
    }

    fn lease_keep_alive(&self, id: i64) -> BoxFuture<'_, Result<Lease, Error>> {
        self.inner.lease_keep_alive(id)
    }

    fn lease_time_to_live(&self, id: i64, keys: bool) -> BoxFuture<'_, Result<LeaseInfo, Error>> {
        self.inner.lease_time_to_live(id, keys)
    }

    fn lease_list(&self) -> BoxFuture<'_, Result<Vec<i64>, Error>> {
        self.inner.lease_list()
    }

    fn compact(&self, revision: i64) -> BoxFuture<'_, Result<(), Error>> {
        self.inner.compact(revision)
    }

    fn status(&self) -> BoxFuture<'_, Result<StoreStatus, Error>> {
        self.inner.status()
    }
}
