//! Checks a worker's request against its grants, and performs it.
//!
//! Every location is reduced to a canonical path; for a descriptor, the kernel reports it. A worker cannot invalidate
//! a check by a race: no lookup follows a symlink or `..`, and renames and hard links stay within one writable tree,
//! so they never change which access applies to a file.

use std::ffi::OsString;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::{Component, Path, PathBuf};

use rustix::fs::{FileType, Mode, OFlags, Stat, fstat, lstat};
use rustix::io::{Errno, Result};

use crate::protocol::{Operation, Output};
use crate::system::{self, descriptor_path};
use crate::{Access, Direction, Grants, Location, Open};

/// What the kernel appends to the path of an unlinked file.
const DELETED: &[u8] = b" (deleted)";
/// Files in procfs that expose the memory of the node or of other workers.
const MEMORY_FILES: [&str; 3] = ["mem", "environ", "kcore"];

pub(crate) fn perform(
    grants: &Grants,
    operation: &Operation<'_>,
    locations: &[Location<'_>],
) -> Result<Output> {
    match (operation, locations) {
        (Operation::Open(how), [Location::Canonical(path)])
            if grants.has(path, |access| allows_device(access, *how)) =>
        {
            return open_device(path, *how);
        }
        (Operation::Rename | Operation::HardLink, [from, to]) => {
            let from = path_of(*from)?;
            let to = path_of(*to)?;
            require(
                grants.writable_roots(&from).any(|root| root != from && root != to && to.starts_with(root)),
            )?;
        }
        (_, [location]) => {
            let path = path_of(*location)?;
            require(allows(grants, operation, &path))?;
            if let Operation::Open(Open::File(direction)) = operation {
                return open_file(*location, &path, *direction);
            }
        }
        _ => return Err(Errno::INVAL),
    }
    system::perform(operation, locations)
}

fn allows(grants: &Grants, operation: &Operation<'_>, path: &Path) -> bool {
    let can_write_parent = || grants.writable_roots(path).any(|root| root != path);
    match operation {
        Operation::Open(Open::Inspect | Open::Search | Open::List | Open::File(Direction::Read))
        | Operation::ReadLink => grants.can_read(path),
        Operation::Measure => grants.has(path, |access| access == Access::Measure),
        Operation::Open(Open::File(_)) | Operation::SetMode(_) | Operation::SetTimes(..) => {
            grants.writable_roots(path).next().is_some()
        }
        Operation::Open(Open::Create(_)) | Operation::Symlink(_) | Operation::RemoveFile => {
            can_write_parent()
        }
        Operation::CreateDirectory(_) | Operation::RemoveDirectory => {
            can_write_parent() || grants.has(path, |access| access == Access::Layer)
        }
        Operation::Open(Open::Device(_)) | Operation::HardLink | Operation::Rename => false,
    }
}

fn allows_device(access: Access, how: Open) -> bool {
    let Access::Device { is_readable, is_writable } = access else { return false };
    match how {
        Open::Inspect => true,
        Open::Device(Direction::Read) => is_readable,
        Open::Device(Direction::Write) => is_writable,
        Open::Device(Direction::ReadWrite) => is_readable && is_writable,
        _ => false,
    }
}

fn path_of(location: Location<'_>) -> Result<PathBuf> {
    let path = match location {
        Location::Canonical(path) => path.to_owned(),
        Location::Entry(directory, name) if !name.as_bytes().contains(&b'/') => {
            current_path(directory)?.join(name)
        }
        Location::Descriptor(file) => current_path(file)?,
        Location::Entry(..) | Location::Trusted(_) => return Err(Errno::ACCESS),
    };
    require(path.is_absolute() && path.components().all(|part| part != Component::ParentDir))?;
    Ok(path)
}

/// The path of an open file, or its last one if it has been unlinked.
fn current_path(file: BorrowedFd<'_>) -> Result<PathBuf> {
    let mut path = rustix::fs::readlink(descriptor_path(file), Vec::new())?.into_bytes();
    let identity = |stat: Stat| (stat.st_dev, stat.st_ino);
    // The suffix may also be part of the name.
    if path.ends_with(DELETED) && lstat(&path[..]).map(identity) != Ok(identity(fstat(file)?)) {
        path.truncate(path.len() - DELETED.len());
    }
    Ok(OsString::from_vec(path).into())
}

/// Pins and checks a file before opening it, because opening a special file can have side effects.
fn open_file(location: Location<'_>, path: &Path, direction: Direction) -> Result<Output> {
    let pinned = system::open(location, Open::Inspect)?;
    let mode = fstat(&pinned)?.st_mode;
    require(FileType::from_raw_mode(mode) == FileType::RegularFile)?;
    // A write through a memory mapping does not clear these bits.
    require(direction == Direction::Read || !Mode::from_raw_mode(mode).intersects(Mode::SUID | Mode::SGID))?;
    require(!MEMORY_FILES.iter().any(|name| path.ends_with(name)) || !system::is_procfs(pinned.as_fd())?)?;
    reopen(pinned.as_fd(), direction)
}

fn open_device(path: &Path, how: Open) -> Result<Output> {
    let pinned = rustix::fs::open(path, system::INSPECT.difference(OFlags::NOFOLLOW), Mode::empty())?;
    if FileType::from_raw_mode(fstat(&pinned)?.st_mode) != FileType::CharacterDevice {
        return Err(Errno::NODEV);
    }
    if let Open::Device(direction) = how { reopen(pinned.as_fd(), direction) } else { Ok(pinned.into()) }
}

fn reopen(pinned: BorrowedFd<'_>, direction: Direction) -> Result<Output> {
    rustix::fs::open(descriptor_path(pinned), system::access_flags(direction), Mode::empty()).map(Into::into)
}

fn require(is_allowed: bool) -> Result<()> {
    if is_allowed { Ok(()) } else { Err(Errno::ACCESS) }
}
