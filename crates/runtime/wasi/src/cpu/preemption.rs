//! Measures and pauses another thread of this process, wherever it is in its code. Only Linux supports this.
//!
//! A pause is a signal whose handler sleeps briefly. It ends without the sender's help, so a thread that is paused while
//! it holds a lock delays others, but cannot cause a deadlock.

use std::time::Duration;

pub(crate) use self::system::Thread;

/// The length of one pause. A pause that is requested during another follows it without a gap.
pub(crate) const PAUSE: Duration = Duration::from_millis(12);

#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "rustix has no API for signal handlers or the clocks of other threads")]
mod system {
    use std::ffi::c_int;
    use std::sync::LazyLock;

    use super::PAUSE;

    /// Its default action is to do nothing, and Coracle's sockets never cause it. Go preempts with it too.
    const SIGNAL: c_int = libc::SIGURG;

    static HAS_HANDLER: LazyLock<bool> = LazyLock::new(install_handler);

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

        /// Makes it sleep for one [`PAUSE`].
        pub(crate) fn pause(self) {
            if *HAS_HANDLER {
                // SAFETY: The call takes only integers, and reaches only threads of this process.
                unsafe { libc::syscall(libc::SYS_tgkill, libc::getpid(), self.id, SIGNAL) };
            }
        }
    }

    fn install_handler() -> bool {
        // SAFETY: All zeros are a valid `sigaction`, and the handler is async-signal-safe.
        unsafe {
            let mut action: libc::sigaction = std::mem::zeroed();
            action.sa_sigaction = sleep as extern "C" fn(c_int) as usize;
            action.sa_flags = libc::SA_RESTART;
            libc::sigaction(SIGNAL, &raw const action, std::ptr::null_mut()) == 0
        }
    }

    /// rustix makes the system call itself, so `errno` is unchanged.
    extern "C" fn sleep(_: c_int) {
        let time = rustix::time::Timespec { tv_sec: 0, tv_nsec: PAUSE.subsec_nanos().into() };
        let _ = rustix::thread::nanosleep(&time);
    }
}

#[cfg(not(target_os = "linux"))]
mod system {
    #[derive(Debug, Clone, Copy)]
    pub(crate) struct Thread;

    impl Thread {
        pub(crate) fn current() -> Self {
            Self
        }

        pub(crate) fn cpu_ns(self) -> Option<u64> {
            None
        }

        pub(crate) fn pause(self) {}
    }
}
