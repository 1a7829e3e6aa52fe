//! Deletes old releases: those beyond the retention limits, and those whose ConfigMap quota a new release needs.

use std::time::Duration;

use coracle_api::status::Status;
use coracle_objects::object;
use coracle_util::backoff::Backoff;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::ConfigMap;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::caller::{Client, named_path};
use crate::id::AppId;
use crate::release::{EnvSource, History, Record, SourceKind, Spec};
use crate::snapshot::{Snapshot, applied_release};
use crate::{manage, sources};

/// How long the quota controller may take to notice a deletion. After that, the quota's error is returned.
const QUOTA_TIMEOUT: Duration = Duration::from_secs(10);
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Deletes the releases beyond the retention limits.
pub(crate) async fn prune(client: &Client, id: &AppId, live: &Deployment) -> Result<(), Status> {
    let history = manage::history(client, id, live).await?;
    let (_, mut expired) = history.partition();
    expired.retain(|record| Some(record.number) != applied_release(live));
    delete(client, id, live, &history, &expired, &[]).await
}

/// Creates the record or a copy for a new release with `spec`, and deletes old releases if a quota requires that.
pub(crate) async fn create(
    client: &Client,
    id: &AppId,
    live: Option<&Deployment>,
    spec: &Spec,
    object: &(SourceKind, Value),
) -> Result<(), Status> {
    let result = sources::create(client, id, object, false).await;
    let (Some(count), Some(live)) = (shortage(&result), live) else { return result };
    let history = manage::history(client, id, live).await?;
    let expendable = history.expendable(applied_release(live));
    let Some(expired) = expendable.get(..count) else { return result };
    delete(client, id, live, &history, expired, &spec.sources).await?;
    let started_at = Instant::now();
    let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
    loop {
        sleep(backoff.next_delay()).await;
        let result = sources::create(client, id, object, false).await;
        if shortage(&result).is_none() || started_at.elapsed() >= QUOTA_TIMEOUT {
            return result;
        }
    }
}

/// The dry run of [`create`].
pub(crate) async fn check(
    client: &Client,
    id: &AppId,
    live: Option<&Snapshot>,
    object: &(SourceKind, Value),
) -> Result<(), Status> {
    let result = sources::create(client, id, object, true).await;
    let available =
        live.map_or(0, |snapshot| snapshot.history.expendable(applied_release(&snapshot.deployment)).len());
    if shortage(&result).is_some_and(|count| count <= available) { Ok(()) } else { result }
}

/// If a quota rejected a ConfigMap, returns how many must be deleted. Kubernetes reports that only in the message.
fn shortage(result: &Result<(), Status>) -> Option<usize> {
    let (_, details) = result.as_ref().err()?.message.split_once("exceeded quota: ")?;
    let (used, limit) = details.split_once(", limited: ")?;
    let count = |text: &str| text.rsplit_once("configmaps=")?.1.replace('k', "000").parse::<usize>().ok();
    Some(count(used)?.saturating_sub(count(limit)?).saturating_add(1))
}

/// Deletes releases, and the copies that are neither `needed` nor used by another release.
async fn delete(
    client: &Client,
    id: &AppId,
    live: &Deployment,
    history: &History,
    expired: &[&Record],
    needed: &[EnvSource],
) -> Result<(), Status> {
    let used = history.sources_without(expired);
    for record in expired {
        for source in &record.spec.sources {
            if !used.contains(&source) && !needed.contains(source) {
                sources::delete(client, id, source, object::uid(&live.metadata)).await?;
            }
        }
        client.delete(&named_path::<ConfigMap>(id, &id.record_name(record.number)), &json!({})).await?;
    }
    Ok(())
}
