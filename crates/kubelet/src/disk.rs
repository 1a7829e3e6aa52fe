//! File system helpers: creation with a mode, atomic replacement, and removal of directories that guests made
//! inaccessible.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

use serde::Serialize;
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

/// Saves a value as JSON. Failures are only logged: the file matters only after a restart.
pub(crate) fn save_json<T: Serialize>(path: &Path, value: &T) {
    match serde_json::to_vec(value) {
        Ok(json) => save(path, &json),
        Err(error) => tracing::debug!(path = %path.display(), %error, "failed to save kubelet checkpoint"),
    }
}

/// Writes a file, replacing an existing one atomically by rename. Failures are only logged.
pub(crate) fn save(path: &Path, bytes: &[u8]) {
    let written = || -> io::Result<()> {
        if !path.exists() {
            return create(path, 0o600)?.write_all(bytes);
        }
        let temp_path = path.with_extension("new");
        create(&temp_path, 0o600)?.write_all(bytes)?;
        fs::rename(&temp_path, path)
    };
    if let Err(error) = written() {
        tracing::debug!(path = %path.display(), %error, "failed to save kubelet checkpoint");
    }
}

/// Loads a saved value; `None` if the file is missing or invalid.
pub(crate) fn load_json<T: DeserializeOwned>(path: &Path) -> Option<T> {
    serde_json::from_str(&fs::read_to_string(path).ok()?).ok()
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
