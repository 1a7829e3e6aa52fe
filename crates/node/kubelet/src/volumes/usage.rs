//! Disk usage of pod volumes.

use std::collections::BTreeMap;
use std::path::Path;

use coracle_util::no_follow;
use k8s_openapi::api::core::v1::Pod;
use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, open, openat, statat};

use super::{memory, sanitize_name, volume_dir};
use crate::config::Config;
use crate::plan::volume::{VolumeKind, kind};

/// Maximum files scanned per volume; the rest are not counted.
const FILES_MAX: u64 = 1_000_000;
/// Maximum directory levels scanned, each of which holds a descriptor; deeper files are not counted.
const DEPTH_MAX: usize = 128;
/// The unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;

/// What a directory tree occupies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct TreeUsage {
    pub(crate) bytes: u64,
    /// Files, directories and links, without the root.
    pub(crate) files: u64,
}

/// Bytes in each of the pod's emptyDirs, by name.
pub(crate) fn empty_dir_usage(config: &Config, uid: &str, pod: &Pod) -> BTreeMap<String, u64> {
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    let sizes = volumes.filter_map(|volume| {
        let dir = match kind(volume) {
            VolumeKind::EmptyDir => volume_dir(config, uid, volume),
            VolumeKind::Memory => memory::pod_dir(config, uid).join(sanitize_name(&volume.name)),
            _ => return None,
        };
        Some((volume.name.clone(), tree_usage(&dir).bytes))
    });
    sizes.collect()
}

/// Disk usage of a directory tree. Files deleted during the scan are skipped.
///
/// Pods may change the tree meanwhile, so each directory is opened relative to its parent, and no symlink in the
/// tree is followed.
pub(crate) fn tree_usage(root: &Path) -> TreeUsage {
    let mut sum = TreeUsage::default();
    let root = open(root, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty()).and_then(Dir::new);
    let mut dirs: Vec<Dir> = root.into_iter().collect();
    while sum.files < FILES_MAX {
        let depth = dirs.len();
        let Some(dir) = dirs.last_mut() else { break };
        let (Some(Ok(entry)), Ok(parent)) = (dir.read(), dir.fd()) else {
            dirs.pop();
            continue;
        };
        let name = entry.file_name();
        if name == c"." || name == c".." {
            continue;
        }
        // Counted even if it has vanished, so that the scan always terminates.
        sum.files += 1;
        let Ok(stat) = statat(parent, name, AtFlags::SYMLINK_NOFOLLOW) else { continue };
        sum.bytes = sum.bytes.saturating_add((stat.st_blocks as u64).saturating_mul(BLOCK_BYTES));
        if FileType::from_raw_mode(stat.st_mode).is_dir() && depth < DEPTH_MAX {
            let below = openat(parent, name, no_follow::DIRECTORY, Mode::empty()).and_then(Dir::new);
            dirs.extend(below.ok());
        }
    }
    sum
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn counts_usage_recursively() {
        let temp = tempfile::tempdir().unwrap();
        fs::create_dir(temp.path().join("d")).unwrap();
        fs::write(temp.path().join("d/a"), vec![1; 100_000]).unwrap();
        std::os::unix::fs::symlink("/usr", temp.path().join("link")).unwrap();
        let TreeUsage { bytes, files } = tree_usage(temp.path());
        assert_eq!(files, 3);
        assert!((100_000..200_000).contains(&bytes), "{bytes}");
        assert_eq!(tree_usage(Path::new("/nonexistent")), TreeUsage::default());
    }

    #[test]
    fn scans_beyond_the_path_length_limit_up_to_a_bounded_depth() {
        let temp = tempfile::tempdir().unwrap();
        let name = "d".repeat(200);
        let mut dir = open(temp.path(), no_follow::DIRECTORY, Mode::empty()).unwrap();
        for _ in 0..DEPTH_MAX + 2 {
            rustix::fs::mkdirat(&dir, &name, Mode::RWXU).unwrap();
            dir = openat(&dir, &name, no_follow::DIRECTORY, Mode::empty()).unwrap();
        }
        assert_eq!(tree_usage(temp.path()).files, DEPTH_MAX as u64);
    }
}
