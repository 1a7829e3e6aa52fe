//! Emulates SIGPIPE by overriding libc's `write`.
//!
//! WASI file descriptors return the same error for a closed pipe, which should terminate the tool silently,
//! and for a full disk, which the tool must report. The underlying stream distinguishes the two.

use std::ffi::{c_int, c_void};

use wasip2::cli::{stderr, stdout};
use wasip2::io::streams::StreamError;

/// The exit code of a process killed by SIGPIPE.
const SIGPIPE_EXIT_CODE: u8 = 141;
/// Maximum size of one blocking WASI write. Larger writes are split, and a failure in a later chunk closes
/// the stream, which would make a full disk look like a closed pipe.
const WRITE_BYTES_MAX: usize = 4096;

#[unsafe(no_mangle)]
extern "C" fn write(descriptor: c_int, bytes: *const c_void, count: usize) -> isize {
    let max_count = if matches!(descriptor, 1 | 2) { WRITE_BYTES_MAX } else { usize::MAX };
    let piece = libc::iovec { iov_base: bytes.cast_mut(), iov_len: count.min(max_count) };
    // SAFETY: the caller guarantees that `bytes` is valid for `count` bytes, and `writev` only reads them.
    let written = unsafe { libc::writev(descriptor, &piece, 1) };
    if written < 0 {
        let stream = match descriptor {
            1 => stdout::get_stdout(),
            2 => stderr::get_stderr(),
            _ => return written,
        };
        if matches!(stream.check_write(), Err(StreamError::Closed)) {
            wasip2::cli::exit::exit_with_code(SIGPIPE_EXIT_CODE);
        }
    }
    written
}
