//! The quota of an application's node-local key-value stores, which its containers in this process share.
//!
//! Usage is measured before the first store is opened, and counted from then on.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use wasmtime_wasi::p2::bindings::filesystem::types::ErrorCode;

use super::node::Result;

/// Maximum size of an application's stores, in bytes. Writes that grow them further fail.
pub(super) const BYTES_MAX: u64 = 256 << 20;
/// Stores and values are charged in multiples of this, which also bounds the number of files.
pub(super) const BLOCK_BYTES: u64 = 4096;

/// The quotas in use, by host directory.
static QUOTAS: Mutex<BTreeMap<PathBuf, Weak<StoreQuota>>> = Mutex::new(BTreeMap::new());

/// The bytes in use; `None` until they are measured.
#[derive(Default)]
pub(super) struct StoreQuota(Mutex<Option<u64>>);

impl StoreQuota {
    pub(super) fn of(dir: &Path) -> Arc<Self> {
        let mut quotas = QUOTAS.lock();
        quotas.retain(|_, quota| quota.strong_count() > 0);
        let quota = quotas.get(dir).and_then(Weak::upgrade).unwrap_or_default();
        quotas.insert(dir.to_owned(), Arc::downgrade(&quota));
        quota
    }

    pub(super) fn initialize(&self, measure: impl FnOnce() -> Result<u64>) -> Result<()> {
        let mut used = self.0.lock();
        *used = Some(used.map_or_else(measure, Ok)?);
        Ok(())
    }

    /// Runs `change`, which replaces `old` bytes with `new` bytes unless it fails.
    pub(super) fn replace(&self, old: u64, new: u64, change: impl FnOnce() -> Result<()>) -> Result<()> {
        let growth = new.saturating_sub(old);
        if growth > 0
            && let Some(used) = self.0.lock().as_mut()
        {
            *used = used.checked_add(growth).filter(|sum| *sum <= BYTES_MAX).ok_or(ErrorCode::Quota)?;
        }
        let changed = change();
        if let Some(used) = self.0.lock().as_mut() {
            *used = used.saturating_sub(if changed.is_ok() { old.saturating_sub(new) } else { growth });
        }
        changed
    }
}

/// The charge for a file of this size.
pub(super) fn charge(bytes: u64) -> u64 {
    bytes.max(1).next_multiple_of(BLOCK_BYTES)
}
