//! Creates files and directories where pods can write.
//!
//! A pod can replace any component of a path with a symlink after the node has resolved it. These functions
//! accept canonical paths, open each component relative to its parent, and fail if one is a symlink.

use std::ffi::OsStr;
use std::fs::{File, Permissions};
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::{Mode, OFlags, mkdirat, open, openat};
use rustix::io::Errno;

/// Opens a directory for reading, unless it is a symlink.
pub const DIRECTORY: OFlags = OFlags::DIRECTORY.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);
/// Opens a directory for lookups. On Linux, this needs no read permission.
#[cfg(target_os = "linux")]
pub(crate) const LOOKUP: OFlags = DIRECTORY.union(OFlags::PATH);
#[cfg(not(target_os = "linux"))]
pub(crate) const LOOKUP: OFlags = DIRECTORY;

/// Creates a directory with exactly these permissions.
///
/// # Errors
/// If a component is a symlink, or the error of the file system.
pub fn create_dir(path: &Path, permissions: Permissions) -> io::Result<()> {
    let (parent, name) = open_parent(path)?;
    mkdirat(&parent, name, Mode::from_raw_mode(0o777))?;
    File::from(openat(&parent, name, DIRECTORY, Mode::empty())?).set_permissions(permissions)
}

/// Creates a directory and its ancestors, unless they exist.
///
/// # Errors
/// If a component is a symlink, or the error of the file system.
pub fn create_dir_all(path: &Path) -> io::Result<()> {
    open_dir(path, true).map(drop)
}

/// Creates an empty file, unless it exists.
///
/// # Errors
/// If a component is a symlink, or the error of the file system.
pub fn create_file(path: &Path) -> io::Result<()> {
    let (parent, name) = open_parent(path)?;
    let flags = OFlags::CREATE | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    openat(&parent, name, flags, Mode::from_raw_mode(0o666))?;
    Ok(())
}

fn open_parent(path: &Path) -> io::Result<(OwnedFd, &OsStr)> {
    let (parent, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
    Ok((open_dir(parent, false)?, name))
}

fn open_dir(path: &Path, create: bool) -> io::Result<OwnedFd> {
    let mut dir = open("/", LOOKUP, Mode::empty())?;
    for name in path.strip_prefix("/").map_err(io::Error::other)? {
        dir = match openat(&dir, name, LOOKUP, Mode::empty()) {
            Err(Errno::NOENT) if create => match mkdirat(&dir, name, Mode::from_raw_mode(0o777)) {
                Ok(()) | Err(Errno::EXIST) => openat(&dir, name, LOOKUP, Mode::empty())?,
                Err(error) => return Err(error.into()),
            },
            opened => opened?,
        };
    }
    Ok(dir)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    // Threat model: File system escapes
    #[test]
    fn creates_nothing_through_a_symlink() {
        let temp = tempfile::tempdir().unwrap();
        let base = temp.path().canonicalize().unwrap();
        let outside = base.join("outside/dir");
        create_dir_all(&outside).unwrap();
        symlink(&outside, base.join("link")).unwrap();
        symlink(outside.join("new"), base.join("dangling")).unwrap();
        for path in ["link", "link/new", "dangling"].map(|path| base.join(path)) {
            assert!(create_dir(&path, Permissions::from_mode(0o777)).is_err(), "{path:?}");
            assert!(create_dir_all(&path).is_err(), "{path:?}");
            assert!(create_file(&path).is_err(), "{path:?}");
        }
        assert_eq!(fs::read_dir(&outside).unwrap().count(), 0);

        create_dir(&base.join("dir"), Permissions::from_mode(0o777)).unwrap();
        assert_eq!(base.join("dir").metadata().unwrap().permissions().mode() & 0o777, 0o777);
        fs::write(base.join("file"), "content").unwrap();
        create_file(&base.join("file")).unwrap();
        assert_eq!(fs::read(base.join("file")).unwrap(), b"content");
    }
}
