//! [`Storage`]: get and list at a requested resourceVersion, from the watch cache if it has that
//! state, else from the store.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coracle_store::{Error, KeyRange, Kv, RangeRequest};

use crate::storage::cache::{Caches, KeyScope, KindCache, Object, OnCorrupt};
use crate::storage::codec::Codec;
use crate::storage::error::{CORRUPT_OBJECTS_MAX, StorageError};
use crate::storage::key::{self, ObjectKey};
use crate::storage::metrics::{MeteredKv, StoreRequestMetrics};
use crate::storage::predicate::SelectionPredicate;
use crate::storage::transaction;

/// How long a read waits for its cache to reach the newest revision before it reads the
/// store itself. The feed is usually microseconds behind.
const FRESH_WAIT: Duration = Duration::from_millis(500);
/// How long a read waits for a revision that the client has seen and this server has not.
/// Beyond it: 504 with a hint to try again, as from kube-apiserver.
const FUTURE_WAIT: Duration = Duration::from_secs(3);
/// Keys per range request when listing from the store.
const RANGE_PAGE_KEYS: usize = 1_000;
/// Cached keys that one range request spans. A store counts every key in the range regardless of the limit, so
/// paging through an unbounded range takes quadratic time. Beyond these keys, `remainingItemCount` is an estimate.
pub(crate) const RANGE_SPAN_KEYS: usize = 5_000;

/// The revision to read at, from `resourceVersion` and `resourceVersionMatch`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum VersionMatch {
    /// Any revision; served from the cache.
    Any,
    /// The latest revision (a consistent read).
    MostRecent,
    /// This revision or a later one.
    NotOlderThan(i64),
    /// This revision.
    Exact(i64),
}

/// Where a read must be served from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadSource {
    /// The cache is fresh enough.
    Cache,
    /// The store, since the cache is not known to be fresh enough.
    Store,
}

/// One page of a list.
pub(crate) struct Page {
    pub(crate) objects: Vec<Arc<Object>>,
    pub(crate) revision: i64,
    /// Whether more objects follow that may match.
    pub(crate) more: bool,
    /// How many follow; known only without selectors. See [`RANGE_SPAN_KEYS`] for its accuracy.
    pub(crate) remaining: Option<usize>,
}

/// The store and the watch caches over it; clones share them.
#[derive(Clone)]
pub(crate) struct Storage {
    /// For transactions.
    pub(crate) kv: Arc<dyn Kv>,
    /// The watch caches.
    pub(crate) caches: Caches,
    /// The requests made through `kv`.
    pub(crate) metrics: StoreRequestMetrics,
}

impl Storage {
    /// Creates storage over `kv`, keeping `history_bytes_max` of past events per kind, or more for large kinds.
    pub(crate) fn new(kv: Arc<dyn Kv>, history_bytes_max: usize) -> Self {
        let metrics = StoreRequestMetrics::default();
        let kv: Arc<dyn Kv> = Arc::new(MeteredKv { kv, metrics: metrics.clone() });
        Self { caches: Caches::new(kv.clone(), history_bytes_max), kv, metrics }
    }

    /// Gets one object at the requested version.
    ///
    /// # Errors
    /// [`StorageError`].
    pub(crate) async fn get<C: Codec>(
        &self,
        kind: &Arc<C>,
        key: &ObjectKey,
        at: VersionMatch,
    ) -> Result<Option<Arc<Object>>, StorageError> {
        let cache = self.caches.get_or_load(kind).await?;
        if self.choose_source(&cache, at).await? == ReadSource::Cache {
            return cache.get(key.suffix());
        }
        let found = transaction::get(&*self.kv, key.bytes()).await?;
        Ok(found.map(|kv| cache.decode(&kv)).transpose()?.map(Arc::new))
    }

    /// Gets one object without a quorum, so the result can be outdated. Loading a cache needs a quorum, so this
    /// reads a store member's own copy unless the cache is ready.
    ///
    /// # Errors
    /// [`StorageError`].
    pub(crate) async fn get_without_quorum<C: Codec>(
        &self,
        kind: &Arc<C>,
        key: &ObjectKey,
    ) -> Result<Option<Arc<Object>>, StorageError> {
        if let Some(cache) = self.caches.get_if_ready(kind.path()) {
            return cache.get(key.suffix());
        }
        let request = RangeRequest { serializable: true, ..RangeRequest::new(KeyRange::Key(key.bytes())) };
        let found = self.kv.range(request).await?.kvs.pop();
        let decoder = KindCache::new(kind.clone(), 0);
        Ok(found.map(|kv| decoder.decode(&kv)).transpose()?.map(Arc::new))
    }

    /// Lists at most `limit` matching objects, starting at the key suffix `start`.
    ///
    /// # Errors
    /// [`StorageError`].
    pub(crate) async fn list<C: Codec>(
        &self,
        kind: &Arc<C>,
        predicate: &SelectionPredicate,
        at: VersionMatch,
        start: Option<&str>,
        limit: Option<usize>,
    ) -> Result<Page, StorageError> {
        let cache = self.caches.get_or_load(kind).await?;
        let at_least = self.caches.synced_revision();
        let source = match at {
            VersionMatch::Any => return list_from_cache(&cache, predicate, start, limit, at_least),
            _ => self.choose_source(&cache, at).await?,
        };
        match (at, source) {
            (VersionMatch::Exact(version), source) => {
                // The kind has not changed since, so the cache holds exactly that state.
                if source == ReadSource::Cache && cache.last_changed_revision() <= version {
                    let page = list_from_cache(&cache, predicate, start, limit, version)?;
                    if page.revision == version {
                        return Ok(page);
                    }
                }
                self.list_from_store(&cache, predicate, version, start, limit).await
            }
            (_, ReadSource::Cache) => {
                list_from_cache(&cache, predicate, start, limit, self.caches.synced_revision())
            }
            (_, ReadSource::Store) => self.list_from_store(&cache, predicate, 0, start, limit).await,
        }
    }

    /// Waits for the cache to satisfy `at`, and returns where to read from.
    ///
    /// # Errors
    /// [`StorageError::TooLargeResourceVersion`] when even the store has not reached it.
    pub(crate) async fn choose_source(
        &self,
        cache: &KindCache,
        at: VersionMatch,
    ) -> Result<ReadSource, StorageError> {
        match at {
            VersionMatch::Any => Ok(ReadSource::Cache),
            VersionMatch::NotOlderThan(version) | VersionMatch::Exact(version) => {
                self.wait_until_fresh(cache, version).await
            }
            VersionMatch::MostRecent => {
                let revision = self.caches.store_revision().await?;
                let is_fresh = cache.last_changed_revision() >= revision
                    || self.caches.wait_for_revision(revision, FRESH_WAIT).await;
                Ok(if is_fresh { ReadSource::Cache } else { ReadSource::Store })
            }
        }
    }

    /// Waits for the cache to reach a client's resourceVersion, and returns where to read from.
    ///
    /// # Errors
    /// Same as [`Self::choose_source`].
    pub(crate) async fn wait_until_fresh(
        &self,
        cache: &KindCache,
        version: i64,
    ) -> Result<ReadSource, StorageError> {
        if cache.last_changed_revision() >= version
            || self.caches.wait_for_revision(version, FUTURE_WAIT).await
        {
            return Ok(ReadSource::Cache);
        }
        let current = self.caches.store_revision().await?;
        if current >= version {
            return Ok(ReadSource::Store);
        }
        Err(StorageError::TooLargeResourceVersion { requested: version, current })
    }

    /// Returns a version at which reads of any kind see every write that completed before this call. Unless the
    /// caches lag, those reads need no further request to the store.
    ///
    /// # Errors
    /// [`StorageError`].
    pub(crate) async fn read_barrier(&self) -> Result<VersionMatch, StorageError> {
        let revision = self.caches.store_revision().await?;
        let is_fresh = self.caches.wait_for_revision(revision, FRESH_WAIT).await;
        Ok(if is_fresh { VersionMatch::NotOlderThan(revision) } else { VersionMatch::MostRecent })
    }

    /// Waits briefly for the caches to reach `revision`, so that the next cached read sees that write.
    pub(crate) async fn wait_for_cache(&self, revision: i64) {
        self.caches.wait_for_revision(revision, FRESH_WAIT).await;
    }

    /// Lists one page from the store at `revision` (0 for the latest).
    ///
    /// # Errors
    /// [`StorageError`].
    pub(crate) async fn list_from_store(
        &self,
        cache: &KindCache,
        predicate: &SelectionPredicate,
        revision: i64,
        start: Option<&str>,
        limit: Option<usize>,
    ) -> Result<Page, StorageError> {
        let mut page = Page { objects: Vec::new(), revision, more: false, remaining: None };
        let Some((mut from, end)) = store_range(cache.prefix(), &predicate.scope, start) else {
            return Ok(page);
        };
        let limit = limit.unwrap_or(usize::MAX);
        let mut corrupt = Vec::new();
        'pages: loop {
            let (span_end, beyond) = span(cache, &predicate.scope, &from).unwrap_or((end.clone(), 0));
            let mut request = RangeRequest::new(KeyRange::Range(from, span_end.clone()));
            request.revision = page.revision;
            request.limit = if predicate.is_everything() {
                limit.saturating_add(1).min(RANGE_PAGE_KEYS)
            } else {
                RANGE_PAGE_KEYS
            };
            let response = self.kv.range(request).await.map_err(|error| match error {
                Error::FutureRevision => StorageError::TooLargeResourceVersion {
                    requested: revision,
                    current: self.caches.synced_revision(),
                },
                other => other.into(),
            })?;
            if page.revision == 0 {
                page.revision = response.revision;
            }
            let total = page.objects.len() + usize::try_from(response.count).unwrap_or_default() + beyond;
            let next = response.kvs.last().map(|kv| key::successor(&kv.key));
            for kv in &response.kvs {
                // Any remaining object, matching or not, means another page.
                if page.objects.len() == limit {
                    page.more = true;
                    page.remaining = predicate.is_everything().then(|| total.saturating_sub(limit));
                    break 'pages;
                }
                match cache.decode(kv) {
                    Ok(object) if predicate.matches(&object) => page.objects.push(Arc::new(object)),
                    Err(error) if predicate.on_corrupt == OnCorrupt::Fail => corrupt.push(error),
                    Ok(_) | Err(_) => {}
                }
                if corrupt.len() == CORRUPT_OBJECTS_MAX {
                    break 'pages;
                }
            }
            match next.filter(|_| response.more) {
                Some(next) => from = next,
                None if beyond > 0 => from = span_end,
                None => break,
            }
        }
        StorageError::check_list(cache.prefix(), corrupt)?;
        Ok(page)
    }
}

fn list_from_cache(
    cache: &KindCache,
    predicate: &SelectionPredicate,
    start: Option<&str>,
    limit: Option<usize>,
    at_least: i64,
) -> Result<Page, StorageError> {
    let limit = limit.unwrap_or(usize::MAX);
    // Selectors are evaluated outside the cache's lock, so that an expensive one cannot delay the feed.
    let candidates_max = if predicate.is_everything() { limit } else { usize::MAX };
    let field_value = predicate.indexed_value(cache.indexed_field());
    // `at_least` was read before the snapshot, so the snapshot includes all of it.
    let snapshot = cache.page(&predicate.scope, field_value, start, candidates_max, predicate.on_corrupt)?;
    let revision = snapshot.changed_at.max(at_least);
    if predicate.is_everything() {
        let objects = snapshot.objects;
        let remaining = snapshot.remaining;
        return Ok(Page { objects, revision, more: remaining > 0, remaining: Some(remaining) });
    }
    let mut rest = snapshot.objects.into_iter();
    let objects: Vec<Arc<Object>> =
        rest.by_ref().filter(|object| predicate.matches(object)).take(limit).collect();
    let more = rest.next().is_some();
    Ok(Page { objects, revision, more, remaining: None })
}

/// The end of the range that spans [`RANGE_SPAN_KEYS`] cached keys starting at `from`, and the number of cached keys
/// beyond it. `None` if there are no such keys.
fn span(cache: &KindCache, scope: &KeyScope, from: &[u8]) -> Option<(Bytes, usize)> {
    let start = str::from_utf8(from).ok()?.strip_prefix(cache.prefix())?;
    // The span only bounds a request, so a closed cache costs time but does not affect the result.
    let cached = cache.page(scope, None, Some(start), RANGE_SPAN_KEYS, OnCorrupt::Skip).ok()?;
    let last = cached.objects.last().filter(|_| cached.remaining > 0)?;
    let last = Bytes::from(format!("{}{}", cache.prefix(), last.key_suffix()));
    Some((key::successor(&last), cached.remaining))
}

/// The store's key range for `scope`, from `start` on; `None` if it is empty.
fn store_range(prefix: &str, scope: &KeyScope, start: Option<&str>) -> Option<(Bytes, Bytes)> {
    let first = match scope {
        KeyScope::All => prefix.to_owned(),
        KeyScope::Namespace(namespace) => format!("{prefix}{namespace}/"),
        KeyScope::Object(tail) => {
            let only = Bytes::from(format!("{prefix}{tail}"));
            let reached = start.is_none_or(|start| start <= tail.as_str());
            return reached.then(|| (only.clone(), key::successor(&only)));
        }
    };
    let KeyRange::Range(first, end) = KeyRange::prefix(first) else { return None };
    let start = start.map(|start| Bytes::from(format!("{prefix}{start}")));
    let from = start.filter(|start| *start > first).unwrap_or(first);
    (from < end).then_some((from, end))
}
