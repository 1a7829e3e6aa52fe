//! Memory that several guests take from together: what a container may have, and what its pod may.

use std::sync::atomic::{AtomicU64, Ordering};

/// Stands for "no limit".
const UNLIMITED: u64 = u64::MAX;

/// A limit and what is held of it, in bytes.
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
    /// Takes effect when more is taken next; what is held already stays.
    pub(crate) fn set_limit(&self, limit: Option<u64>) {
        self.limit.store(limit.unwrap_or(UNLIMITED), Ordering::Relaxed);
    }

    pub(crate) fn limit(&self) -> Option<u64> {
        Some(self.limit.load(Ordering::Relaxed)).filter(|limit| *limit != UNLIMITED)
    }

    pub(crate) fn used(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }

    /// Takes memory, if that much is left, and tells how much is held then.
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
