//! Starts, measures and kills a child process.

use std::io::{self, Read as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use coracle_hint::Message;
use coracle_util::usage;
use parking_lot::Mutex;

use super::wire::ERROR_BYTES_MAX;
use super::{ARG0, JobError, Limits};

/// The only variables that a child inherits. Others may hold credentials.
const INHERITED: [&str; 3] = ["LD_LIBRARY_PATH", "RUST_BACKTRACE", "CORACLE_TEST_FAULTS"];

/// A child is stopped when the machine has fewer bytes available. Otherwise, the kernel would evict the code of running
/// programs for minutes before it kills the child.
const AVAILABLE_BYTES_MIN: u64 = 24 << 20;
/// How the message of Rust's allocator starts.
const ALLOCATION_FAILURE: &str = "memory allocation of ";

/// Prepares a child whose `argv[0]` is `role`. `executable` defaults to this one.
///
/// # Errors
/// If this executable cannot be found.
pub fn command(executable: Option<&Path>, role: &str) -> io::Result<Command> {
    let mut command = match executable {
        Some(path) => Command::new(path),
        // This works even if the file was replaced or deleted.
        None if cfg!(target_os = "linux") => Command::new("/proc/self/exe"),
        None => Command::new(std::env::current_exe()?),
    };
    let variables = INHERITED.iter().filter_map(|name| Some((name, std::env::var_os(name)?)));
    command.arg0(role).env_clear().envs(variables);
    Ok(command)
}

/// A child that runs a job. Dropping it waits until it is dead, so that its memory is free before the next one starts.
pub(super) struct Process {
    name: &'static str,
    child: Child,
    _listed: Listed,
    stderr: UnixStream,
    memory_bytes_max: u64,
    /// Whether the size of the machine determines `memory_bytes_max`.
    is_machine_limited: bool,
    memory_hint: Option<&'static str>,
}

/// The IDs of the processes that run jobs.
static PROCESS_IDS: Mutex<Vec<u32>> = Mutex::new(Vec::new());

/// Returns the IDs of the processes that run jobs, so that they can be measured. Some may have just exited.
#[must_use]
pub fn process_ids() -> Vec<u32> {
    PROCESS_IDS.lock().clone()
}

/// An entry of [`PROCESS_IDS`].
struct Listed(u32);

impl Listed {
    fn new(id: u32) -> Self {
        PROCESS_IDS.lock().push(id);
        Self(id)
    }
}

impl Drop for Listed {
    fn drop(&mut self) {
        PROCESS_IDS.lock().retain(|id| *id != self.0);
    }
}

impl Process {
    pub(super) fn spawn(
        name: &'static str,
        limits: Limits,
        memory_hint: Option<&'static str>,
        socket: OwnedFd,
    ) -> io::Result<Self> {
        // Nobody reads this while the child runs, so neither end may block.
        let (stderr, far_stderr) = UnixStream::pair()?;
        stderr.set_nonblocking(true)?;
        far_stderr.set_nonblocking(true)?;

        // The limit must be reached before the kernel kills the child, or the job would be retried.
        let machine_bytes = Some(coracle_util::memory::capacity_bytes() / 4 * 3).filter(|bytes| *bytes > 0);
        let memory_bytes_max = limits.memory_bytes.min(machine_bytes.unwrap_or(u64::MAX));

        let child = command(None, ARG0)?
            .args([name, &limits.cpu_seconds.to_string()])
            // A confined process cannot read the limit of its cgroup.
            .env("RAYON_NUM_THREADS", std::thread::available_parallelism().map_or(1, usize::from).to_string())
            .stdin(Stdio::piped())
            .stdout(socket)
            .stderr(OwnedFd::from(far_stderr))
            .spawn()?;
        let _listed = Listed::new(child.id());
        let is_machine_limited = memory_bytes_max < limits.memory_bytes;
        Ok(Self { name, child, _listed, stderr, memory_bytes_max, is_machine_limited, memory_hint })
    }

    /// Fails if the child exceeds its memory limit, or the machine is about to run out.
    pub(super) fn check_memory(&self) -> Result<(), JobError> {
        let Some(bytes) = usage::process_memory_bytes(self.child.id()) else { return Ok(()) };
        if bytes > self.memory_bytes_max {
            let problem = format!("exceeded the limit of {} MiB of memory", self.memory_bytes_max >> 20);
            return Err(JobError::Rejected(match self.is_machine_limited {
                true => self.describe_shortage(&problem),
                false => format!("{} {problem}", self.name),
            }));
        }

        if bytes > AVAILABLE_BYTES_MIN {
            let machine = usage::physical_memory();
            if machine.total > 0 && machine.available < AVAILABLE_BYTES_MIN {
                let problem = format!("was stopped at {} MiB", bytes >> 20);
                return Err(JobError::Interrupted(self.describe_shortage(&problem)));
            }
        }
        Ok(())
    }

    fn describe_shortage(&self, problem: &str) -> String {
        let message = Message::new(format!("not enough memory on this machine: {} {problem}", self.name));
        match self.memory_hint {
            Some(hint) => message.hint(hint).to_string(),
            None => message.to_string(),
        }
    }

    /// The CPU time that the child has used; `None` if it cannot be measured.
    pub(super) fn cpu_time(&self) -> Option<Duration> {
        usage::process_cpu_time(self.child.id())
    }

    /// Explains why the child has closed its socket.
    pub(super) fn diagnose(&mut self) -> JobError {
        // This does not change the status of a child that is already exiting.
        let _ = self.child.kill();
        let status = match self.child.wait() {
            Ok(status) => status,
            Err(error) => return JobError::Interrupted(format!("failed to wait for {}: {error}", self.name)),
        };
        if status.signal() == Some(libc::SIGXCPU) {
            return JobError::Rejected(format!("{} exceeded its CPU time limit", self.name));
        }

        let mut message = Vec::new();
        // What was read before an error is retained.
        let _ = (&self.stderr).take(ERROR_BYTES_MAX as u64).read_to_end(&mut message);
        if message.is_empty() && status.signal() == Some(libc::SIGKILL) {
            return JobError::Interrupted(self.describe_shortage("was killed, probably by the kernel"));
        }
        if message.starts_with(ALLOCATION_FAILURE.as_bytes()) {
            return JobError::Interrupted(self.describe_shortage("failed to allocate memory"));
        }
        if message.is_empty() {
            return JobError::Interrupted(format!("{} ended unexpectedly ({status})", self.name));
        }
        classify(&message)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Both fail only if it has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Blames a job's error message on its input, unless the machine was short of memory or threads.
pub(super) fn classify(message: &[u8]) -> JobError {
    let message = String::from_utf8_lossy(message).into_owned();
    let mentions =
        |code: &io::Error| message.contains(&code.to_string()) || message.contains(&format!("{code:?}"));
    let codes = [libc::EAGAIN, libc::ENOMEM].map(io::Error::from_raw_os_error);
    if message.starts_with(ALLOCATION_FAILURE) || codes.iter().any(mentions) {
        JobError::Interrupted(message)
    } else {
        JobError::Rejected(message)
    }
}
