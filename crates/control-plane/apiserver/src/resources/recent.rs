//! Caches the selection attributes of objects that this server has just written.
//!
//! Every write returns from the store as JSON to feed the watch cache. The writer already had the parsed
//! object, so its [`SelectionAttributes`] are kept until then, and only other servers' writes need parsing.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::storage::SelectionAttributes;

/// Capacity per kind: about the number of concurrent writes.
const OBJECTS_MAX: usize = 256;
/// Larger objects are not cached.
const OBJECT_BYTES_MAX: usize = 16 * 1024;

/// The attributes of one kind's recent writes. Enabled by the first lookup, since unwatched kinds need none.
#[derive(Default)]
pub(super) struct RecentAttributes {
    is_enabled: AtomicBool,
    entries: Mutex<VecDeque<(Bytes, SelectionAttributes)>>,
}

impl RecentAttributes {
    /// Caches an object's attributes, keyed by its JSON.
    pub(super) fn put(&self, json: &Bytes, attributes: impl FnOnce() -> SelectionAttributes) {
        if json.len() > OBJECT_BYTES_MAX || !self.is_enabled.load(Ordering::Relaxed) {
            return;
        }
        let attributes = attributes();
        let mut all = self.entries.lock();
        if all.len() == OBJECTS_MAX {
            all.pop_front();
        }
        all.push_back((json.clone(), attributes));
    }

    /// Removes and returns the attributes of the object with this JSON.
    pub(super) fn take(&self, json: &Bytes) -> Option<SelectionAttributes> {
        self.is_enabled.store(true, Ordering::Relaxed);
        let mut all = self.entries.lock();
        let at = all.iter().position(|(known, _)| known == json)?;
        all.remove(at).map(|(_, attributes)| attributes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recent_writes_are_consumed_once() {
        let recent = RecentAttributes::default();
        let json = |n: usize| Bytes::from(format!("{{\"n\":{n}}}"));
        let attributes = |n: usize| SelectionAttributes::new(None, vec![("n".into(), n.to_string())]);
        recent.put(&json(0), || panic!("nothing should be cached before the first lookup"));
        assert_eq!(recent.take(&json(0)), None);
        (0..=OBJECTS_MAX).for_each(|n| recent.put(&json(n), || attributes(n)));
        recent.put(&Bytes::from(vec![b' '; OBJECT_BYTES_MAX + 1]), || {
            panic!("object should be too large to cache")
        });
        assert_eq!(recent.take(&json(0)), None);
        assert_eq!(recent.take(&json(7)), Some(attributes(7)));
        assert_eq!(recent.take(&json(7)), None);
    }
}
