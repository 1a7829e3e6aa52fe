//! Counts SQLite's writes against the quota of the volume that the current thread works on.
//!
//! SQLite reports a write that does not fit as `SQLITE_FULL`, and rolls back. That only overwrites and truncates, so it
//! succeeds on a full volume.

#![expect(unsafe_code, reason = "rusqlite has no API for replacing system calls")]

use std::cell::RefCell;
use std::ffi::{c_int, c_void};
use std::os::fd::BorrowedFd;
use std::{mem, slice};

use coracle_file_quota::VolumeQuota;
use rusqlite::ffi;
use rustix::io::Errno;

thread_local! {
    static CURRENT: RefCell<Option<VolumeQuota>> = const { RefCell::new(None) };
}

/// Counts the writes of the current thread until it is dropped.
pub(super) struct Scope {
    outer: Option<VolumeQuota>,
}

impl Scope {
    pub(super) fn enter(quota: &VolumeQuota) -> Self {
        Self { outer: CURRENT.replace(Some(quota.clone())) }
    }
}

impl Drop for Scope {
    fn drop(&mut self) {
        CURRENT.set(self.outer.take());
    }
}

/// Replaces the system calls that change the size of a file, in all copies of the `unix` VFS. Returns whether it
/// succeeded.
///
/// # Safety
/// No database may be open yet.
pub(super) unsafe fn install(vfs: &mut ffi::sqlite3_vfs) -> bool {
    let Some(set) = vfs.xSetSystemCall else { return false };
    // Which of the first two SQLite uses depends on its build.
    let calls = [
        (c"pwrite", pwrite as *const ()),
        (c"pwrite64", pwrite as *const ()),
        (c"ftruncate", ftruncate as *const ()),
    ];
    // SAFETY: SQLite casts each pointer back to the signature of the call that it replaces.
    calls.into_iter().all(|(name, call)| unsafe {
        set(vfs, name.as_ptr(), mem::transmute::<*const (), ffi::sqlite3_syscall_ptr>(call)) == ffi::SQLITE_OK
    })
}

unsafe extern "C" fn pwrite(descriptor: c_int, buffer: *const c_void, length: usize, offset: i64) -> isize {
    // SAFETY: SQLite passes an open descriptor.
    let file = unsafe { BorrowedFd::borrow_raw(descriptor) };
    // SAFETY: SQLite passes a buffer of that length.
    let bytes = unsafe { slice::from_raw_parts(buffer.cast::<u8>(), length) };
    let offset = offset.unsigned_abs();
    let mut write_prefix = |count: usize| {
        let mut written = 0;
        while written < count {
            let write = || rustix::io::pwrite(file, &bytes[written..count], offset + written as u64);
            match rustix::io::retry_on_intr(write)? {
                0 => return Err(Errno::IO),
                more => written += more,
            }
        }
        Ok(())
    };
    match current().write(file, Some(offset), length, &mut write_prefix) {
        Ok(()) => length.cast_signed(),
        Err(error) => fail(error) as isize,
    }
}

unsafe extern "C" fn ftruncate(descriptor: c_int, size: i64) -> c_int {
    // SAFETY: SQLite passes an open descriptor.
    let file = unsafe { BorrowedFd::borrow_raw(descriptor) };
    current().set_size(file, size.unsigned_abs()).map_or_else(fail, |()| 0)
}

/// Never panics, since SQLite calls it.
fn current() -> VolumeQuota {
    CURRENT.try_with(|current| current.try_borrow().ok()?.clone()).ok().flatten().unwrap_or_default()
}

/// Sets `errno`, and returns the result of a failed system call.
pub(super) fn fail(error: Errno) -> c_int {
    errno::set_errno(errno::Errno(error.raw_os_error()));
    -1
}
