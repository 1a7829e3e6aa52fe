//! File system helpers.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::{fs, io};

/// Files of at least this size are hard-linked if possible.
const LINKED_BYTES_MIN: u64 = 64 << 10;

/// Copies a file, symlink or tree. Copies are owner-writable even if the source is read-only. Large files
/// are hard-linked, so they must never be modified in place.
///
/// # Errors
/// If `from` cannot be read or `to` cannot be created.
pub fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
    let metadata = match from.symlink_metadata() {
        // A running cluster's temporary file may have vanished.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        metadata => metadata?,
    };
    let mode = metadata.permissions().mode();
    if metadata.is_symlink() {
        std::os::unix::fs::symlink(fs::read_link(from)?, to)
    } else if metadata.is_dir() {
        fs::create_dir(to)?;
        fs::set_permissions(to, fs::Permissions::from_mode(mode | 0o700))?;
        fs::read_dir(from)?
            .try_for_each(|entry| entry.and_then(|it| copy_tree(&it.path(), &to.join(it.file_name()))))
    } else if metadata.len() >= LINKED_BYTES_MIN && fs::hard_link(from, to).is_ok() {
        Ok(())
    } else {
        fs::copy(from, to)?;
        fs::set_permissions(to, fs::Permissions::from_mode(mode | 0o600))
    }
}
