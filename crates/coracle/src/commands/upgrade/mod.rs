//! `coracle upgrade`: upgrades a cluster in waves, or only this machine. Each machine verifies and trial-runs
//! the release itself ([`crate::upgrade`]); this command only triggers that.

mod waves;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};

use crate::cli::UpgradeArgs;
use crate::datadir;
use crate::upgrade::release::{self, CHECKSUMS};
use crate::upgrade::staging::{self, TrialRequest};
use crate::upgrade::state::Releases;
use crate::upgrade::wire::TrialCriteria;

/// How often to poll for an outcome.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(super) async fn run(arguments: UpgradeArgs) -> Result<()> {
    let criteria = TrialCriteria {
        min_ready_seconds: arguments.min_ready.as_secs(),
        timeout_seconds: arguments.timeout.as_secs(),
    };
    ensure!(
        criteria.timeout_seconds > criteria.min_ready_seconds,
        "--timeout must be longer than --min-ready"
    );
    let order = format!("{:016x}", rand::random::<u64>());
    let request = TrialRequest { order, criteria, is_local: arguments.local };
    if arguments.local { local(&arguments, request).await } else { waves::run(&arguments, request).await }
}

/// Reads the checksum file of the release in `folder`, and its signature.
fn read_release(folder: &Path) -> Result<(Vec<u8>, String)> {
    let read = |name: &str| {
        std::fs::read(folder.join(name))
            .with_context(|| format!("{} is no signed release: {name}", folder.display()))
    };
    Ok((read(CHECKSUMS)?, String::from_utf8(read(&format!("{CHECKSUMS}.sig"))?)?))
}

async fn local(arguments: &UpgradeArgs, request: TrialRequest) -> Result<()> {
    let data_dir = &arguments.cluster.dir.data_dir;
    ensure!(data_dir.join("VERSION").is_file(), "no server or agent has run on {}", data_dir.display());
    let (releases, order) = (Releases::new(data_dir), request.order.clone());
    let is_staged = match (&arguments.from, &arguments.rollback) {
        (Some(folder), _) => {
            let (checksums, signature) = read_release(folder)?;
            let tarball = release::verified_tarball(data_dir, &checksums, &signature)?;
            let is_needed = staging::is_needed(&releases, &tarball)?;
            if is_needed {
                staging::install(&releases, &tarball, &folder.join(&tarball.name), request).await?;
            }
            is_needed
        }
        (None, Some(from)) => staging::roll_back(&releases, from, request, arguments.restore_data)?,
        (None, None) => false,
    };
    if is_staged {
        let Some(pid) = lock_holder(data_dir)? else {
            println!("nothing runs on {}: the next start tries the program", data_dir.display());
            return Ok(());
        };
        kill_process(pid, Signal::URG).context("the running program cannot be told")?;
        let waited = tokio::time::timeout(arguments.wait, wait_for_outcome(&releases, &order)).await;
        waited.context("the running program has not restarted; the next start tries the new one")??;
    }
    println!("this machine runs {}", releases.load()?.current.version);
    Ok(())
}

/// Returns the process that holds the data directory's lock, if any.
fn lock_holder(data_dir: &Path) -> Result<Option<Pid>> {
    match datadir::lock(data_dir) {
        Ok(_) => Ok(None),
        Err(datadir::Error::Locked { pid, .. }) => {
            Ok(Some(pid.parse().ok().and_then(Pid::from_raw).context("LOCK names no process")?))
        }
        Err(error) => Err(error.into()),
    }
}

async fn wait_for_outcome(releases: &Releases, order: &str) -> Result<()> {
    loop {
        match releases.load()?.outcome(order).map(|outcome| outcome.error.clone()) {
            Some(Some(error)) => bail!(error),
            Some(None) => return Ok(()),
            None => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}
