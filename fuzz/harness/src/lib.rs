//! Runs a fuzz target with a memory limit.
//!
//! Without a sanitizer, libFuzzer only samples the resident size once per second. That misses short peaks, and large
//! allocations that are never written.

use std::alloc::System;
use std::sync::Once;

use cap::Cap;

/// The bytes that one input may have allocated at a time. Exceeding it aborts the process, which is a finding. It is
/// twice the largest buffer that a target may allocate on purpose, that of a WebSocket message.
const INPUT_MEMORY_BYTES_MAX: usize = 64 << 20;

#[global_allocator]
static ALLOCATOR: Cap<System> = Cap::new(System, usize::MAX);

/// Runs `target` on one input.
pub fn run<T>(target: fn(&[u8]) -> T, data: &[u8]) {
    // Rust's `main` ignores this signal, but libFuzzer has its own.
    static IGNORE_SIGPIPE: Once = Once::new();
    // SAFETY: no handler is installed.
    IGNORE_SIGPIPE.call_once(|| _ = unsafe { libc::signal(libc::SIGPIPE, libc::SIG_IGN) });

    let limit = ALLOCATOR.allocated() + INPUT_MEMORY_BYTES_MAX;
    ALLOCATOR.set_limit(limit).expect("the limit should exceed the allocated bytes");
    target(data);
}
