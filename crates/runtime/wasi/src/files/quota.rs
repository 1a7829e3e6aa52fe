//! Size and entry quotas of a file tree, and the memory that it is charged for.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use coracle_util::budget::{Budget, Reservation, Resource};
use parking_lot::Mutex;
use wasmtime_wasi::p2::bindings::filesystem::types::ErrorCode;

use super::node::Result;
use super::space::Space;

/// Maximum directory entries beyond the image's. Further ones fail with `InsufficientSpace`.
const ENTRIES_MAX: i64 = 65_536;
/// The memory that a directory entry and its inode take, in bytes.
const ENTRY_BYTES: u64 = 512;

/// A tree's usage and limits.
#[derive(Debug)]
pub(super) struct Quota {
    bytes_max: u64,
    bytes: AtomicU64,
    /// Entries created minus entries removed; negative if a guest deletes files of its image.
    entries: AtomicI64,
    /// The memory of entries and in-memory content.
    memory: Mutex<Reservation>,
    /// Set if content is in memory.
    volume_memory: Option<Mutex<Reservation>>,
}

impl Quota {
    pub(super) fn new(bytes_max: u64, budget: &Budget, is_in_memory: bool) -> Self {
        Self {
            bytes_max,
            bytes: AtomicU64::new(0),
            entries: AtomicI64::new(0),
            memory: Mutex::new(budget.empty(Resource::Memory)),
            volume_memory: is_in_memory.then(|| Mutex::new(budget.empty(Resource::VolumeMemory))),
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    pub(super) fn space(&self) -> Space {
        let free = self.bytes_max.saturating_sub(self.bytes());
        Space { total: self.bytes_max, free, available: free }
    }

    /// Charges additional content. Holes in sparse files count in full.
    pub(super) fn charge(&self, bytes: u64) -> Result<()> {
        let sum = |used: u64| used.checked_add(bytes).filter(|sum| *sum <= self.bytes_max);
        self.bytes.fetch_update(Ordering::Relaxed, Ordering::Relaxed, sum).map_err(no_space)?;
        if self.volume_memory.is_none() {
            return Ok(());
        }
        self.charge_memory(bytes).inspect_err(|_| _ = self.bytes.fetch_sub(bytes, Ordering::Relaxed))
    }

    pub(super) fn release(&self, bytes: u64) {
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
        if self.volume_memory.is_some() {
            self.release_memory(bytes);
        }
    }

    pub(super) fn add_entry(&self) -> Result<()> {
        let sum = |used| Some(used + 1).filter(|sum| *sum <= ENTRIES_MAX);
        self.entries.fetch_update(Ordering::Relaxed, Ordering::Relaxed, sum).map_err(no_space)?;
        self.charge_memory(ENTRY_BYTES).inspect_err(|_| _ = self.entries.fetch_sub(1, Ordering::Relaxed))
    }

    /// Starts to charge for the entries of an image directory.
    pub(super) fn begin_load(&self) -> Load<'_> {
        Load { quota: self, bytes: 0 }
    }

    pub(super) fn remove_entry(&self) {
        self.entries.fetch_sub(1, Ordering::Relaxed);
        self.release_memory(ENTRY_BYTES);
    }

    /// Reserves the memory of a symlink's target.
    pub(super) fn reserve_link(&self, target: &str) -> Result<Reservation> {
        self.memory.lock().budget().reserve(Resource::Memory, target.len() as u64).map_err(no_space)
    }

    fn charge_memory(&self, bytes: u64) -> Result<()> {
        let mut volume = self.volume_memory.as_ref().map(Mutex::lock);
        volume.iter_mut().try_for_each(|volume| volume.grow(bytes)).map_err(no_space)?;
        let charged = self.memory.lock().grow(bytes);
        charged.inspect_err(|_| volume.iter_mut().for_each(|volume| volume.shrink(bytes))).map_err(no_space)
    }

    fn release_memory(&self, bytes: u64) {
        self.volume_memory.iter().chain([&self.memory]).for_each(|charge| charge.lock().shrink(bytes));
    }
}

/// The charge for a directory that is being loaded, which is released on drop unless it is committed.
pub(super) struct Load<'a> {
    quota: &'a Quota,
    bytes: u64,
}

impl Load<'_> {
    /// Charges for an entry that also stores `path_bytes`.
    pub(super) fn add_entry(&mut self, path_bytes: usize) -> Result<()> {
        let bytes = ENTRY_BYTES + path_bytes as u64;
        self.quota.charge_memory(bytes).map_err(|_| ErrorCode::InsufficientMemory)?;
        self.bytes += bytes;
        Ok(())
    }

    pub(super) fn commit(mut self) {
        self.bytes = 0;
    }
}

impl Drop for Load<'_> {
    fn drop(&mut self) {
        self.quota.release_memory(self.bytes);
    }
}

fn no_space<E>(_: E) -> ErrorCode {
    ErrorCode::InsufficientSpace
}
