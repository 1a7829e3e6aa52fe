//! Upgrades or rolls back the server or agent of one data directory, without contacting the cluster.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use coracle_hint::{Message, WithHint as _};
use coracle_upgrade_types::TrialCriteria;
use coracle_util::datadir;
use futures::future::BoxFuture;
use rustix::process::{Pid, Signal, kill_process};

use crate::release::{self, BuildVariant, Tarball, read_release};
use crate::staging::{self, Target, TrialRequest};
use crate::state::{OrderResult, Releases};

/// How often to poll for an outcome.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Options of a local upgrade.
#[derive(Debug, Clone, Copy)]
pub struct Options {
    /// The variant of the installed binary.
    pub variant: BuildVariant,
    /// What the new binary must achieve.
    pub criteria: TrialCriteria,
    /// Whether a rollback may restore the data from before the upgrade.
    pub restore_data: bool,
    /// How long to wait for the outcome.
    pub wait: Duration,
}

/// The result of a local upgrade.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// No process is running; the binary is tried at the next start.
    Staged,
    /// This version is now the current one.
    Current(String),
}

/// Stages `target` and restarts the running process. Without a target, only returns the current version.
///
/// # Errors
/// If the release is rejected, or its trial fails or times out.
pub fn upgrade<'a>(
    data_dir: &'a Path,
    target: Option<Target<'a>>,
    options: Options,
) -> BoxFuture<'a, Result<Outcome>> {
    Box::pin(upgrade_inner(data_dir, target, options))
}

async fn upgrade_inner(data_dir: &Path, target: Option<Target<'_>>, options: Options) -> Result<Outcome> {
    ensure!(
        data_dir.join("VERSION").is_file(),
        "{} is not a server or agent data directory",
        data_dir.display()
    );
    let releases = Releases::new(data_dir);
    let order = format!("{:016x}", rand::random::<u64>());
    let request = TrialRequest { order: order.clone(), criteria: options.criteria, is_local: true };
    let is_staged = match target {
        Some(Target::Release(dir)) => {
            let (checksums, signature) = read_release(dir)?;
            let tarball = release::verified_tarball(data_dir, &checksums, &signature, options.variant)?;
            let is_needed = staging::is_needed(&releases, &tarball)?;
            if is_needed {
                let installed = install(&releases, &tarball, &dir.join(&tarball.name), request).await;
                releases.discard(&releases.load()?, &tarball.digest.to_hex());
                installed?;
            }
            is_needed
        }
        Some(Target::RollbackFrom(from)) => {
            staging::roll_back(&releases, from, request, options.restore_data)?
        }
        None => false,
    };
    if is_staged {
        let Some(pid) = lock_holder(data_dir)? else {
            return Ok(Outcome::Staged);
        };
        kill_process(pid, Signal::URG).context("failed to signal the running process")?;
        let waited = tokio::time::timeout(options.wait, wait_for_outcome(&releases, &order)).await;
        waited
            .context("timed out waiting for a restart")
            .hint("the new binary is tried at the next start")??;
    }
    Ok(Outcome::Current(releases.load()?.current.version))
}

async fn install(releases: &Releases, tarball: &Tarball, file: &Path, request: TrialRequest) -> Result<()> {
    staging::verify(tarball, file).await?;
    staging::create_dir(releases, tarball)?;
    let program = staging::unpack(releases, tarball, file).await?;
    staging::check_backup_space(releases, &program).await?;
    staging::install(releases, program, request)
}

/// Returns the process that holds the data directory's lock, if any.
fn lock_holder(data_dir: &Path) -> Result<Option<Pid>> {
    match datadir::lock(data_dir) {
        Ok(_) => Ok(None),
        Err(datadir::Error::Locked { pid, .. }) => {
            Ok(Some(pid.parse().ok().and_then(Pid::from_raw).context("invalid process ID in the LOCK file")?))
        }
        Err(error) => Err(error.into()),
    }
}

async fn wait_for_outcome(releases: &Releases, order: &str) -> Result<()> {
    loop {
        match releases.load()?.outcome(order) {
            Some(outcome) if outcome.result == OrderResult::Done => return Ok(()),
            Some(outcome) => return Err(Message::parse(&outcome.message).into_error()),
            None => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}
