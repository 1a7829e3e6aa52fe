//! Executes a plan's actions in order, and records failures in the pod's state.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::time::Duration;

use coracle_client::Api;
use coracle_client::events::Type;
use coracle_objects::pod::reason;
use k8s_openapi::api::core::v1::Pod;
use kube::Client;
use kube::api::{DeleteParams, Preconditions};
use tokio::task::JoinError;

use super::refresh::refresh_sandbox;
use super::start::{self, StartError};
use super::stop::stop_containers;
use super::worker::PodState;
use super::{PodWorkers, image, mount, sandbox};
use crate::api_call::{ApiError, with_timeout};
use crate::config::Config;
use crate::cri::{CallError, Runtime};
use crate::events::EventRecorder;
use crate::logs::files;
use crate::plan::backoff::{CREATE, Failure, SANDBOX, policy_for};
use crate::plan::{Action, ApiDelete, Hold, Volumes};
use crate::pods::PodEntry;
use crate::{convert, termination_message, volumes};

/// Timeout for deleting the Pod object.
const DELETE_TIMEOUT: Duration = Duration::from_secs(10);

/// Results that one action passes to later ones.
#[derive(Default)]
pub(super) struct SyncContext {
    /// Image references by container.
    pub(super) images: HashMap<String, String>,
    /// Image references of image volumes, by volume name.
    pub(super) volumes: HashMap<String, String>,
    /// IDs of the containers just created, by name.
    pub(super) created: HashMap<String, String>,
}

/// Executes `actions`. Returns false if an action without its own back-off failed.
pub(super) async fn execute(
    workers: &PodWorkers,
    entry: &PodEntry,
    state: &mut PodState,
    actions: &[Action],
) -> bool {
    if !prepare(workers, entry, state, actions).await {
        suspect_disk(workers, state);
        // The failure was recorded with its own back-off, which the next plan observes.
        return true;
    }

    // A container that fails skips its remaining steps, but does not hold up the other containers.
    let mut sync_context = SyncContext::default();
    let mut failed: BTreeSet<&str> = BTreeSet::new();
    for action in actions {
        let started = match action {
            // `prepare` has executed these.
            Action::MountVolumes | Action::CreateSandbox { .. } => continue,
            Action::EnsureImage { container }
            | Action::PrepareContainer { container }
            | Action::CreateContainer { container, .. }
            | Action::StartContainer { container }
                if failed.contains(container.as_str()) =>
            {
                continue;
            }
            Action::EnsureImage { container } => {
                (container, image::ensure(workers, entry, state, container, &mut sync_context).await)
            }
            Action::PrepareContainer { container } => {
                (container, Box::pin(start::prepare(workers, entry, state, container, &sync_context)).await)
            }
            Action::CreateContainer { container, attempt } => (
                container,
                start::create(workers, entry, state, container, *attempt, &mut sync_context).await,
            ),
            Action::StartContainer { container } => {
                (container, start::start(workers, entry, state, container, &mut sync_context).await)
            }
            other => {
                if let Err(error) = clean_up(workers, entry, state, other).await {
                    tracing::warn!(pod = %entry.id.name, action = %other, %error, "pod sync action failed");
                    suspect_disk(workers, state);
                    return state.delete_is_backing_off();
                }
                continue;
            }
        };

        if let (container, Err(error)) = started {
            let is_local = matches!(action, Action::CreateContainer { .. } | Action::StartContainer { .. });
            if is_local && error.reason != reason::COMPILING {
                suspect_disk(workers, state);
            }
            record_start_failure(&workers.events, entry, state, container, error);
            failed.insert(container);
        }
    }
    true
}

/// Has the disk checked after a pod has failed to start or stop. An update that is being prepared waits for the disk instead.
fn suspect_disk(workers: &PodWorkers, state: &PodState) {
    if state.memory.hold != Some(Hold::Preparing) {
        workers.node.sync_failed.notify_one();
    }
}

/// Mounts volumes and creates the sandbox concurrently. Returns `false` if either failed.
async fn prepare(workers: &PodWorkers, entry: &PodEntry, state: &mut PodState, actions: &[Action]) -> bool {
    let mount = actions.contains(&Action::MountVolumes);
    let attempt = actions.iter().find_map(|action| match action {
        Action::CreateSandbox { attempt } => Some(*attempt),
        _ => None,
    });

    let view: &PodState = state;
    let (mounted, sandbox) = tokio::join!(
        async { if mount { Some(mount::set_up(workers, entry, view).await) } else { None } },
        async {
            match attempt {
                Some(attempt) => Some(sandbox::create(workers, entry, view, attempt).await),
                None => None,
            }
        }
    );

    let now = state.clock.now();
    let mut ready = true;
    match mounted {
        None => {}
        Some(Ok(())) if workers.config.is_real_node() => state.mark_mounted(),
        // A fake node has no volume contents to refresh.
        Some(Ok(())) => state.memory.volumes = Volumes::Mounted,
        Some(Err(error)) if state.refresh_at.is_some() => {
            // A failed refresh keeps the previous contents.
            let message = error.to_string();
            workers.events.pod_event(&entry.id, None, Type::Warning, reason::FAILED_MOUNT, &message);
            state.mark_mounted();
        }
        Some(Err(error)) => {
            ready = false;
            let message = error.to_string();
            workers.events.pod_event(&entry.id, None, Type::Warning, reason::FAILED_MOUNT, &message);
            let previous = match &state.memory.volumes {
                Volumes::Failed(failure) => Some(failure),
                _ => None,
            };
            let failure = Failure::after(previous, policy_for(error.reason()), error.reason(), message, now);
            state.memory.volumes = Volumes::Failed(failure);
        }
    }

    match sandbox {
        None => {}
        Some(Ok(sandbox)) => {
            state.memory.sandbox_failure = None;
            state.sandboxes.reserve_exact(1);
            state.sandboxes.push(sandbox);
        }
        Some(Err(error)) => {
            ready = false;
            let reason = reason::FAILED_CREATE_POD_SANDBOX;
            let message = format!("Failed to create pod sandbox: {error}");
            workers.events.pod_event(&entry.id, None, Type::Warning, reason, &message);
            let previous = state.memory.sandbox_failure.as_ref();
            state.memory.sandbox_failure = Some(Failure::after(previous, SANDBOX, reason, message, now));
            // A partly created sandbox may remain.
            state.complete = false;
        }
    }
    ready
}

/// A failure to stop or remove a part of a pod.
#[derive(Debug, thiserror::Error)]
enum CleanUpError {
    #[error(transparent)]
    Runtime(#[from] CallError),
    #[error(transparent)]
    Api(#[from] ApiError),
    #[error(transparent)]
    Volumes(#[from] io::Error),
    #[error(transparent)]
    Join(#[from] JoinError),
}

/// Executes an action that resizes, stops or removes something.
async fn clean_up(
    workers: &PodWorkers,
    entry: &PodEntry,
    state: &mut PodState,
    action: &Action,
) -> Result<(), CleanUpError> {
    match action {
        Action::ResizeContainer { id, container } => {
            resize(&workers.runtime, &workers.events, entry, state, id, container).await;
            Ok(())
        }
        Action::StopContainers(stops) => Ok(stop_containers(workers, entry, state, stops).await?),
        Action::RemoveContainer { id } => {
            workers.runtime.remove_container(id).await?;
            let removed = state.containers.iter().position(|c| &c.id == id);
            if let Some(at) = removed {
                let record = state.containers.remove(at);
                remove_container_files(&workers.config, entry, record.name, record.attempt).await;
            }
            Ok(())
        }
        Action::StopSandbox { id } => {
            workers.runtime.stop_sandbox(id).await?;
            Ok(refresh_sandbox(&workers.runtime, state, id).await?)
        }
        Action::RemoveSandbox { id } => {
            workers.runtime.remove_sandbox(id).await?;
            state.sandboxes.retain(|s| &s.id != id);
            state.containers.retain(|c| &c.sandbox_id != id);
            Ok(())
        }
        Action::UnmountVolumes => {
            if workers.config.is_real_node() {
                let config = workers.config.clone();
                let uid = entry.id.uid.clone();
                let pod = state.pod.clone();
                let retains_files = state.may_resume(workers);
                let remove = move || {
                    if retains_files {
                        volumes::remove_empty_dirs(&config, &uid, &pod)
                    } else {
                        volumes::tear_down(&config, &uid)
                    }
                };
                tokio::task::spawn_blocking(remove).await??;
                state.has_retained_files = retains_files;
            }
            state.memory.volumes = Volumes::Unmounted;
            state.refresh_at = None;
            Ok(())
        }
        Action::DeletePod => Ok(delete_pod(&workers.client, entry, state).await?),
        _ => Ok(()),
    }
}

/// Resizes a running container to its desired resources and records the outcome.
async fn resize(
    runtime: &Runtime,
    events: &EventRecorder,
    entry: &PodEntry,
    state: &mut PodState,
    id: &str,
    name: &str,
) {
    let (Some(spec), Some(container)) = (state.pod.spec.as_ref(), state.container(name)) else { return };
    let desired = container.resources.clone().unwrap_or_default();
    let pod_resources = spec.resources.clone();
    let (kind, reason, message) =
        match runtime.update_resources(id, convert::resources(spec, container)).await {
            Ok(()) => {
                state.memory.applied.insert(id.to_owned(), Box::new(desired));
                state.memory.pod_applied = pod_resources;
                state.memory.resize_failure = None;
                (Type::Normal, "ResizeCompleted", format!("Container {name} was resized"))
            }
            Err(error) => {
                let previous = state.memory.resize_failure.as_ref();
                let failure =
                    Failure::after(previous, CREATE, "ResizeError", error.to_string(), state.clock.now());
                state.memory.resize_failure = Some(failure);
                (Type::Warning, "ResizeError", format!("Failed to resize container {name}: {error}"))
            }
        };
    events.pod_event(&entry.id, state.field_path(name), kind, reason, &message);
}

/// Removes the log and termination message of a removed container. Leftovers are deleted with the pod.
async fn remove_container_files(config: &Config, entry: &PodEntry, container: String, attempt: u32) {
    if !config.is_real_node() {
        return;
    }
    let dir = entry.id.log_dir(&config.log_dir);
    let message_file = termination_message::host_path(config, &entry.id.uid, &container, attempt);
    let task = tokio::task::spawn_blocking(move || {
        // Not every container has such a file.
        let _ = std::fs::remove_file(message_file);
        files::remove_attempt(&dir, &container, attempt)
    });
    if let Ok(Err(error)) = task.await {
        tracing::debug!(pod = %entry.id.name, %error, "failed to remove container log");
    }
}

async fn delete_pod(client: &Client, entry: &PodEntry, state: &mut PodState) -> Result<(), ApiError> {
    let api: Api<Pod> = Api::namespaced(client.clone(), &entry.id.namespace);
    let params = DeleteParams {
        grace_period_seconds: Some(0),
        preconditions: Some(Preconditions { uid: Some(entry.id.uid.clone()), resource_version: None }),
        ..DeleteParams::default()
    };
    match with_timeout(DELETE_TIMEOUT, api.delete(&entry.id.name, &params)).await {
        // 404: already deleted. 409: another pod has the name now.
        Err(error) if !matches!(error.code(), Some(404 | 409)) => {
            state.record_delete_failure(error.to_string());
            Err(error)
        }
        _ => {
            state.memory.delete = ApiDelete::Sent;
            Ok(())
        }
    }
}

fn record_start_failure(
    events: &EventRecorder,
    entry: &PodEntry,
    state: &mut PodState,
    container: &str,
    error: StartError,
) {
    let path = state.field_path(container);
    let StartError { reason, message, volume_image, image_fault } = error;
    let text = match reason {
        reason::ERR_IMAGE_PULL | reason::ERR_IMAGE_NEVER_PULL => format!("Error: {reason}"),
        reason::INVALID_IMAGE_NAME => format!("Error: {reason}: {message}"),
        _ => format!("Error: {message}"),
    };
    if reason != reason::COMPILING {
        events.pod_event(&entry.id, path, Type::Warning, "Failed", &text);
    } else if state.memory.failures.get(container).is_none_or(|last| last.reason != reason) {
        events.pod_event(&entry.id, path, Type::Normal, reason, &message);
    }

    state.memory.record_start_failure(container, reason, message, state.clock.now());
    if let Some(failure) = state.memory.failures.get_mut(container) {
        failure.volume_image = volume_image;
        failure.image_fault = image_fault;
    }
}
