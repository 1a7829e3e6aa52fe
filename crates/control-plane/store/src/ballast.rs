//! A file that holds disk space for the store, in case something else fills the disk.
//!
//! When a write fails for lack of space, a part of the file is released and the write is retried. Until the file has
//! its full size again, the store rejects writes that add data, so that the space lasts for deletions.

use std::{
    fs::{File, OpenOptions},
    io,
    os::unix::fs::OpenOptionsExt,
    path::Path,
    sync::atomic::{AtomicBool, Ordering},
};

use coracle_util::disk_reserve::reserve_bytes;
use parking_lot::Mutex;

use crate::datadir::BALLAST_FILE;

/// The size of the file, in bytes. It is half of the disk's reserve if that is less.
const BYTES_MAX: u64 = 32 << 20;
/// How much is released at a time, in bytes. Whatever fills the disk can take no more than that.
const STEP_BYTES: u64 = 1 << 20;
/// The free space that opening a store needs, in bytes.
const OPEN_BYTES: u64 = 4 << 20;

#[derive(Debug)]
pub(crate) struct Ballast {
    file: Mutex<File>,
    is_low: AtomicBool,
}

impl Ballast {
    /// Opens or creates the file in `dir`. On a full disk, this releases enough to open the store.
    pub(crate) fn open(dir: &Path) -> io::Result<Self> {
        let file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(dir.join(BALLAST_FILE))?;
        let ballast = Self { file: Mutex::new(file), is_low: AtomicBool::new(false) };
        while space(&ballast.file.lock()).is_ok_and(|space| space.free < OPEN_BYTES) && ballast.release() {}
        ballast.replenish();
        Ok(ballast)
    }

    /// Whether the disk is nearly full.
    pub(crate) fn is_low(&self) -> bool {
        self.is_low.load(Ordering::Relaxed)
    }

    /// Gives a part of the space back to the file system. Returns `false` if none is left.
    pub(crate) fn release(&self) -> bool {
        let file = self.file.lock();
        self.set_low(true);
        let size = file.metadata().map_or(0, |metadata| metadata.len());
        size > 0 && file.set_len(size.saturating_sub(STEP_BYTES)).is_ok()
    }

    /// Restores the full size if as much space then remains free, and updates [`Self::is_low`]. Blocking.
    pub(crate) fn replenish(&self) {
        let file = self.file.lock();
        let (Ok(Space { wanted, free }), Ok(metadata)) = (space(&file), file.metadata()) else { return };
        let missing = wanted.saturating_sub(metadata.len());
        let has_room = free >= wanted + missing;
        self.set_low(!has_room);
        if has_room
            && missing > 0
            && let Err(error) = allocate(&file, wanted)
        {
            tracing::debug!(%error, "failed to allocate the datastore's ballast file");
        }
    }

    fn set_low(&self, is_low: bool) {
        match (self.is_low.swap(is_low, Ordering::Relaxed), is_low) {
            (false, true) => {
                tracing::error!("the datastore's disk is nearly full; rejecting writes that add data")
            }
            (true, false) => {
                tracing::warn!("the datastore's disk has free space again; accepting all writes")
            }
            _ => {}
        }
    }
}

/// Amounts in bytes.
struct Space {
    wanted: u64,
    free: u64,
}

fn space(file: &File) -> io::Result<Space> {
    let disk = rustix::fs::fstatvfs(file)?;
    let wanted = BYTES_MAX.min(reserve_bytes(disk.f_blocks.saturating_mul(disk.f_frsize)) / 2);
    Ok(Space { wanted, free: disk.f_bavail.saturating_mul(disk.f_frsize) })
}

fn allocate(file: &File, bytes: u64) -> io::Result<()> {
    Ok(rustix::fs::fallocate(file, rustix::fs::FallocateFlags::empty(), 0, bytes)?)
}
