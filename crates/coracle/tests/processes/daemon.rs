//! A server or agent whose output is captured, for tests in which it may fail to start.

use std::process::Command;
use std::sync::Mutex;

use anyhow::{Result, ensure};
use coracle_testkit::eventually;
use rustix::process::{Pid, Signal, kill_process};

use crate::Process;

/// Killed on drop.
pub(crate) struct Daemon {
    process: Mutex<Process>,
    output: tempfile::NamedTempFile,
}

impl Daemon {
    pub(crate) fn spawn(command: &mut Command) -> Result<Self> {
        let output = tempfile::NamedTempFile::new()?;
        command
            .env("NO_COLOR", "1")
            .stdout(output.as_file().try_clone()?)
            .stderr(output.as_file().try_clone()?);
        Ok(Self { process: Mutex::new(Process(command.spawn()?)), output })
    }

    /// Spawns the command and waits until it is running. The error contains its output.
    pub(crate) async fn start(command: &mut Command) -> Result<Self> {
        let daemon = Self::spawn(command)?;
        ensure!(daemon.has_started().await?, "failed to start: {}", daemon.output());
        Ok(daemon)
    }

    /// Waits until the process has either started or exited.
    pub(crate) async fn has_started(&self) -> Result<bool> {
        eventually("the process to start or exit", || async {
            let output = self.output();
            let has_started =
                output.lines().any(|line| line.starts_with("kubeconfig: ") || line.starts_with("node "));
            ensure!(has_started || self.has_exited(), "{output}");
            Ok(has_started)
        })
        .await
    }

    pub(crate) fn has_exited(&self) -> bool {
        self.process.lock().unwrap().0.try_wait().unwrap().is_some()
    }

    pub(crate) fn pid(&self) -> Pid {
        Pid::from_child(&self.process.lock().unwrap().0)
    }

    /// Standard output and standard error so far.
    pub(crate) fn output(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(self.output.path()).unwrap()).into_owned()
    }

    /// Shuts the process down cleanly.
    pub(crate) async fn stop(self) -> Result<()> {
        kill_process(self.pid(), Signal::TERM)?;
        self.exit().await.map(drop)
    }

    /// Waits for the process to exit and returns its output.
    pub(crate) async fn exit(&self) -> Result<String> {
        eventually("the process to exit", || async {
            ensure!(self.has_exited(), "{}", self.output());
            Ok(self.output())
        })
        .await
    }
}
