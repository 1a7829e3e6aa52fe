//! Recovery from a corrupt or missing store, and from the loss of quorum.
//!
//! A member that has lost its store has forgotten its votes and acknowledged writes, so it must not return under
//! its old ID. It asks another server to replace that member with a new one, and then catches up like any
//! server that joins. It needs no join token, since it still has the CA key.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use coracle_client::{ApiServers, user_agent};
use coracle_hint::WithHint as _;
use coracle_pki::{CertRequest, Pki, tls};
use coracle_store::OpenError;
use coracle_util::durable;
use tokio::time::Instant;

use super::api::{JoinRequest, JoinResponse, PATH};
use super::identity::Peering;
use super::join::{JoinTarget, join};
use super::record::MemberRecord;

/// How long a server tries to rejoin before it exits. The others may be electing a leader or restarting.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for one request, which includes the removal of the old member.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Where the last corrupt store is retained for inspection.
const CORRUPT_DIR: &str = "store.corrupt";

/// What a server does at startup about lost data or lost servers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Recovery {
    /// If its store is lost, it rejoins through the servers that it last knew, or through its join target.
    Rejoin,
    /// Like `Rejoin`, but only through its join target; for servers whose ports change at every start.
    JoinTargetOnly,
    /// It becomes the only member of a new cluster, with the data that it has.
    ClusterReset,
}

/// The error context of a server that stopped because it found its store corrupt. Starting it again repairs the
/// store or reports the remedy.
#[derive(Debug, thiserror::Error)]
#[error("the datastore is corrupt")]
pub struct StoreCorrupted;

/// A server that has run before has no store. Deleting it is how an administrator makes a server join again.
#[derive(Debug, thiserror::Error)]
#[error("{} is missing", .0.display())]
pub(crate) struct StoreMissing(pub(crate) PathBuf);

/// Whether a server failed to start because its store is corrupt or missing.
#[must_use]
pub fn is_store_lost(error: &anyhow::Error) -> bool {
    is_store_missing(error)
        || coracle_hint::causes(&**error)
            .any(|cause| matches!(cause.downcast_ref(), Some(OpenError::Corrupt { .. })))
}

fn is_store_missing(error: &anyhow::Error) -> bool {
    coracle_hint::causes(&**error).any(|cause| cause.is::<StoreMissing>())
}

/// Whether a server has run from `dir` before: it has had peers, or has written the kubeconfig, which it does only
/// after it has opened its store.
///
/// # Errors
/// If the member record is corrupt.
pub(crate) fn has_served(dir: &Path) -> Result<bool> {
    let had_peers = MemberRecord::load(dir)?
        .is_some_and(|record| !record.catching_up && (record.joined || !record.other_servers.is_empty()));
    Ok(had_peers || (dir.join("kubeconfig").exists() && dir.join("pki/ca.key").exists()))
}

/// The error of a server that is no longer a member.
pub(crate) fn removed_error(dir: &Path) -> anyhow::Error {
    let if_unexpected =
        "if that is unexpected, stop any server that was started from an outdated copy of its disk";
    // The rest of the directory may contain a node's volumes.
    let otherwise = format!(
        "otherwise, to add it again, delete {}/store and start it with --join and --token",
        dir.display()
    );
    anyhow!("this server was removed from its cluster, or the cluster was reset or restored without it")
        .hint([if_unexpected, otherwise.as_str()])
}

/// Replaces the member whose store failed to open with `error` by a new one, and moves that store aside.
///
/// # Errors
/// `error` with the remedy, if there is no other server or none accepts the request.
pub(crate) async fn rejoin(
    dir: &Path,
    peering: &Peering,
    recovery: Recovery,
    error: anyhow::Error,
) -> Result<()> {
    let target = if let Peering::Join(_, target) = peering { Some(target) } else { None };
    let record = MemberRecord::load(dir)?.filter(|record| match recovery {
        Recovery::Rejoin => target.is_some() || !record.other_servers.is_empty(),
        Recovery::JoinTargetOnly => target.is_some(),
        Recovery::ClusterReset => false,
    });
    let Some(record) = record else {
        return Err(error.context("failed to start the server").hint(
            "restore a backup with `coracle backup restore`; if the cluster has \
             other servers, start this one with --join and --token instead. To start \
             an empty cluster, use a new data directory",
        ));
    };
    let message = format!("{error:#}; rejoining the cluster to copy the data from the other servers");
    if target.is_some() && is_store_missing(&error) {
        tracing::info!("{message}");
    } else {
        tracing::error!("{message}");
    }
    let request = JoinRequest {
        name: record.name.clone(),
        peer_address: record.peer_address.clone(),
        replaces: Some(record.member_id),
        has_new_node: false,
        format: Some(coracle_util::datadir::FORMAT),
    };
    let response = match request_replacement(dir, &record, target, &request).await {
        Ok(response) => response,
        Err(cause) => {
            tracing::error!("failed to rejoin the cluster: {cause:#}");
            return Err(error.context("failed to repair this server from the other servers").hint(
                "start the other servers, or name one with --join and --token. If they have no quorum, \
                 restart one with --cluster-reset; if all are lost, use `coracle backup restore`",
            ));
        }
    };
    set_aside(dir).with_context(|| format!("failed to move {}/store aside", dir.display()))?;
    Pki::import(&dir.join("pki"), &response.keys)?;
    MemberRecord { other_servers: record.other_servers, ..MemberRecord::joined(request, &response)? }
        .save(dir)
}

async fn request_replacement(
    dir: &Path,
    record: &MemberRecord,
    target: Option<&JoinTarget>,
    request: &JoinRequest,
) -> Result<JoinResponse> {
    let pki = Pki::load_or_create(Some(&dir.join("pki")))?;
    let urls: Vec<String> = match target {
        Some(JoinTarget::InProcess(_)) => Vec::new(),
        Some(JoinTarget::Remote { url, .. }) => {
            std::iter::once(url.clone()).chain(known_urls(record)).collect()
        }
        None => known_urls(record).collect(),
    };
    let deadline = Instant::now() + REJOIN_TIMEOUT;
    let mut last_error = anyhow!("no server is known");
    while Instant::now() < deadline {
        for url in &urls {
            let sent = tokio::time::timeout(REQUEST_TIMEOUT, send_as_admin(&pki, url, request)).await;
            match sent.context("request timed out").flatten() {
                Ok(response) => return Ok(response),
                Err(error) => last_error = error.context(url.clone()),
            }
        }
        // A token also works if the CA has been replaced in the meantime.
        if let Some(target) = target {
            match join(target, request).await {
                Ok(response) => return Ok(response),
                Err(error) => last_error = error,
            }
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    Err(last_error)
}

fn known_urls(record: &MemberRecord) -> impl Iterator<Item = String> {
    record.other_servers.iter().map(|address| format!("https://{address}"))
}

async fn send_as_admin(pki: &Pki, url: &str, request: &JoinRequest) -> Result<JoinResponse> {
    let credential = pki.issue(&CertRequest::client("system:coracle:rejoin", Some("system:masters")))?;
    let tls = tls::client(Some(&credential), pki.ca_pem())?;
    let client =
        coracle_client::remote_with_tls(&ApiServers::new(&[url])?, tls, None, &user_agent("rejoin"))?;
    let post = http::Request::post(PATH).header(http::header::CONTENT_TYPE, "application/json");
    Ok(client.request(post.body(serde_json::to_vec(request)?)?).await?)
}

fn set_aside(dir: &Path) -> std::io::Result<()> {
    let store = dir.join("store");
    let aside = dir.join(CORRUPT_DIR);
    if !store.try_exists()? {
        return Ok(());
    }
    if aside.try_exists()? {
        std::fs::remove_dir_all(&aside)?;
    }
    durable::rename(&store, &aside)
}

/// Rejects a reset that is probably a forgotten flag, and re-arms that check on a normal start.
///
/// # Errors
/// If the reset is rejected, or the record cannot be written.
pub(crate) fn check_reset(dir: &Path, record: &mut MemberRecord, recovery: Recovery) -> Result<()> {
    if recovery == Recovery::ClusterReset {
        ensure!(
            !record.was_reset || record.other_servers.is_empty(),
            anyhow!("refusing to reset the cluster again: other servers have joined since the last reset")
                .hint(
                    "remove --cluster-reset. To reset again, first start this server once without the flag"
                )
        );
    } else if std::mem::take(&mut record.was_reset) {
        record.save(dir)?;
    }
    Ok(())
}

/// Records a completed reset.
///
/// # Errors
/// If the record cannot be written.
pub(crate) fn finish_reset(dir: &Path, record: &mut MemberRecord) -> Result<()> {
    record.was_reset = true;
    record.other_servers = Vec::new();
    record.save(dir)?;
    tracing::warn!("reset the cluster to this server; remove --cluster-reset before the next start");
    Ok(())
}
