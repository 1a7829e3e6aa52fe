//! Routes SQLite's path operations through the file broker, for a worker process.
//!
//! Every path is `/proc/self/fd/N` or a name in it, where `N` is a directory that the connection keeps open. Other
//! paths are denied; `policy` keeps temporary data in memory. SQLite does its own I/O and locking on the descriptors.
//! Files are inspected through `O_PATH` descriptors, because closing any other kind would release their POSIX locks.

#![expect(unsafe_code, reason = "rusqlite has no API for replacing system calls")]

use std::ffi::{CStr, c_char, c_int};
use std::os::fd::{AsRawFd as _, BorrowedFd, IntoRawFd as _};
use std::{io, mem, slice};

use coracle_file_broker::{self as broker, Direction, Location, Open};
use rusqlite::ffi;
use rustix::io::{Errno, Result};

use super::quota::fail;

/// Adapts a copy of the `unix` VFS, and replaces the system calls of all copies. Returns whether it succeeded.
///
/// # Safety
/// No database may be open yet, and each later one must keep the directory in its path open.
pub(super) unsafe fn install(vfs: &mut ffi::sqlite3_vfs) -> bool {
    vfs.xAccess = Some(exists);
    vfs.xRandomness = Some(randomness);
    let Some(set) = vfs.xSetSystemCall else { return false };
    let calls = [
        (c"open", open as *const ()),
        (c"stat", stat as *const ()),
        (c"access", access as *const ()),
        (c"unlink", unlink as *const ()),
        (c"fchmod", fchmod as *const ()),
        (c"fchown", fchown as *const ()),
    ];
    // SAFETY: SQLite casts each pointer back to the signature of the call that it replaces.
    calls.into_iter().all(|(name, call)| unsafe {
        set(vfs, name.as_ptr(), mem::transmute::<*const (), ffi::sqlite3_syscall_ptr>(call)) == ffi::SQLITE_OK
    })
}

/// A path argument, which is valid during the call. Only SQLite creates one.
#[repr(transparent)]
struct SqlitePath(*const c_char);

impl SqlitePath {
    fn location(&self) -> Result<Location<'_>> {
        // SAFETY: SQLite passes a C string.
        let path = unsafe { CStr::from_ptr(self.0) }.to_str().ok();
        let rest = path.and_then(|path| path.strip_prefix("/proc/self/fd/")).ok_or(Errno::ACCESS)?;
        let (number, name) = rest.split_once('/').unwrap_or((rest, "."));
        let number = number.parse().ok().filter(|number| *number >= 0).ok_or(Errno::ACCESS)?;
        // SAFETY: The connection keeps the directory open.
        Ok(Location::Entry(unsafe { BorrowedFd::borrow_raw(number) }, name.as_ref()))
    }

    fn inspect(&self) -> Result<std::fs::File> {
        broker::open(self.location()?, Open::Inspect)
    }
}

/// Replaces `xAccess`, which takes any error for a missing file. Overlooking a hot journal would corrupt the database.
unsafe extern "C" fn exists(
    _: *mut ffi::sqlite3_vfs,
    path: *const c_char,
    _: c_int,
    output: *mut c_int,
) -> c_int {
    let is_found = match SqlitePath(path).inspect().map_err(io::Error::from).and_then(|file| file.metadata())
    {
        Ok(metadata) => !metadata.is_file() || metadata.len() > 0,
        Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::NOENT | Errno::NAMETOOLONG)) => {
            false
        }
        Err(_) => return ffi::SQLITE_IOERR_ACCESS,
    };
    // SAFETY: SQLite passes a valid pointer.
    unsafe { output.write(is_found.into()) };
    ffi::SQLITE_OK
}

unsafe extern "C" fn randomness(_: *mut ffi::sqlite3_vfs, count: c_int, output: *mut c_char) -> c_int {
    // SAFETY: `output` has `count` bytes, in SQLite's static generator state.
    let output =
        unsafe { slice::from_raw_parts_mut(output.cast::<u8>(), usize::try_from(count).unwrap_or(0)) };
    output.fill_with(rand::random);
    count
}

extern "C" fn open(path: SqlitePath, flags: c_int, mode: c_int) -> c_int {
    let direction = if flags & libc::O_RDWR == 0 { Direction::Read } else { Direction::ReadWrite };
    let opened = path.location().and_then(|location| {
        let existing = || broker::open(location, Open::File(direction));
        let create = || broker::open(location, Open::Create(mode.cast_unsigned()));
        match location {
            Location::Entry(_, name) if name == "." => broker::open(location, Open::List),
            _ if flags & libc::O_CREAT == 0 => existing(),
            _ if flags & libc::O_EXCL != 0 => create(),
            // Another connection may create the file at the same time.
            _ => existing()
                .or_else(|error| if error == Errno::NOENT { create() } else { Err(error) })
                .or_else(|error| if error == Errno::EXIST { existing() } else { Err(error) }),
        }
    });
    opened.map_or_else(fail, |file| file.into_raw_fd())
}

unsafe extern "C" fn stat(path: SqlitePath, output: *mut libc::stat) -> c_int {
    // SAFETY: SQLite passes a valid pointer.
    path.inspect().map_or_else(fail, |file| unsafe { libc::fstat(file.as_raw_fd(), output) })
}

/// SQLite only tests for existence, except in temporary directories.
extern "C" fn access(path: SqlitePath, _: c_int) -> c_int {
    path.inspect().map_or_else(fail, |_| 0)
}

extern "C" fn unlink(path: SqlitePath) -> c_int {
    path.location().and_then(broker::remove_file).map_or_else(fail, |()| 0)
}

/// SQLite gives a journal the mode and owner of its database. That is unnecessary, since only the node opens either.
extern "C" fn fchmod(_: c_int, _: libc::mode_t) -> c_int {
    0
}

extern "C" fn fchown(_: c_int, _: libc::uid_t, _: libc::gid_t) -> c_int {
    0
}
