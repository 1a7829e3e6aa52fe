//! The system calls behind each operation. Nothing here checks grants.

use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd, OwnedFd};
use std::path::{Component, Path};
use std::time::Duration;

use coracle_util::disk_usage::DiskUsage;
use rustix::fs::{self, AtFlags, CWD, FileType, Mode, OFlags, RawMode, Timespec, Timestamps, UTIME_OMIT};
use rustix::io::{Errno, Result};

pub(crate) use self::platform::{INSPECT, is_procfs};
use crate::protocol::{Operation, Output};
use crate::{Direction, Location, Open};

/// The usage of a tree that could hide files. Sums of it do not overflow.
const UNKNOWN_USAGE_BYTES: u64 = 1 << 50;

/// Stats an absolute path that has no symlinks or `..`, in a single lookup. Returns `None` for other paths,
/// missing files, or if the kernel lacks support. Not available in a worker.
#[must_use]
pub fn stat_without_links(path: &Path) -> Option<Metadata> {
    if !path.is_absolute() || path.components().any(|part| part == Component::ParentDir) {
        return None;
    }
    File::from(platform::open_without_links(path, OFlags::empty()).ok()?).metadata().ok()
}

pub(crate) fn perform(operation: &Operation<'_>, locations: &[Location<'_>]) -> Result<Output> {
    match (operation, locations) {
        (Operation::Open(how), [at]) => return open(*at, *how).map(Into::into),
        (Operation::ReadLink, [at]) => {
            let target = with_entry(*at, |parent, name| fs::readlinkat(parent, name, Vec::new()))?;
            return Ok(Output { file: None, bytes: target.into_bytes() });
        }
        (Operation::Measure, [at]) => {
            let usage = DiskUsage::of(open(*at, Open::Inspect)?.as_fd(), u64::MAX)?;
            let bytes = if usage.is_partial { UNKNOWN_USAGE_BYTES } else { usage.bytes };
            return Ok(Output { file: None, bytes: bytes.to_le_bytes().into() });
        }
        (Operation::CreateDirectory(mode), [at]) => {
            with_entry(*at, |parent, name| fs::mkdirat(parent, name, to_mode(mode & 0o777)))
        }
        (Operation::Symlink(target), [at]) => {
            with_entry(*at, |parent, name| fs::symlinkat(&**target, parent, name))
        }
        (Operation::HardLink, [from, to]) => with_entry(*from, |from, old| {
            with_entry(*to, |to, new| fs::linkat(from, old, to, new, AtFlags::empty()))
        }),
        (Operation::Rename, [from, to]) => {
            with_entry(*from, |from, old| with_entry(*to, |to, new| fs::renameat(from, old, to, new)))
        }
        (Operation::RemoveFile, [at]) => {
            with_entry(*at, |parent, name| fs::unlinkat(parent, name, AtFlags::empty()))
        }
        (Operation::RemoveDirectory, [at]) => {
            with_entry(*at, |parent, name| fs::unlinkat(parent, name, AtFlags::REMOVEDIR))
        }
        (Operation::SetMode(mode), [Location::Descriptor(file)]) => set_mode(*file, *mode),
        (Operation::SetTimes(accessed, modified), [at]) => set_times(*at, *accessed, *modified),
        _ => Err(Errno::INVAL),
    }?;
    Ok(Output::default())
}

pub(crate) fn open(location: Location<'_>, how: Open) -> Result<OwnedFd> {
    let (flags, mode) = match (how, location) {
        (Open::Search, Location::Canonical(path)) => return open_directory(path),
        (Open::Search, _) => (INSPECT | OFlags::DIRECTORY, 0),
        (Open::Inspect, _) => (INSPECT, 0),
        (Open::List, _) => (OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW, 0),
        (Open::File(direction), _) => (access_flags(direction) | OFlags::NOFOLLOW, 0),
        (Open::Create(mode), _) => (OFlags::RDWR | OFlags::CREATE | OFlags::EXCL, mode & 0o777),
        (Open::Device(direction), _) => (access_flags(direction), 0),
    };
    with_entry(location, |parent, name| fs::openat(parent, name, flags | OFlags::CLOEXEC, to_mode(mode)))
}

pub(crate) fn access_flags(direction: Direction) -> OFlags {
    let access = match direction {
        Direction::Read => OFlags::RDONLY,
        Direction::Write => OFlags::WRONLY,
        Direction::ReadWrite => OFlags::RDWR,
    };
    // Opening must neither wait nor give this process a controlling terminal.
    access | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC
}

/// A path that leads to an open file on Linux.
pub(crate) fn descriptor_path(file: BorrowedFd<'_>) -> String {
    format!("/proc/self/fd/{}", file.as_raw_fd())
}

/// Runs `call` with the directory and name that the `*at` system calls take.
fn with_entry<T>(
    location: Location<'_>,
    call: impl FnOnce(BorrowedFd<'_>, &OsStr) -> Result<T>,
) -> Result<T> {
    match location {
        Location::Canonical(path) => {
            let (parent, name) = path.parent().zip(path.file_name()).unwrap_or((path, ".".as_ref()));
            call(open_directory(parent)?.as_fd(), name)
        }
        Location::Trusted(path) => call(CWD, path.as_os_str()),
        Location::Entry(directory, name) => call(directory, name),
        Location::Descriptor(_) => Err(Errno::INVAL),
    }
}

/// Opens a directory by canonical path. Fails if any component is a symlink.
fn open_directory(path: &Path) -> Result<OwnedFd> {
    match platform::open_without_links(path, OFlags::DIRECTORY) {
        // No `openat2`: Linux before 5.6, or the runtime's own container forbids the call.
        Err(Errno::NOSYS | Errno::PERM) => {}
        opened => return opened,
    }
    let flags = INSPECT | OFlags::DIRECTORY;
    let mut directory = fs::open("/", flags, Mode::empty())?;
    for part in path.components() {
        if let Component::Normal(name) = part {
            directory = fs::openat(&directory, name, flags, Mode::empty())?;
        }
    }
    Ok(directory)
}

fn set_mode(file: BorrowedFd<'_>, mode: u32) -> Result<()> {
    let allowed = match FileType::from_raw_mode(fs::fstat(file)?.st_mode) {
        FileType::Symlink => return Err(Errno::PERM),
        FileType::Directory => 0o3777,
        _ => 0o1777,
    };
    platform::set_mode(file, to_mode(mode & allowed))
}

fn to_mode(mode: u32) -> Mode {
    Mode::from_raw_mode(mode as RawMode)
}

fn set_times(location: Location<'_>, accessed: Option<Duration>, modified: Option<Duration>) -> Result<()> {
    let time = |given: Option<Duration>| match given {
        Some(time) => Timespec {
            tv_sec: i64::try_from(time.as_secs()).unwrap_or(i64::MAX),
            tv_nsec: time.subsec_nanos().into(),
        },
        None => Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT },
    };
    let times = Timestamps { last_access: time(accessed), last_modification: time(modified) };
    match location {
        Location::Descriptor(file) => fs::futimens(file, &times),
        _ => with_entry(location, |parent, name| {
            fs::utimensat(parent, name, &times, AtFlags::SYMLINK_NOFOLLOW)
        }),
    }
}

#[cfg(target_os = "linux")]
mod platform {
    use super::{BorrowedFd, Mode, OFlags, OwnedFd, Path, Result, fs};

    /// Flags to open an entry for `stat` or further lookups, not for reading. Symlinks are not followed.
    pub const INSPECT: OFlags = OFlags::PATH.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

    /// Opens a path as with [`INSPECT`], failing if any component is a symlink. `NOSYS` before Linux 5.6.
    pub fn open_without_links(path: &Path, more: OFlags) -> Result<OwnedFd> {
        // With NOFOLLOW, a link at the end would be opened itself.
        let flags = OFlags::PATH | OFlags::CLOEXEC | more;
        fs::openat2(fs::CWD, path, flags, Mode::empty(), fs::ResolveFlags::NO_SYMLINKS)
    }

    /// Changes the mode of a file opened with [`INSPECT`].
    pub fn set_mode(file: BorrowedFd<'_>, mode: Mode) -> Result<()> {
        fs::chmod(super::descriptor_path(file), mode)
    }

    pub fn is_procfs(file: BorrowedFd<'_>) -> Result<bool> {
        Ok(fs::fstatfs(file)?.f_type == fs::PROC_SUPER_MAGIC)
    }
}

#[cfg(target_os = "macos")]
mod platform {
    use super::{BorrowedFd, Mode, OFlags, OwnedFd, Path, Result, fs};

    /// macOS has no `O_PATH`, so even a lookup needs read permission.
    const LOOK: OFlags = OFlags::RDONLY.union(OFlags::NONBLOCK).union(OFlags::NOCTTY).union(OFlags::CLOEXEC);
    pub const INSPECT: OFlags = LOOK.union(OFlags::SYMLINK);

    pub fn open_without_links(path: &Path, more: OFlags) -> Result<OwnedFd> {
        fs::open(path, LOOK | OFlags::NOFOLLOW_ANY | more, Mode::empty())
    }

    pub fn set_mode(file: BorrowedFd<'_>, mode: Mode) -> Result<()> {
        fs::fchmod(file, mode)
    }

    pub fn is_procfs(_: BorrowedFd<'_>) -> Result<bool> {
        Ok(false)
    }
}
