//! Describes an application, based on its objects.

use coracle_objects::object;
use coracle_objects::storage::LAST_BACKUP;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::options::Options;
use crate::release::{Outcome, Record, Spec};
use crate::rollout::{self, Stage};
use crate::snapshot::{Snapshot, applied_release};
use crate::urls::urls;

/// An application, as the API returns it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct App {
    /// Its name.
    pub name: String,
    /// Its namespace.
    pub namespace: String,
    /// The state of its latest release.
    pub state: State,
    /// Why that release is not serving.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// The URL of its first host: HTTPS if an issuer is set, otherwise HTTP.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// The HTTPS and HTTP URLs of each host, once a gateway has opened its ports. Empty if it has only event triggers.
    pub urls: Vec<String>,
    /// The hosts of `options`, with the default applied.
    pub hosts: Vec<String>,
    /// The image of the release that a partial change builds on: the pending one, or else the one that serves.
    pub image: String,
    /// The generation of its Deployment.
    pub generation: i64,
    /// The desired number of pods.
    pub replicas: i32,
    /// The number of ready pods, of any release.
    pub ready_replicas: i32,
    /// The options of the same release as `image`, except for the number of pods.
    pub options: Options,
    /// The number of its latest release, or of the one that the request created or waited for.
    pub release: u64,
    /// The number of the latest release that became healthy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub serving_release: Option<u64>,
    /// The names of its secret variables.
    pub secret_names: Vec<String>,
    /// The PersistentVolumeClaim that is mounted at `/data`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub volume_claim: Option<String>,
    /// When that volume was last backed up.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_backup: Option<Timestamp>,
    /// What could not be verified, and side effects of the request.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// The state of an application's latest release.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum State {
    /// It is being rolled out.
    #[default]
    Progressing,
    /// All pods run it and are ready.
    Serving,
    /// It is scaled to zero.
    Idle,
    /// It is not healthy. An earlier release may still be serving.
    Failed,
}

impl App {
    pub(crate) fn of(snapshot: &Snapshot) -> Self {
        let is_deploying = snapshot.history.latest().is_some_and(|record| record.outcome.is_none());
        let (state, message) = match stage(snapshot) {
            Stage::Failed(reason) => (State::Failed, Some(reason)),
            Stage::RegistryOutage(cause) if !is_deploying => (State::Failed, Some(cause)),
            Stage::Done if snapshot.desired_replicas() == 0 => (State::Idle, None),
            Stage::Done => (State::Serving, None),
            stage => (State::Progressing, Some(stage.to_string())),
        };
        Self { state, message, ..Self::with_spec(snapshot, snapshot.base_spec()) }
    }

    /// Describes the result of a dry run.
    pub(crate) fn planned(snapshot: &Snapshot, record: &Record) -> Self {
        Self { release: record.number, ..Self::with_spec(snapshot, record.spec.clone()) }
    }

    fn with_spec(snapshot: &Snapshot, spec: Spec) -> Self {
        let metadata = &snapshot.deployment.metadata;
        let hosts = spec.hosts(object::name(metadata));
        let Spec { image, options, secret_names, is_event_only, .. } = spec;
        let ingress = snapshot.ingress.as_ref().filter(|_| !is_event_only);
        let urls = ingress.map(|ingress| urls(&hosts, ingress)).unwrap_or_default();
        Self {
            name: object::name(metadata).to_owned(),
            namespace: metadata.namespace.clone().unwrap_or_default(),
            url: urls.get(usize::from(options.issuer.is_none())).cloned(),
            urls,
            hosts,
            image,
            generation: metadata.generation.unwrap_or(0),
            replicas: snapshot.desired_replicas(),
            ready_replicas: snapshot.ready_replicas(),
            options: Options { replicas: None, ..options },
            release: snapshot.history.latest().map_or(0, |record| record.number),
            serving_release: snapshot.history.serving().map(|record| record.number),
            secret_names,
            volume_claim: snapshot.claim_name().map(str::to_owned),
            last_backup: snapshot
                .claim
                .as_ref()
                .and_then(|claim| object::annotation(&claim.metadata, LAST_BACKUP)?.parse().ok()),
            ..Self::default()
        }
    }
}

/// The progress of the latest release.
fn stage(snapshot: &Snapshot) -> Stage {
    let stage = rollout::stage(snapshot);
    let Some(latest) = snapshot.history.latest() else { return stage };
    match &latest.outcome {
        // Only the recorded outcome ends a deployment.
        None => match snapshot.trial_pod(latest.number).map_or(stage, rollout::trial_stage) {
            Stage::Done | Stage::Failed(_) => {
                Stage::Waiting(format!("release {} to be deployed", latest.number))
            }
            stage => stage,
        },
        Some(Outcome::Failed { message }) if !has_recovered(snapshot, latest.number) => {
            Stage::Failed(message.clone())
        }
        Some(_) => stage,
    }
}

/// Whether a release is healthy although it failed. It stays in place if there is no earlier one to return to.
pub(crate) fn has_recovered(snapshot: &Snapshot, number: u64) -> bool {
    applied_release(&snapshot.deployment) == Some(number)
        && snapshot.history.serving().is_none()
        && snapshot.ready_replicas() > 0
        && rollout::stage(snapshot) == Stage::Done
}
