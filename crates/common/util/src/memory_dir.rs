//! Private directories on the machine's tmpfs, each of which belongs to a directory on disk.
//!
//! The tmpfs is world-writable, so a directory is used only if this user owns it and no other user can access it. It
//! holds a symlink to its owner, so that the leftovers of a deleted cluster can be recognized and removed.

use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, symlink};
use std::path::{Path, PathBuf};

use sha2::{Digest as _, Sha256};

use crate::fs::remove_tree;

/// The name of the symlink to the owner.
pub const OWNER_LINK: &str = "..owner";

/// Linux's world-writable tmpfs.
const SHARED: &str = "/dev/shm";
/// Name prefix of the directories.
const PREFIX: &str = "coracle-";
/// `TMPFS_MAGIC` of statfs(2).
const TMPFS: i128 = 0x0102_1994;

/// The directory of `owner`, which is an absolute path. It may not exist.
#[must_use]
pub fn path(owner: &Path) -> PathBuf {
    let digest = Sha256::digest(owner.as_os_str().as_bytes());
    Path::new(SHARED).join(format!("{PREFIX}{}", hex::encode(&digest[..16])))
}

/// The directory of `owner`, if it exists and is private to the user who owns `owner`.
#[must_use]
pub fn find(owner: &Path) -> Option<PathBuf> {
    let user = owner.metadata().ok()?.uid();
    Some(path(owner)).filter(|dir| is_private_to(dir, user))
}

/// Creates the directory of `owner` unless it exists, and returns it.
///
/// # Errors
/// If there is no tmpfs, or another user has created the directory.
pub fn create(owner: &Path) -> io::Result<PathBuf> {
    if !cfg!(target_os = "linux") {
        return Err(io::Error::new(io::ErrorKind::Unsupported, "memory-backed directories require Linux"));
    }
    let is_memory = rustix::fs::statfs(SHARED).is_ok_and(|fs| i128::from(fs.f_type) == TMPFS);
    if !is_memory {
        return Err(io::Error::other(format!("no tmpfs is mounted at {SHARED}")));
    }

    let dir = path(owner);
    match fs::DirBuilder::new().mode(0o700).create(&dir) {
        Ok(()) => symlink(owner, dir.join(OWNER_LINK))?,
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && is_own(&dir) => {}
        Err(error) => return Err(error),
    }
    Ok(dir)
}

/// Protects a directory from [`remove_abandoned`] until the result is dropped. Its owner can be invisible to a process
/// in another mount namespace.
///
/// # Errors
/// If the directory cannot be opened.
pub fn hold(dir: &Path) -> io::Result<File> {
    let lock = File::open(dir)?;
    lock.lock_shared()?;
    Ok(lock)
}

/// Removes the directories whose owner no longer exists.
pub fn remove_abandoned() {
    let Ok(entries) = fs::read_dir(SHARED) else { return };
    for path in entries.flatten().map(|entry| entry.path()) {
        let has_prefix = path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(PREFIX));
        // The link itself must exist; only its target may be missing.
        let is_abandoned =
            fs::read_link(path.join(OWNER_LINK)).is_ok_and(|owner| matches!(owner.try_exists(), Ok(false)));
        if has_prefix
            && is_own(&path)
            && is_abandoned
            && File::open(&path).is_ok_and(|dir| dir.try_lock().is_ok())
            && let Err(error) = remove_tree(&path)
        {
            tracing::debug!(path = %path.display(), %error, "failed to remove abandoned directory in memory");
        }
    }
}

fn is_own(dir: &Path) -> bool {
    is_private_to(dir, rustix::process::geteuid().as_raw())
}

fn is_private_to(dir: &Path, user: u32) -> bool {
    fs::symlink_metadata(dir)
        .is_ok_and(|meta| meta.is_dir() && meta.uid() == user && meta.mode() & 0o077 == 0)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn removes_the_directory_of_a_deleted_cluster() {
        let owner = tempfile::tempdir().unwrap();
        assert_eq!(find(owner.path()), None);
        let dir = create(owner.path()).unwrap();
        assert_eq!(create(owner.path()).unwrap(), dir);

        remove_abandoned();
        assert_eq!(find(owner.path()), Some(dir.clone()), "the owner still exists");
        let held = hold(&dir).unwrap();
        drop(owner);
        remove_abandoned();
        assert!(dir.exists());

        held.unlock().unwrap();
        remove_abandoned();
        assert!(!dir.exists());
    }
}
