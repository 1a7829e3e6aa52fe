//! The process-wide cache of compiled patterns.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock, Mutex, PoisonError};

use super::{DFA_BYTES_MAX, Pattern, PatternError};

/// The cache's size limit, in bytes. Exceeding it clears the cache.
const CACHE_BYTES_MAX: usize = 16 << 20;
/// An estimate of the memory that a pattern allocates while matching, in bytes.
const SCRATCH_BYTES: usize = DFA_BYTES_MAX / 4;

type Compiled = Result<Arc<Pattern>, PatternError>;

/// Compiles a pattern, or returns the earlier result.
///
/// # Errors
/// See [`check`](super::check).
pub fn cached(source: &str) -> Compiled {
    static CACHE: LazyLock<Mutex<Cache>> = LazyLock::new(Mutex::default);
    let lock = || CACHE.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(known) = lock().patterns.get(source) {
        return known.clone();
    }
    // Compiled without the lock, so that a large pattern does not delay other requests.
    let compiled = Pattern::new(source).map(Arc::new);
    lock().insert(source, compiled.clone());
    compiled
}

#[derive(Default)]
struct Cache {
    patterns: HashMap<String, Compiled>,
    bytes: usize,
}

impl Cache {
    fn insert(&mut self, source: &str, compiled: Compiled) {
        let own = compiled.as_ref().map_or(source.len(), |pattern| pattern.size_bytes());
        let bytes = source.len() + own + SCRATCH_BYTES;
        if self.bytes + bytes > CACHE_BYTES_MAX {
            *self = Self::default();
        }
        self.bytes += bytes;
        self.patterns.insert(source.to_owned(), compiled);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pattern_cache_is_bounded() {
        let mut cache = Cache::default();
        let large = Pattern::new("[a-z]{1,1000}").map(Arc::new);
        let fitting = CACHE_BYTES_MAX / large.as_ref().unwrap().size_bytes();
        for key in 0..2 * fitting {
            cache.insert(&key.to_string(), large.clone());
            assert!((1..=fitting).contains(&cache.patterns.len()));
        }
    }
}
