//! The regular expressions of schemas, compiled once.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock, Mutex, PoisonError};

use regex::Regex;

use crate::pattern;

/// Size limits for a compiled pattern, tried in order; the smallest is enough for most. A pattern that
/// exceeds the largest matches nothing.
const PATTERN_BYTES: [usize; 4] = [1 << 14, 1 << 17, 1 << 20, 1 << 22];
/// Extra bytes counted for a pattern with named groups.
const NAMES_BYTES: usize = 1 << 20;
/// The cache's size limit. Exceeding it clears the cache.
const CACHE_BYTES_MAX: usize = 16 << 20;

/// Whether `text` matches `pattern`. An invalid pattern matches nothing.
pub(super) fn matches(pattern: &str, text: &str) -> bool {
    static CACHE: LazyLock<Mutex<PatternCache>> = LazyLock::new(Mutex::default);
    let compiled = CACHE.lock().unwrap_or_else(PoisonError::into_inner).get(pattern);
    compiled.is_some_and(|pattern| pattern.is_match(text))
}

/// Compiled patterns; invalid ones are cached as `None`.
#[derive(Default)]
struct PatternCache {
    patterns: HashMap<String, Option<Arc<Regex>>>,
    /// An upper bound on their total size.
    bytes: usize,
}

impl PatternCache {
    fn get(&mut self, pattern: &str) -> Option<Arc<Regex>> {
        if let Some(known) = self.patterns.get(pattern) {
            return known.clone();
        }
        let (compiled, bytes) = compile(pattern);
        if self.bytes + bytes > CACHE_BYTES_MAX {
            *self = Self::default();
        }
        self.bytes += bytes;
        self.patterns.insert(pattern.to_owned(), compiled.clone());
        compiled
    }
}

/// Compiles a pattern (`None` if invalid), and returns an upper bound on its size in bytes.
fn compile(pattern: &str) -> (Option<Arc<Regex>>, usize) {
    for bytes in PATTERN_BYTES {
        match pattern::compile(pattern, bytes) {
            Ok(compiled) => {
                let names = if compiled.captures_len() > 1 { NAMES_BYTES } else { 0 };
                return (Some(Arc::new(compiled)), bytes + names + pattern.len());
            }
            Err(regex::Error::CompiledTooBig(_)) => {}
            Err(_) => break,
        }
    }
    (None, pattern.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pattern_cache_is_bounded() {
        let mut known = PatternCache::default();
        assert!(known.get("^a+$").is_some_and(|pattern| pattern.is_match("aa")));
        assert!(known.get("(").is_none() && known.get("(a{1000}){1000}").is_none());
        assert_eq!(known.patterns.len(), 3);
        let small = known.bytes;
        assert!(small < 2 * PATTERN_BYTES[0]);
        assert!(known.get("[a-z]{5000}").is_some());
        assert!(known.bytes >= small + PATTERN_BYTES[1], "larger patterns use more of the cache");
        known.bytes = CACHE_BYTES_MAX;
        known.get("b");
        assert_eq!(known.patterns.len(), 1);
    }
}
