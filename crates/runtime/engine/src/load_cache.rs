//! A cache of what is slow to load. Concurrent callers share one load, which runs while any of them waits.

use std::collections::HashMap;
use std::future::ready;
use std::hash::Hash;
use std::sync::Arc;

use coracle_util::lru::{self, LruCache};
use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared, WeakShared};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio_util::task::AbortOnDropHandle;

use crate::error::ProgramError;

/// Cache size above which unused entries are evicted.
const IDLE_ENTRIES_MAX: usize = 64;

/// Unused entries are also evicted when all entries take more than one part in this many of the node's memory.
const MEMORY_DIVISOR: u64 = 16;

/// Maximum number of remembered failures. The least recently used is evicted.
const FAILURES_MAX: usize = 1024;

type LoadFuture<V> = BoxFuture<'static, Result<Arc<V>, Arc<ProgramError>>>;

/// A load, running or finished. Clones wait for the same one; dropping the last cancels it.
pub type SharedLoad<V> = Shared<LoadFuture<V>>;

/// Loaded values, loads in flight, and permanent failures, by key.
pub struct LoadCache<K, V> {
    entries: Mutex<HashMap<K, Entry<V>>>,
    /// What can never be loaded.
    failures: Mutex<LruCache<K, Arc<ProgramError>>>,
    bytes_of: fn(&V) -> u64,
    bytes_max: u64,
}

enum Entry<V> {
    Loading(WeakShared<LoadFuture<V>>),
    Loaded(Arc<V>),
}

impl<K: Clone + Eq + Hash + Send + 'static, V: Send + Sync + 'static> LoadCache<K, V> {
    /// Creates a cache that evicts unused values once all take more than a share of `node_memory_bytes`.
    pub fn new(node_memory_bytes: u64, bytes_of: fn(&V) -> u64) -> Arc<Self> {
        Arc::new(Self {
            entries: Mutex::default(),
            failures: Mutex::new(lru::new(FAILURES_MAX)),
            bytes_of,
            bytes_max: node_memory_bytes / MEMORY_DIVISOR,
        })
    }

    /// Whether the value of `key` is available without waiting.
    pub fn is_loaded(&self, key: &K) -> bool {
        matches!(self.entries.lock().get(key), Some(Entry::Loaded(_)))
    }

    /// Returns the value of `key`. Spawns `load` on `runtime` if it is neither loaded nor loading.
    pub fn get_or_load(
        self: &Arc<Self>,
        key: K,
        runtime: &Handle,
        load: BoxFuture<'static, Result<V, ProgramError>>,
    ) -> SharedLoad<V> {
        if let Some(failure) = self.failures.lock().get(&key) {
            return ready(Err(Arc::clone(failure))).boxed().shared();
        }

        // Held until the new entry is inserted, so that a fast load cannot store its result first.
        let mut entries = self.entries.lock();
        if let Some(existing) = entries.get(&key).and_then(Entry::share) {
            return existing;
        }

        let bytes =
            |entry: &Entry<V>| if let Entry::Loaded(value) = entry { (self.bytes_of)(value) } else { 0 };
        if entries.len() > IDLE_ENTRIES_MAX || entries.values().map(bytes).sum::<u64>() > self.bytes_max {
            entries.retain(|_, entry| entry.is_used());
        }

        let task = AbortOnDropHandle::new(runtime.spawn(Arc::clone(self).store(key.clone(), load)));
        let aborted =
            |error: tokio::task::JoinError| Err(Arc::new(ProgramError::Interrupted(error.to_string())));
        let shared = task.map(move |result| result.unwrap_or_else(aborted)).boxed().shared();
        if let Some(weak) = shared.downgrade() {
            entries.insert(key, Entry::Loading(weak));
        }
        shared
    }

    /// Drops the values that only the cache holds.
    pub fn evict_unused(&self) {
        self.entries.lock().retain(|_, entry| entry.is_used());
    }

    async fn store(
        self: Arc<Self>,
        key: K,
        load: BoxFuture<'static, Result<V, ProgramError>>,
    ) -> Result<Arc<V>, Arc<ProgramError>> {
        let loaded = load.await.map(Arc::new).map_err(Arc::new);
        let mut entries = self.entries.lock();
        entries.remove(&key);
        match &loaded {
            Ok(value) => drop(entries.insert(key, Entry::Loaded(Arc::clone(value)))),
            Err(error) if error.is_permanent() => drop(self.failures.lock().insert(key, Arc::clone(error))),
            Err(_) => {}
        }
        loaded
    }
}

impl<V: Send + Sync + 'static> Entry<V> {
    fn share(&self) -> Option<SharedLoad<V>> {
        match self {
            Self::Loading(load) => load.upgrade(),
            Self::Loaded(value) => Some(ready(Ok(Arc::clone(value))).boxed().shared()),
        }
    }

    fn is_used(&self) -> bool {
        match self {
            Self::Loading(load) => load.upgrade().is_some(),
            Self::Loaded(value) => Arc::strong_count(value) > 1,
        }
    }
}
