//! All caches, and the one watch of the store that feeds them.
//!
//! A single watch serves every kind, so one revision, the progress, indicates how current all caches are,
//! even those of idle kinds. On our own store it covers the whole keyspace, so that unrelated revisions also
//! advance it. On a shared etcd it covers our keys and requests progress notifications when a reader needs
//! them. Where those are unreliable, consistent reads go to the store unless the watch catches up promptly.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coracle_store::{KeyRange, Kv, RangeRequest, RevisionTracking, WatchMessage, WatchRequest, WatchStream};
use parking_lot::RwLock;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::storage::cache::kind::KindCache;
use crate::storage::cache::quorum::QuorumMonitor;
use crate::storage::codec::Codec;
use crate::storage::error::StorageError;
use crate::storage::key;

/// The delay before reopening a failed store watch.
const REWATCH_DELAY_MS: u64 = 50;

/// Everything that API servers keep in the store lies below this prefix.
const OUR_KEYS: &[u8] = b"/coracle/";

/// The watch group that identifies the feed in progress requests.
const WATCH_GROUP: u64 = u64::MAX;

/// The interval of progress requests while a reader waits. A store still sending older events ignores them.
const PROGRESS_INTERVAL_MS: u64 = 100;

/// How long a reader waits for in-flight events when the watch cannot report progress.
const EVENTS_WAIT_MS: u64 = 25;

/// Maximum attempts to load a cache that is concurrently closed or overrun by changes.
const LOAD_ATTEMPTS_MAX: usize = 3;

/// The caches of all kinds; clones share them.
#[derive(Clone)]
pub(crate) struct Caches(Arc<Shared>);

struct Shared {
    kv: Arc<dyn Kv>,
    history_bytes_max: usize,
    kinds: RwLock<HashMap<String, Arc<KindCache>>>,
    progress: watch::Sender<i64>,
    quorum: QuorumMonitor,
}

impl Caches {
    /// Creates an empty set; each cache is loaded on first use.
    pub(crate) fn new(kv: Arc<dyn Kv>, history_bytes_max: usize) -> Self {
        Self(Arc::new(Shared {
            kv,
            history_bytes_max,
            kinds: RwLock::default(),
            progress: watch::Sender::new(0),
            quorum: QuorumMonitor::default(),
        }))
    }

    /// Opens the watch of the store and follows it until `shutdown`.
    ///
    /// # Errors
    /// The store's error, if the watch cannot be opened.
    pub(crate) async fn start(&self, shutdown: CancellationToken) -> Result<(), coracle_store::Error> {
        let stream = self.open().await?;
        let caches = self.clone();
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = shutdown.cancelled() => {}
                () = caches.run(stream) => {}
                () = caches.0.quorum.run(&*caches.0.kv) => {}
            }
            caches.close_all();
        });
        Ok(())
    }

    /// Returns a kind's cache, loading it if necessary.
    ///
    /// # Errors
    /// If loading from the store fails.
    pub(crate) async fn get_or_load<C: Codec>(&self, kind: &Arc<C>) -> Result<Arc<KindCache>, StorageError> {
        if let Some(cache) = self.get_if_ready(kind.path()) {
            return Ok(cache);
        }
        // Boxed: this runs once per kind, and would enlarge every request's future.
        Box::pin(self.load(kind.clone())).await
    }

    async fn load(&self, kind: Arc<dyn Codec>) -> Result<Arc<KindCache>, StorageError> {
        let mut failure = coracle_store::Error::Closed;
        for _ in 0..LOAD_ATTEMPTS_MAX {
            let existing = self.0.kinds.read().get(kind.path()).cloned();
            let cache = existing.unwrap_or_else(|| self.insert(&kind));
            if cache.is_ready() {
                return Ok(cache);
            }
            match cache.load(&*self.0.kv).await {
                Ok(()) if cache.is_ready() => return Ok(cache),
                Ok(()) => {}
                Err(error) => failure = error,
            }
        }
        Err(failure.into())
    }

    /// Returns a kind's cache if it is already loaded.
    pub(crate) fn get_if_ready(&self, path: &str) -> Option<Arc<KindCache>> {
        self.0.kinds.read().get(path).filter(|cache| cache.is_ready()).cloned()
    }

    /// The memory of one namespace's objects in the loaded caches, in bytes. Events are not included.
    pub(crate) fn namespace_bytes(&self, namespace: &str) -> u64 {
        let events = crate::storage::key::kind_path("", "events");
        let kinds = self.0.kinds.read();
        let caches = kinds.iter().filter(|(path, _)| **path != events);
        caches.map(|(_, cache)| cache.namespace_bytes(namespace) as u64).sum()
    }

    fn insert(&self, kind: &Arc<dyn Codec>) -> Arc<KindCache> {
        self.0
            .kinds
            .write()
            .entry(kind.path().to_owned())
            .or_insert_with(|| Arc::new(KindCache::new(kind.clone(), self.0.history_bytes_max)))
            .clone()
    }

    /// Drops a kind's cache. Its watches end, and the next reader loads a new one.
    pub(crate) fn invalidate(&self, path: &str) {
        let cache = self.0.kinds.write().remove(path);
        if let Some(cache) = cache {
            cache.close();
        }
    }

    /// Drops the caches that hold corrupt objects which the current encryption keys can read.
    pub(crate) fn invalidate_recovered(&self) {
        let kinds = self.0.kinds.read().clone();
        for (path, cache) in kinds {
            if cache.has_recovered_objects() {
                self.invalidate(&path);
            }
        }
    }

    /// Returns a token that is canceled once this server is cut off from the store's quorum. The caches remain
    /// readable then, but miss changes.
    pub(crate) fn quorum_lost(&self) -> CancellationToken {
        self.0.quorum.lost()
    }

    /// Every cache is complete up to this revision.
    pub(crate) fn synced_revision(&self) -> i64 {
        *self.0.progress.borrow()
    }

    /// Waits until all caches have reached `revision`. Returns `false` after `timeout`, or sooner if the
    /// watch cannot report progress.
    pub(crate) async fn wait_for_revision(&self, revision: i64, timeout: Duration) -> bool {
        // Waiting is rare, so box that path.
        self.synced_revision() >= revision || Box::pin(self.wait_for(revision, timeout)).await
    }

    async fn wait_for(&self, revision: i64, timeout: Duration) -> bool {
        let mut progress = self.0.progress.subscribe();
        let reached = progress.wait_for(|at| *at >= revision);
        let waited = match self.0.kv.tracking() {
            RevisionTracking::Everything => tokio::time::timeout(timeout, reached).await,
            RevisionTracking::Reads => {
                let timeout = timeout.min(Duration::from_millis(EVENTS_WAIT_MS));
                tokio::time::timeout(timeout, reached).await
            }
            RevisionTracking::Progress => tokio::select! {
                waited = tokio::time::timeout(timeout, reached) => waited,
                never = self.request_progress() => match never {},
            },
        };
        matches!(waited, Ok(Ok(_)))
    }

    /// Requests progress notifications in a loop.
    async fn request_progress(&self) -> ! {
        loop {
            // Ignore errors; the waiter times out instead.
            let _ = self.0.kv.watch_progress(WATCH_GROUP).await;
            tokio::time::sleep(Duration::from_millis(PROGRESS_INTERVAL_MS)).await;
        }
    }

    /// The store's current revision, read linearizably: the newest that any client may have seen.
    ///
    /// # Errors
    /// The store's error, if the read fails.
    pub(crate) async fn store_revision(&self) -> Result<i64, StorageError> {
        Ok(revision_of(&*self.0.kv).await?)
    }

    async fn open(&self) -> Result<WatchStream, coracle_store::Error> {
        let revision = revision_of(&*self.0.kv).await?;
        let stream = self.watch_after(revision).await?;
        // Close only now: a cache loaded from here on includes everything before the watch's start.
        self.close_all();
        self.0.progress.send_replace(revision);
        Ok(stream)
    }

    async fn watch_after(&self, revision: i64) -> Result<WatchStream, coracle_store::Error> {
        let range = match self.0.kv.tracking() {
            RevisionTracking::Everything => KeyRange::From(Bytes::from_static(b"\0")),
            RevisionTracking::Progress | RevisionTracking::Reads => KeyRange::prefix(OUR_KEYS),
        };
        let request = WatchRequest {
            start_revision: revision + 1,
            progress_notify: true,
            group: WATCH_GROUP,
            ..WatchRequest::new(range)
        };
        self.0.kv.watch(request).await
    }

    /// Feeds the caches forever. A failed watch resumes where it ended; if that is compacted, all caches are
    /// reloaded.
    async fn run(&self, mut stream: WatchStream) {
        loop {
            match stream.recv().await {
                Some(Ok(WatchMessage::Events { revision, events })) => self.dispatch(revision, events),
                Some(Ok(WatchMessage::Progress { revision })) => self.advance(revision),
                // The store can close after this task has checked for shutdown.
                None | Some(Err(coracle_store::Error::Closed)) => stream = self.reopen().await,
                Some(Err(error)) => {
                    tracing::warn!(%error, "store watch closed");
                    stream = self.reopen().await;
                }
            }
        }
    }

    async fn reopen(&self) -> WatchStream {
        loop {
            tokio::time::sleep(Duration::from_millis(REWATCH_DELAY_MS)).await;
            let opened = match self.watch_after(self.synced_revision()).await {
                Err(coracle_store::Error::Compacted { .. }) => self.open().await,
                other => other,
            };
            match opened {
                Ok(stream) => return stream,
                Err(coracle_store::Error::Closed) => {}
                Err(error) => tracing::warn!(%error, "failed to watch the store, retrying"),
            }
        }
    }

    fn dispatch(&self, revision: i64, events: Vec<coracle_store::Event>) {
        let mut touched: Vec<(Arc<KindCache>, Vec<coracle_store::Event>)> = Vec::new();
        for event in events {
            let Some((path, _)) = key::split(&event.kv.key) else { continue };
            let Some(cache) = self.0.kinds.read().get(path).cloned() else { continue };
            match touched.iter_mut().find(|(other, _)| Arc::ptr_eq(other, &cache)) {
                Some((_, events)) => events.push(event),
                None => touched.push((cache, vec![event])),
            }
        }

        for (cache, events) in touched {
            cache.apply(revision, events);
        }

        // Advance last: readers and bookmarks rely on every cache being complete up to this revision.
        self.advance(revision);
    }

    fn advance(&self, revision: i64) {
        self.0.progress.send_if_modified(|at| {
            let newer = revision > *at;
            if newer {
                *at = revision;
            }
            newer
        });
    }

    fn close_all(&self) {
        let caches = std::mem::take(&mut *self.0.kinds.write());
        for cache in caches.into_values() {
            cache.close();
        }
    }
}

/// Gets the current revision with a linearizable read of a nonexistent key.
pub(super) async fn revision_of(kv: &dyn Kv) -> Result<i64, coracle_store::Error> {
    let mut request = RangeRequest::new(KeyRange::Key(Bytes::from_static(b"/coracle/none")));
    request.count_only = true;
    request.limit = 1;
    Ok(kv.range(request).await?.revision)
}
