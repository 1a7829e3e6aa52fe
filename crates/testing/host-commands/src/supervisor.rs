//! The process between the runtime and a host command; `process` describes their protocol.
//!
//! It plays the part of a PID namespace. As a subreaper it inherits the command's orphans, even those that have left
//! the process group, and it kills them all when the command exits or the runtime closes the socket. It leads a new
//! session, so that it survives signals to the cluster's process group. Its exit code is the command's.

use std::io::{self, BufRead as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, ExitCode, Stdio};
use std::thread;

use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::{Errno, retry_on_intr};
use rustix::process::{
    Pid, Signal, WaitOptions, getpid, kill_process, set_child_subreaper, set_parent_process_death_signal,
    setsid, wait,
};

use super::process::Launch;
use super::procfs;

/// Signals for the command's process group, which the supervisor ignores.
const GROUP_SIGNALS: [libc::c_int; 6] =
    [libc::SIGTERM, libc::SIGINT, libc::SIGHUP, libc::SIGQUIT, libc::SIGUSR1, libc::SIGUSR2];
/// A process that a signal has terminated is reported with this exit code plus the signal's number.
const SIGNAL_BASE: i32 = 128;

pub(super) fn run() -> ExitCode {
    let started = start();
    let response = started.as_ref().map_or_else(|error| format!("{error}\n"), |_| "\n".to_owned());
    // If the runtime has exited, `supervise` notices.
    let _ = rustix::io::write(io::stdin(), response.as_bytes());
    let code = started.and_then(supervise);
    kill_descendants();
    code.ok().and_then(|code| u8::try_from(code).ok()).map_or(ExitCode::FAILURE, ExitCode::from)
}

fn start() -> io::Result<Child> {
    close_inherited_descriptors();
    setsid()?;
    set_child_subreaper(Some(getpid()))?;
    // Descendants must remain processes that this user can kill.
    rustix::thread::set_no_new_privs(true)?;
    set_group_signals(libc::SIG_IGN);

    let mut request = String::new();
    io::stdin().lock().read_line(&mut request)?;
    let launch: Launch = serde_json::from_str(&request)?;
    let (executable, args) = launch.argv.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    if let Some(root) = launch.service_account_root {
        redirect_service_account(root)
            .map_err(|error| io::Error::other(format!("failed to enable inClusterConfig: {error}")))?;
    }
    let mut command = Command::new(executable);
    command.args(args).env_clear().envs(launch.env).current_dir(launch.working_dir);
    command.stdin(if launch.has_stdin { Stdio::piped() } else { Stdio::null() });
    #[expect(unsafe_code, reason = "the closure makes only async-signal-safe system calls")]
    unsafe {
        command.pre_exec(|| {
            set_group_signals(libc::SIG_DFL);
            Ok(set_parent_process_death_signal(Some(Signal::KILL))?)
        });
    }
    command.spawn()
}

/// Reaps orphans until the command exits, and returns its exit code.
fn supervise(mut child: Child) -> io::Result<i32> {
    let command = Pid::from_child(&child);
    if let Some(mut input) = child.stdin.take() {
        thread::Builder::new().spawn(move || io::copy(&mut io::stdin(), &mut input))?;
    }
    thread::Builder::new().spawn(move || {
        // Without requested events, this returns only once the runtime has closed the socket.
        let _ = retry_on_intr(|| poll(&mut [PollFd::new(&io::stdin(), PollFlags::empty())], None));
        kill_process(command, Signal::KILL)
    })?;
    loop {
        if let Some((pid, status)) = retry_on_intr(|| wait(WaitOptions::empty()))?
            && pid == command
        {
            let signaled = || SIGNAL_BASE + status.terminating_signal().unwrap_or_default();
            return Ok(status.exit_status().unwrap_or_else(signaled));
        }
    }
}

/// Kills one generation of descendants after another, as each is orphaned and becomes this process's children.
fn kill_descendants() {
    loop {
        match wait(WaitOptions::NOHANG) {
            Ok(Some(_)) | Err(Errno::INTR) => continue,
            Ok(None) => {}
            Err(_) => return,
        }
        // Failures are retried in the next round.
        for child in procfs::children(getpid()) {
            let _ = kill_process(child, Signal::KILL);
        }
        let _ = wait(WaitOptions::empty());
    }
}

#[expect(unsafe_code, reason = "the default and ignoring dispositions run no handler")]
fn set_group_signals(disposition: libc::sighandler_t) {
    for signal in GROUP_SIGNALS {
        unsafe { libc::signal(signal, disposition) };
    }
}

/// Closes what the cluster has inherited from its own parent. Has no effect before Linux 5.9.
#[expect(unsafe_code, reason = "nothing in this process owns a descriptor yet")]
fn close_inherited_descriptors() {
    unsafe { libc::syscall(libc::SYS_close_range, 3, libc::c_uint::MAX, 0) };
}

#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
use super::service_account::redirect as redirect_service_account;

#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
fn redirect_service_account(_root: std::path::PathBuf) -> io::Result<()> {
    Err(io::Error::other("this architecture is not supported"))
}
