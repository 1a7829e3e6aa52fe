//! Wraps libc's `read` and `write`, so that command-line tools fail as they do on Linux.
//!
//! On WASI 0.2, wasi-libc reports every stream failure as `EIO`, even a full disk. It also keeps using a stream that
//! has failed or has reached the end of a file. The wrappers recover the cause, replace such streams, and emulate
//! SIGPIPE for stdout and stderr.
//!
//! To enable them, use `link.rs` as the binary's build script, and add `use posix_io as _;`.

use std::ffi::{c_int, c_void};
use std::{io, slice};

use wasip2::cli::{exit, stderr, stdout};
use wasip2::filesystem::types::{ErrorCode, filesystem_error_code};
use wasip2::io::streams::{OutputStream, StreamError};

/// Maximum size of one blocking WASI write. Callers repeat a short write.
pub const WRITE_BYTES_MAX: usize = 4096;
/// The exit code of a process killed by SIGPIPE.
const SIGPIPE_EXIT_CODE: u8 = 141;

unsafe extern "C" {
    fn __real_read(descriptor: c_int, buffer: *mut c_void, count: usize) -> isize;
    fn __real_write(descriptor: c_int, bytes: *const c_void, count: usize) -> isize;
}

#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_read(descriptor: c_int, buffer: *mut c_void, count: usize) -> isize {
    // SAFETY: the caller guarantees that `buffer` is valid for `count` bytes.
    let result = unsafe { __real_read(descriptor, buffer, count) };
    if result == 0 {
        // The file can still grow, as with `tail -f`.
        reopen_streams(descriptor, 0);
    }
    if !is_stream_failure(result) {
        return result;
    }

    // SAFETY: as above.
    retry_at_offset(descriptor, libc::SEEK_CUR, |offset| unsafe {
        libc::pread(descriptor, buffer, count, offset)
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_write(descriptor: c_int, bytes: *const c_void, count: usize) -> isize {
    let short_count = count.min(WRITE_BYTES_MAX);
    if count > 0 && matches!(descriptor, libc::STDOUT_FILENO | libc::STDERR_FILENO) {
        let stream =
            if descriptor == libc::STDOUT_FILENO { stdout::get_stdout() } else { stderr::get_stderr() };
        // SAFETY: the caller guarantees that `bytes` is valid for `count` bytes.
        return write_stdio(&stream, unsafe { slice::from_raw_parts(bytes.cast(), short_count) });
    }

    // SAFETY: as above.
    let result = unsafe { __real_write(descriptor, bytes, count) };
    if !is_stream_failure(result) {
        return result;
    }

    // SAFETY: `F_GETFL` accesses no memory.
    let flags = unsafe { libc::fcntl(descriptor, libc::F_GETFL) };
    let whence = if flags & libc::O_APPEND == 0 { libc::SEEK_CUR } else { libc::SEEK_END };
    // SAFETY: `short_count` does not exceed `count`.
    retry_at_offset(descriptor, whence, |offset| unsafe {
        libc::pwrite(descriptor, bytes, short_count, offset)
    })
}

/// Writes to stdout or stderr, which can be a pipe or a file. Exits silently if the reader has closed the pipe.
fn write_stdio(stream: &OutputStream, bytes: &[u8]) -> isize {
    let code = match stream.blocking_write_and_flush(bytes) {
        Ok(()) => return bytes.len().cast_signed(),
        Err(StreamError::Closed) => {
            exit::exit_with_code(SIGPIPE_EXIT_CODE);
            unreachable!()
        }
        Err(StreamError::LastOperationFailed(error)) => filesystem_error_code(&error),
    };
    fail(match code {
        Some(ErrorCode::FileTooLarge) => libc::EFBIG,
        Some(ErrorCode::InsufficientMemory) => libc::ENOMEM,
        Some(ErrorCode::InsufficientSpace) => libc::ENOSPC,
        Some(ErrorCode::Quota) => libc::EDQUOT,
        Some(ErrorCode::ReadOnly) => libc::EROFS,
        _ => libc::EIO,
    })
}

fn is_stream_failure(result: isize) -> bool {
    result < 0 && io::Error::last_os_error().raw_os_error() == Some(libc::EIO)
}

/// Repeats a failed transfer with `pread` or `pwrite`, which use no stream and therefore report the cause.
fn retry_at_offset(descriptor: c_int, whence: c_int, transfer: impl FnOnce(libc::off_t) -> isize) -> isize {
    // SAFETY: `lseek` accesses no memory.
    let offset = unsafe { libc::lseek(descriptor, 0, whence) };
    if offset < 0 {
        return fail(libc::EIO);
    }

    let count = transfer(offset);
    reopen_streams(descriptor, count.max(0) as libc::off_t);
    count
}

/// Advances a file's offset by `distance` bytes, and makes libc open new streams for the next transfer.
fn reopen_streams(descriptor: c_int, distance: libc::off_t) {
    // SAFETY: `lseek` accesses no memory.
    unsafe {
        // libc closes the streams only if the offset changes.
        let beyond = libc::lseek(descriptor, distance + 1, libc::SEEK_CUR);
        if beyond > 0 {
            libc::lseek(descriptor, beyond - 1, libc::SEEK_SET);
        }
    }
}

/// Sets `errno`, and returns the result of a failed call.
fn fail(errno: c_int) -> isize {
    // SAFETY: libc returns a valid pointer to this thread's `errno`.
    unsafe { *libc::__errno_location() = errno };
    -1
}
