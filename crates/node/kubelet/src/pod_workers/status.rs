//! Writing a pod's status: only what changed, never two writes of one pod at a time, and
//! never more than a bounded number in flight.

use std::borrow::Cow;
use std::time::Duration;

use coracle_json::ToJson as _;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::api::{Patch, PatchParams};
use kube::core::Request;
use kube::{Client, Resource as _};
use serde::Deserialize;
use tokio::sync::Semaphore;

use super::PodWorkers;
use crate::api_call::{ApiError, with_timeout};
use crate::checkpoint;
use crate::identity::PodId;
use crate::plan::backoff::{API, Failure};
use crate::plan::patch::{StatusPatch, status_patch};
use crate::plan::static_pod::is_static;
use crate::pods::PodEntry;

const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a write may delay a pod's next update on an autonomous node, whose restarts and endpoints must not wait
/// for a dead link. The write is then retried.
const UPDATE_DELAY_MAX: Duration = Duration::from_secs(2);

/// Maximum concurrent status writes across all pods; further ones queue.
const WRITES_MAX: usize = 32;

/// Limits concurrent status writes.
pub(crate) struct StatusWrites(Semaphore);

impl Default for StatusWrites {
    fn default() -> Self {
        Self(Semaphore::new(WRITES_MAX))
    }
}

/// A failure to write a pod's status.
#[derive(Debug, thiserror::Error)]
pub(super) enum StatusError {
    /// The last write failed with this message and its back-off has not expired.
    #[error("{0}")]
    BackingOff(String),
    #[error(transparent)]
    Api(#[from] ApiError),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
}

/// The status last written for a pod.
#[derive(Debug, Default)]
pub(super) struct ReportedStatus {
    version: u64,
    /// Boxed, because most pods need it only until the watch delivers it.
    status: Option<Box<PodStatus>>,
    failure: Option<Failure>,
    /// The uid of the mirror pod that it was written to.
    mirror: Option<String>,
    /// Whether the pod has been checkpointed for a restart without an API server.
    is_checkpointed: bool,
}

impl ReportedStatus {
    /// The newest status known to be stored: ours, or the one that `pod` came with.
    pub(super) fn newest<'a>(&'a self, pod: &'a Pod) -> Cow<'a, PodStatus> {
        let newest = if self.version > version(pod) { self.status.as_deref() } else { pod.status.as_ref() };
        match newest {
            Some(status) => Cow::Borrowed(status),
            None => Cow::Owned(PodStatus::default()),
        }
    }

    /// Frees our copy of the status if `pod` is at least as new. A static pod never has its mirror's status.
    pub(super) fn release_if_observed(&mut self, pod: &Pod) {
        if self.mirror.is_none() && self.version <= version(pod) {
            self.version = 0;
            self.status = None;
        }
    }

    /// When a failed write is to be tried again.
    pub(super) fn retry_at(&self) -> Option<Timestamp> {
        self.failure.as_ref().map(|f| f.retry_at)
    }

    /// Patches the stored status, unless an earlier failure is still backing off.
    ///
    /// # Errors
    /// If the write fails or is backing off.
    pub(super) async fn write(
        &mut self,
        workers: &PodWorkers,
        entry: &PodEntry,
        pod: &Pod,
        desired: PodStatus,
    ) -> Result<(), StatusError> {
        let now = workers.config.clock.now();
        let waiting = self.failure.as_ref().filter(|f| f.is_backing_off(now));
        if let Some(failure) = waiting {
            return Err(StatusError::BackingOff(failure.message.clone()));
        }
        let mut uid = entry.id.uid.clone();
        if is_static(pod) {
            match workers.mirrors.ensure(pod).await {
                Ok(mirror) => uid = self.adopt_mirror(&mirror),
                Err(error) => return Err(self.record_failure(error, now)),
            }
        }
        let patch = status_patch(&uid, &self.newest(pod), &desired);
        let Some(patch) = patch? else {
            self.failure = None;
            return Ok(());
        };
        let _permit = workers.status_writes.0.acquire().await;
        let response = send_patch(&workers.client, &entry.id, patch);
        let result = tokio::select! {
            result = with_timeout(WRITE_TIMEOUT, response) => result,
            error = delays_update(entry), if workers.node.is_autonomous(&workers.config) => Err(error),
        };
        let error = match result {
            Ok((stored, json)) => {
                let should_checkpoint = workers.config.is_real_node()
                    && !is_static(pod)
                    && !stored.is_terminal_or_deleted(desired.phase.as_deref());
                let is_first = self.newest(pod).start_time.is_none();
                self.version = parse_version(stored.resource_version.as_deref());
                // Changes by other writers arrive through the watch.
                self.status = Some(Box::new(desired));
                self.failure = None;
                self.is_checkpointed |= should_checkpoint;
                if should_checkpoint && is_first {
                    // Writing a small new file is faster than waking a blocking thread.
                    checkpoint::save_pod(&workers.config, &uid, &json);
                } else if should_checkpoint {
                    // Replacing a file can be slow.
                    let config = workers.config.clone();
                    let save = move || checkpoint::save_pod(&config, &uid, &json);
                    // Fails only on a panic or at shutdown.
                    let _ = tokio::task::spawn_blocking(save).await;
                }
                return Ok(());
            }
            // The watch will deliver the deletion.
            Err(error) if error.code() == Some(404) => return Ok(()),
            Err(error) => error,
        };
        if !self.is_checkpointed && !is_static(pod) {
            // The write returned no pod, so checkpoint the last version received.
            let json = pod.to_json()?;
            checkpoint::save_pod(&workers.config, &uid, &json);
            self.is_checkpointed = true;
        }
        Err(self.record_failure(error, workers.config.clock.now()))
    }

    fn record_failure(&mut self, error: ApiError, now: Timestamp) -> StatusError {
        let failure = Failure::after(self.failure.as_ref(), API, "FailedStatus", error.to_string(), now);
        self.failure = Some(failure);
        error.into()
    }

    /// Adopts the mirror pod's status as the stored status of a static pod. Returns the mirror's UID.
    fn adopt_mirror(&mut self, mirror: &Pod) -> String {
        // Also at the version that this kubelet wrote, which may include others' changes.
        if self.version <= version(mirror) || self.mirror != mirror.metadata.uid {
            self.version = version(mirror);
            self.status = mirror.status.clone().map(Box::new);
            self.mirror.clone_from(&mirror.metadata.uid);
        }
        mirror.metadata.uid.clone().unwrap_or_default()
    }
}

/// Completes once an update that arrived during a write has to wait for it.
async fn delays_update(entry: &PodEntry) -> ApiError {
    // An update that was already pending waits for the pod's actions, so abandoning the write would not help.
    let was_pending = entry.has_update();
    loop {
        tokio::time::sleep(UPDATE_DELAY_MAX).await;
        if !was_pending && entry.has_update() {
            return ApiError::Timeout { limit_s: UPDATE_DELAY_MAX.as_secs() };
        }
    }
}

/// Patches a pod's status. Returns the stored pod's metadata and its full JSON.
async fn send_patch(
    client: &Client,
    id: &PodId,
    patch: StatusPatch,
) -> Result<(StoredMeta, String), kube::Error> {
    let pods = Request::new(Pod::url_path(&(), Some(&id.namespace)));
    let patch = Patch::Strategic(patch);
    let request = pods.patch_subresource("status", &id.name, &PatchParams::default(), &patch);
    let json = client.request_text(request.map_err(kube::Error::BuildRequest)?).await?;
    let stored = StoredMeta::parse(&json).map_err(kube::Error::SerdeError)?;
    Ok((stored, json))
}

/// The metadata fields needed from a patched pod.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct StoredMeta {
    resource_version: Option<String>,
    deletion_timestamp: Option<Time>,
}

impl StoredMeta {
    /// Parses a pod's JSON, usually stopping after the metadata.
    fn parse(json: &str) -> serde_json::Result<Self> {
        #[derive(Deserialize)]
        struct PodMetadata {
            metadata: StoredMeta,
        }
        match json.split_once(r#""metadata":"#) {
            // This is the top-level metadata: only the pod's own object has been opened before it.
            Some((before, rest)) if before.matches('{').count() == 1 => {
                Self::deserialize(&mut serde_json::Deserializer::from_str(rest))
            }
            _ => serde_json::from_str::<PodMetadata>(json).map(|pod| pod.metadata),
        }
    }

    /// Whether the pod is terminal or being deleted, and so needs no checkpoint.
    fn is_terminal_or_deleted(&self, phase: Option<&str>) -> bool {
        matches!(phase, Some("Succeeded" | "Failed")) || self.deletion_timestamp.is_some()
    }
}

fn version(pod: &Pod) -> u64 {
    parse_version(pod.metadata.resource_version.as_deref())
}

/// Parses a resourceVersion; Kubernetes guarantees that they compare numerically.
fn parse_version(version: Option<&str>) -> u64 {
    version.and_then(|version| version.parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn adopts_external_status_changes_from_mirror_pod() {
        let mut written =
            ReportedStatus { version: 5, mirror: Some("m".to_owned()), ..ReportedStatus::default() };
        for (version, message) in [("4", None), ("5", Some("another's"))] {
            let metadata = json!({"uid": "m", "resourceVersion": version});
            let mirror = json!({"metadata": metadata, "status": {"message": "another's"}});
            written.adopt_mirror(&serde_json::from_value(mirror).unwrap());
            assert_eq!(
                written.status.as_ref().and_then(|status| status.message.as_deref()),
                message,
                "{version}"
            );
        }
    }

    #[test]
    fn releases_status_once_the_watch_delivers_it() {
        for (mirror, version, is_kept) in [(None, "4", true), (None, "5", false), (Some("m"), "5", true)] {
            let status = PodStatus { message: Some("ours".to_owned()), ..PodStatus::default() };
            let status = Some(Box::new(status));
            let mirror = mirror.map(str::to_owned);
            let mut written = ReportedStatus { version: 5, status, mirror, ..ReportedStatus::default() };
            let pod = json!({"metadata": {"resourceVersion": version}, "status": {"message": "watched"}});
            let pod: Pod = serde_json::from_value(pod).unwrap();
            let newest = written.newest(&pod).into_owned();
            written.release_if_observed(&pod);
            assert_eq!(written.status.is_some(), is_kept, "{written:?}");
            assert_eq!(*written.newest(&pod), newest);
        }
    }

    #[test]
    fn pods_are_finished_when_terminated_or_deleted() {
        let deleted = r#"{"deletionTimestamp": "2026-01-01T00:00:00Z"}"#;
        for (metadata, phase, is_over) in [
            ("{}", Some("Running"), false),
            (r#"{"resourceVersion": "1"}"#, None, false),
            ("{}", Some("Succeeded"), true),
            ("{}", Some("Failed"), true),
            (deleted, Some("Running"), true),
        ] {
            let stored = StoredMeta::parse(&format!(r#"{{"metadata":{metadata}}}"#)).unwrap();
            assert_eq!(stored.is_terminal_or_deleted(phase), is_over, "{metadata} {phase:?}");
        }
    }

    #[test]
    fn parses_metadata_regardless_of_field_order() {
        for pod in [
            r#"{"kind":"Pod","metadata":{"resourceVersion":"7"},"spec":"#,
            r#"{"kind": "Pod", "metadata": {"resourceVersion": "7"}}"#,
            r#"{"spec":{"metadata":{"resourceVersion":"1"}},"metadata":{"resourceVersion":"7"}}"#,
        ] {
            assert_eq!(StoredMeta::parse(pod).unwrap().resource_version.as_deref(), Some("7"), "{pod}");
        }
    }
}
