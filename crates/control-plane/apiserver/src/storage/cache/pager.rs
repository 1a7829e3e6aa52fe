//! Plans the range requests that load a cache, all at the revision of the first.
//!
//! The store counts every key in a range whatever the limit, so pages that all extend to the end of the kind would
//! take quadratic time. A fixed number of key scans finds where each page ends instead.

use std::collections::VecDeque;

use coracle_store::{KeyRange, KeyValue, RangeRequest, RangeResponse};

use crate::storage::key;

/// Maximum key scans per load. A single one could time out, because etcd reads the values that it omits.
const KEY_SCANS_MAX: usize = 8;
/// Minimum pages per key scan, so that a small kind needs only one.
const KEY_SCAN_PAGES_MIN: usize = 8;

/// The progress of one load.
pub(super) struct Pager {
    page_keys: usize,
    scan_keys: usize,
    /// Set by the first response.
    revision: Option<i64>,
    /// Pages whose keys were scanned, but whose values were not read yet.
    pages: VecDeque<KeyRange>,
    /// The keys after those pages, if there are any.
    unscanned: Option<KeyRange>,
}

impl Pager {
    /// Reads `range` in pages of at most `page_keys` values, which must not be zero.
    pub(super) fn new(range: KeyRange, page_keys: usize) -> Self {
        Self { page_keys, scan_keys: 0, revision: None, pages: VecDeque::new(), unscanned: Some(range) }
    }

    /// The revision of the load; 0 before the first response.
    pub(super) fn revision(&self) -> i64 {
        self.revision.unwrap_or(0)
    }

    /// The next request; `None` once everything was read.
    pub(super) fn request(&self) -> Option<RangeRequest> {
        let range = self.pages.front().or(self.unscanned.as_ref())?.clone();
        let keys_only = self.revision.is_some() && self.pages.is_empty();
        let limit = if keys_only { self.scan_keys } else { self.page_keys };
        Some(RangeRequest { limit, keys_only, revision: self.revision(), ..RangeRequest::new(range) })
    }

    /// Accepts the response to [`Self::request`] and returns its values. A key scan has none.
    pub(super) fn advance(&mut self, response: RangeResponse) -> Vec<KeyValue> {
        if self.pages.pop_front().is_some() {
            return response.kvs;
        }
        let next = response.kvs.last().map(|kv| key::successor(&kv.key));
        self.unscanned = match (self.unscanned.take(), next) {
            (Some(KeyRange::Range(_, end)), Some(next)) if response.more => Some(KeyRange::Range(next, end)),
            _ => None,
        };
        if self.revision.is_none() {
            let count = usize::try_from(response.count).unwrap_or(0);
            self.scan_keys = count.div_ceil(KEY_SCANS_MAX).max(self.page_keys * KEY_SCAN_PAGES_MIN);
            self.revision = Some(response.revision);
            return response.kvs;
        }
        self.pages = response.kvs.chunks(self.page_keys).filter_map(range_of).collect();
        Vec::new()
    }
}

fn range_of(page: &[KeyValue]) -> Option<KeyRange> {
    Some(KeyRange::Range(page.first()?.key.clone(), key::successor(&page.last()?.key)))
}

#[cfg(test)]
mod tests {
    use coracle_store::{Embedded, EmbeddedConfig, Kv, Op, PutRequest, TxnRequest};

    use super::*;

    const PAGE_KEYS: usize = 3;

    async fn put(store: &dyn Kv, keys: &[String], value: &'static str) {
        for chunk in keys.chunks(100) {
            let success = chunk.iter().map(|key| Op::Put(PutRequest::new(key.clone(), value))).collect();
            store.txn(TxnRequest { success, ..TxnRequest::default() }).await.unwrap();
        }
    }

    #[tokio::test]
    async fn load_reads_one_revision_with_linear_work() {
        let embedded = Embedded::open(EmbeddedConfig::default()).await.unwrap();
        let store: &dyn Kv = &*embedded;
        for count in [0_usize, 3, 4, 27, 28, 400] {
            let keys: Vec<String> = (0..count).map(|index| format!("/{count}/{index:03}")).collect();
            put(store, &keys, "old").await;
            let mut pager = Pager::new(KeyRange::prefix(format!("/{count}/")), PAGE_KEYS);
            let mut loaded = Vec::new();
            let mut counted = 0_usize;
            while let Some(request) = pager.request() {
                let response = store.range(request).await.unwrap();
                if counted == 0 {
                    put(store, &[format!("/{count}/003"), format!("/{count}/added")], "new").await;
                }
                counted += usize::try_from(response.count).unwrap();
                assert!(counted <= 7 * count, "the store counted {counted} keys to load {count}");
                let page = pager.advance(response);
                assert!(page.len() <= PAGE_KEYS && page.iter().all(|kv| kv.value == "old"));
                loaded.extend(page.iter().map(|kv| String::from_utf8_lossy(&kv.key).into_owned()));
            }
            assert_eq!(loaded, keys);
        }
    }
}
