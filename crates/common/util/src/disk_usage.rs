//! Measures what a directory tree counts against a storage limit.
//!
//! The runtime enforces limits with this figure, and the kubelet reports it and evicts pods by it. It is the size of
//! every file and directory, including holes, plus [`ENTRY_BYTES`] for each name. That is an upper bound of the
//! allocated blocks, and it limits the number of files too.

use std::collections::HashSet;
use std::ffi::CStr;
use std::os::fd::{AsRawFd as _, BorrowedFd, OwnedFd};
use std::path::Path;

use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, Stat, chmod, fstat, open, openat, statat};
use rustix::io::{Errno, Result};

use crate::no_follow;

/// What each directory entry counts for, in bytes. It covers the inode and the unused part of the last block.
pub const ENTRY_BYTES: u64 = 4096;

/// Maximum directory levels that are scanned, each of which holds a descriptor. A guest can reach 128 levels.
const DEPTH_MAX: usize = 160;

/// Maximum files with several names that are remembered. Further ones count once for each name.
const LINKED_FILES_MAX: usize = 1 << 16;

/// What a directory tree occupies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DiskUsage {
    /// The bytes that count against a limit.
    pub bytes: u64,
    /// Files, directories and links, without the root.
    pub files: u64,
    /// Whether a directory was too deep or could not be read, so that the tree may be larger.
    pub is_partial: bool,
}

impl DiskUsage {
    /// Measures a directory tree or a single file, and stops once it has counted `files_max` files.
    ///
    /// # Errors
    ///
    /// If `root` cannot be opened.
    pub fn at(root: &Path, files_max: u64) -> Result<Self> {
        match open(root, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty()) {
            Err(Errno::NOTDIR) => Ok(Self { bytes: size_of(&rustix::fs::stat(root)?), ..Self::default() }),
            directory => Ok(Self::scan(Dir::new(directory?)?, files_max)),
        }
    }

    /// Like [`Self::at`], for a file or directory that is open, if only for lookups.
    ///
    /// # Errors
    ///
    /// If `root` cannot be read.
    pub fn of(root: BorrowedFd<'_>, files_max: u64) -> Result<Self> {
        let stat = fstat(root)?;
        if !FileType::from_raw_mode(stat.st_mode).is_dir() {
            return Ok(Self { bytes: size_of(&stat), ..Self::default() });
        }
        let directory = openat(root, c".", no_follow::DIRECTORY, Mode::empty())?;
        Ok(Self::scan(Dir::new(directory)?, files_max))
    }

    /// Pods may change the tree meanwhile, so each directory is opened relative to its parent, and no symlink is
    /// followed. Files that are deleted during the scan are skipped.
    fn scan(root: Dir, files_max: u64) -> Self {
        let mut usage = Self { bytes: root.stat().map_or(0, |stat| size_of(&stat)), ..Self::default() };
        let mut linked = HashSet::new();
        let mut dirs = vec![(root, None)];
        while !dirs.is_empty() && usage.files < files_max {
            let depth = dirs.len();
            let (dir, _) = &mut dirs[depth - 1];
            let next = dir.read();
            let (Some(Ok(entry)), Ok(parent)) = (&next, dir.fd()) else {
                usage.is_partial |= next.is_some();
                dirs.pop();
                continue;
            };
            let name = entry.file_name();
            if name == c"." || name == c".." {
                continue;
            }

            // Counted even if it has vanished, so that the scan always terminates.
            usage.files += 1;
            let stat = match statat(parent, name, AtFlags::SYMLINK_NOFOLLOW) {
                Ok(stat) => stat,
                Err(error) => {
                    usage.is_partial |= error != Errno::NOENT;
                    continue;
                }
            };
            usage.bytes = usage.bytes.saturating_add(ENTRY_BYTES);

            let is_directory = FileType::from_raw_mode(stat.st_mode).is_dir();
            if !is_directory && stat.st_nlink > 1 {
                if linked.contains(&stat.st_ino) {
                    continue;
                }
                if linked.len() < LINKED_FILES_MAX {
                    linked.insert(stat.st_ino);
                }
            }
            usage.bytes = usage.bytes.saturating_add(size_of(&stat));

            if is_directory {
                let access = Access::grant(parent, name, &stat);
                match openat(parent, name, no_follow::DIRECTORY, Mode::empty()).and_then(Dir::new) {
                    Ok(below) if depth < DEPTH_MAX => dirs.push((below, access)),
                    Err(Errno::NOENT) => {}
                    _ => usage.is_partial = true,
                }
            }
        }
        usage.is_partial |= !dirs.is_empty();
        usage
    }
}

/// Lets the owner list a directory whose mode forbids that, until it is dropped. Otherwise a guest could hide files
/// from a node that is not root.
struct Access {
    /// Refers to `_directory`, even if a guest has replaced its name with a symlink.
    path: String,
    _directory: OwnedFd,
    mode: Mode,
}

impl Access {
    fn grant(parent: BorrowedFd<'_>, name: &CStr, stat: &Stat) -> Option<Self> {
        let needed = Mode::RUSR | Mode::XUSR;
        let mode = Mode::from_raw_mode(stat.st_mode);
        if mode.contains(needed) {
            return None;
        }
        let directory = openat(parent, name, no_follow::LOOKUP, Mode::empty()).ok()?;
        let path = format!("/proc/self/fd/{}", directory.as_raw_fd());
        chmod(&path, mode | needed).ok()?;
        Some(Self { path, _directory: directory, mode })
    }
}

impl Drop for Access {
    fn drop(&mut self) {
        let _ = chmod(&self.path, self.mode);
    }
}

/// The size of a file, without its names.
#[must_use]
pub fn size_of(stat: &Stat) -> u64 {
    u64::try_from(stat.st_size).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn counts_names_and_sizes_without_following_links() {
        let temp = tempfile::tempdir().unwrap();
        let path = |name: &str| temp.path().join(name);
        fs::create_dir(path("d")).unwrap();
        fs::File::create(path("d/sparse")).unwrap().set_len(100_000).unwrap();
        fs::hard_link(path("d/sparse"), path("again")).unwrap();
        std::os::unix::fs::symlink("/usr", path("link")).unwrap();

        let directories: u64 = ["", "d"].iter().map(|name| path(name).metadata().unwrap().len()).sum();
        let bytes = 4 * ENTRY_BYTES + directories + 100_000 + 4;
        assert_eq!(DiskUsage::at(temp.path(), 100), Ok(DiskUsage { bytes, files: 4, is_partial: false }));
        assert_eq!(DiskUsage::at(&path("again"), 100).unwrap().bytes, 100_000);
        assert!(DiskUsage::at(temp.path(), 2).unwrap().is_partial);
        assert_eq!(DiskUsage::at(&path("missing"), 100), Err(Errno::NOENT));
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn scans_unreadable_directories_and_keeps_their_modes() {
        use std::os::unix::fs::PermissionsExt as _;

        let temp = tempfile::tempdir().unwrap();
        let hidden = temp.path().join("hidden");
        fs::create_dir(&hidden).unwrap();
        fs::write(hidden.join("file"), "content").unwrap();
        let readable = DiskUsage::at(temp.path(), 100);
        chmod(&hidden, Mode::WUSR).unwrap();
        assert_eq!(DiskUsage::at(temp.path(), 100), readable);
        assert_eq!(hidden.metadata().unwrap().permissions().mode() & 0o777, 0o200);
        chmod(&hidden, Mode::RWXU).unwrap();
    }

    // Threat model: Deep directories
    #[test]
    fn scans_beyond_the_path_length_limit_up_to_a_bounded_depth() {
        let temp = tempfile::tempdir().unwrap();
        let name = "d".repeat(200);
        let mut dir = open(temp.path(), no_follow::DIRECTORY, Mode::empty()).unwrap();
        for _ in 0..DEPTH_MAX + 2 {
            rustix::fs::mkdirat(&dir, &name, Mode::RWXU).unwrap();
            dir = openat(&dir, &name, no_follow::DIRECTORY, Mode::empty()).unwrap();
        }
        let usage = DiskUsage::at(temp.path(), u64::MAX).unwrap();
        assert_eq!((usage.files, usage.is_partial), (DEPTH_MAX as u64, true));
    }
}
