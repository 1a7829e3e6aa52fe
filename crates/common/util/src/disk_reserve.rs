//! Free space that is reserved for the store and the node's state.
//!
//! Everything else that Coracle writes, such as volumes, logs, images, and backups, must leave the reserve free. Code
//! that writes such data asks this module first. The file system's own counters are the only state, so the reserve
//! holds across all servers, nodes, and workers that share a disk.

use std::io;
use std::os::fd::BorrowedFd;
use std::path::Path;

use rustix::fs::StatVfs;

/// The reserve is this fraction of a file system, within the bounds below.
const RESERVE_DIVISOR: u64 = 20;

/// Smallest reserve, in bytes. It lets the store grow while an administrator makes space.
const RESERVE_MIN_BYTES: u64 = 64 << 20;

/// Largest reserve, in bytes.
const RESERVE_MAX_BYTES: u64 = 1 << 30;

/// Largest reserve, in inodes. A node needs about ten files of its own for each pod.
const RESERVE_MAX_INODES: u64 = 50_000;

/// A namespace leaves as much space to others as it uses itself, up to this fraction of the disk.
const HEADROOM_DIVISOR: u64 = 10;

/// The same in bytes, if that is more.
const HEADROOM_MIN_BYTES: u64 = 256 << 20;

/// The free space of a file system, less the reserve.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Unreserved {
    /// The size of the whole file system, in bytes.
    pub capacity: u64,
    /// Bytes that may be written.
    pub bytes: u64,
    /// Files that may be created. It is `u64::MAX` if the file system allocates inodes on demand.
    pub inodes: u64,
}

impl Unreserved {
    /// Measures the file system that contains `path`.
    ///
    /// # Errors
    ///
    /// Those of `statvfs`, for example if `path` does not exist.
    pub fn at(path: &Path) -> io::Result<Self> {
        Ok(Self::from(&rustix::fs::statvfs(path)?))
    }

    /// Measures the file system that contains an open file or directory.
    ///
    /// # Errors
    ///
    /// Those of `fstatvfs`.
    pub fn of(file: BorrowedFd<'_>) -> io::Result<Self> {
        Ok(Self::from(&rustix::fs::fstatvfs(file)?))
    }

    /// The most space that the pods of a namespace must leave to others, in bytes.
    #[must_use]
    pub fn headroom_max(self) -> u64 {
        (self.capacity / HEADROOM_DIVISOR).max(HEADROOM_MIN_BYTES)
    }

    /// Checks that a file of `bytes` fits.
    ///
    /// # Errors
    ///
    /// [`io::ErrorKind::StorageFull`] if it does not.
    pub fn check(self, bytes: u64) -> io::Result<()> {
        if self.bytes == 0 || bytes > self.bytes || self.inodes == 0 {
            let message = "the disk's remaining space is reserved for the cluster's state";
            return Err(io::Error::new(io::ErrorKind::StorageFull, message));
        }
        Ok(())
    }
}

impl From<&StatVfs> for Unreserved {
    fn from(disk: &StatVfs) -> Self {
        let capacity = disk.f_blocks.saturating_mul(disk.f_frsize);
        let free = disk.f_bavail.saturating_mul(disk.f_frsize);
        let inodes = match disk.f_files {
            0 => u64::MAX,
            total => disk.f_favail.saturating_sub((total / RESERVE_DIVISOR).min(RESERVE_MAX_INODES)),
        };
        Self { capacity, bytes: free.saturating_sub(reserve_bytes(capacity)), inodes }
    }
}

/// Returns the reserve of a file system of `capacity` bytes. It is never more than a quarter of the capacity.
#[must_use]
pub fn reserve_bytes(capacity: u64) -> u64 {
    (capacity / RESERVE_DIVISOR).clamp(RESERVE_MIN_BYTES, RESERVE_MAX_BYTES).min(capacity / 4)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserve_grows_with_the_disk_within_bounds() {
        for (capacity_mib, reserve_mib) in [(0, 0), (100, 25), (300, 64), (4_000, 200), (1_000_000, 1_024)] {
            assert_eq!(reserve_bytes(capacity_mib << 20), reserve_mib << 20, "{capacity_mib} MiB");
        }
    }
}
