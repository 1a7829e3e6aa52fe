//! Decides when a machine without a server commits its data directory to the current format.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};
use coracle_local_migration::{FORMAT_PATH, commit, is_pending};
use coracle_util::backoff::Backoff;
use coracle_util::datadir::FORMAT;
use serde::Deserialize;

/// Initial and maximum pause between an agent's requests for the cluster's format.
const BACKOFF: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(10 * 60));

/// What a server reports about the cluster's data.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ClusterFormat {
    format: u32,
    /// Why the migration cannot proceed; `None` if none is pending.
    pub(super) waiting_for: Option<String>,
}

/// Opens the directory of a single component. It is migrated at once, since `coracle upgrade` does not manage it.
#[cfg(feature = "server")]
pub(super) fn open_standalone(path: &Path) -> Result<coracle_util::datadir::DataDir> {
    let dir = coracle_local_migration::open(path)?;
    commit(dir.path())?;
    Ok(dir)
}

/// Commits an agent's directory once the agent has passed its trial and the cluster has been migrated. Until then, the
/// upgrade can be rolled back.
pub(super) async fn follow_cluster(dir: &Path, client: kube::Client) -> ! {
    let mut backoff = Backoff::new(BACKOFF.0, BACKOFF.1);
    loop {
        match try_commit(dir, &client).await {
            Ok(true) => std::future::pending::<!>().await,
            Ok(false) => {}
            Err(error) => {
                tracing::debug!(error = format!("{error:#}"), "failed to migrate the data directory")
            }
        }
        backoff.sleep().await;
    }
}

/// Returns whether the directory has the current format.
async fn try_commit(dir: &Path, client: &kube::Client) -> Result<bool> {
    if !is_pending(dir)? {
        return Ok(true);
    }
    let is_migrated = cluster_format(client).await?.is_some_and(|cluster| cluster.format >= FORMAT);
    if !is_migrated || coracle_upgrade::is_on_trial(dir)? {
        return Ok(false);
    }
    commit(dir).map(|()| true)
}

/// Requests the format of the cluster's data. Returns `None` if the server does not report it to this client.
pub(super) async fn cluster_format(client: &kube::Client) -> Result<Option<ClusterFormat>> {
    match client.request(http::Request::get(FORMAT_PATH).body(Vec::new())?).await {
        Err(kube::Error::Api(status)) if matches!(status.code, 403 | 404) => Ok(None),
        response => response.map(Some).context("failed to get the format of the cluster's data"),
    }
}
