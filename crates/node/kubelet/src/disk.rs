//! File system helpers: creation with a mode, and verified reads.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use coracle_util::{corruption, sealed};
use serde::de::DeserializeOwned;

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
/// If the file is unreadable, or if it is corrupt, which is reported with `recovery`.
pub(crate) fn load_json<T: DeserializeOwned>(path: &Path, recovery: &'static str) -> io::Result<Option<T>> {
    load_with(path, recovery, |json| serde_json::from_slice(json))
}

/// [`load_json`] with a custom decoder.
pub(crate) fn load_with<T>(
    path: &Path,
    recovery: &'static str,
    decode: fn(&[u8]) -> serde_json::Result<T>,
) -> io::Result<Option<T>> {
    let bytes = match corruption::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        read => read?,
    };
    let json = sealed::verify(&bytes).inspect_err(|_| corruption::report(path, recovery));
    Ok(Some(decode(json.map_err(io::Error::other)?)?))
}
