//! Detects that a data directory cannot be written.

use std::fs::OpenOptions;
use std::io::{self, ErrorKind, Write as _};
use std::path::Path;

use rustix::fs::Access;

use crate::{corruption, datadir};

/// A disk with fewer free bytes or inodes is full: it cannot hold the files of one pod.
const FREE_BYTES_MIN: u64 = 1 << 20;
const FREE_INODES_MIN: u64 = 64;
/// A full disk has recovered once it has this multiple of the minimum. The gap prevents flapping.
const RECOVERY_FACTOR: u64 = 8;

/// Why a disk cannot be written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DiskFault {
    /// It has no free blocks or inodes, or the user's quota is exhausted.
    #[error("the disk is full")]
    Full,
    /// It is mounted read-only, or the directory is write-protected.
    #[error("the disk is read-only")]
    ReadOnly,
    /// Writes fail with an I/O error.
    #[error("the disk reports I/O errors")]
    Failing,
}

impl DiskFault {
    /// The fault that an error indicates. Errors such as a lack of file descriptors indicate none.
    #[must_use]
    pub fn from_error(error: &io::Error) -> Option<Self> {
        match error.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => Some(Self::Full),
            ErrorKind::ReadOnlyFilesystem | ErrorKind::PermissionDenied => Some(Self::ReadOnly),
            _ => corruption::is_bad_block(error).then_some(Self::Failing),
        }
    }

    /// The reason of a condition or an event.
    #[must_use]
    pub fn reason(self) -> &'static str {
        match self {
            Self::Full => "DiskFull",
            Self::ReadOnly => "DiskReadOnly",
            Self::Failing => "DiskFailing",
        }
    }
}

/// Checks a [data directory](datadir) without writing to it, so that frequent checks do not wear out flash.
#[must_use]
pub fn check(data_dir: &Path) -> Option<DiskFault> {
    DiskFault::from_error(&inspect(data_dir, 1).err()?)
}

/// Like [`check`], but also writes a temporary file. This finds an exhausted quota too.
#[must_use]
pub fn probe(data_dir: &Path) -> Option<DiskFault> {
    DiskFault::from_error(&inspect(data_dir, 1).and_then(|()| write_block(data_dir)).err()?)
}

/// Like [`probe`], for a disk that has had a fault. It needs more free space to pass.
#[must_use]
pub fn probe_recovery(data_dir: &Path) -> Option<DiskFault> {
    DiskFault::from_error(&inspect(data_dir, RECOVERY_FACTOR).and_then(|()| write_block(data_dir)).err()?)
}

/// Whether a small file can be written in any existing directory.
#[must_use]
pub fn is_writable(dir: &Path) -> bool {
    write_block(dir).is_ok()
}

fn inspect(data_dir: &Path, factor: u64) -> io::Result<()> {
    rustix::fs::access(data_dir, Access::WRITE_OK)?;
    // After an error, ext4 can reject writes although its mount is not marked read-only.
    OpenOptions::new().write(true).open(data_dir.join(datadir::LOCK_FILE))?;

    // Some file systems report no size, or no inode counts.
    let disk = rustix::fs::statvfs(data_dir)?;
    let lacks_bytes =
        disk.f_blocks > 0 && disk.f_bavail.saturating_mul(disk.f_frsize) < factor * FREE_BYTES_MIN;
    let lacks_inodes = disk.f_files > 0 && disk.f_favail < factor * FREE_INODES_MIN;
    if lacks_bytes || lacks_inodes {
        return Err(ErrorKind::StorageFull.into());
    }
    Ok(())
}

fn write_block(dir: &Path) -> io::Result<()> {
    tempfile::tempfile_in(dir)?.write_all(&[0; 4096])
}
