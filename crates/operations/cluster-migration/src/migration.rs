//! Runs on each server while the cluster's data has the previous format.
//!
//! 1. A server is ready once it has passed its trial, and no upgrade is in progress or has failed.
//! 2. When all are ready, each commits its data directory, which the previous version then rejects.
//! 3. When all have committed, the first one converts the data and records the new format.
//! 4. Each server converts the runs that are Jobs as they finish, until none is left.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use coracle_api::meta;
use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use coracle_apiserver::Extension;
use coracle_apiserver::config::WriteGuard;
use coracle_client::Api;
use coracle_hint::WithHint as _;
use coracle_key_rotation::ca_rotation::Servers;
use coracle_objects::object;
use coracle_store::{Kv, TxnRequest};
use coracle_upgrade_types::{Action, Phase, Upgrade};
use coracle_util::datadir::FORMAT;
use futures::future::BoxFuture;
use http::{Method, StatusCode};
use kube::api::ListParams;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use crate::format2;
use crate::format2::runs::Converter;
use crate::records::{self, Publication, Stage};

/// How often a pending migration checks the other servers.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a failure, which may have read every application.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// How often the runs that have yet to be converted are checked.
const RUNS_INTERVAL: Duration = Duration::from_secs(2);
/// The most blockers that an error lists.
const BLOCKERS_MAX: usize = 20;

/// One server's view of the cluster.
pub struct Config {
    /// The store.
    pub kv: Arc<dyn Kv>,
    /// All servers.
    pub servers: Servers,
    /// This server's ID among them.
    pub id: String,
    /// Its data directory; `None` in an ephemeral cluster.
    pub dir: Option<PathBuf>,
    /// Whether it serves Apps.
    pub has_apps: bool,
}

/// The migration of the cluster's data, which also reports its progress and rejects writes that have to wait for it.
pub struct Migration {
    config: Config,
    /// Can lag behind the store.
    is_pending: AtomicBool,
    waiting_for: Mutex<String>,
    publication: tokio::sync::Mutex<Publication>,
    /// Weak, since it calls the API server, which holds this.
    client: OnceLock<Weak<kube::Client>>,
}

impl Migration {
    /// Reads the format, before the API server starts. Writes only to a new store.
    ///
    /// # Errors
    /// If the store fails, has a later format, or has objects that cannot be migrated.
    pub async fn load(config: Config) -> Result<Arc<Self>> {
        let format = records::initialize_format(&*config.kv).await?;
        ensure!(
            format <= FORMAT,
            anyhow!("the cluster's data has format {format}, but this binary supports format {FORMAT}")
                .hint("use a newer coracle")
        );
        if format < FORMAT {
            reject(format2::nodes::blockers(&*config.kv).await?)?;
        }
        Ok(Arc::new(Self {
            config,
            is_pending: AtomicBool::new(format < FORMAT),
            waiting_for: Mutex::default(),
            publication: tokio::sync::Mutex::default(),
            client: OnceLock::new(),
        }))
    }

    /// Whether the data may still have the previous format. No image may be collected then, because an application of
    /// that format names its earlier releases where the collectors do not look.
    pub fn is_pending(&self) -> bool {
        self.is_pending.load(Ordering::Relaxed)
    }

    /// Migrates the data at once if nothing has to be waited for. Call this before the controllers start, with a client
    /// of [`USER`](crate::USER), and then [`run`](Self::run).
    ///
    /// # Errors
    /// If an application cannot be migrated.
    pub async fn start(&self, client: &Arc<kube::Client>) -> Result<()> {
        let _ = self.client.set(Arc::downgrade(client));
        if self.is_pending() {
            // Once the directory is committed, only this version can serve the change that removes a blocker.
            if self.config.dir.as_deref().map_or(Ok(false), coracle_local_migration::is_pending)? {
                self.check_applications(client).await?;
            }
            // A server must be able to start on a full disk.
            if let Err(error) = format2::nodes::prepare(client).await {
                tracing::warn!(error = format!("{error:#}"), "failed to prepare the nodes for this version");
            }
        }
        self.attempt(client).await;
        Ok(())
    }

    /// Continues the migration, and returns only when `stop` is canceled.
    ///
    /// # Errors
    /// Never. Failures are logged and retried.
    pub async fn run(self: Arc<Self>, client: Arc<kube::Client>, stop: CancellationToken) -> Result<()> {
        let attempts = async {
            while let Some(pause) = self.attempt(&client).await {
                tokio::time::sleep(pause).await;
            }
        };
        let migration = async {
            stop.run_until_cancelled(attempts).await;
            let mut publication = self.publication.lock().await;
            let _ = tokio::time::timeout(POLL_INTERVAL, publication.withdraw(&*self.config.kv)).await;
        };
        tokio::join!(migration, stop.run_until_cancelled(self.convert_runs(&client)));
        stop.cancelled().await;
        Ok(())
    }

    /// Returns once the format has been recorded, and all runs have been converted.
    fn convert_runs<'a>(&'a self, client: &'a kube::Client) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let mut converter = Converter::default();
            loop {
                let pause = match self.advance_runs(client, &mut converter).await {
                    Ok(true) => return,
                    Ok(false) => RUNS_INTERVAL,
                    Err(error) => {
                        tracing::warn!(error = format!("{error:#}"), "failed to convert the runs, retrying");
                        RETRY_INTERVAL
                    }
                };
                tokio::time::sleep(pause).await;
            }
        })
    }

    /// Returns whether no run is left to convert.
    async fn advance_runs(&self, client: &kube::Client, converter: &mut Converter) -> Result<bool> {
        if !self.config.has_apps {
            return Ok(true);
        }
        let kv = &*self.config.kv;
        let is_pending = self.refresh().await?;
        if !is_pending && !records::has_old_runs(kv).await? {
            return Ok(true);
        }

        let is_done = converter.advance(client, is_pending).await?;
        if is_done {
            records::delete_old_runs(kv).await?;
            tracing::info!("converted the retained runs");
        }
        Ok(is_done)
    }

    /// Advances as far as possible. Returns the pause before the next attempt, unless this server is done.
    async fn attempt(&self, client: &kube::Client) -> Option<Duration> {
        let (cause, pause) = match self.advance(client).await {
            Ok(cause) => (cause?, POLL_INTERVAL),
            Err(error) => (format!("{error:#}"), RETRY_INTERVAL),
        };
        let mut waiting_for = self.waiting_for.lock();
        if *waiting_for != cause {
            tracing::warn!("the migration to format {FORMAT} is waiting: {cause}");
            *waiting_for = cause;
        }
        Some(pause)
    }

    /// Returns what this server has to wait for; `None` if it is done.
    async fn advance(&self, client: &kube::Client) -> Result<Option<String>> {
        let Config { kv, servers, id, dir, .. } = &self.config;
        let is_pending = self.refresh().await?;
        let mut publication = self.publication.lock().await;

        if let Some(dir) = dir
            && coracle_local_migration::is_pending(dir)?
        {
            let cause = if coracle_upgrade::is_on_trial(dir)? {
                Some("this server has not passed its trial period".to_owned())
            } else if is_pending {
                let upgrades = Api::<Upgrade>::all(client.clone()).list(&ListParams::default()).await;
                unfinished_upgrade(&upgrades.context("failed to list the upgrades")?.items)
            } else {
                None
            };
            if cause.is_some() {
                publication.withdraw(&**kv).await;
                return Ok(cause);
            }
            if is_pending {
                publication.set(&**kv, id, Stage::Ready).await?;
                if let Some(cause) = self.servers_before(Stage::Ready).await? {
                    return Ok(Some(cause));
                }
                // An earlier server may have stored something since this one started.
                reject(format2::nodes::blockers(&**kv).await?)?;
                self.check_applications(client).await?;
            }
            coracle_local_migration::commit(dir)?;
        }
        if !is_pending {
            return Ok(None);
        }

        publication.set(&**kv, id, Stage::Committed).await?;
        if let Some(cause) = self.servers_before(Stage::Committed).await? {
            return Ok(Some(cause));
        }
        if let Some((_, name)) = servers.list(&**kv).await?.into_iter().min().filter(|(first, _)| first != id)
        {
            return Ok(Some(format!("{name} is converting the data")));
        }
        self.check_applications(client).await?;
        let mut success = format2::convert(client, self.config.has_apps).await?;
        success.push(records::put_format());
        kv.txn(TxnRequest { success, ..TxnRequest::default() })
            .await
            .context("failed to record the format")?;
        self.is_pending.store(false, Ordering::Relaxed);
        tracing::info!(format = FORMAT, "migrated the cluster's data");
        Ok(None)
    }

    /// Returns whether the migration is pending, according to the store.
    async fn refresh(&self) -> Result<bool> {
        if self.is_pending() && records::stored_format(&*self.config.kv).await? >= FORMAT {
            self.is_pending.store(false, Ordering::Relaxed);
        }
        Ok(self.is_pending())
    }

    /// Names the servers that have not reached `stage`; `None` if all have.
    async fn servers_before(&self, stage: Stage) -> Result<Option<String>> {
        let kv = &*self.config.kv;
        let stages = records::stages(kv).await?;
        let mut servers = self.config.servers.list(kv).await?;
        servers.retain(|(id, _)| stages.get(id) < Some(&stage));
        let names: Vec<String> = servers.into_iter().map(|(_, name)| name).collect();
        Ok((!names.is_empty())
            .then(|| format!("upgrade, start or remove these servers: {}", names.join(", "))))
    }

    async fn check_applications(&self, client: &kube::Client) -> Result<()> {
        if self.config.has_apps { reject(format2::apps::blockers(client).await?) } else { Ok(()) }
    }

    /// Returns why a Run cannot be stored yet.
    async fn run_obstacle(&self, run: &Value, is_new: bool) -> Result<Option<String>> {
        let (true, Some(kind)) = (is_new, format2::repeatable_run(run)) else { return Ok(None) };
        Ok(self.refresh().await?.then(|| format!("this server cannot start {kind}")))
    }

    /// Returns why an App cannot be stored yet.
    async fn obstacle(&self, app: &Value, is_new: bool) -> Result<Option<String>> {
        if !self.refresh().await? {
            return Ok(None);
        }
        if let Some(field) = format2::new_field(app) {
            return Ok(Some(format!("an application cannot have {field}")));
        }
        let client =
            self.client.get().and_then(Weak::upgrade).context("the server is starting or stopping")?;
        let name = meta::name(app);
        let exists = is_new && format2::apps::exists(&client, meta::namespace(app), name).await?;
        Ok(exists.then(|| format!("this server cannot change the application {name}")))
    }
}

/// Fails if there are blockers, and lists them.
fn reject(mut blockers: Vec<String>) -> Result<()> {
    let count = blockers.len();
    if count > BLOCKERS_MAX {
        blockers.truncate(BLOCKERS_MAX);
        blockers.push(format!("and {} more", count - BLOCKERS_MAX));
    }
    ensure!(
        count == 0,
        anyhow!("failed to migrate the cluster's data to format {FORMAT}:\n  {}", blockers.join("\n  "))
            .hint("the data is unchanged; make these changes with the previous version, and upgrade again")
    );
    Ok(())
}

/// Describes the latest Upgrade of this version if it may still be rolled back. One that waits for offline devices does
/// not count.
fn unfinished_upgrade(upgrades: &[Upgrade]) -> Option<String> {
    let current = upgrades.iter().filter(|upgrade| upgrade.spec.version == env!("CARGO_PKG_VERSION"));
    let latest =
        current.max_by_key(|upgrade| upgrade.metadata.creation_timestamp.as_ref().map(|time| time.0))?;
    let name = object::name(&latest.metadata);
    match latest.status.phase {
        Phase::Pending | Phase::Progressing => Some(format!("the Upgrade {name} is in progress")),
        Phase::Failed if latest.spec.action == Action::Install => {
            Some(format!("the Upgrade {name} has failed; repeat it, roll it back, or delete it"))
        }
        _ => None,
    }
}

impl WriteGuard for Migration {
    fn guards(&self, group: &str, plural: &str) -> bool {
        self.is_pending() && group == coracle_apps_types::GROUP && ["apps", "runs"].contains(&plural)
    }

    fn check<'a>(
        &'a self,
        user: &'a UserInfo,
        object: &'a Value,
        old: Option<&'a Value>,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            let obstacle = match object["kind"].as_str() {
                Some("Run") => self.run_obstacle(object, old.is_none()).await,
                _ if user.name == crate::USER => return Ok(()),
                _ => self.obstacle(object, old.is_none()).await,
            };
            let obstacle = obstacle.map_err(|error| Status::service_unavailable(format!("{error:#}")))?;
            let Some(obstacle) = obstacle else { return Ok(()) };
            let cause = self.waiting_for.lock();
            Err(Status::service_unavailable(format!(
                "{obstacle} until the cluster's upgrade is complete: {cause}"
            )))
        })
    }
}

impl Extension for Migration {
    fn path(&self) -> &str {
        coracle_local_migration::FORMAT_PATH
    }

    fn handle(
        &self,
        method: Method,
        _: UserInfo,
        _: Value,
    ) -> BoxFuture<'_, Result<(StatusCode, Value), Status>> {
        let body = match self.is_pending() {
            true => json!({"format": FORMAT - 1, "waitingFor": *self.waiting_for.lock()}),
            false => json!({"format": FORMAT}),
        };
        let response = (method == Method::GET).then_some((StatusCode::OK, body));
        Box::pin(std::future::ready(response.ok_or_else(Status::method_unknown)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_latest_upgrade_of_this_version_holds_the_migration() {
        let current = env!("CARGO_PKG_VERSION");
        for (phases, is_held) in [
            (&[][..], false),
            (&[(current, "Progressing")], true),
            (&[(current, "Failed")], true),
            (&[(current, "Waiting")], false),
            (&[(current, "Failed"), (current, "Complete")], false),
            (&[(current, "Complete"), ("99.0.0", "Failed")], false),
        ] {
            let upgrades = phases.iter().enumerate().map(|(second, (version, phase))| {
                let metadata =
                    json!({"name": "a", "creationTimestamp": format!("2027-01-01T00:00:0{second}Z")});
                let upgrade =
                    json!({"metadata": metadata, "spec": {"version": version}, "status": {"phase": phase}});
                serde_json::from_value(upgrade).unwrap()
            });
            let upgrades: Vec<Upgrade> = upgrades.collect();
            assert_eq!(unfinished_upgrade(&upgrades).is_some(), is_held, "{phases:?}");
        }
    }
}
