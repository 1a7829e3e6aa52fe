//! The regular expressions of schemas, compiled once.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock, Mutex, PoisonError};

use regex::Regex;

use crate::pattern;

/// Bytes that a compiled pattern may take: it is tried with the least, which does for most. One that needs
/// more than the most matches nothing.
const PATTERN_BYTES: [usize; 4] = [1 << 14, 1 << 17, 1 << 20, 1 << 22];
/// Bytes that a pattern may take beside that when it has groups with names.
const NAMES_BYTES: usize = 1 << 20;
/// Most bytes that the patterns that are kept may take together; beyond it all are forgotten and compiled
/// anew.
const CACHE_BYTES_MAX: usize = 16 << 20;

/// Whether a text matches a pattern; nothing matches one that is no regular expression.
pub(super) fn matches(pattern: &str, text: &str) -> bool {
    static CACHE: LazyLock<Mutex<PatternCache>> = LazyLock::new(Mutex::default);
    let compiled = CACHE.lock().unwrap_or_else(PoisonError::into_inner).get(pattern);
    compiled.is_some_and(|pattern| pattern.is_match(text))
}

/// Compiled patterns, and those that are none.
#[derive(Default)]
struct PatternCache {
    patterns: HashMap<String, Option<Arc<Regex>>>,
    /// What they may take together.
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

/// Compiles a pattern, if it is one, and answers how many bytes that may take.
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
    fn patterns_are_kept_up_to_a_size() {
        let mut known = PatternCache::default();
        assert!(known.get("^a+$").is_some_and(|pattern| pattern.is_match("aa")));
        assert!(known.get("(").is_none() && known.get("(a{1000}){1000}").is_none());
        assert_eq!(known.patterns.len(), 3);
        let small = known.bytes;
        assert!(small < 2 * PATTERN_BYTES[0]);
        assert!(known.get("[a-z]{5000}").is_some());
        assert!(known.bytes >= small + PATTERN_BYTES[1], "larger ones count for more");
        known.bytes = CACHE_BYTES_MAX;
        known.get("b");
        assert_eq!(known.patterns.len(), 1);
    }
}
