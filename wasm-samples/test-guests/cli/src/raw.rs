//! Direct WASI preview 1 calls that bypass the standard library's path handling.

use std::fs::File;
use std::io;
use std::os::fd::FromRawFd;

/// File descriptor of the first preopened directory.
const PREOPEN_FD: i32 = 3;
/// The `fd_read`, `fd_seek` and `fd_filestat_get` rights.
const READ: i64 = (1 << 1) | (1 << 2) | (1 << 21);
/// The `symlink_follow` lookup flag.
const FOLLOW: i32 = 1;

#[link(wasm_import_module = "wasi_snapshot_preview1")]
unsafe extern "C" {
    #[allow(clippy::too_many_arguments)]
    fn path_open(
        fd: i32,
        dir_flags: i32,
        path: *const u8,
        path_length: usize,
        open_flags: i32,
        rights: i64,
        rights_inherited: i64,
        fd_flags: i32,
        opened: *mut i32,
    ) -> i32;
    fn path_symlink(target: *const u8, target_length: usize, fd: i32, path: *const u8, length: usize) -> i32;
}

fn checked(code: i32) -> io::Result<()> {
    if code == 0 { Ok(()) } else { Err(io::Error::from_raw_os_error(code)) }
}

/// Opens a file relative to the first preopened directory.
pub fn open(path: &str) -> io::Result<File> {
    let mut opened = -1;
    // SAFETY: all pointers are valid for the duration of the call.
    checked(unsafe { path_open(PREOPEN_FD, FOLLOW, path.as_ptr(), path.len(), 0, READ, 0, 0, &mut opened) })?;
    // SAFETY: the descriptor was just opened and has no other owner.
    Ok(unsafe { File::from_raw_fd(opened) })
}

/// Creates a symbolic link relative to the first preopened directory.
pub fn symlink(target: &str, path: &str) -> io::Result<()> {
    // SAFETY: all pointers are valid for the duration of the call.
    checked(unsafe { path_symlink(target.as_ptr(), target.len(), PREOPEN_FD, path.as_ptr(), path.len()) })
}
