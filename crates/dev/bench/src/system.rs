//! The processes of one contender, which are measured together, and their temporary directory.

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use tempfile::TempDir;

use crate::client::TIMEOUT;
use crate::process::{Memory, Process};

/// The initial polling interval for a wait that is timed.
pub const PRECISE: Duration = Duration::from_millis(1);
/// The initial polling interval for other waits.
pub const RELAXED: Duration = Duration::from_millis(100);

pub struct System {
    // Declared first, so that the processes are killed before their directory is removed.
    processes: Vec<Process>,
    dir: TempDir,
    cpu_seconds_at_lap: Cell<f64>,
}

impl System {
    pub fn new() -> Result<Self> {
        let dir = TempDir::with_prefix("coracle-bench-").context("failed to create a temporary directory")?;
        Ok(Self { processes: Vec::new(), dir, cpu_seconds_at_lap: Cell::new(0.0) })
    }

    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Writes a file below the system's directory, and creates its parent directories if necessary.
    pub fn write(&self, name: &str, contents: impl AsRef<[u8]>) -> Result<PathBuf> {
        let path = self.dir().join(name);
        let failed = || format!("failed to write {}", path.display());
        std::fs::create_dir_all(path.parent().unwrap_or(self.dir())).with_context(failed)?;
        std::fs::write(&path, contents).with_context(failed)?;
        Ok(path)
    }

    /// Starts a process in the system's directory, with its output in `NAME.log`.
    pub fn spawn(&mut self, name: &str, command: &mut Command) -> Result<()> {
        let log = self.dir().join(format!("{name}.log"));
        self.processes.push(Process::spawn(command.current_dir(self.dir.path()), log)?);
        Ok(())
    }

    /// The process that was started last.
    pub fn main(&self) -> Result<&Process> {
        self.processes.last().context("no process is running")
    }

    pub fn kill_main(&mut self) {
        self.processes.pop();
    }

    pub fn ensure_running(&self) -> Result<()> {
        for process in &self.processes {
            ensure!(!process.has_exited()?, "a process exited; {}", process.last_output()?);
        }
        Ok(())
    }

    /// Retries `attempt` until it succeeds, a process exits, or [`TIMEOUT`] passes. The interval grows to 2% of the
    /// elapsed time, so that polling does not slow down what it waits for.
    pub async fn wait_for<T>(
        &self,
        what: &str,
        interval: Duration,
        attempt: impl AsyncFn() -> Result<T>,
    ) -> Result<T> {
        let started_at = Instant::now();
        loop {
            let error = match attempt().await {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };
            self.ensure_running()?;
            ensure!(
                started_at.elapsed() < TIMEOUT,
                "timed out waiting for {what}: {error:#}\n{}",
                self.main()?.last_output()?
            );
            tokio::time::sleep(interval.max(started_at.elapsed() / 50)).await;
        }
    }

    /// Waits until the main process prints `text`.
    pub async fn wait_for_output(&self, text: &str) -> Result<()> {
        let is_printed = async || {
            ensure!(self.main()?.output()?.contains(text), "the output does not contain {text:?}");
            Ok(())
        };
        self.wait_for("startup", PRECISE, is_printed).await
    }

    /// Returns the CPU seconds that all processes have used since the previous call.
    pub fn lap(&self) -> Result<f64> {
        self.ensure_running()?;
        let total = self.processes.iter().map(Process::cpu_seconds).sum::<Result<f64>>()?;
        Ok(total - self.cpu_seconds_at_lap.replace(total))
    }

    pub fn memory(&self) -> Result<Memory> {
        self.ensure_running()?;
        let mut total = Memory::default();
        for process in &self.processes {
            for memory in process.memory()? {
                total.proportional += memory.proportional;
                total.anonymous += memory.anonymous;
            }
        }
        Ok(total)
    }
}
