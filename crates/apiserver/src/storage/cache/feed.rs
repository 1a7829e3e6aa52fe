//! All caches, and the one watch of the store that feeds them.
//!
//! A single watch serves every kind, so that one number, the progress, says for all of them
//! up to which revision they are complete, also for kinds where nothing happens. In a store
//! of our own it covers the whole keyspace for the same reason: a revision that touched
//! nothing of ours still counts. In an etcd that others use too it covers our keys, and asks
//! for progress when a reader needs it; where that cannot be relied on, readers who want the
//! newest state go to the store unless the watch shows at once that the caches have it.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coracle_store::{KeyRange, Kv, RangeRequest, Tracking, WatchMessage, WatchRequest, WatchStream};
use parking_lot::RwLock;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::storage::cache::kind::KindCache;
use crate::storage::codec::Codec;
use crate::storage::error::StorageError;
use crate::storage::key;

/// How long a lost watch of the store rests before it is opened again, in milliseconds.
const REWATCH_DELAY_MS: u64 = 50;

/// Everything that API servers keep in the store lies below this prefix.
const OUR_KEYS: &[u8] = b"/coracle/";

/// Number of the feed's watch when it is asked for progress.
const WATCH_GROUP: u64 = u64::MAX;

/// How often the watch is asked for progress while a reader waits, in milliseconds: a store
/// that is busy with older changes does not answer.
const PROGRESS_INTERVAL_MS: u64 = 100;

/// How long a reader waits for changes of ours that are on their way, in milliseconds, where
/// the watch cannot tell whether there are any.
const EVENTS_WAIT_MS: u64 = 25;

/// How often a reader tries to fill a cache that is closed under it or overtaken by changes.
const LOAD_ATTEMPTS_MAX: usize = 3;

/// The caches of all kinds; clones share them.
#[derive(Clone)]
pub(crate) struct Caches(Arc<Shared>);

struct Shared {
    kv: Arc<dyn Kv>,
    history_bytes_max: usize,
    kinds: RwLock<HashMap<String, Arc<KindCache>>>,
    progress: watch::Sender<i64>,
}

impl Caches {
    /// No caches yet; they fill when somebody asks.
    pub(crate) fn new(kv: Arc<dyn Kv>, history_bytes_max: usize) -> Self {
        Self(Arc::new(Shared {
            kv,
            history_bytes_max,
            kinds: RwLock::default(),
            progress: watch::Sender::new(0),
        }))
    }

    /// Opens the watch of the store and follows it until `shutdown`.
    ///
    /// # Errors
    /// Of the store.
    pub(crate) async fn start(&self, shutdown: CancellationToken) -> Result<(), coracle_store::Error> {
        let stream = self.open().await?;
        let caches = self.clone();
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = shutdown.cancelled() => {}
                () = caches.run(stream) => {}
            }
            caches.close_all();
        });
        Ok(())
    }

    /// The cache of a kind, filled.
    ///
    /// # Errors
    /// When the store does not answer while it fills.
    pub(crate) async fn get_or_load<C: Codec>(&self, kind: &Arc<C>) -> Result<Arc<KindCache>, StorageError> {
        if let Some(cache) = self.get_if_ready(kind.path()) {
            return Ok(cache);
        }
        // Boxed, since it happens once for each kind, and every request would have to have room for it.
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

    /// The cache of a kind if it is filled already.
    pub(crate) fn get_if_ready(&self, path: &str) -> Option<Arc<KindCache>> {
        self.0.kinds.read().get(path).filter(|cache| cache.is_ready()).cloned()
    }

    fn insert(&self, kind: &Arc<dyn Codec>) -> Arc<KindCache> {
        self.0
            .kinds
            .write()
            .entry(kind.path().to_owned())
            .or_insert_with(|| Arc::new(KindCache::new(kind.clone(), self.0.history_bytes_max)))
            .clone()
    }

    /// Forgets a kind; its watches end and the next reader fills a new cache.
    pub(crate) fn invalidate(&self, path: &str) {
        let cache = self.0.kinds.write().remove(path);
        if let Some(cache) = cache {
            cache.close();
        }
    }

    /// Every cache is complete up to this revision.
    pub(crate) fn progress(&self) -> i64 {
        *self.0.progress.borrow()
    }

    /// Waits until every cache is complete up to `revision`; false when that takes longer
    /// than `patience`, or may never come about although the store has that revision.
    pub(crate) async fn wait_for_revision(&self, revision: i64, timeout: Duration) -> bool {
        // Hardly anybody has to wait; who does can afford a box.
        self.progress() >= revision || Box::pin(self.wait_for(revision, timeout)).await
    }

    async fn wait_for(&self, revision: i64, timeout: Duration) -> bool {
        let mut progress = self.0.progress.subscribe();
        let reached = progress.wait_for(|at| *at >= revision);
        let waited = match self.0.kv.tracking() {
            Tracking::Everything => tokio::time::timeout(timeout, reached).await,
            Tracking::Reads => {
                let timeout = timeout.min(Duration::from_millis(EVENTS_WAIT_MS));
                tokio::time::timeout(timeout, reached).await
            }
            Tracking::Progress => tokio::select! {
                waited = tokio::time::timeout(timeout, reached) => waited,
                never = self.request_progress() => match never {},
            },
        };
        matches!(waited, Ok(Ok(_)))
    }

    /// Asks the watch how far it is, again and again.
    async fn request_progress(&self) -> std::convert::Infallible {
        loop {
            // A store that does not answer shows as progress that does not come.
            let _ = self.0.kv.watch_progress(WATCH_GROUP).await;
            tokio::time::sleep(Duration::from_millis(PROGRESS_INTERVAL_MS)).await;
        }
    }

    /// The store's revision now, as agreed by its members: the newest that any client may
    /// have seen.
    ///
    /// # Errors
    /// Of the store.
    pub(crate) async fn store_revision(&self) -> Result<i64, StorageError> {
        Ok(revision_of(&*self.0.kv).await?)
    }

    async fn open(&self) -> Result<WatchStream, coracle_store::Error> {
        let revision = revision_of(&*self.0.kv).await?;
        let stream = self.watch_after(revision).await?;
        // Not before: a cache that is filled from now on has everything that the watch does not bring.
        self.close_all();
        self.0.progress.send_replace(revision);
        Ok(stream)
    }

    async fn watch_after(&self, revision: i64) -> Result<WatchStream, coracle_store::Error> {
        let range = match self.0.kv.tracking() {
            Tracking::Everything => KeyRange::From(Bytes::from_static(b"\0")),
            Tracking::Progress | Tracking::Reads => KeyRange::prefix(OUR_KEYS),
        };
        let request = WatchRequest {
            start_revision: revision + 1,
            progress_notify: true,
            group: WATCH_GROUP,
            ..WatchRequest::new(range)
        };
        self.0.kv.watch(request).await
    }

    /// Follows the store for ever; a lost watch goes on where it ended, and where that is
    /// no longer possible all caches start afresh.
    async fn run(&self, mut stream: WatchStream) {
        loop {
            match stream.recv().await {
                Some(Ok(WatchMessage::Events { revision, events })) => self.dispatch(revision, events),
                Some(Ok(WatchMessage::Progress { revision })) => self.advance(revision),
                Some(Err(error)) => {
                    tracing::warn!(%error, "the watch of the store ended");
                    stream = self.reopen().await;
                }
                None => stream = self.reopen().await,
            }
        }
    }

    async fn reopen(&self) -> WatchStream {
        loop {
            tokio::time::sleep(Duration::from_millis(REWATCH_DELAY_MS)).await;
            let opened = match self.watch_after(self.progress()).await {
                Err(coracle_store::Error::Compacted { .. }) => self.open().await,
                other => other,
            };
            match opened {
                Ok(stream) => return stream,
                Err(error) => tracing::warn!(%error, "the store cannot be watched; trying again"),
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

/// A linearizable read of nothing, for its revision.
async fn revision_of(kv: &dyn Kv) -> Result<i64, coracle_store::Error> {
    let mut request = RangeRequest::new(KeyRange::Key(Bytes::from_static(b"/coracle/none")));
    request.count_only = true;
    request.limit = 1;
    Ok(kv.range(request).await?.revision)
}
