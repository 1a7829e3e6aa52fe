//! A memory budget shared by several guests: a container's or a pod's.

use std::sync::atomic::{AtomicU64, Ordering};

/// Stands for "no limit".
const UNLIMITED: u64 = u64::MAX;

/// A memory limit and the current usage, in bytes.
#[derive(Debug)]
pub(crate) struct MemoryBudget {
    limit: AtomicU64,
    used: AtomicU64,
}

impl Default for MemoryBudget {
    fn default() -> Self {
        Self { limit: AtomicU64::new(UNLIMITED), used: AtomicU64::new(0) }
    }
}

impl MemoryBudget {
    /// Applies to later charges; memory already in use is unaffected.
    pub(crate) fn set_limit(&self, limit: Option<u64>) {
        self.limit.store(limit.unwrap_or(UNLIMITED), Ordering::Relaxed);
    }

    pub(crate) fn limit(&self) -> Option<u64> {
        Some(self.limit.load(Ordering::Relaxed)).filter(|limit| *limit != UNLIMITED)
    }

    pub(crate) fn used(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }

    /// Charges `bytes` and returns the new usage, or `None` if that would exceed the limit.
    pub(crate) fn charge(&self, bytes: u64) -> Option<u64> {
        let limit = self.limit.load(Ordering::Relaxed);
        let before = self.used.fetch_update(Ordering::AcqRel, Ordering::Relaxed, |used| {
            used.checked_add(bytes).filter(|sum| *sum <= limit)
        });
        before.ok().map(|before| before + bytes)
    }

    pub(crate) fn release(&self, bytes: u64) {
        self.used.fetch_sub(bytes, Ordering::AcqRel);
    }
}
