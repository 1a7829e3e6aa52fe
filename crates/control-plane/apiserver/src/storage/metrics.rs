//! The metrics of storage: requests to the store, and what it holds.

use std::sync::Arc;
use std::time::{Duration, Instant};

use coracle_metrics::{MetricSet as _, metrics};
use coracle_store::{
    CompareTarget, Error, KeyRange, Kv, Lease, LeaseInfo, Op, RangeRequest, RangeResponse, RevisionTracking,
    StoreStatus, TxnRequest, TxnResponse, WatchRequest, WatchStream,
};
use futures::future::BoxFuture;

use crate::metrics::LATENCY_BUCKETS_S;
use crate::storage::cache::Caches;
use crate::storage::key;

/// How long a scrape waits for the store. What is unknown by then is omitted.
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(1);

metrics! {
    /// Requests to the store for API objects.
    pub(crate) struct StoreRequestMetrics {
        /// Latency in seconds of requests to the store. Reads that the watch cache serves are not included.
        duration: Histogram("etcd_request_duration_seconds", ["group", "operation", "resource"], &LATENCY_BUCKETS_S),
        /// Number of requests to the store.
        requests: Counter("etcd_requests_total", ["group", "operation", "resource"]),
        /// Number of requests to the store that failed.
        errors: Counter("etcd_request_errors_total", ["group", "operation", "resource"]),
    }
}

metrics! {
    /// The contents of the store at the time of a scrape.
    pub(crate) struct UsageMetrics {
        /// Number of stored objects. Superseded by `apiserver_resource_objects`.
        legacy_objects: Gauge("apiserver_storage_objects", ["resource"]),
        /// Number of stored objects.
        objects: Gauge("apiserver_resource_objects", ["group", "resource"]),
        /// Size of the store's database file in bytes.
        size: Gauge("apiserver_storage_size_bytes", ["storage_cluster_id"]),
    }
}

impl StoreRequestMetrics {
    /// Removes the series of kinds for which `is_stored(group, plural)` is false.
    pub(crate) fn retain(&self, is_stored: impl Fn(&str, &str) -> bool) {
        let keep = |[group, _, plural]: [&str; 3]| is_stored(group, plural);
        self.duration.retain(keep);
        self.requests.retain(keep);
        self.errors.retain(keep);
    }

    /// Records `request` under the kind that `key` belongs to. Keys other than those of objects are ignored.
    fn observe<'a, T: 'a>(
        &'a self,
        operation: &'static str,
        key: &[u8],
        request: impl FnOnce() -> BoxFuture<'a, Result<T, Error>>,
    ) -> BoxFuture<'a, Result<T, Error>> {
        let Some((group, plural)) = key::split(key).and_then(|(path, _)| path.split_once('/')) else {
            return request();
        };
        let labels = [if group == "core" { "" } else { group }, operation, plural];
        let duration = self.duration.with(labels);
        let requests = self.requests.with(labels);
        let errors = self.errors.with(labels);
        let request = request();
        Box::pin(async move {
            let started_at = Instant::now();
            let result = request.await;
            duration.observe(started_at.elapsed());
            requests.inc();
            if result.is_err() {
                errors.inc();
            }
            result
        })
    }
}

impl UsageMetrics {
    /// Measures the store and the `kinds`, given as group and plural. Counts need no quorum.
    pub(crate) async fn measure(kv: &dyn Kv, caches: &Caches, kinds: &[(&str, &str)]) -> Self {
        let metrics = Self::for_scrape();
        let mut uncached = Vec::new();
        for &(group, plural) in kinds {
            match caches.get_if_ready(&key::kind_path(group, plural)).and_then(|cache| cache.object_count()) {
                Some(count) => metrics.set_objects(group, plural, count),
                None => uncached.push((group, plural)),
            }
        }
        // Loading their caches instead would retain every object of kinds that no client reads.
        let counts = async {
            for (group, plural) in uncached {
                let range = RangeRequest::new(KeyRange::prefix(key::prefix(group, plural)));
                let counted = kv.range(RangeRequest { count_only: true, serializable: true, ..range }).await;
                if let Some(count) = counted.ok().and_then(|response| usize::try_from(response.count).ok()) {
                    metrics.set_objects(group, plural, count);
                }
            }
        };
        let size = async {
            if let Ok(status) = kv.status().await {
                metrics.size.with(["etcd-0"]).set(status.db_bytes);
            }
        };
        if tokio::time::timeout(SCRAPE_TIMEOUT, futures::future::join(size, counts)).await.is_err() {
            tracing::debug!("timed out measuring the store");
        }
        metrics
    }

    fn set_objects(&self, group: &str, plural: &str, count: usize) {
        self.objects.with([group, plural]).set(count);
        let qualified = if group.is_empty() { plural.to_owned() } else { format!("{plural}.{group}") };
        self.legacy_objects.with([&qualified]).set(count);
    }
}

/// A store that records the reads and writes of objects.
pub(super) struct MeteredKv {
    pub(super) kv: Arc<dyn Kv>,
    pub(super) metrics: StoreRequestMetrics,
}

impl Kv for MeteredKv {
    fn range(&self, request: RangeRequest) -> BoxFuture<'_, Result<RangeResponse, Error>> {
        let (operation, key) = match &request.range {
            // A scrape's own counts would add a histogram for every unused kind.
            _ if request.count_only => return self.kv.range(request),
            KeyRange::Key(key) => ("get", key.clone()),
            KeyRange::Range(key, _) | KeyRange::From(key) if request.keys_only => {
                ("listOnlyKeys", key.clone())
            }
            KeyRange::Range(key, _) | KeyRange::From(key) => ("list", key.clone()),
        };
        self.metrics.observe(operation, &key, || self.kv.range(request))
    }

    fn txn(&self, request: TxnRequest) -> BoxFuture<'_, Result<TxnResponse, Error>> {
        // A `Transaction` has the object's own comparison and operation last.
        let is_new =
            request.compare.last().is_some_and(|last| matches!(last.target, CompareTarget::ModRevision(0)));
        let (operation, key) = match request.success.last() {
            Some(Op::Put(put)) => (if is_new { "create" } else { "update" }, put.key.clone()),
            Some(Op::Delete(delete)) if let KeyRange::Key(key) = &delete.range => ("delete", key.clone()),
            _ => return self.kv.txn(request),
        };
        self.metrics.observe(operation, &key, || self.kv.txn(request))
    }

    fn watch(&self, request: WatchRequest) -> BoxFuture<'_, Result<WatchStream, Error>> {
        self.kv.watch(request)
    }

    fn watch_progress(&self, group: u64) -> BoxFuture<'_, Result<(), Error>> {
        self.kv.watch_progress(group)
    }

    fn tracking(&self) -> RevisionTracking {
        self.kv.tracking()
    }

    fn lease_grant(&self, id: i64, ttl_s: i64) -> BoxFuture<'_, Result<Lease, Error>> {
        self.kv.lease_grant(id, ttl_s)
    }

    fn lease_revoke(&self, id: i64) -> BoxFuture<'_, Result<(), Error>> {
        self.kv.lease_revoke(id)
    }

    fn lease_keep_alive(&self, id: i64) -> BoxFuture<'_, Result<Lease, Error>> {
        self.kv.lease_keep_alive(id)
    }

    fn lease_time_to_live(&self, id: i64, keys: bool) -> BoxFuture<'_, Result<LeaseInfo, Error>> {
        self.kv.lease_time_to_live(id, keys)
    }

    fn lease_list(&self) -> BoxFuture<'_, Result<Vec<i64>, Error>> {
        self.kv.lease_list()
    }

    fn compact(&self, revision: i64) -> BoxFuture<'_, Result<(), Error>> {
        self.kv.compact(revision)
    }

    fn status(&self) -> BoxFuture<'_, Result<StoreStatus, Error>> {
        self.kv.status()
    }
}
