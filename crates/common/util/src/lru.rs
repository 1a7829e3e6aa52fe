//! Bounded caches that evict their least recently used entry.
//!
//! A cache allocates nothing until it is used. `get` and `insert` mark an entry as used, and `peek` does not.

use std::hash::RandomState;

/// hashlink's cache with the standard library's hasher, which resists collisions in keys that clients choose.
pub type LruCache<K, V> = hashlink::LruCache<K, V, RandomState>;

/// Creates an empty cache for at most `capacity` entries.
#[must_use]
pub fn new<K, V>(capacity: usize) -> LruCache<K, V> {
    LruCache::with_hasher(capacity, RandomState::new())
}
