//! Pulls and compiles the images of a pod's next version, at its controller's request.
//!
//! A separate task does the work, so that a slow download does not delay the pod's restarts and status.

use std::sync::Arc;
use std::time::Duration;

use coracle_device_rollout::prefetch::PREFETCHED;
use coracle_json::FromJson as _;
use coracle_objects::object;
use coracle_objects::pod::health::FailureReason;
use coracle_objects::well_known::PREFETCH;
use k8s_openapi::api::core::v1::{Pod, PodSpec};
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use super::execute::SyncContext;
use super::update::UpdateState;
use super::worker::PodState;
use super::{PodWorkers, image};
use crate::plan::ExtraCondition;
use crate::plan::backoff::{IMAGE_PULL, ImageFault};
use crate::pods::PodEntry;

/// The task for one request.
pub(super) struct Prefetch {
    request: String,
    progress: watch::Receiver<ExtraCondition>,
    _task: AbortOnDropHandle<()>,
}

/// Starts or cancels the task according to the pod's annotation, and copies its progress to the pod's conditions.
pub(super) fn sync(
    workers: &Arc<PodWorkers>,
    entry: &Arc<PodEntry>,
    state: &mut PodState,
    slot: &mut Option<Prefetch>,
) {
    let is_active = !state.deleted && object::is_active(&state.pod);
    let Some(request) = object::annotation(&state.pod.metadata, PREFETCH).filter(|_| is_active) else {
        *slot = None;
        state.memory.conditions.remove(PREFETCHED);
        return;
    };
    slot.take_if(|running| running.request != request);
    let running = slot.get_or_insert_with(|| {
        let (sender, progress) =
            watch::channel(pending("Pulling", "Downloading and compiling the next version".to_owned()));
        let task = run(Arc::clone(workers), Arc::clone(entry), state.clone(), request.to_owned(), sender);
        Prefetch { request: request.to_owned(), progress, _task: AbortOnDropHandle::new(tokio::spawn(task)) }
    });
    let progress = running.progress.borrow().clone();
    state.memory.conditions.insert(PREFETCHED, progress);
}

/// Retries until the node has all images. `state` is a copy.
async fn run(
    workers: Arc<PodWorkers>,
    entry: Arc<PodEntry>,
    mut state: PodState,
    request: String,
    progress: watch::Sender<ExtraCondition>,
) {
    let report = |condition: ExtraCondition| {
        progress.send_replace(condition);
        workers.pods.wake(&entry.id.uid);
    };
    let invalid = FailureReason::InvalidImage.as_str();
    let mut spec = match PodSpec::from_json(&request) {
        Ok(spec) => spec,
        Err(error) => return report(pending(invalid, format!("invalid {}: {error}", PREFETCH))),
    };
    // Only the pod's own credentials have passed admission.
    spec.image_pull_secrets = state.pod.spec.as_ref().and_then(|own| own.image_pull_secrets.clone());
    state.pod =
        Arc::new(Pod { metadata: state.pod.metadata.clone(), spec: Some(spec.clone()), status: None });
    state.containers.clear();
    state.memory.failures.clear();
    state.update = UpdateState::default();
    state.rules.update(&workers.config.settings.image_rules, &state.pod, &[]);
    for container in &spec.containers {
        let mut delay_s = IMAGE_PULL.initial_s;
        loop {
            let mut context = SyncContext::default();
            let result = match image::ensure(&workers, &entry, &state, &container.name, &mut context).await {
                Ok(()) => image::compile(&workers, &entry, &container.name, &context).await,
                failed => failed,
            };
            let Err(error) = result else { break };
            let reason = if error.image_fault == Some(ImageFault::Invalid) { invalid } else { error.reason };
            report(pending(reason, error.message));
            tokio::time::sleep(Duration::from_secs(delay_s.unsigned_abs())).await;
            delay_s = IMAGE_PULL.max_s.min(delay_s * 2);
            // Fetch the pull secrets again, in case they were fixed.
            state.since = tokio::time::Instant::now();
        }
    }

    let images: Vec<&str> =
        spec.containers.iter().filter_map(|container| container.image.as_deref()).collect();
    let message = format!("Pulled and compiled {}", images.join(", "));
    report(ExtraCondition { is_true: true, reason: "Pulled", message });
}

fn pending(reason: &'static str, message: String) -> ExtraCondition {
    ExtraCondition { is_true: false, reason, message }
}
