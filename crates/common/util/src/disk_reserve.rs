//! Free space that is reserved for the store and the node's state.
//!
//! Everything else that Coracle writes, such as volumes, logs, images, and backups, must leave the reserve free. Code
//! that writes such data asks this module first. The file system's own counters are the only state, so the reserve
//! holds across all servers, nodes, and workers that share a disk.

use std::io;
use std::os::fd::BorrowedFd;
use std::path::Path;

use rustix::fs::StatVfs;

use crate::disk_usage::ENTRY_BYTES;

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

/// The most inodes that a namespace leaves to others.
const HEADROOM_MAX_INODES: u64 = 20_000;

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

    /// The bytes that a namespace may still allocate, if it has `used` bytes already.
    #[must_use]
    pub fn namespace_share(self, used: u64) -> u64 {
        // Some virtual file systems report no size.
        if self.capacity == 0 {
            return u64::MAX;
        }
        // Each file counts for at least `ENTRY_BYTES`, so this leaves as many inodes as the namespace can have files.
        if self.inodes <= (used / ENTRY_BYTES).min(HEADROOM_MAX_INODES) {
            return 0;
        }
        // Each written byte takes one from the free space, and adds one to the headroom until that has its maximum.
        (self.bytes.saturating_sub(used) / 2).max(self.bytes.saturating_sub(self.headroom_max()))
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

    // Threat model: Pod storage
    #[test]
    fn namespace_leaves_space_for_others() {
        for (capacity_mib, free_mib, inodes, used_mib, expected_mib) in [
            (300, 200, 1_000_000, 0, 100),
            (300, 100, 1_000_000, 100, 0),
            (300, 100, 1_000_000, 0, 50),
            (300, 200, 256, 1, 0),
            (100_000, 90_000, 1_000_000, 0, 80_000),
            (100_000, 10_000, 1_000_000, 80_000, 0),
            (100_000, 10_000, 1_000_000, 2_000, 4_000),
        ] {
            let disk = Unreserved { capacity: capacity_mib << 20, bytes: free_mib << 20, inodes };
            assert_eq!(disk.namespace_share(used_mib << 20), expected_mib << 20, "{disk:?} {used_mib}");
        }
    }
}
