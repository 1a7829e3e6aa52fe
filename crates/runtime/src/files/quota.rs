//! Size and entry quotas of a file tree.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use wasmtime_wasi::p2::bindings::filesystem::types::ErrorCode;

use super::node::Result;

/// Maximum directory entries beyond the image's. Each takes on the order of 100 bytes of the runtime's
/// memory. Further ones fail with `InsufficientSpace`.
const ENTRIES_MAX: i64 = 65_536;

/// A tree's usage and limits.
#[derive(Debug)]
pub(super) struct Quota {
    bytes_max: u64,
    bytes: AtomicU64,
    /// Entries created minus entries removed; negative if a guest deletes files of its image.
    entries: AtomicI64,
}

impl Quota {
    pub(super) fn new(bytes_max: u64) -> Self {
        Self { bytes_max, bytes: AtomicU64::new(0), entries: AtomicI64::new(0) }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Charges additional content. Holes in sparse files count in full.
    pub(super) fn charge(&self, bytes: u64) -> Result<()> {
        let sum = |used: u64| used.checked_add(bytes).filter(|sum| *sum <= self.bytes_max);
        let charged = self.bytes.fetch_update(Ordering::Relaxed, Ordering::Relaxed, sum);
        charged.map(drop).map_err(|_| ErrorCode::InsufficientSpace)
    }

    pub(super) fn release(&self, bytes: u64) {
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    pub(super) fn add_entry(&self) -> Result<()> {
        let sum = |used| Some(used + 1).filter(|sum| *sum <= ENTRIES_MAX);
        let added = self.entries.fetch_update(Ordering::Relaxed, Ordering::Relaxed, sum);
        added.map(drop).map_err(|_| ErrorCode::InsufficientSpace)
    }

    pub(super) fn remove_entry(&self) {
        self.entries.fetch_sub(1, Ordering::Relaxed);
    }
}
