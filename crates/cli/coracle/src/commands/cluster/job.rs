//! The processes that `coracle cluster run` starts for the user, which must not outlive it.
//!
//! They share a process group with a shell that kills the group when a pipe closes, which also happens if this process
//! is killed. A command whose standard input is a terminal must stay in the foreground group to read from it; then
//! only the command itself is killed.

use std::ffi::OsStr;
use std::io::{self, IsTerminal as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Stdio};

use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tokio::process::Command;

/// The signals that are passed on to the command.
pub(super) const FORWARDED: [Signal; 6] =
    [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM, Signal::USR1, Signal::USR2];
const WATCHDOG: &str = "trap '' HUP INT QUIT TERM USR1 USR2; read -r line; kill -s KILL 0";

/// A set of processes. Dropping it kills them.
pub(super) struct Job {
    /// The group's leader. `None` in a terminal, or without a shell.
    watchdog: Option<Child>,
    is_interactive: bool,
}

impl Job {
    pub(super) fn new() -> Self {
        let is_interactive = io::stdin().is_terminal();
        let mut shell = std::process::Command::new("/bin/sh");
        shell.args(["-c", WATCHDOG]).env_clear().process_group(0);
        shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        Self { watchdog: if is_interactive { None } else { shell.spawn().ok() }, is_interactive }
    }

    /// Returns a command that runs as part of the job. It must be spawned from the main thread.
    pub(super) fn command(&self, program: &OsStr) -> Command {
        let mut command = Command::new(program);
        command.kill_on_drop(true);
        if let Some(watchdog) = &self.watchdog {
            command.process_group(Pid::from_child(watchdog).as_raw_nonzero().get());
        }
        #[cfg(target_os = "linux")]
        kill_with_parent(&mut command);
        command
    }

    /// Passes a signal on to the group, or else to `command`.
    pub(super) fn forward(&self, signal: Signal, command: Pid) {
        // An error means that the processes have exited.
        let _ = match &self.watchdog {
            // The terminal has sent these to the command as well.
            None if self.is_interactive && (signal == Signal::INT || signal == Signal::QUIT) => Ok(()),
            // Commands such as `timeout` move to a separate process group.
            Some(watchdog) if rustix::process::getpgid(Some(command)) == Ok(Pid::from_child(watchdog)) => {
                kill_process_group(Pid::from_child(watchdog), signal)
            }
            _ => kill_process(command, signal),
        };
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        // The group's ID cannot be reused before its leader is waited for.
        if let Some(watchdog) = &mut self.watchdog {
            let _ = kill_process_group(Pid::from_child(watchdog), Signal::KILL);
            let _ = watchdog.wait();
        }
    }
}

#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "the parent death signal can only be set by the child")]
fn kill_with_parent(command: &mut Command) {
    let parent = rustix::process::getpid();
    // SAFETY: the closure only makes system calls, which is allowed after `fork`.
    unsafe {
        command.pre_exec(move || {
            rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
            let is_alive = rustix::process::getppid() == Some(parent);
            if is_alive { Ok(()) } else { Err(rustix::io::Errno::SRCH.into()) }
        });
    }
}
