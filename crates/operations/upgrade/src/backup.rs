//! The backup for rolling back a release that migrates data: a copy of every directory with a `VERSION` file,
//! taken while nothing runs. Volumes, logs and keys are unversioned and never touched.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use anyhow::Result;
use coracle_util::disk_reserve::Unreserved;
use coracle_util::disk_usage::DiskUsage;
use coracle_util::durable;

use crate::disk;
use crate::state::Releases;

const BACKUP_DIR: &str = "data-before";
const PARTIAL_DIR: &str = "data-before.new";
const VERSION: &str = "VERSION";

/// Whether a copy may use the disk reserve, as a restore of the node's state may.
#[derive(Clone, Copy, PartialEq)]
enum Reserve {
    Keep,
    Use,
}

/// The space that a backup would take, in bytes.
pub(crate) fn size(releases: &Releases) -> io::Result<u64> {
    let data = releases.data_dir();
    let measure = |dir: &PathBuf| Ok(DiskUsage::at(&data.join(dir), u64::MAX)?.bytes);
    versioned_dirs(data)?.iter().map(measure).sum()
}

/// Takes a new backup, which replaces the old one only once it is complete. A failure leaves nothing behind.
pub(crate) fn save(releases: &Releases) -> Result<()> {
    discard_partial(releases);
    disk::check_space(releases.data_dir(), size(releases)?)?;
    Ok(copy_data(releases).inspect_err(|_| discard_partial(releases))?)
}

/// Removes what an interrupted backup has written.
pub(crate) fn discard_partial(releases: &Releases) {
    if let Err(error) = remove(&releases.path(PARTIAL_DIR)) {
        tracing::debug!(%error, "failed to remove an incomplete upgrade backup");
    }
}

fn copy_data(releases: &Releases) -> io::Result<()> {
    let data = releases.data_dir();
    let fresh = releases.path(PARTIAL_DIR);
    fs::create_dir_all(&fresh)?;
    for dir in versioned_dirs(data)? {
        copy_all(&data.join(&dir), &fresh.join(&dir), Reserve::Keep)?;
    }
    copy_all(&data.join(VERSION), &fresh.join(VERSION), Reserve::Keep)?;
    durable::sync_file_system(&fresh)?;
    remove(&releases.path(BACKUP_DIR))?;
    durable::rename(&fresh, &releases.path(BACKUP_DIR))
}

/// Restores the backup. The top-level `VERSION` is written last, so that an interrupted restore is repeated.
pub(crate) fn restore(releases: &Releases) -> io::Result<()> {
    let data = releases.data_dir();
    let copy = releases.path(BACKUP_DIR);
    let version = fs::read_to_string(copy.join(VERSION))?;
    for dir in versioned_dirs(&copy)? {
        remove(&data.join(&dir))?;
        copy_all(&copy.join(&dir), &data.join(&dir), Reserve::Use)?;
    }
    durable::sync_file_system(data)?;
    durable::write(&data.join(VERSION), &version)
}

/// Removes the backup, once no retained binary can need it.
pub(crate) fn discard(releases: &Releases) -> io::Result<()> {
    remove(&releases.path(BACKUP_DIR))
}

/// The directories with a `VERSION`, relative to `root`: `store`, `images`, `<node>/runtime`.
fn versioned_dirs(root: &Path) -> io::Result<Vec<PathBuf>> {
    let below = |parent: &Path| -> io::Result<Vec<PathBuf>> {
        let entries = fs::read_dir(root.join(parent))?.collect::<io::Result<Vec<_>>>()?;
        Ok(entries.iter().filter(|one| one.path().is_dir()).map(|one| parent.join(one.file_name())).collect())
    };
    let has_version = |dir: &PathBuf| root.join(dir).join(VERSION).is_file();
    let (mut found, others): (Vec<_>, Vec<_>) = below(Path::new(""))?.into_iter().partition(has_version);
    for parent in others.iter().filter(|dir| !dir.ends_with("releases") && !dir.ends_with("lost+found")) {
        found.extend(below(parent)?.into_iter().filter(has_version));
    }
    Ok(found)
}

/// Recursively copies files and directories, preserving modes and symlinks. Skips sockets.
fn copy_all(from: &Path, to: &Path, reserve: Reserve) -> io::Result<()> {
    let metadata = fs::symlink_metadata(from)?;
    if metadata.is_symlink() {
        return std::os::unix::fs::symlink(fs::read_link(from)?, to);
    }
    if metadata.is_dir() {
        fs::create_dir_all(to)?;
        for entry in fs::read_dir(from)? {
            let name = entry?.file_name();
            copy_all(&from.join(&name), &to.join(&name), reserve)?;
        }
        fs::set_permissions(to, metadata.permissions())?;
    } else if metadata.is_file() {
        // Hard links and sparse files take more space in the copy than was measured.
        if reserve == Reserve::Keep {
            Unreserved::at(durable::parent(to))?.check(metadata.len())?;
        }
        fs::copy(from, to)?;
    }
    Ok(())
}

fn remove(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}
