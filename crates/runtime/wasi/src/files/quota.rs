//! What a file tree counts against its storage limit and its memory limit.

use std::fs::File;
use std::os::fd::AsFd as _;
use std::sync::atomic::{AtomicI64, Ordering};

use coracle_file_quota::Quota;
use coracle_util::budget::{Budget, Reservation, Resource};
use parking_lot::Mutex;
use wasmtime_wasi::p2::bindings::filesystem::types::ErrorCode;

use super::host::error_code;
use super::node::Result;
use super::space::Space;

/// Maximum directory entries beyond the image's. Further ones fail with `InsufficientSpace`.
const ENTRIES_MAX: i64 = 65_536;
/// The memory that a directory entry and its inode take, in bytes.
const ENTRY_BYTES: u64 = 512;

/// A tree's usage and limits.
#[derive(Debug)]
pub(super) struct TreeQuota {
    content: Quota,
    /// Entries created minus entries removed; negative if a guest deletes files of its image.
    entries: AtomicI64,
    /// The memory of entries and in-memory content.
    memory: Mutex<Reservation>,
    /// Set if content is in memory.
    volume_memory: Option<Mutex<Reservation>>,
}

impl TreeQuota {
    pub(super) fn new(content: Quota, budget: &Budget, is_in_memory: bool) -> Self {
        Self {
            content,
            entries: AtomicI64::new(0),
            memory: Mutex::new(budget.empty(Resource::Memory)),
            volume_memory: is_in_memory.then(|| Mutex::new(budget.empty(Resource::VolumeMemory))),
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.content.used()
    }

    /// The content that still fits, in bytes.
    pub(super) fn available(&self) -> u64 {
        self.content.available()
    }

    pub(super) fn space(&self) -> Space {
        let free = self.available();
        Space { total: self.content.limit().unwrap_or(u64::MAX), free, available: free }
    }

    /// Charges additional content. Holes in sparse files count in full.
    pub(super) fn charge(&self, bytes: u64) -> Result<()> {
        self.content.charge(bytes).map_err(no_space)?;
        if self.volume_memory.is_none() {
            return Ok(());
        }
        self.charge_memory(bytes).inspect_err(|_| self.content.release(bytes))
    }

    pub(super) fn release(&self, bytes: u64) {
        self.content.release(bytes);
        if self.volume_memory.is_some() {
            self.release_memory(bytes);
        }
    }

    /// Checks that the disk has room to write `bytes` to `file`.
    pub(super) fn check_disk(&self, file: &File, bytes: u64) -> Result<()> {
        self.content.check_disk(file.as_fd(), bytes).map_err(error_code)
    }

    pub(super) fn add_entry(&self) -> Result<()> {
        let sum = |used| Some(used + 1).filter(|sum| *sum <= ENTRIES_MAX);
        self.entries.try_update(Ordering::Relaxed, Ordering::Relaxed, sum).map_err(no_space)?;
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

    /// Releases at most `bytes`.
    pub(super) fn release_memory(&self, bytes: u64) {
        self.volume_memory.iter().chain([&self.memory]).for_each(|charge| charge.lock().shrink(bytes));
    }
}

/// The charge for a directory that is being loaded, which is released on drop unless it is committed.
pub(super) struct Load<'a> {
    quota: &'a TreeQuota,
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
