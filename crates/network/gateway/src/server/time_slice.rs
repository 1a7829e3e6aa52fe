//! Short time slices for the gateway's threads. Linux runs the thread with the earliest deadline, and a
//! shorter slice gives an earlier one: requests wait less behind CPU-bound guests, at the same CPU share.
//! This needs no privilege (sched_setattr(2)); kernels before 6.12 ignore it.

use std::io;

use libc::{SCHED_OTHER, SYS_sched_getattr, SYS_sched_setattr, c_long, sched_attr, syscall};

/// Enough for about ten requests. The kernel's default is 0.7 to 3 ms, depending on the CPU count.
const SLICE_NS: u64 = 300_000;
const THIS_THREAD: c_long = 0;
const NO_FLAGS: c_long = 0;

/// Shortens the calling thread's time slice. Keeps its nice value and any scheduling policy that an operator
/// has set.
#[expect(unsafe_code, reason = "neither std nor rustix has this call")]
pub(super) fn shorten() -> io::Result<()> {
    let short = sched_attr { sched_runtime: SLICE_NS, ..attributes()? };
    if short.sched_policy != SCHED_OTHER.cast_unsigned() {
        return Ok(());
    }
    // SAFETY: the kernel reads as many bytes as it has written into this structure.
    check(unsafe { syscall(SYS_sched_setattr, THIS_THREAD, &raw const short, NO_FLAGS) })
}

#[expect(unsafe_code, reason = "neither std nor rustix has this call")]
fn attributes() -> io::Result<sched_attr> {
    // SAFETY: the structure has only integers, and the kernel is given its size.
    unsafe {
        let mut own: sched_attr = std::mem::zeroed();
        check(syscall(SYS_sched_getattr, THIS_THREAD, &raw mut own, size_of::<sched_attr>(), NO_FLAGS))?;
        Ok(own)
    }
}

fn check(result: c_long) -> io::Result<()> {
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shortens_time_slice_and_preserves_nice_value() {
        let in_thread = || {
            let nice = rustix::process::nice(3).unwrap();
            // Some sandboxes have no such calls, and older kernels report no slice.
            let Ok(before) = attributes() else { return assert!(shorten().is_err()) };
            let has_slice = before.sched_runtime > 0 && before.sched_policy == SCHED_OTHER.cast_unsigned();
            shorten().unwrap();
            let after = attributes().unwrap();
            assert_eq!((after.sched_nice, after.sched_runtime == SLICE_NS), (nice, has_slice));
        };
        std::thread::spawn(in_thread).join().unwrap();
    }
}
