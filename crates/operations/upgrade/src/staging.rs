//! Stages a binary for a trial, running every check that is possible without a restart.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use coracle_hint::WithHint as _;
use coracle_upgrade_types::TrialCriteria;
use coracle_upgrade_types::version::check_upgrade_path;
use coracle_util::{datadir, durable};

use crate::pods::ReadyPods;
use crate::release::{self, Tarball};
use crate::state::{Program, Releases, State, Trial};
use crate::{backup, disk};

/// Timeout for running the new binary's `version` command.
const VERSION_TIMEOUT: Duration = Duration::from_secs(30);
/// The data may grow by this fraction until the launcher backs it up.
const BACKUP_MARGIN_DIVISOR: u64 = 10;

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
    check_upgrade_path(&state.current.version, &tarball.version)?;
    Ok(state.current.digest != Some(tarball.digest.to_hex()))
}

/// Creates the directory of a release, and removes a binary that an interrupted attempt has left in it.
pub(crate) fn create_dir(releases: &Releases, tarball: &Tarball) -> Result<()> {
    let digest = tarball.digest.to_hex();
    let dir = releases.path(&digest);
    durable::create_dir_all(&dir).with_context(|| format!("failed to create {}", dir.display()))?;
    if !releases.load()?.references(&digest) {
        // If it stays, it is replaced.
        let _ = std::fs::remove_file(releases.binary_path(&digest));
    }
    Ok(())
}

/// Checks that `file` is the tarball.
pub(crate) async fn verify(tarball: &Tarball, file: &Path) -> Result<()> {
    let tarball = tarball.clone();
    let file = file.to_owned();
    tokio::task::spawn_blocking(move || release::check_digest(&tarball, &file)).await?
}

/// Unpacks the binary from a verified `file`, and checks that it runs.
pub(crate) async fn unpack(releases: &Releases, tarball: &Tarball, file: &Path) -> Result<Program> {
    let digest = tarball.digest.to_hex();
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
    Ok(Program { digest: Some(digest), ..program })
}

/// Checks that the launcher will have space for its backup, if `program` needs one.
pub(crate) async fn check_backup_space(releases: &Releases, program: &Program) -> Result<()> {
    if !program.needs_backup_of(&releases.load()?.current) {
        return Ok(());
    }
    let releases = releases.clone();
    let check = move || {
        let bytes = backup::size(&releases)?;
        disk::check_space(releases.data_dir(), bytes + bytes / BACKUP_MARGIN_DIVISOR)
    };
    tokio::task::spawn_blocking(check).await?.context("failed to prepare the backup of the data directory")
}

/// Stages an unpacked binary.
pub(crate) fn install(releases: &Releases, program: Program, request: TrialRequest) -> Result<()> {
    releases.update(|state| stage_trial(state, program, request, false))
}

/// Stages the previous binary. Returns `false` unless the current one has the version `from`.
/// `may_restore` permits restoring the pre-upgrade data if that is needed.
pub(crate) fn roll_back(
    releases: &Releases,
    from: &str,
    request: TrialRequest,
    may_restore: bool,
) -> Result<bool> {
    releases.update(|state| {
        if state.current.version != from {
            return Ok(false);
        }
        ensure!(
            state.current.digest.is_some(),
            anyhow!("failed to roll back: {from} is the installed binary")
                .hint("install the previous version, and restore a backup if it rejects the data")
        );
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
    state.outcomes.retain(|outcome| outcome.order != order);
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
