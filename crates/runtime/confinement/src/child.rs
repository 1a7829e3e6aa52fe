//! Process settings that a child applies before it is confined.

use std::os::fd::RawFd;
use std::{fs, io};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Disables core dumps and, on Linux, closes all descriptors except the standard streams. Call this first in
/// `main`, before anything owns a descriptor.
///
/// # Errors
/// If `/proc` is not mounted, or the limit cannot be set.
pub fn prepare_child() -> io::Result<()> {
    if cfg!(target_os = "linux") {
        close_inherited()?;
    }
    // Linux ignores a limit of 0 when it pipes dumps to a handler, but honours 1. Clearing the dumpable flag
    // instead would make `/proc/PID` inaccessible to a node that is not root.
    let bytes = Some(getrlimit(Resource::Core).maximum.map_or(1, |maximum| maximum.min(1)));
    Ok(setrlimit(Resource::Core, Rlimit { current: bytes, maximum: bytes })?)
}

/// Has Linux kill this process when the *thread* that spawned it exits. The caller must detect a parent that has
/// already exited, for example by reading from it.
///
/// # Errors
/// If the kernel rejects the request.
pub fn die_with_parent() -> io::Result<()> {
    #[cfg(target_os = "linux")]
    rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL))?;
    Ok(())
}

/// Ignores the signals that terminals and service managers send to a whole process group, so that the parent
/// controls the shutdown.
#[expect(unsafe_code, reason = "rustix cannot set signal dispositions")]
pub fn ignore_termination_signals() {
    for signal in [libc::SIGTERM, libc::SIGINT, libc::SIGHUP] {
        // SAFETY: no handler is installed.
        unsafe { libc::signal(signal, libc::SIG_IGN) };
    }
}

#[expect(unsafe_code, reason = "inherited descriptors have no owner")]
fn close_inherited() -> io::Result<()> {
    let mut open = Vec::new();
    for entry in fs::read_dir("/proc/self/fd")? {
        open.extend(entry?.file_name().to_string_lossy().parse::<RawFd>().ok());
    }
    for descriptor in open.into_iter().filter(|descriptor| *descriptor > libc::STDERR_FILENO) {
        // SAFETY: nothing owns a descriptor yet. The one for the listing is closed, and has not been reused.
        unsafe { libc::close(descriptor) };
    }
    Ok(())
}
