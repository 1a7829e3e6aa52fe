//! The temporary data directories of ephemeral clusters, and the removal of those that killed processes left behind.
//!
//! The owner writes a marker once it holds the directory's lock. A directory is abandoned if it is marked and
//! unlocked. The marker names the path and the owner's process ID, so it is invalid in a directory that the user
//! has copied, renamed, or reused as a persistent data directory.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};

use crate::fs::remove_tree;

const PREFIX: &str = "coracle-";
const MARKER: &str = "TEMPORARY";
const LOCK: &str = "LOCK";

/// A directory that is removed when dropped.
#[derive(Debug)]
pub(crate) struct TemporaryDir(PathBuf);

impl TemporaryDir {
    /// Removes the abandoned directories in `base`, and creates a private one there.
    pub(crate) fn create(base: &Path) -> io::Result<Self> {
        let base = base.canonicalize()?;
        remove_abandoned(&base, rustix::process::geteuid().as_raw());
        let mut builder = tempfile::Builder::new();
        Ok(Self(
            builder.prefix(PREFIX).permissions(fs::Permissions::from_mode(0o700)).tempdir_in(base)?.keep(),
        ))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }

    /// Allows other processes to remove the directory once it is unlocked. The caller must hold the lock.
    pub(crate) fn mark(&self) -> io::Result<()> {
        fs::write(self.0.join(MARKER), marker(&self.0, &std::process::id().to_string()))
    }
}

impl Drop for TemporaryDir {
    fn drop(&mut self) {
        // After a failure the directory is still marked, so a later start tries again.
        let _ = remove(&self.0);
    }
}

fn remove_abandoned(base: &Path, uid: u32) {
    let Ok(entries) = fs::read_dir(base) else { return };
    for entry in entries.flatten().filter(|entry| entry.file_name().to_string_lossy().starts_with(PREFIX)) {
        let path = entry.path();
        if let Some(_lock) = lock_if_abandoned(&path, uid)
            && let Err(error) = remove(&path)
        {
            tracing::debug!(path = %path.display(), %error, "failed to remove abandoned directory");
        }
    }
}

/// Returns the directory's lock if it is certain that the directory is abandoned.
fn lock_if_abandoned(dir: &Path, uid: u32) -> Option<File> {
    // No other user can have placed anything in a private directory.
    let is_private =
        |metadata: &fs::Metadata| metadata.is_dir() && metadata.uid() == uid && metadata.mode() & 0o077 == 0;
    dir.symlink_metadata().ok().filter(is_private)?;
    let found = fs::read_to_string(dir.join(MARKER)).ok()?;
    let lock = File::open(dir.join(LOCK)).ok()?;
    flock(&lock, FlockOperation::NonBlockingLockExclusive).ok()?;
    (found == marker(dir, &io::read_to_string(&lock).ok()?)).then_some(lock)
}

fn marker(dir: &Path, pid: &str) -> String {
    format!("{pid} {}\n", dir.display())
}

/// Removes the marker and the lock last, so that a later start completes an interrupted removal.
fn remove(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_name() != MARKER && entry.file_name() != LOCK {
            match remove_tree(&entry.path()) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
    }
    remove_tree(dir)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn abandoned(dir: &Path) -> PathBuf {
        crate::durable::create_dir_all(dir).unwrap();
        fs::write(dir.join(LOCK), "7").unwrap();
        fs::write(dir.join(MARKER), marker(dir, "7")).unwrap();
        dir.to_owned()
    }

    // Threat model: Other local users
    #[test]
    fn removes_only_abandoned_directories_of_this_user() {
        let base = tempfile::tempdir().unwrap();
        let at = |name: &str| base.path().join(name);
        let uid = base.path().metadata().unwrap().uid();
        let kept = ["other", "coracle-live", "coracle-unmarked", "coracle-reused", "coracle-shared"];
        let [other, live, unmarked, reused, shared] = kept.map(|name| abandoned(&at(name)));
        let lock = File::open(live.join(LOCK)).unwrap();
        flock(&lock, FlockOperation::LockExclusive).unwrap();
        fs::remove_file(unmarked.join(MARKER)).unwrap();
        fs::write(reused.join(LOCK), "8").unwrap();
        fs::set_permissions(shared, fs::Permissions::from_mode(0o777)).unwrap();
        fs::rename(abandoned(&at("coracle-old")), at("coracle-renamed")).unwrap();
        fs::rename(abandoned(&at("coracle-link")), at("target")).unwrap();
        symlink(at("target"), at("coracle-link")).unwrap();
        let dead = abandoned(&at("coracle-dead"));
        symlink(other, dead.join("link")).unwrap();

        remove_abandoned(base.path(), uid + 1);
        assert!(dead.exists());
        remove_abandoned(base.path(), uid);
        assert!(!dead.exists());
        for name in kept.into_iter().chain(["coracle-renamed", "coracle-link"]) {
            assert!(at(name).join(LOCK).exists(), "{name}");
        }
    }
}
