//! Stages a binary for a trial, running every check that is possible without a restart.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use coracle_util::datadir::{self, create_private_dir};

use crate::pods::ReadyPods;
use crate::release::{self, Tarball};
use crate::state::{Program, Releases, State, Trial};
use crate::wire::TrialCriteria;

/// Timeout for running the new binary's `version` command.
const VERSION_TIMEOUT: Duration = Duration::from_secs(30);

/// The binary to switch to.
#[derive(Debug, Clone, Copy)]
pub enum Target<'a> {
    /// The signed release in this directory.
    Release(&'a Path),
    /// The previous binary, on machines that run this version.
    RollbackFrom(&'a str),
}

/// The order that a trial belongs to, and its success criteria.
#[derive(Debug, Clone)]
pub(crate) struct TrialRequest {
    pub(crate) order: String,
    pub(crate) criteria: TrialCriteria,
    pub(crate) is_local: bool,
}

/// Whether a tarball is still to be installed.
pub(crate) fn is_needed(releases: &Releases, tarball: &Tarball) -> Result<bool> {
    let state = releases.load()?;
    release::check_upgrade_path(&state.current.version, &tarball.version)?;
    Ok(state.current.digest != Some(tarball.digest.to_hex()))
}

/// Verifies `file` against `tarball`, unpacks it and stages its binary.
pub(crate) async fn install(
    releases: &Releases,
    tarball: &Tarball,
    file: &Path,
    request: TrialRequest,
) -> Result<()> {
    let digest = tarball.digest.to_hex();
    create_private_dir(&releases.path(&digest))?;
    let path = releases.binary_path(&digest);
    let unpacked = (tarball.clone(), file.to_owned(), path.clone());
    tokio::task::spawn_blocking(move || release::unpack(&unpacked.0, &unpacked.1, &unpacked.2)).await??;
    let program = describe(&path).await.context("failed to run the new binary")?;
    ensure!(
        program.version == tarball.version,
        "the binary in {} reports unexpected version {}",
        tarball.name,
        program.version
    );
    releases.update(|state| stage_trial(state, Program { digest: Some(digest), ..program }, request, false))
}

/// Stages the previous binary. Returns `false` unless the current one is a release of version `from`.
/// `may_restore` permits restoring the pre-upgrade data if that is needed.
pub(crate) fn roll_back(
    releases: &Releases,
    from: &str,
    request: TrialRequest,
    may_restore: bool,
) -> Result<bool> {
    releases.update(|state| {
        if state.current.version != from || state.current.digest.is_none() {
            return Ok(false);
        }
        let previous = state.previous.clone().context("no previous binary to roll back to")?;
        ensure!(
            may_restore || datadir::is_readable_by(releases.data_dir(), previous.data_format),
            "{from} migrated the data to a format that {} cannot read; run `coracle upgrade --local --rollback {from} \
             --restore-data` on this machine to restore the pre-upgrade backup",
            previous.version
        );
        stage_trial(state, previous, request, true).map(|()| true)
    })
}

fn stage_trial(state: &mut State, program: Program, request: TrialRequest, is_rollback: bool) -> Result<()> {
    ensure!(state.trial.as_ref().is_none_or(|trial| !trial.has_started), "another upgrade is in progress");
    let TrialRequest { order, criteria, is_local } = request;
    state.trial = Some(Trial {
        order,
        program,
        terms: criteria,
        is_local,
        is_rollback,
        has_started: false,
        retries: 0,
        ready_pods: ReadyPods::default(),
        problem: None,
    });
    Ok(())
}

async fn describe(program: &Path) -> Result<Program> {
    let mut command = tokio::process::Command::new(program);
    command.args(["version", "--json"]).stdin(Stdio::null()).kill_on_drop(true);
    let run = async {
        loop {
            match command.output().await {
                // A child that another thread is spawning still has the file open.
                Err(error) if error.kind() == std::io::ErrorKind::ExecutableFileBusy => {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
                output => return output,
            }
        }
    };
    let output =
        tokio::time::timeout(VERSION_TIMEOUT, run).await.context("`coracle version` timed out")??;
    let stderr: String = String::from_utf8_lossy(&output.stderr).chars().take(200).collect();
    ensure!(output.status.success(), "{}: {}", output.status, stderr.trim());
    Ok(serde_json::from_slice(&output.stdout)?)
}
