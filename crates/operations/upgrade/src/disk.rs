//! Checks that what an upgrade writes leaves the disk reserve free. An upgrade that a full or read-only disk prevents has
//! not failed: it is tried again later.

use std::io::{self, ErrorKind};
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use coracle_util::disk_reserve::Unreserved;
use rustix::fs::{StatVfsMountFlags, statvfs};

/// A write would use the disk reserve.
#[derive(Debug, thiserror::Error)]
#[error("not enough disk space: {} MiB are required, but {} MiB are available", .required.div_ceil(1 << 20), .available >> 20)]
pub(crate) struct Shortage {
    /// In bytes.
    pub(crate) required: u64,
    available: u64,
}

/// Fails with a [`Shortage`] unless `bytes` fit into `dir`.
pub(crate) fn check_space(dir: &Path, bytes: u64) -> Result<()> {
    let space = Unreserved::at(dir).with_context(|| format!("failed to measure {}", dir.display()))?;
    ensure!(space.check(bytes).is_ok(), Shortage { required: bytes, available: space.bytes });
    Ok(())
}

/// Whether `dir` is on a writable file system with space for `bytes`.
pub(crate) fn can_write(dir: &Path, bytes: u64) -> bool {
    statvfs(dir).is_ok_and(|disk| {
        !disk.f_flag.contains(StatVfsMountFlags::RDONLY) && Unreserved::from(&disk).check(bytes).is_ok()
    })
}

/// Whether the cause of an error is a full or read-only disk.
pub(crate) fn is_fault(error: &anyhow::Error) -> bool {
    let mut kinds = error.chain().filter_map(|cause| cause.downcast_ref()).map(io::Error::kind);
    error.is::<Shortage>()
        || kinds.any(|kind| {
            matches!(kind, ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::ReadOnlyFilesystem)
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognizes_faults_below_their_context() {
        let too_large = check_space(&std::env::temp_dir(), u64::MAX).unwrap_err();
        assert!(is_fault(&too_large.context("a")));
        for (kind, expected) in [(ErrorKind::ReadOnlyFilesystem, true), (ErrorKind::NotFound, false)] {
            assert_eq!(is_fault(&anyhow::Error::new(io::Error::from(kind)).context("a")), expected);
        }
    }
}
