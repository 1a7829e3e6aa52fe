//! SQLite's default file system layer, except that it uses paths as given, quotas, and the file broker in a worker.
//!
//! A database's path leads through an open directory, such as `/proc/self/fd/7`. By default SQLite would resolve
//! that link once and open each journal by the resulting path, in which a guest can replace a directory with a
//! link to another volume.

#![expect(unsafe_code, reason = "rusqlite has no API for registering a VFS")]

use std::ffi::{CStr, c_char, c_int};
use std::ptr;
use std::sync::LazyLock;

use rusqlite::ffi;

use super::Error;

const NAME: &CStr = c"coracle";

static IS_REGISTERED: LazyLock<bool> = LazyLock::new(register);

/// Returns the name of the VFS, after registering it on first use.
pub(super) fn name() -> Result<&'static CStr, Error> {
    IS_REGISTERED.then_some(NAME).ok_or_else(|| Error::Other("failed to register the SQLite VFS".to_owned()))
}

fn register() -> bool {
    // SAFETY: The default VFS is a static that only registration modifies. The copy is never freed. Databases
    // are opened only after this, and keep their directories open.
    unsafe {
        let default = ffi::sqlite3_vfs_find(ptr::null());
        if default.is_null() {
            return false;
        }
        let mut vfs = default.read();
        vfs.zName = NAME.as_ptr();
        vfs.pNext = ptr::null_mut();
        vfs.xFullPathname = Some(copy_path);
        if !super::quota::install(&mut vfs) {
            return false;
        }
        #[cfg(target_os = "linux")]
        if coracle_file_broker::is_connected() && !super::brokered::install(&mut vfs) {
            return false;
        }
        // SQLite seeds its random numbers from the default VFS.
        ffi::sqlite3_vfs_register(Box::into_raw(Box::new(vfs)), 1) == ffi::SQLITE_OK
    }
}

unsafe extern "C" fn copy_path(
    _: *mut ffi::sqlite3_vfs,
    path: *const c_char,
    capacity: c_int,
    output: *mut c_char,
) -> c_int {
    // SAFETY: SQLite passes a C string.
    let length = unsafe { CStr::from_ptr(path) }.count_bytes() + 1;
    if length > usize::try_from(capacity).unwrap_or(0) {
        return ffi::SQLITE_CANTOPEN;
    }
    // SAFETY: `output` has `capacity` bytes.
    unsafe { ptr::copy(path, output, length) };
    ffi::SQLITE_OK
}
