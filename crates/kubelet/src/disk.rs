//! File system helpers: creation with a mode, verified reads, and removal of directories that guests made
//! inaccessible.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

use coracle_util::sealed;
use serde::de::DeserializeOwned;

/// Removes a directory recursively, even if a guest revoked permissions inside it.
pub(crate) fn remove_all(directory: &Path) -> io::Result<()> {
    match fs::remove_dir_all(directory) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            make_accessible(directory)?;
            fs::remove_dir_all(directory)
        }
        removed => removed,
    }
}

/// Sets a directory and all its subdirectories to mode 0700. Does not follow symlinks.
fn make_accessible(directory: &Path) -> io::Result<()> {
    fs::set_permissions(directory, Permissions::from_mode(0o700))?;
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            make_accessible(&entry.path())?;
        }
    }
    Ok(())
}

/// Creates or truncates a file. The parent directory usually exists, so it is created only after a failure.
pub(crate) fn create(path: &Path, mode: u32) -> io::Result<File> {
    let create = || OpenOptions::new().write(true).create(true).truncate(true).mode(mode).open(path);
    match (create(), path.parent()) {
        (Err(error), Some(directory)) if error.kind() == io::ErrorKind::NotFound => {
            fs::create_dir_all(directory)?;
            create()
        }
        (created, _) => created,
    }
}

/// Loads a sealed JSON file; `None` if it is missing.
///
/// # Errors
/// If the file is unreadable or corrupt.
pub(crate) fn load_json<T: DeserializeOwned>(path: &Path) -> io::Result<Option<T>> {
    match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => Ok(serde_json::from_slice(sealed::verify(&read?).map_err(io::Error::other)?).map(Some)?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removes_directories_without_permissions() {
        let temp = tempfile::tempdir().unwrap();
        let volume = temp.path().join("volume");
        fs::create_dir_all(volume.join("closed/deep")).unwrap();
        fs::write(volume.join("closed/deep/file"), "").unwrap();
        for path in ["closed/deep", "closed"] {
            fs::set_permissions(volume.join(path), Permissions::from_mode(0o000)).unwrap();
        }
        remove_all(&volume).unwrap();
        assert!(!volume.exists());
        assert_eq!(remove_all(&volume).unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
