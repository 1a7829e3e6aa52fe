//! A child process and the resources that it and its descendants use.
//!
//! The child leads a new process group, which is killed on drop. It is not reaped before then, so its ID cannot be
//! reused.

use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use rustix::process::{self, Pid, Signal, WaitId, WaitIdOptions};

use crate::machine::{field, read};

/// Number of log lines that an error quotes.
const LOG_LINES: usize = 15;

pub struct Process {
    child: Child,
    log: PathBuf,
}

/// Memory use in megabytes.
#[derive(Clone, Copy, Default)]
pub struct Memory {
    /// Proportional set size: shared pages are divided among the processes that map them.
    pub proportional: f64,
    /// Resident memory that is not backed by a file.
    pub anonymous: f64,
}

impl Process {
    /// Starts a process that appends its output to `log`.
    pub fn spawn(command: &mut Command, log: PathBuf) -> Result<Self> {
        let file = File::options().create(true).append(true).open(&log)?;
        command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file).process_group(0);
        // With this variable, wasmtime captures a backtrace whenever it drops an instance.
        command.env_remove("RUST_BACKTRACE");
        // With this one, a cluster would reuse the code that an earlier round compiled.
        command.env_remove("CORACLE_CODE_CACHE_DIR");
        // SAFETY: the closure makes one system call and does not allocate.
        #[expect(unsafe_code, reason = "children must exit even if the benchmark is killed")]
        unsafe {
            command.pre_exec(|| Ok(process::set_parent_process_death_signal(Some(Signal::TERM))?));
        }
        let child = command.spawn().with_context(|| format!("failed to run {:?}", command.get_program()))?;
        Ok(Self { child, log })
    }

    pub fn signal(&self, signal: Signal) -> Result<()> {
        Ok(process::kill_process(self.pid(), signal)?)
    }

    pub fn has_exited(&self) -> Result<bool> {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        Ok(process::waitid(WaitId::Pid(self.pid()), options)?.is_some())
    }

    pub fn output(&self) -> Result<String> {
        Ok(String::from_utf8_lossy(&fs::read(&self.log)?).into_owned())
    }

    /// The end of the process's output, for error messages.
    pub fn last_output(&self) -> Result<String> {
        let output = self.output()?;
        let lines: Vec<_> = output.lines().collect();
        Ok(format!("{}:\n{}", self.log.display(), lines[lines.len().saturating_sub(LOG_LINES)..].join("\n")))
    }

    /// User and system time in seconds, including that of descendants that have exited.
    pub fn cpu_seconds(&self) -> Result<f64> {
        let times = self.read_group(|pid| {
            let stat = read(&format!("/proc/{pid}/stat"))?;
            let children = stat_field(&stat, 16)? + stat_field(&stat, 17)?;
            Ok(cpu_clock(pid)? + children as f64 / rustix::param::clock_ticks_per_second() as f64)
        })?;
        Ok(times.iter().sum())
    }

    pub fn memory(&self) -> Result<Vec<Memory>> {
        self.read_group(|pid| {
            let rollup = read(&format!("/proc/{pid}/smaps_rollup"))?;
            let megabytes = |name| anyhow::Ok(field(&rollup, name)? * 1024.0 / 1e6);
            Ok(Memory { proportional: megabytes("Pss:")?, anonymous: megabytes("Anonymous:")? })
        })
    }

    /// Counts the entries of a directory in `/proc/PID`, such as `fd` or `task`.
    pub fn count(&self, directory: &str) -> Result<usize> {
        let counts = self.read_group(|pid| Ok(fs::read_dir(format!("/proc/{pid}/{directory}"))?.count()))?;
        Ok(counts.iter().sum())
    }

    fn pid(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    /// Reads a value for each process in the group. Only the leader must succeed: the others may exit at any time.
    fn read_group<T>(&self, value: impl Fn(i32) -> Result<T>) -> Result<Vec<T>> {
        let leader = self.pid().as_raw_pid();
        let mut values = vec![value(leader)?];
        for entry in fs::read_dir("/proc")? {
            let Ok(pid) = entry?.file_name().to_string_lossy().parse::<i32>() else { continue };
            let group = read(&format!("/proc/{pid}/stat")).and_then(|stat| stat_field(&stat, 5));
            if pid != leader && group.is_ok_and(|group| group == i64::from(leader)) {
                values.extend(value(pid).ok());
            }
        }
        Ok(values)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = process::kill_process_group(self.pid(), Signal::KILL);
        let _ = self.child.wait();
    }
}

/// Returns a numeric field of `/proc/PID/stat`, numbered as in proc(5).
fn stat_field(stat: &str, number: usize) -> Result<i64> {
    // The second field is the command name, which can contain spaces and parentheses.
    let field = stat.rsplit_once(')').and_then(|(_, rest)| rest.split_whitespace().nth(number - 3));
    Ok(field.with_context(|| format!("invalid process status {stat:?}"))?.parse()?)
}

/// Reads a process's CPU clock, in seconds.
#[expect(unsafe_code, reason = "/proc has a resolution of 10 ms, and rustix cannot read this clock")]
fn cpu_clock(pid: i32) -> Result<f64> {
    let mut clock = 0;
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: both pointers refer to local variables.
    let is_read = unsafe {
        libc::clock_getcpuclockid(pid, &raw mut clock) == 0 && libc::clock_gettime(clock, &raw mut time) == 0
    };
    ensure!(is_read, "failed to read the CPU clock of process {pid}");
    Ok(time.tv_sec as f64 + time.tv_nsec as f64 / 1e9)
}
