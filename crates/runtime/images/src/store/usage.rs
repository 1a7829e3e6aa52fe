//! Measures the store's disk usage, and divides free space between namespaces.

use std::collections::HashSet;
use std::fs;
use std::ops::AddAssign;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use coracle_util::disk_reserve::Unreserved;
use coracle_util::disk_usage::ENTRY_BYTES;
use serde::{Deserialize, Serialize};

use super::Store;
use crate::DiskError;

/// A namespace may always hold this many bytes, which suffice for a small application, if they are free.
pub const SHARE_BYTES_MIN: u64 = 16 << 20;

/// An amount of disk space.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// Bytes of content.
    pub bytes: u64,
    /// Files.
    pub inodes: u64,
}

/// A write was not allowed.
#[derive(Debug, thiserror::Error)]
pub enum SpaceError {
    /// The namespace would hold more than what is left for others.
    #[error("the images of namespace {namespace} exceed its share of the free disk space")]
    Share {
        /// The namespace.
        namespace: String,
    },
    /// Only the reserve is left.
    #[error("not enough disk space: the rest is reserved for the cluster's state")]
    Reserve,
    /// The disk could not be measured.
    #[error(transparent)]
    Disk(#[from] DiskError),
}

impl Usage {
    /// More content for an existing file.
    #[must_use]
    pub fn of_bytes(bytes: u64) -> Self {
        Self { bytes, inodes: 0 }
    }

    /// A new file of `bytes`.
    #[must_use]
    pub fn of_file(bytes: u64) -> Self {
        Self { bytes, inodes: 1 }
    }

    /// Checks that a namespace that holds this much may write `more`. Afterward, it must hold no more than what is
    /// still `free`, so that a lone namespace gets half of the space, and something always remains for the next one.
    /// Writes without a namespace must only leave the reserve.
    ///
    /// # Errors
    /// [`SpaceError::Reserve`] or [`SpaceError::Share`].
    pub fn check_share(
        mut self,
        namespace: Option<&str>,
        more: Self,
        free: Unreserved,
    ) -> Result<(), SpaceError> {
        let bytes_left = free.bytes.checked_sub(more.footprint()).ok_or(SpaceError::Reserve)?;
        let inodes_left = free.inodes.checked_sub(more.inodes).ok_or(SpaceError::Reserve)?;

        self += more;
        let fits = self.footprint() <= bytes_left.max(SHARE_BYTES_MIN) && self.inodes <= inodes_left;
        match namespace {
            Some(namespace) if !fits => Err(SpaceError::Share { namespace: namespace.to_owned() }),
            _ => Ok(()),
        }
    }

    fn footprint(self) -> u64 {
        self.bytes.saturating_add(self.inodes.saturating_mul(ENTRY_BYTES))
    }
}

impl AddAssign for Usage {
    fn add_assign(&mut self, other: Self) {
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.inodes = self.inodes.saturating_add(other.inodes);
    }
}

impl Store {
    /// The disk usage of images and compiled code. Blocks while it lists files.
    pub fn usage(&self) -> Usage {
        let Some(dir) = self.inner.existing_dir() else {
            return Usage::default();
        };
        // Each image can have thousands of files, which change only with the index.
        let images = self.loaded_images();
        let mut measured = self.inner.measured.lock();
        measured.take_if(|(known, _)| *known != images);
        let measure_images = || (images, measure(&[dir.join("blobs/sha256"), dir.join("roots")]));
        let mut usage = measured.get_or_insert_with(measure_images).1;
        usage += measure(&[dir.join("code"), dir.join("ingest")]);
        usage
    }
}

/// Measures what is below `directories`.
pub(crate) fn measure(directories: &[PathBuf]) -> Usage {
    let mut usage = Usage::default();
    // Hard links share their content. Each still counts as an entry, as it does when it is written.
    let mut seen = HashSet::new();
    let mut rest = directories.to_vec();
    while let Some(dir) = rest.pop() {
        for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
            // Does not follow symlinks.
            let Ok(meta) = entry.metadata() else { continue };
            if meta.is_dir() {
                rest.push(entry.path());
            }
            if meta.is_dir() || meta.nlink() <= 1 || seen.insert(meta.ino()) {
                usage.bytes += meta.blocks() * 512;
            }
            usage.inodes += 1;
        }
    }
    usage
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hard_link_counts_as_an_entry_without_content() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("file");
        fs::write(&file, [1_u8; 5000]).unwrap();
        fs::hard_link(&file, dir.path().join("link")).unwrap();
        let usage = measure(&[dir.path().to_owned()]);
        assert_eq!(usage.inodes, 2);
        assert!(usage.bytes <= file.metadata().unwrap().blocks() * 512);
    }

    // Threat model: Registry blobs and uploads
    #[test]
    fn a_namespace_leaves_as_much_as_it_holds() {
        let mebibytes = |count: u64| Usage::of_bytes(count << 20);
        let files = |inodes| Usage { bytes: 0, inodes };
        for (namespace, held, more, free_mib, expected) in [
            (Some("a"), mebibytes(0), mebibytes(100), 200, "fits"),
            (Some("a"), mebibytes(100), mebibytes(1), 100, "share"),
            (Some("a"), mebibytes(10), mebibytes(6), 7, "fits"),
            (Some("a"), mebibytes(0), mebibytes(6), 5, "reserve"),
            (Some("a"), files(5000), files(1), 10, "share"),
            (Some("a"), files(10_000), files(1), 1000, "share"),
            (None, mebibytes(500), mebibytes(100), 100, "fits"),
            (None, mebibytes(0), mebibytes(101), 100, "reserve"),
        ] {
            let free = Unreserved { bytes: free_mib << 20, inodes: 10_000, capacity: 1 << 30 };
            let outcome = match held.check_share(namespace, more, free) {
                Ok(()) => "fits",
                Err(SpaceError::Share { .. }) => "share",
                Err(_) => "reserve",
            };
            assert_eq!(outcome, expected, "{held:?} + {more:?}");
        }
    }
}
