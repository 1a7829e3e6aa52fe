//! Measures and pauses another thread of this process, wherever it is in its code.
//!
//! A pause is a signal whose handler sleeps briefly. It ends without the sender's help, so a thread that is paused while
//! it holds a lock delays others, but cannot cause a deadlock.

#![expect(unsafe_code, reason = "rustix has no API for signal handlers or the clocks of other threads")]

use std::ffi::c_int;
use std::sync::LazyLock;
use std::time::Duration;

pub(crate) use self::system::Thread;

/// The length of one pause. A pause that is requested during another follows it without a gap.
pub(crate) const PAUSE: Duration = Duration::from_millis(12);

/// Its default action is to do nothing, and Coracle's sockets never cause it. Go preempts with it too.
const SIGNAL: c_int = libc::SIGURG;

static HAS_HANDLER: LazyLock<bool> = LazyLock::new(install_handler);

fn install_handler() -> bool {
    // SAFETY: All zeros are a valid `sigaction`, and the handler is async-signal-safe.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        action.sa_sigaction = sleep as extern "C" fn(c_int) as usize;
        action.sa_flags = libc::SA_RESTART;
        libc::sigaction(SIGNAL, &raw const action, std::ptr::null_mut()) == 0
    }
}

/// On Linux, rustix makes the system call itself, so `errno` is unchanged. Elsewhere, only another signal changes it.
extern "C" fn sleep(_: c_int) {
    let time = rustix::time::Timespec { tv_sec: 0, tv_nsec: PAUSE.subsec_nanos().into() };
    let _ = rustix::thread::nanosleep(&time);
}

#[cfg(target_os = "linux")]
mod system {
    use std::ffi::c_int;

    use super::{HAS_HANDLER, SIGNAL};

    /// A thread, by its ID in the kernel.
    #[derive(Debug, Clone, Copy)]
    pub(crate) struct Thread {
        id: c_int,
        clock: Option<libc::clockid_t>,
    }

    impl Thread {
        pub(crate) fn current() -> Self {
            thread_local! {
                static CURRENT: Thread = {
                    let mut clock = 0;
                    // SAFETY: The thread is running, and the pointer is valid for writes.
                    let status = unsafe { libc::pthread_getcpuclockid(libc::pthread_self(), &raw mut clock) };
                    Thread { id: rustix::thread::gettid().as_raw_pid(), clock: (status == 0).then_some(clock) }
                };
            }
            CURRENT.with(|thread| *thread)
        }

        /// The CPU time that it has used, in nanoseconds.
        pub(crate) fn cpu_ns(self) -> Option<u64> {
            let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
            // SAFETY: The pointer is valid for writes.
            let status = unsafe { libc::clock_gettime(self.clock?, &raw mut time) };
            (status == 0).then(|| time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64)
        }

        /// Makes it sleep for one [`PAUSE`](super::PAUSE).
        pub(crate) fn pause(self) {
            if *HAS_HANDLER {
                // SAFETY: The call takes only integers, and reaches only threads of this process.
                unsafe { libc::syscall(libc::SYS_tgkill, libc::getpid(), self.id, SIGNAL) };
            }
        }
    }
}

#[cfg(target_os = "macos")]
mod system {
    use super::{HAS_HANDLER, SIGNAL};

    /// A thread, with its Mach port.
    #[derive(Debug, Clone, Copy)]
    pub(crate) struct Thread {
        id: libc::pthread_t,
        port: libc::mach_port_t,
    }

    impl Thread {
        pub(crate) fn current() -> Self {
            // SAFETY: The thread is running. The port is borrowed, so it need not be released.
            unsafe {
                let id = libc::pthread_self();
                Self { id, port: libc::pthread_mach_thread_np(id) }
            }
        }

        /// The CPU time that it has used, in nanoseconds.
        pub(crate) fn cpu_ns(self) -> Option<u64> {
            // SAFETY: The structure has only integers.
            let mut info: libc::thread_basic_info = unsafe { std::mem::zeroed() };
            let mut count = libc::THREAD_BASIC_INFO_COUNT;
            let flavor = libc::THREAD_BASIC_INFO as libc::thread_flavor_t;
            // SAFETY: The pointers are valid for writes, and `count` is the size of `info`.
            let status =
                unsafe { libc::thread_info(self.port, flavor, (&raw mut info).cast(), &raw mut count) };

            let ns = |time: libc::time_value_t| {
                time.seconds as u64 * 1_000_000_000 + time.microseconds as u64 * 1000
            };
            (status == libc::KERN_SUCCESS).then(|| ns(info.user_time) + ns(info.system_time))
        }

        /// Makes it sleep for one [`PAUSE`](super::PAUSE).
        pub(crate) fn pause(self) {
            if *HAS_HANDLER {
                // SAFETY: macOS looks the ID up among this process's threads, and fails if the thread has exited.
                unsafe { libc::pthread_kill(self.id, SIGNAL) };
            }
        }
    }
}
