//! Volumes in memory: directories below the machine's tmpfs, one per kubelet and pod.
//!
//! Other users of the machine may write there too: the kubelet's directory must be its own, and is
//! closed to others. It holds a link to the kubelet's state, so that what a cluster has left that
//! is gone can be told, and removed by the next one.

use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, symlink};
use std::path::{Path, PathBuf};

use sha2::{Digest as _, Sha256};

use crate::config::Config;
use crate::disk;

/// Where Linux has a tmpfs that everybody may use.
const SHARED: &str = "/dev/shm";
/// Beginning of the names of kubelets' directories there.
const PREFIX: &str = "coracle-";
/// The link to the state of the kubelet whose directory it is.
const OWNER: &str = "..owner";
/// How statfs calls a tmpfs.
const TMPFS: i128 = 0x0102_1994;

/// Where the pod's volumes in memory are.
pub(super) fn pod_dir(config: &Config, uid: &str) -> PathBuf {
    own_dir(config).join(uid)
}

/// The uids of pods that have something in memory.
pub(super) fn pods(config: &Config) -> Vec<String> {
    let Ok(entries) = fs::read_dir(own_dir(config)) else { return Vec::new() };
    let names = entries.flatten().map(|entry| entry.file_name().to_string_lossy().into_owned());
    names.filter(|name| name != OWNER).collect()
}

/// Makes the kubelet's own directory, if there is memory to put it in.
pub(super) fn prepare(config: &Config) -> io::Result<()> {
    let is_memory = rustix::fs::statfs(SHARED).is_ok_and(|fs| i128::from(fs.f_type) == TMPFS);
    if !is_memory {
        return Err(io::Error::other(format!("this machine has no tmpfs at {SHARED}")));
    }
    let dir = own_dir(config);
    match fs::DirBuilder::new().mode(0o700).create(&dir) {
        Ok(()) => symlink(&config.state_dir, dir.join(OWNER)),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && is_own(&dir) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Removes what kubelets have left whose state is gone.
pub(super) fn remove_abandoned() {
    let Ok(entries) = fs::read_dir(SHARED) else { return };
    for path in entries.flatten().map(|entry| entry.path()) {
        let is_kubelets =
            path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(PREFIX)) && is_own(&path);
        // The link is read, not followed: only its end may be missing.
        let is_abandoned = fs::read_link(path.join(OWNER)).is_ok_and(|state| !state.exists());
        if is_kubelets
            && is_abandoned
            && let Err(error) = disk::remove_all(&path)
        {
            tracing::debug!(path = %path.display(), %error, "memory of a cluster that is gone stays");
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
    fn what_a_cluster_left_is_removed_by_the_next() {
        if rustix::fs::statfs(SHARED).map(|fs| i128::from(fs.f_type) == TMPFS) != Ok(true) {
            return;
        }
        let temp = tempfile::tempdir().unwrap();
        let config = Config { state_dir: temp.path().to_owned(), ..Config::default() };
        prepare(&config).unwrap();
        prepare(&config).unwrap();
        fs::create_dir(pod_dir(&config, "u")).unwrap();
        assert_eq!(pods(&config), ["u"]);
        remove_abandoned();
        assert_eq!(pods(&config), ["u"], "its owner is still there");
        drop(temp);
        remove_abandoned();
        assert!(!own_dir(&config).exists());
    }
}
