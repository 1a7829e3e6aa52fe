//! Runs in the installed binary before a server or agent starts, and execs the current release.
//!
//! A binary on trial runs as a supervised child instead, and gets one attempt. If it exits, fails to confirm
//! in time, or the machine stops meanwhile, the previous binary runs again. Rollback does not depend on the
//! new binary. A requested rollback is a trial too, but is retried if the machine stops.
//!
//! If the state cannot be written, the current binary runs, and a pending trial is postponed.

use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use coracle_util::{datadir, disk_fault};
use rustix::process::{Pid, Signal, kill_process};
use tokio::signal::unix::{SignalKind, signal};

use crate::release::BuildVariant;
use crate::state::{OrderResult, Releases, Trial};
use crate::watchdog::Watchdog;
use crate::{backup, disk};

/// Set in a process started by the launcher, to the path of the installed binary.
const LAUNCHER: &str = "CORACLE_LAUNCHER";
/// Set if the launcher is the parent process.
const SUPERVISED: &str = "CORACLE_SUPERVISED";
/// Set if the launcher replaces a binary that has staged a trial.
const RESTARTED: &str = "CORACLE_RESTARTED";
/// Set to the order of a trial whose end the launcher could not record.
const ABANDONED_TRIAL: &str = "CORACLE_ABANDONED_TRIAL";
/// How long the launcher may take to back up or restore data, before it counts as hung.
const LAUNCH_TIMEOUT: Duration = Duration::from_secs(60 * 60);
/// The exit code with which a child asks the launcher to select a binary again (`EX_TEMPFAIL`).
const RESTART_CODE: i32 = 75;

/// How this process was launched.
#[derive(Debug, Clone)]
pub struct Launch {
    pub(crate) releases: Releases,
    pub(crate) variant: BuildVariant,
    installed: PathBuf,
    is_supervised: bool,
    wants_restart: Arc<AtomicBool>,
    watchdog: Watchdog,
}

/// Returns only if this binary is the one to run. Otherwise execs another, or supervises it and exits with
/// its status.
///
/// # Errors
/// When the state cannot be read, or the data directory is in use.
pub fn launch(data_dir: &Path, variant: BuildVariant) -> Result<Launch> {
    let launcher = std::env::var_os(LAUNCHER).map(PathBuf::from);
    let launch = Launch {
        releases: if launcher.is_none() { Releases::of_launcher(data_dir) } else { Releases::new(data_dir) },
        variant,
        installed: launcher
            .clone()
            .map_or_else(std::env::current_exe, Ok)
            .context("failed to locate the current executable")?,
        is_supervised: std::env::var_os(SUPERVISED).is_some(),
        wants_restart: Arc::default(),
        watchdog: Watchdog::from_env()?,
    };
    launch.releases.report_corruption()?;
    if launcher.is_none() {
        launch.exec_current()?;
    } else if !launch.is_supervised {
        launch.releases.set_abandoned_trial(std::env::var(ABANDONED_TRIAL).ok());
    } else {
        // Killing the launcher must kill this process too.
        #[cfg(target_os = "linux")]
        rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
    }
    Ok(launch)
}

impl Launch {
    /// The service manager's watchdog.
    #[must_use]
    pub fn watchdog(&self) -> &Watchdog {
        &self.watchdog
    }

    /// Makes [`Launch::restart_if_requested`] start the next binary.
    pub(crate) fn request_restart(&self) {
        self.wants_restart.store(true, Ordering::Relaxed);
    }

    /// Requests a restart that is unrelated to upgrades. Returns `false` during a trial, which a restart would fail.
    #[must_use]
    pub fn request_restart_unless_on_trial(&self) -> bool {
        let is_allowed = self.releases.load().is_ok_and(|state| state.trial.is_none());
        if is_allowed {
            self.request_restart();
        }
        is_allowed
    }

    /// Call after shutdown. Does not return if a restart was requested.
    pub fn restart_if_requested(self) -> Result<()> {
        if !self.wants_restart.load(Ordering::Relaxed) {
            return Ok(());
        }
        if self.is_supervised {
            std::process::exit(RESTART_CODE);
        }
        let mut command = self.command(&self.installed);
        command.env_remove(LAUNCHER).env_remove(RESTARTED);
        // An abandoned trial is still in the file, but no longer has permission to start. `load` omits it.
        if self.releases.load().is_ok_and(|state| state.trial.is_some()) {
            command.env(RESTARTED, "1");
        }
        let error = command.exec();
        Err(error).with_context(|| format!("failed to start {}", self.installed.display()))
    }

    fn exec_current(&self) -> Result<()> {
        self.watchdog.allow(LAUNCH_TIMEOUT);
        // A trial that a disk fault has ended must not count as failed once the disk has recovered.
        let started = self.releases.load()?.trial.filter(|trial| trial.has_started && !trial.is_local);
        let abandoned = std::env::var(ABANDONED_TRIAL).ok();
        self.releases.set_abandoned_trial(
            started.map(|trial| trial.order).filter(|order| abandoned.as_ref() == Some(order)),
        );
        self.repair_state()?;
        if std::env::var_os(RESTARTED).is_none() {
            self.releases.discard_ordered_trial()?;
        }
        while let Some(trial) = self.releases.load()?.trial {
            let verdict = match trial.next_attempt() {
                None => Err(anyhow::anyhow!(
                    "the machine or the service stopped during the trial run of the new binary"
                )),
                Some(attempt) => self.prepare(&attempt).and_then(|()| self.supervise(&attempt)),
            };
            if let Err(cause) = verdict {
                self.fail_trial(&trial.order, &cause)?;
            }
        }
        let state = self.releases.load()?;
        let Some(digest) = &state.current.digest else { return Ok(()) };
        let program = self.releases.binary_path(digest);
        Err(self.command(&program).exec()).with_context(|| format!("failed to start {}", program.display()))
    }

    /// Rewrites the state if it is corrupt, or another binary has been installed.
    fn repair_state(&self) -> Result<()> {
        let state = self.releases.load()?;
        if !self.releases.is_outdated(&state)? {
            return Ok(());
        }
        if !state.corruption.is_empty() {
            tracing::error!("{}", state.corruption);
        }
        // This binary runs next. Do not record that in a directory that it would reject.
        if state.current.digest.is_none() && state.trial.is_none() {
            datadir::check_format(self.releases.data_dir())?;
        }
        if let Err(error) = self.releases.update(|_| Ok(())) {
            tracing::warn!(error = format!("{error:#}"), "failed to save the upgrade state");
        }
        Ok(())
    }

    /// Locks the data directory, unless the disk does not allow that.
    fn lock(&self) -> Result<Option<std::fs::File>> {
        match datadir::lock(self.releases.data_dir()) {
            Err(error @ datadir::Error::Locked { .. }) => Err(error.into()),
            locked => Ok(locked.ok()),
        }
    }

    /// Builds a command that runs `program` with this process's arguments.
    fn command(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        command.args(std::env::args_os().skip(1)).env(LAUNCHER, &self.installed);
        match self.releases.abandoned_trial() {
            Some(order) => command.env(ABANDONED_TRIAL, order),
            None => command.env_remove(ABANDONED_TRIAL),
        };
        command
    }

    /// Backs up or restores the data as the trial requires, and stores the attempt.
    fn prepare(&self, trial: &Trial) -> Result<()> {
        let data_dir = self.releases.data_dir();
        let _lock = self.lock()?;
        self.releases.update(|state| {
            if trial.is_rollback {
                if !datadir::is_readable_by(data_dir, trial.program.data_format) {
                    backup::restore(&self.releases).context("failed to restore the data backup")?;
                }
            } else if trial.program.needs_backup_of(&state.current) {
                backup::save(&self.releases).context("failed to back up the data directory")?;
            }
            state.trial = Some(trial.clone());
            Ok(())
        })
    }

    /// Runs the trial binary as a child. Returns an error if the trial fails, or `Ok` if it passes and later
    /// requests a restart.
    fn supervise(&self, trial: &Trial) -> Result<()> {
        let digest = trial.program.digest.as_deref();
        let program =
            digest.map_or_else(|| self.installed.clone(), |digest| self.releases.binary_path(digest));
        tracing::warn!(version = trial.program.version, "starting trial run of the new binary");
        let is_on_trial = || self.releases.load().map(|state| state.outcome(&trial.order).is_none());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let timeout = Duration::from_secs(trial.terms.timeout_seconds);
        let mut command = self.command(&program);
        self.watchdog.delegate(&mut command);
        let ended = runtime.block_on(run_child(command, timeout, is_on_trial));
        self.watchdog.allow(LAUNCH_TIMEOUT);
        let (status, was_stopped) = ended?;
        if !was_stopped && is_on_trial()? {
            bail!("the new binary exited during the trial run ({status})");
        }
        if was_stopped || status.code() != Some(RESTART_CODE) {
            std::process::exit(status.code().unwrap_or(1));
        }
        Ok(())
    }

    /// Rolls back a failed trial. Restores the backup only if the old binary cannot read the current data.
    fn fail_trial(&self, order: &str, cause: &anyhow::Error) -> Result<()> {
        // The exit status of a trial does not show a disk fault, and pruning can hide it.
        let fault = disk_fault::probe(self.releases.data_dir());
        let _lock = self.lock()?;
        let mut state = self.releases.load()?;
        // The trial may have been confirmed at the last moment.
        let Some(trial) = state.trial.take_if(|pending| pending.order == order) else { return Ok(()) };

        // This frees space for the restore and the state.
        self.releases.prune(&state, None);
        backup::discard_partial(&self.releases);
        if !datadir::is_readable_by(self.releases.data_dir(), state.current.data_format) {
            backup::restore(&self.releases).context("failed to restore the data backup")?;
        }

        let version = &trial.program.version;
        let (result, message) = if disk::is_fault(cause) {
            (OrderResult::Postponed, format!("failed to switch to {version}: {cause:#}"))
        } else if let Some(fault) = fault {
            (OrderResult::Postponed, format!("failed to switch to {version}: {fault}: {cause:#}"))
        } else {
            let problem = trial.problem.map(|problem| format!(": {problem}")).unwrap_or_default();
            let current = &state.current.version;
            (
                OrderResult::Failed,
                format!("{version} failed and was rolled back to {current}: {cause:#}{problem}"),
            )
        };
        tracing::error!("{message}");
        let recorded = self.releases.update(|state| {
            state.trial.take_if(|pending| pending.order == order);
            state.record_outcome(order, result, message);
            Ok(())
        });
        if let Err(error) = recorded {
            tracing::warn!(error = format!("{error:#}"), "failed to save the upgrade state");
            self.releases.set_abandoned_trial(Some(order.to_owned()));
        }
        Ok(())
    }
}

/// Runs a child to completion, forwarding shutdown signals. Returns its status and whether a signal arrived.
/// Kills it if it is still on trial after `timeout`.
async fn run_child(
    command: Command,
    timeout: Duration,
    is_on_trial: impl Fn() -> Result<bool>,
) -> Result<(ExitStatus, bool)> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut child = tokio::process::Command::from(command).env(SUPERVISED, "1").kill_on_drop(true).spawn()?;
    let pid = child
        .id()
        .and_then(|id| Pid::from_raw(id.try_into().ok()?))
        .context("failed to get the child process ID")?;
    let mut deadline = std::pin::pin!(tokio::time::sleep(timeout));
    let mut is_confirmed = false;
    let mut was_stopped = false;
    loop {
        tokio::select! {
            biased;
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
            status = child.wait() => return Ok((status?, was_stopped)),
            () = &mut deadline, if !is_confirmed => {
                is_confirmed = !is_on_trial()?;
                if is_confirmed {
                    continue;
                }
                child.kill().await?;
                if !was_stopped {
                    bail!("the new binary did not become ready within {}s", timeout.as_secs());
                }
                continue;
            }
        }
        was_stopped = true;
        kill_process(pid, Signal::TERM)?;
    }
}
