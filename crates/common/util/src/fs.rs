//! File system helpers.

use std::ffi::CStr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::{fs, io};

use rustix::fd::{AsFd as _, BorrowedFd, OwnedFd};
use rustix::fs::{AtFlags, CWD, Dir, FileType, Mode, OFlags};
use rustix::io::Errno;

/// Files of at least this size are hard-linked if possible.
const LINKED_BYTES_MIN: u64 = 64 << 10;

/// Removes a directory tree that a guest could write to. Unlike [`fs::remove_dir_all`], it needs only a few
/// descriptors and no recursion, whatever the depth, and ignores the modes of directories. Follows no symlinks.
///
/// # Errors
/// The error of the file system, such as `NotFound` if `path` does not exist.
pub fn remove_tree(path: &Path) -> io::Result<()> {
    if !path.symlink_metadata()?.is_dir() {
        return fs::remove_file(path);
    }
    let root = open_accessible(CWD, path)?;
    // Each pass removes the top level, after moving its subdirectories up.
    while for_each_entry(&root, |name| remove_flattening(&root, name))? {}
    fs::remove_dir(path)
}

fn remove_flattening(root: &OwnedFd, name: &CStr) -> rustix::io::Result<()> {
    if !is_directory(root, name)? {
        return rustix::fs::unlinkat(root, name, AtFlags::empty());
    }
    let directory = open_accessible(root.as_fd(), name)?;
    for_each_entry(&directory, |child| {
        if !is_directory(&directory, child)? {
            return rustix::fs::unlinkat(&directory, child, AtFlags::empty());
        }
        // Moving a directory needs write access to it.
        open_accessible(directory.as_fd(), child)?;
        rustix::fs::renameat(&directory, child, root, format!("removed-{:032x}", rand::random::<u128>()))
    })?;
    match rustix::fs::unlinkat(root, name, AtFlags::REMOVEDIR) {
        // Reading a directory while it changes may skip entries. The next pass finds them.
        Err(Errno::NOTEMPTY) => Ok(()),
        removed => removed,
    }
}

/// Returns whether there was any entry. Those that vanish meanwhile are skipped.
fn for_each_entry(
    directory: &OwnedFd,
    mut visit: impl FnMut(&CStr) -> rustix::io::Result<()>,
) -> rustix::io::Result<bool> {
    let mut has_entries = false;
    for entry in Dir::read_from(directory)? {
        let entry = entry?;
        if entry.file_name() != c"." && entry.file_name() != c".." {
            has_entries = true;
            visit(entry.file_name())
                .or_else(|error| if error == Errno::NOENT { Ok(()) } else { Err(error) })?;
        }
    }
    Ok(has_entries)
}

fn is_directory(parent: &OwnedFd, name: &CStr) -> rustix::io::Result<bool> {
    Ok(FileType::from_raw_mode(rustix::fs::statat(parent, name, AtFlags::SYMLINK_NOFOLLOW)?.st_mode).is_dir())
}

/// Opens a directory, and gives its owner full access.
fn open_accessible(
    parent: BorrowedFd<'_>,
    name: impl rustix::path::Arg + Copy,
) -> rustix::io::Result<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let open = || rustix::fs::openat(parent, name, flags, Mode::empty());
    let directory = match open() {
        Err(Errno::ACCESS) => grant_access(parent, name).and_then(|()| open()),
        opened => opened,
    }?;
    // This fails for another user's directory, which may be writable anyway.
    let _ = rustix::fs::fchmod(&directory, Mode::RWXU);
    Ok(directory)
}

/// Gives the owner of an unreadable directory full access. Fails if a guest has replaced it with a symlink.
#[cfg(target_os = "linux")]
fn grant_access(parent: BorrowedFd<'_>, name: impl rustix::path::Arg) -> rustix::io::Result<()> {
    use std::os::fd::AsRawFd as _;

    let directory =
        rustix::fs::openat(parent, name, crate::no_follow::DIRECTORY | OFlags::PATH, Mode::empty())?;
    rustix::fs::chmod(format!("/proc/self/fd/{}", directory.as_raw_fd()), Mode::RWXU)
}

#[cfg(not(target_os = "linux"))]
fn grant_access(parent: BorrowedFd<'_>, name: impl rustix::path::Arg) -> rustix::io::Result<()> {
    rustix::fs::chmodat(parent, name, Mode::RWXU, AtFlags::SYMLINK_NOFOLLOW)
}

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
        fs::read_dir(from)?.try_for_each(|entry| {
            entry.and_then(|entry| copy_tree(&entry.path(), &to.join(entry.file_name())))
        })
    } else if metadata.len() >= LINKED_BYTES_MIN && fs::hard_link(from, to).is_ok() {
        Ok(())
    } else {
        fs::copy(from, to)?;
        fs::set_permissions(to, fs::Permissions::from_mode(mode | 0o600))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // Threat model: File system escapes
    #[test]
    fn access_is_not_granted_through_a_symlink() {
        let dir = tempfile::tempdir().unwrap();
        let outside = tempfile::tempdir().unwrap();
        fs::set_permissions(&outside, fs::Permissions::from_mode(0o500)).unwrap();
        std::os::unix::fs::symlink(&outside, dir.path().join("link")).unwrap();
        let _ = grant_access(CWD, dir.path().join("link"));
        assert_eq!(outside.path().metadata().unwrap().permissions().mode() & 0o777, 0o500);
    }

    // Threat model: Deep directories
    #[test]
    fn removes_trees_of_any_depth_without_following_links() {
        let temp = tempfile::tempdir().unwrap();
        let [tree, next, outside] = ["tree", "next", "outside"].map(|name| temp.path().join(name));
        [&tree, &outside].iter().for_each(|dir| fs::create_dir(dir).unwrap());
        fs::write(outside.join("kept"), "").unwrap();
        std::os::unix::fs::symlink(&outside, tree.join("link")).unwrap();
        for _ in 0..3000 {
            fs::create_dir(&next).unwrap();
            fs::rename(&tree, next.join("d")).unwrap();
            fs::set_permissions(next.join("d"), fs::Permissions::from_mode(0o000)).unwrap();
            fs::rename(&next, &tree).unwrap();
        }
        remove_tree(&tree).unwrap();
        assert!(outside.join("kept").exists());
        assert_eq!(remove_tree(&tree).unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
