//! Volumes in memory: directories below the machine's tmpfs, one per kubelet and pod.
//!
//! The tmpfs is world-writable, so the kubelet's directory must be owned by this user and private. It holds a
//! symlink to the state directory, so that leftovers of a deleted cluster can be recognized and removed by
//! the next one.

use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, symlink};
use std::path::{Path, PathBuf};

use coracle_util::fs::remove_tree;
use sha2::{Digest as _, Sha256};

use crate::config::Config;

/// Linux's world-writable tmpfs.
const SHARED: &str = "/dev/shm";
/// Name prefix of the kubelets' directories.
const PREFIX: &str = "coracle-";
/// The symlink to the owning kubelet's state directory.
const OWNER: &str = "..owner";
/// `TMPFS_MAGIC` of statfs(2).
const TMPFS: i128 = 0x0102_1994;

/// The directory of a pod's memory-backed volumes.
pub(super) fn pod_dir(config: &Config, uid: &str) -> PathBuf {
    own_dir(config).join(uid)
}

/// The UIDs of pods that have memory-backed volumes.
pub(super) fn pod_uids(config: &Config) -> Vec<String> {
    let Ok(entries) = fs::read_dir(own_dir(config)) else { return Vec::new() };
    let names = entries.flatten().map(|entry| entry.file_name().to_string_lossy().into_owned());
    names.filter(|name| name != OWNER).collect()
}

/// Creates the kubelet's directory. Fails if there is no tmpfs.
pub(super) fn prepare(config: &Config) -> io::Result<()> {
    let is_memory = rustix::fs::statfs(SHARED).is_ok_and(|fs| i128::from(fs.f_type) == TMPFS);
    if !is_memory {
        return Err(io::Error::other(format!("no tmpfs is mounted at {SHARED}")));
    }
    let dir = own_dir(config);
    match fs::DirBuilder::new().mode(0o700).create(&dir) {
        Ok(()) => symlink(&config.state_dir, dir.join(OWNER)),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && is_own(&dir) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Removes the directories of kubelets whose state directory no longer exists.
pub(super) fn remove_abandoned() {
    let Ok(entries) = fs::read_dir(SHARED) else { return };
    for path in entries.flatten().map(|entry| entry.path()) {
        let is_kubelets =
            path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(PREFIX)) && is_own(&path);
        // The link itself must exist; only its target may be missing.
        let is_abandoned = fs::read_link(path.join(OWNER)).is_ok_and(|state| !state.exists());
        if is_kubelets
            && is_abandoned
            && let Err(error) = remove_tree(&path)
        {
            tracing::debug!(path = %path.display(), %error, "failed to remove orphaned memory-backed volumes");
        }
    }
}

fn own_dir(config: &Config) -> PathBuf {
    let digest = Sha256::digest(config.state_dir.as_os_str().as_bytes());
    Path::new(SHARED).join(format!("{PREFIX}{}", hex::encode(&digest[..16])))
}

fn is_own(dir: &Path) -> bool {
    let own = rustix::process::geteuid().as_raw();
    fs::symlink_metadata(dir).is_ok_and(|meta| meta.is_dir() && meta.uid() == own && meta.mode() & 0o077 == 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removes_volumes_left_by_a_previous_cluster() {
        if rustix::fs::statfs(SHARED).map(|fs| i128::from(fs.f_type) == TMPFS) != Ok(true) {
            return;
        }
        let temp = tempfile::tempdir().unwrap();
        let config = Config { state_dir: temp.path().to_owned(), ..Config::default() };
        prepare(&config).unwrap();
        prepare(&config).unwrap();
        fs::create_dir(pod_dir(&config, "u")).unwrap();
        assert_eq!(pod_uids(&config), ["u"]);
        remove_abandoned();
        assert_eq!(pod_uids(&config), ["u"], "the owning cluster still exists");
        drop(temp);
        remove_abandoned();
        assert!(!own_dir(&config).exists());
    }
}
