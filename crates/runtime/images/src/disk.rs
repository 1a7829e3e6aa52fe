//! File operations whose errors name the path, and the lock that serializes a directory's writers.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use coracle_util::disk_fault::DiskFault;
use coracle_util::disk_reserve::Unreserved;
use coracle_util::{corruption, datadir, durable};

/// A file could not be read or written.
#[derive(Debug, thiserror::Error)]
#[error("failed to {action} {path}")]
pub struct DiskError {
    /// The operation that failed.
    pub action: &'static str,
    /// The file or directory.
    pub path: PathBuf,
    /// The underlying I/O error.
    #[source]
    pub source: io::Error,
}

impl DiskError {
    /// Whether the disk is full, read-only or failing.
    #[must_use]
    pub fn is_disk_fault(&self) -> bool {
        DiskFault::from_error(&self.source).is_some()
    }

    pub(crate) fn new(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_path_buf();
        move |source| Self { action, path, source }
    }
}

/// Durably creates `path` and its parents, private to this user.
pub(crate) fn create_dir(path: &Path) -> Result<(), DiskError> {
    durable::create_dir_all(path).map_err(DiskError::new("create directory", path))
}

/// Checks that `bytes` fit into `dir` without using the disk's reserve.
pub(crate) fn check_reserve(dir: &Path, bytes: u64) -> Result<(), DiskError> {
    Unreserved::at(dir).and_then(|free| free.check(bytes)).map_err(DiskError::new("write to", dir))
}

/// Atomically and durably replaces `path` with `parts` joined.
pub(crate) fn replace(path: &Path, parts: &[&[u8]]) -> Result<(), DiskError> {
    durable::write_with(path, durable::PRIVATE, |file| parts.iter().try_for_each(|part| file.write_all(part)))
        .map_err(DiskError::new("write", path))
}

/// Atomically and durably creates `path`. Returns `false` if it already exists.
pub(crate) fn create_once(path: &Path, content: &[u8]) -> Result<bool, DiskError> {
    durable::create_new(path, content).map_err(DiskError::new("write", path))
}

/// The file's bytes, or none when there is no such file. A file with a bad block is empty.
pub(crate) fn read(path: &Path) -> Result<Option<Vec<u8>>, DiskError> {
    match corruption::read(path) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(DiskError::new("read", path)(error)),
    }
}

/// Removes a file; succeeds if it does not exist.
pub(crate) fn remove(path: &Path) -> Result<(), DiskError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(DiskError::new("remove", path)(error)),
        _ => Ok(()),
    }
}

/// Waits for, and holds until dropped, the exclusive lock of a directory's writers.
pub(crate) fn lock(path: &Path) -> Result<File, DiskError> {
    let file = datadir::open_lock_file(path).map_err(DiskError::new("open", path))?;
    rustix::fs::flock(&file, rustix::fs::FlockOperation::LockExclusive)
        .map_err(io::Error::from)
        .map_err(DiskError::new("lock", path))?;
    Ok(file)
}
