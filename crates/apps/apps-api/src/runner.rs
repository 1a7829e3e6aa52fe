//! Continues the deployments in the journal, independently of the requests that started them.
//!
//! Every server watches every deployment. The first one to see that a phase is over takes the next step, so nothing
//! has to be handed over when a server fails.

use std::collections::HashMap;
use std::time::Duration;

use coracle_api::status::Status;
use coracle_images::{Digest, Reference};
use coracle_objects::object;
use coracle_util::backoff::Backoff;
use futures::{FutureExt as _, StreamExt as _};
use k8s_openapi::api::core::v1::{Event, Pod};
use kube::api::ObjectList;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use crate::caller::{Client, collection_path};
use crate::id::AppId;
use crate::images::Collector;
use crate::journal::{Journal, Operation, Phase};
use crate::objects::READINESS_PERIOD;
use crate::rollout::{self, Stage};
use crate::snapshot::applied_release;
use crate::steps::{self, Verdict};
use crate::watch::{Kind, Watcher};

/// A release fails if one phase takes longer. This allows a small device to download and compile a large module.
const PHASE_TIMEOUT: Duration = Duration::from_secs(1800);
/// The pause after an error. It doubles up to the maximum.
const RETRY_MIN: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(10);

/// Runs until it is dropped. `system` is a privileged client.
pub(crate) async fn run(system: Client, journal: Journal, collector: Collector) {
    let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
    loop {
        if let Err(error) = dispatch(&system, &journal, &collector).await {
            tracing::warn!(%error, "failed to watch the deployment journal");
        }
        sleep(backoff.next_delay()).await;
    }
}

/// Runs one task for the current phase of each deployment, until the watch closes.
async fn dispatch(system: &Client, journal: &Journal, collector: &Collector) -> Result<(), Status> {
    let mut changes = journal.watch().await?;
    let mut running = HashMap::<AppId, (Operation, AbortOnDropHandle<()>)>::new();
    while let Some((id, operation)) = changes.next().await {
        let previous = running.get(&id).map(|entry| &entry.0);
        if previous == operation.as_ref() {
            continue;
        }
        if previous.is_some_and(|previous| {
            Some(previous.record.number) != operation.as_ref().map(|operation| operation.record.number)
        }) {
            collector.notify(&id);
        }
        running.remove(&id);
        if let Some(operation) = operation {
            let task =
                tokio::spawn(run_phase(system.clone(), journal.clone(), id.clone(), operation.clone()));
            running.insert(id, (operation, AbortOnDropHandle::new(task)));
        }
    }
    Ok(())
}

async fn run_phase(system: Client, journal: Journal, id: AppId, operation: Operation) {
    let deadline = Instant::now() + PHASE_TIMEOUT;
    let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
    let mut obstacle = String::new();
    loop {
        let attempt = async {
            let verdict = match timeout_at(deadline, observe(&system, &id, &operation, &mut obstacle)).await {
                Ok(verdict) if Instant::now() < deadline => verdict?,
                _ => Verdict::Failed(format!("timed out: {obstacle}")),
            };
            let client = system.clone();
            let app = id.clone();
            let current = operation.clone();
            let step =
                |lock| async move { steps::advance(&client, &app, &lock, current, verdict).await }.boxed();
            journal.with_lock(&id, Some(operation.clone()), step).await
        };
        let Err(error) = attempt.await else { return };
        // If another server took the step, this task is canceled during the pause.
        sleep(backoff.next_delay()).await;
        tracing::warn!(namespace = id.namespace, name = id.name, %error, "failed to continue a deployment; retrying");
        obstacle = error.message;
    }
}

/// Waits until the phase is over, and keeps `obstacle` up to date with the reason that it is not.
async fn observe(
    system: &Client,
    id: &AppId,
    operation: &Operation,
    obstacle: &mut String,
) -> Result<Verdict, Status> {
    let Operation { record, phase, .. } = operation;
    let kinds: &[Kind] = match phase {
        Phase::Start | Phase::Revert(_) => return Ok(Verdict::Passed),
        Phase::Trial => &[Kind::Deployment, Kind::Pods],
        Phase::Rollout => &[Kind::Deployment, Kind::ReplicaSets, Kind::Pods, Kind::EndpointSlices],
        Phase::Certificate => &[Kind::Deployment, Kind::Certificate, Kind::IngressEvents],
    };
    let mut watcher = Watcher::start(system, id, kinds).await?;
    let probe_delay = if *phase == Phase::Trial { Duration::ZERO } else { READINESS_PERIOD };
    loop {
        let snapshot = &watcher.snapshot;
        if snapshot.deployment.metadata.uid != operation.owner {
            return Ok(Verdict::Failed("the application was deleted".to_owned()));
        }
        let stage = match (phase, snapshot.trial_pod(record.number)) {
            (Phase::Trial, None) => return Ok(Verdict::Interrupted),
            (Phase::Trial, Some(pod)) => match rollout::trial_stage(pod) {
                Stage::Done => {
                    let image = &record.spec.image;
                    return Ok(Verdict::Healthy(
                        pinned_image(id, image, pod).unwrap_or_else(|| image.clone()),
                    ));
                }
                // A new application may wait for a node to join.
                Stage::Stuck(what) if record.number == 1 => Stage::Waiting(what),
                stage => stage,
            },
            (Phase::Certificate, _) => rollout::certificate_stage(snapshot, record),
            _ if applied_release(&snapshot.deployment) != Some(record.number) => {
                Stage::Failed("another tool changed the Deployment during the rollout".to_owned())
            }
            _ => rollout::pods_stage(snapshot),
        };
        let is_overdue = watcher.is_overdue(&stage, record.spec.options.health_timeout() + probe_delay);
        *obstacle = stage.to_string();
        match stage {
            Stage::Done => return Ok(Verdict::Passed),
            Stage::Failed(reason) => return Ok(Verdict::Failed(reason)),
            Stage::Unhealthy(pod) if is_overdue => {
                return Ok(Verdict::Failed(health_failure(system, id, &pod).await?));
            }
            _ if is_overdue => return Ok(Verdict::Failed(format!("gave up {obstacle}"))),
            _ => watcher.changed().await?,
        }
    }
}

/// Adds the digest that the pod's node reports to `image`. The tag remains, because image rules can match it.
fn pinned_image(id: &AppId, image: &str, pod: &Pod) -> Option<String> {
    let status = rollout::containers(pod).find(|container| container.name == id.name)?;
    let digest: Digest = status.image_id.rsplit('@').next()?.parse().ok()?;
    let tagged = image.parse::<Reference>().ok().filter(|reference| reference.digest().is_none())?;
    // The spelling also remains, because nodes record the access to an image under it.
    let tag = format!(":{}", tagged.tag()?);
    Some(format!("{}{tag}@{digest}", image.strip_suffix(tag.as_str()).unwrap_or(image)))
}

/// Explains a failed health check. The result of a probe is only in the pod's events.
async fn health_failure(system: &Client, id: &AppId, pod: &str) -> Result<String, Status> {
    let events = collection_path::<Event>(Some(&id.namespace));
    let path = format!("{events}?fieldSelector=involvedObject.name%3D{pod},reason%3DUnhealthy");
    let events = system.read::<ObjectList<Event>>(&path).await?.into_iter().flatten();
    let latest =
        events.max_by_key(|event| (event.last_timestamp.clone(), object::name(&event.metadata).to_owned()));
    let cause = latest.and_then(|event| event.message).unwrap_or_else(|| "no response".to_owned());
    Ok(format!("pod {pod} failed its health check: {}", cause.trim_start_matches("Readiness probe failed: ")))
}
