//! Ends a tool that writes to a pipe which nobody reads, as SIGPIPE does on Linux. The file descriptors of WASI give the
//! same error for that and for a full disk, which tools have to complain of; the stream behind one tells them apart. So
//! the function of C by which all of them write is replaced here.

use std::ffi::{c_int, c_void};

use wasip2::cli::{stderr, stdout};
use wasip2::io::streams::StreamError;

/// The exit code of a program that SIGPIPE has ended.
const UNREAD: u8 = 141;
/// Bytes that a stream takes at a time, by WASI. More are written in parts, and where a later part fails, the next write
/// finds a stream that is closed: nobody would hear of the full disk.
const WRITE_BYTES_MAX: usize = 4096;

#[unsafe(no_mangle)]
extern "C" fn write(descriptor: c_int, bytes: *const c_void, count: usize) -> isize {
    let most = if matches!(descriptor, 1 | 2) { WRITE_BYTES_MAX } else { usize::MAX };
    let piece = libc::iovec { iov_base: bytes.cast_mut(), iov_len: count.min(most) };
    // SAFETY: whoever calls `write` gives `count` bytes, which `writev` only reads.
    let written = unsafe { libc::writev(descriptor, &piece, 1) };
    if written < 0 {
        let stream = match descriptor {
            1 => stdout::get_stdout(),
            2 => stderr::get_stderr(),
            _ => return written,
        };
        if matches!(stream.check_write(), Err(StreamError::Closed)) {
            wasip2::cli::exit::exit_with_code(UNREAD);
        }
    }
    written
}
