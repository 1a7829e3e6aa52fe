//! Creates this server's scheduled backups and deletes old ones.
//!
//! Every server backs up independently, so no election is needed. The schedule follows from the archives in the
//! destination, so restarts neither postpone nor repeat a backup. Results are reported as Events on the
//! `kube-system` namespace, and recorded in a [`BackupLog`].

use std::time::Duration;

use anyhow::{Context as _, Result};
use coracle_backup::schedule::Series;
use coracle_backup::{Contents, Location};
use coracle_client::Api;
use coracle_client::events::{Recorder, Type};
use futures::future::BoxFuture;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Namespace, ObjectReference};
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;

use super::source::BackupSource;
use super::status::BackupLog;
use crate::config::BackupSchedule;

/// The delay after startup. It prevents a server that restarts in a loop from spending its time on backups.
pub(super) const START_DELAY: Duration = Duration::from_secs(60);
/// The delay after a failed backup.
pub(super) const RETRY_DELAY: Duration = Duration::from_secs(600);
/// The namespace whose UID identifies the cluster, and that Events refer to.
const NAMESPACE: &str = "kube-system";
/// The length of the cluster's ID in archive names.
const CLUSTER_ID_CHARS: usize = 8;

/// Runs a [`BackupSchedule`].
pub struct BackupScheduler {
    schedule: BackupSchedule,
    source: BackupSource,
    log: BackupLog,
    namespaces: Api<Namespace>,
    events: Recorder,
}

impl BackupScheduler {
    /// Creates a scheduler that records its attempts in `log`, and as Events through `client`.
    pub fn new(schedule: BackupSchedule, source: BackupSource, log: BackupLog, client: kube::Client) -> Self {
        let events = Recorder::new(client.clone(), "backup-scheduler", &source.server);
        Self { schedule, source, log, namespaces: Api::all(client), events }
    }

    /// Runs until `stop`. Failed backups are reported and retried.
    pub fn run(self, stop: CancellationToken) -> BoxFuture<'static, Result<()>> {
        Box::pin(self.run_inner(stop))
    }

    async fn run_inner(self, stop: CancellationToken) -> Result<()> {
        let schedule = async {
            // If the destination cannot be listed, the first attempt reports why.
            let until_due = self.list_stored().await.map(|(_, until_due)| until_due).unwrap_or_default();
            let mut delay = START_DELAY.max(until_due);
            loop {
                delay = delay.min(self.schedule.interval);
                self.log.set_next_attempt(delay);
                tokio::time::sleep(delay).await;
                delay = self.back_up_if_due().await.unwrap_or_else(|error| {
                    let error = format!("{error:#}");
                    tracing::error!(error, "failed to create scheduled backup");
                    self.record(
                        Type::Warning,
                        "BackupFailed",
                        &format!("failed to create a backup: {error}"),
                    );
                    self.log.record_failure(error);
                    RETRY_DELAY
                });
            }
        };
        stop.run_until_cancelled::<_>(schedule).await.unwrap_or(Ok(()))
    }

    /// Returns the time until the next backup is due.
    async fn back_up_if_due(&self) -> Result<Duration> {
        let (series, until_due) = self.list_stored().await?;
        if !until_due.is_zero() {
            self.log.record_up_to_date();
            return Ok(until_due);
        }
        // Without a quorum, stale backups would displace good ones.
        let is_complete = self.source.catch_up().await?;
        self.source.check_encryption_keys().await?;
        let contents = self.source.contents().await?;
        let schedule = self.schedule.clone();
        let log = self.log.clone();
        let (archive, missing) =
            spawn_blocking(move || store(contents, &schedule, &series, is_complete, &log)).await??;
        self.log.record_success();
        tracing::info!(%archive, "created scheduled backup");
        if missing == 0 {
            self.record(Type::Normal, "BackupCreated", &format!("created backup {archive}"));
        } else {
            tracing::warn!(%archive, missing, "backup lacks image blobs that this server does not have");
            let message =
                format!("created backup {archive} without {missing} image blobs that it does not have");
            self.record(Type::Warning, "BackupIncomplete", &message);
        }
        Ok(self.schedule.interval)
    }

    /// Lists the destination and records this server's backups. Returns the time until the next one is due.
    async fn list_stored(&self) -> Result<(Series, Duration)> {
        let series = self.series().await?;
        let location = self.schedule.destination.location().clone();
        let stored = spawn_blocking(move || location.list()).await??;
        let now = Timestamp::now();
        self.log.set_stored(&series.backups(&stored, now));
        let until_due = series.until_due(&stored, self.schedule.interval, now);
        Ok((series, until_due))
    }

    async fn series(&self) -> Result<Series> {
        let cluster = cluster_id(&self.namespaces).await.context("failed to read the cluster's ID")?;
        Ok(Series::new(&cluster, &self.source.server))
    }

    fn record(&self, kind: Type, reason: &str, message: &str) {
        let namespace = ObjectReference {
            api_version: Some("v1".to_owned()),
            kind: Some("Namespace".to_owned()),
            name: Some(NAMESPACE.to_owned()),
            ..ObjectReference::default()
        };
        self.events.event(&namespace, kind, reason, &format!("Server {} {message}", self.source.server));
    }
}

/// Identifies the cluster in a shared destination. A restored cluster has the same ID.
pub(super) async fn cluster_id(namespaces: &Api<Namespace>) -> kube::Result<String> {
    let uid = namespaces.get(NAMESPACE).await?.metadata.uid.unwrap_or_default();
    Ok(uid.chars().take(CLUSTER_ID_CHARS).collect())
}

/// Writes an archive and deletes expired ones. Returns it with the number of blobs that it lacks.
fn store(
    contents: Contents,
    schedule: &BackupSchedule,
    series: &Series,
    is_complete: bool,
    log: &BackupLog,
) -> Result<(Location, usize)> {
    let now = Timestamp::now();
    let directory = schedule.destination.location();
    let prune = || {
        let stored = directory.list()?;
        let expired = series.expired(&stored, schedule.retention.get(), now);
        expired.iter().try_for_each(|name| directory.join(name).remove())?;
        let mut retained = series.backups(&stored, now);
        retained.retain(|backup| !expired.contains(&backup.archive.name.as_str()));
        log.set_stored(&retained);
        anyhow::Ok(())
    };
    // Lowering the retention must free a full disk.
    prune()?;
    let destination = schedule.destination.join(&series.name(now, is_complete));
    let mut archive = destination.create(contents.bytes())?;
    let missing = contents.write(&mut archive)?.len();
    archive.commit()?;
    prune()?;
    Ok((destination.location().clone(), missing))
}
