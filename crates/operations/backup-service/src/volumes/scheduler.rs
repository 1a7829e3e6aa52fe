//! Backs up the claims that opt in, each in a separate task, and expires the backups of deleted claims.
//!
//! The schedule follows from the backups in the destination. Failures are reported as Events on the claim.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use coracle_api::status::Status;
use coracle_backup::volumes::{ClaimId, Kind};
use coracle_client::events::{Recorder, Type};
use coracle_client::{Api, Informer, Informers, ObjectKey};
use coracle_metrics::{Component, Exposition, MetricSet as _, Registry, Source, metrics};
use coracle_objects::data_generation::DATA_DELETED;
use coracle_objects::object::{annotation, reference, uid};
use coracle_objects::storage::BACKUP_ENABLED;
use coracle_objects::storage::claim::is_bound;
use coracle_util::backoff::Backoff;
use futures::future::BoxFuture;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Namespace, PersistentVolumeClaim};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::claims::{generation, last_backup, record_backup, unavailable};
use super::service::VolumeBackupService;
use crate::config::Config;
use crate::scheduler::{RETRY_DELAY, START_DELAY, cluster_id};

/// The delay after a first failure. It doubles up to [`RETRY_DELAY`].
const RETRY_DELAY_MIN: Duration = Duration::from_secs(15);
/// The maximum time between checks whether another server has finished its backup.
const PEER_WAIT_MAX: Duration = Duration::from_secs(30);
/// The time between searches for the backups of deleted claims.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(6 * 3600);

metrics! {
    /// Metrics of the claims that have scheduled backups.
    pub(crate) struct VolumeBackupMetrics {
        /// Time of the last backup of a bound claim that has scheduled backups, in Unix seconds; 0 if there is none.
        last_success: Gauge(
            "coracle_volume_backup_last_success_timestamp_seconds",
            ["namespace", "persistentvolumeclaim"],
        ),
    }
}

/// Runs this server's scheduled volume backups.
#[derive(Clone)]
pub struct VolumeScheduler {
    service: Arc<VolumeBackupService>,
    client: Arc<kube::Client>,
    server: String,
    metrics: Registry,
    /// `None` without scheduled backups.
    interval: Option<Duration>,
    /// Whether to expire backups, which must not happen in safe mode.
    expires: bool,
}

impl VolumeScheduler {
    /// Lends `client` to the service until the scheduler stops.
    pub fn new(service: Arc<VolumeBackupService>, client: kube::Client, config: &Config) -> Self {
        let client = Arc::new(client);
        let interval =
            config.schedule.as_ref().map(|schedule| schedule.interval).filter(|interval| !interval.is_zero());
        service.set_client(&client);
        let expires = config.expires_volume_backups;
        Self {
            service,
            client,
            server: config.server_name.clone(),
            metrics: config.metrics.clone(),
            interval,
            expires,
        }
    }

    /// Runs until `stop`.
    pub fn run(
        self,
        informers: Informers,
        stop: CancellationToken,
    ) -> BoxFuture<'static, anyhow::Result<()>> {
        Box::pin(self.run_inner(informers, stop))
    }

    async fn run_inner(self, informers: Informers, stop: CancellationToken) -> anyhow::Result<()> {
        let work = futures::future::join(self.watch_claims(&informers), self.expire_periodically());
        stop.run_until_cancelled(Box::pin(work)).await;
        stop.cancelled().await;
        Ok(())
    }

    async fn watch_claims(&self, informers: &Informers) {
        let Some(interval) = self.interval else { return };
        let claims = informers.get::<PersistentVolumeClaim>().filtered(|claim| {
            is_bound(claim)
                && annotation(&claim.metadata, BACKUP_ENABLED) == Some("true")
                && annotation(&claim.metadata, DATA_DELETED).is_none()
        });
        let _registration = self.metrics.register(Component::ApiServer, LastBackups(claims.clone()));
        let events = Recorder::new((*self.client).clone(), "backup-scheduler", &self.server);
        let mut changes = claims.subscribe();
        // Each task is stored with the UID of its claim.
        let mut tasks: HashMap<ObjectKey, (String, AbortOnDropHandle<()>)> = HashMap::new();
        while let Some(change) = changes.next().await {
            let key = ObjectKey::of(&**change.object());
            let Some(claim) = claims.get_key(&key) else {
                tasks.remove(&key);
                continue;
            };
            let current = uid(&claim.metadata).to_owned();
            if tasks.get(&key).is_none_or(|(known, _)| *known != current) {
                let task = tokio::spawn(self.clone().back_up_periodically(claim, interval, events.clone()));
                tasks.insert(key, (current, AbortOnDropHandle::new(task)));
            }
        }
    }

    async fn back_up_periodically(
        self,
        claim: Arc<PersistentVolumeClaim>,
        interval: Duration,
        events: Recorder,
    ) {
        let mut delay = START_DELAY;
        let mut backoff = Backoff::new(RETRY_DELAY_MIN, RETRY_DELAY);
        loop {
            sleep(delay.min(interval)).await;
            delay = match Box::pin(self.back_up_if_due(&claim, interval)).await {
                Ok(until_due) => {
                    backoff.reset();
                    until_due
                }
                Err(error) => {
                    let ObjectKey { namespace, name } = ObjectKey::of(&*claim);
                    tracing::warn!(namespace, claim = name, %error, "failed to back up volume");
                    let message = format!("Server {} failed to create a backup: {error}", self.server);
                    events.event(&reference(&*claim), Type::Warning, "BackupFailed", &message);
                    backoff.next_delay()
                }
            };
        }
    }

    /// Returns the time until the next backup is due.
    async fn back_up_if_due(
        &self,
        claim: &PersistentVolumeClaim,
        interval: Duration,
    ) -> Result<Duration, Status> {
        let ObjectKey { namespace, name } = ObjectKey::of(claim);
        let id = self.service.identify(&namespace, &name).await?;
        let listed = id.clone();
        let series = self.service.with_store(move |store| store.series(&listed, Kind::Scheduled)).await?;
        let age = |time: Timestamp| Timestamp::now().duration_since(time).unsigned_abs();
        // Earlier backups are of other data, unless a restore carried the annotation over. Trying several backups
        // in turn must not rotate them away.
        let created = claim
            .metadata
            .creation_timestamp
            .as_ref()
            .filter(|_| last_backup(claim).is_none())
            .map(|time| time.0);
        if let Some(created) = created.filter(|time| age(*time) < interval) {
            let listed = id.clone();
            let all = self.service.with_store(move |store| listed.backups_in(store.location())).await?;
            // A recreated claim is empty, and must not become the latest backup before its owner can restore.
            if all.iter().any(|backup| backup.time < created) {
                return Ok(interval.saturating_sub(age(created)));
            }
        }
        let is_recent = |time: Timestamp| Some(time) >= created && age(time) < interval;
        let time = match series.first() {
            Some(last) if is_recent(last.time) => last.time,
            _ => match self.service.back_up_once(&id, &is_recent).await? {
                Some(backup) => backup.time,
                // Random, because the other server may be waiting for this one too.
                None => return Ok(interval.min(PEER_WAIT_MAX).mul_f64(rand::random_range(0.1..1.0))),
            },
        };
        record_backup(&self.client, &namespace, &name, time).await?;
        Ok(interval.saturating_sub(age(time)))
    }

    async fn expire_periodically(&self) {
        if !self.expires {
            return;
        }
        sleep(START_DELAY).await;
        loop {
            if let Err(error) = self.expire().await {
                tracing::warn!(%error, "failed to expire the backups of deleted claims");
            }
            sleep(EXPIRY_INTERVAL).await;
        }
    }

    async fn expire(&self) -> Result<(), Status> {
        let namespaces = Api::<Namespace>::all((*self.client).clone());
        let cluster = cluster_id(&namespaces).await.map_err(unavailable)?;
        let mut stored = self.service.with_store(|store| ClaimId::all_in(store.location())).await?;
        stored.retain(|id| id.cluster == cluster);
        for id in stored {
            let namespace = namespaces.get_opt(&id.namespace).await.map_err(unavailable)?;
            let claims = Api::<PersistentVolumeClaim>::namespaced((*self.client).clone(), &id.namespace);
            let exists = namespace.is_some_and(|namespace| uid(&namespace.metadata) == id.namespace_uid)
                && claims.get_opt(&id.claim).await.map_err(unavailable)?.is_some()
                && generation((*self.client).clone(), &id.namespace_uid, &id.claim).await? == id.generation;
            // A failure is logged, and must not hold up the other claims.
            let _ = self.service.with_store(move |store| store.expire(&id, exists, Timestamp::now())).await;
        }
        Ok(())
    }
}

struct LastBackups(Informer<PersistentVolumeClaim>);

impl Source for LastBackups {
    fn collect<'a>(&'a self, exposition: &'a mut Exposition) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let metrics = VolumeBackupMetrics::for_scrape();
            for claim in self.0.list() {
                let ObjectKey { namespace, name } = ObjectKey::of(&*claim);
                let time = last_backup(&claim).map_or(0, Timestamp::as_second);
                metrics.last_success.with([namespace.as_str(), name.as_str()]).set(time);
            }
            exposition.add(&metrics);
        })
    }
}
