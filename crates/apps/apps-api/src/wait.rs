//! Waits until a release is serving. This only observes the deployment, which continues if the wait ends.

use std::time::Duration;

use coracle_api::status::Status;
use coracle_objects::object;
use coracle_util::backoff::Backoff;
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use k8s_openapi::api::core::v1::{ConfigMap, Pod};
use k8s_openapi::api::networking::v1::Ingress;
use tokio::time::timeout;

use crate::app::{App, has_recovered};
use crate::caller::{Caller, Client};
use crate::id::AppId;
use crate::manage;
use crate::objects::READINESS_PERIOD;
use crate::probe::{Route, probe};
use crate::reason::{ROLLOUT_FAILED, ROLLOUT_TIMEOUT};
use crate::release::Outcome;
use crate::rollout::{Stage, stage};
use crate::snapshot::Snapshot;
use crate::urls::gateway;
use crate::watch::{Kind, Watcher};

/// The pause after the first probe that finds no route. It doubles up to the maximum.
const PROBE_PAUSE_MIN: Duration = Duration::from_millis(2);
const PROBE_PAUSE_MAX: Duration = Duration::from_secs(1);

/// Checks the permissions that waiting needs, so that a request fails before it changes anything.
pub(crate) async fn authorize(caller: &Caller<'_>, id: &AppId) -> Result<(), Status> {
    may_watch::<Deployment>(caller, id, Some(&id.name)).await?;
    may_watch::<Ingress>(caller, id, Some(&id.name)).await?;
    may_watch::<ReplicaSet>(caller, id, None).await?;
    may_watch::<ConfigMap>(caller, id, None).await?;
    may_watch::<Pod>(caller, id, None).await
}

/// Describes the application: at once, or with a `limit`, when a release is serving. The default is the latest one.
///
/// # Errors
/// 422 if the release fails, 409 if it is superseded or deleted, and 504 after the time limit.
pub(crate) async fn finish(
    caller: &Caller<'_>,
    id: &AppId,
    snapshot: Snapshot,
    release: Option<u64>,
    limit: Option<Duration>,
) -> Result<App, Status> {
    let current = App::of(&snapshot);
    let release = release.unwrap_or(current.release);
    if release > current.release {
        return Err(Status::failure(
            404,
            "NotFound",
            format!("application {} has no release {release}", id.name),
        ));
    }
    let Some(limit) = limit else { return Ok(App { release, ..current }) };
    let needs_outcome = current.release > 0 && !has_recovered(&snapshot, release);
    drop(snapshot);
    let serving = async {
        if needs_outcome {
            until_served(caller, id, release).await?;
        }
        until_routed(caller, id).await
    };
    match timeout(limit, caller.server.stopping().run_until_cancelled(Box::pin(serving))).await {
        Ok(Some(result)) => Ok(App { release, ..result? }),
        Ok(None) => Err(Status::service_unavailable("the server is shutting down; the rollout continues")),
        Err(_) => {
            let pending = App::of(&manage::get(caller, id).await?).message;
            let pending = pending.filter(|message| message.starts_with("waiting"));
            let pending = pending.as_deref().unwrap_or("waiting for the gateway to route requests");
            Err(Status::failure(504, ROLLOUT_TIMEOUT, format!("timed out {pending}")))
        }
    }
}

/// Waits for the outcome of a release.
async fn until_served(client: &Client, id: &AppId, number: u64) -> Result<(), Status> {
    let mut watcher = Watcher::start(client, id, &[Kind::Deployment, Kind::Release(number)]).await?;
    loop {
        check_exists(&watcher.snapshot)?;
        match watcher.snapshot.history.get(number).map(|record| &record.outcome) {
            Some(None) => watcher.changed().await?,
            Some(Some(Outcome::Served { .. })) => return Ok(()),
            Some(Some(Outcome::Failed { message })) => {
                return Err(failed(format!("release {number} failed: {message}")));
            }
            Some(Some(Outcome::Superseded)) | None => {
                return Err(Status::failure(
                    409,
                    "Conflict",
                    format!("release {number} was superseded by a later one"),
                ));
            }
        }
    }
}

/// Waits until the pods are ready and the gateway routes to them.
async fn until_routed(client: &Client, id: &AppId) -> Result<App, Status> {
    let Snapshot { history, claim, .. } = manage::get(client, id).await?;
    let kinds = [Kind::Deployment, Kind::Ingress, Kind::ReplicaSets, Kind::Pods];
    let mut watcher = Watcher::start(client, id, &kinds).await?;
    watcher.snapshot.history = history;
    watcher.snapshot.claim = claim;
    let health_timeout = watcher.snapshot.base_spec().options.health_timeout() + READINESS_PERIOD;
    let mut backoff = Backoff::new(PROBE_PAUSE_MIN, PROBE_PAUSE_MAX);
    loop {
        check_exists(&watcher.snapshot)?;
        let stage = stage(&watcher.snapshot);
        if watcher.is_overdue(&stage, health_timeout) {
            return Err(failed(format!("gave up {stage}")));
        }
        match stage {
            Stage::Failed(reason) => return Err(failed(reason)),
            Stage::Done => match confirm_routes(&watcher.snapshot).await {
                Some(app) => return Ok(app),
                None => timeout(backoff.next_delay(), watcher.changed()).await.unwrap_or(Ok(()))?,
            },
            _ => watcher.changed().await?,
        }
    }
}

fn failed(message: String) -> Status {
    Status::failure(422, ROLLOUT_FAILED, message)
}

fn check_exists(snapshot: &Snapshot) -> Result<(), Status> {
    let metadata = &snapshot.deployment.metadata;
    match metadata.uid.is_none() || object::is_deleting(metadata) {
        true => Err(Status::failure(409, "Conflict", "the application was deleted during the rollout")),
        false => Ok(()),
    }
}

/// Describes the application, unless the gateway does not route all of its hosts yet.
async fn confirm_routes(snapshot: &Snapshot) -> Option<App> {
    let mut app = App::of(snapshot);
    let ingress = snapshot.ingress.as_ref()?;
    let (address, _) = gateway(ingress)?;
    if app.replicas == 0 && app.options.scale_to_zero.is_none() {
        return Some(app);
    }
    for rule in ingress.spec.as_ref()?.rules.as_deref().unwrap_or_default() {
        let Some(host) = &rule.host else { continue };
        match probe(address, host).await {
            Route::Ready => {}
            Route::Missing => return None,
            Route::Unreachable => {
                app.warnings.push(format!(
                    "the pods are ready, but the server cannot reach the gateway at {address}"
                ));
                break;
            }
        }
    }
    Some(app)
}

async fn may_watch<K: k8s_openapi::Resource>(
    caller: &Caller<'_>,
    id: &AppId,
    name: Option<&str>,
) -> Result<(), Status> {
    caller.may::<K>("list", &id.namespace, name).await?;
    caller.may::<K>("watch", &id.namespace, name).await
}
