//! Ensures that a container's image is present, honoring the pull policy and the pod's pull secrets.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use coracle_client::events::Type;
use coracle_cri::IMAGE_VOLUME;
use coracle_cri::runtime::v1 as cri;
use coracle_image_rules::{Action, GUIDE};
use coracle_objects::object;
use coracle_objects::pod::reason;
use coracle_objects::well_known::IMAGE_NAMESPACE_UID;
use k8s_openapi::api::core::v1::{PodSpec, Secret};

use super::execute::SyncContext;
use super::simulation::Check;
use super::start::{StartError, find_specs};
use super::worker::PodState;
use super::{PodWorkers, image_rules};
use crate::config::Config;
use crate::convert::{self, image_spec, is_private_image};
use crate::cri::{CallError, Runtime};
use crate::events::EventRecorder;
use crate::node_state::NodeState;
use crate::objects::ObjectFetcher;
use crate::plan::backoff::ImageFault;
use crate::plan::credentials::Login;
use crate::plan::image::{ImageStep, PullPolicy};
use crate::plan::image_pulls::HashedCredential;
use crate::plan::sources::SourceRef;
use crate::plan::{credentials, image, spec_hash};
use crate::pods::PodEntry;
use crate::pull_queue::CLUSTER_REGISTRY_PREFIX;

/// The name that Coracle's WebAssembly runtime reports.
const BUILTIN_RUNTIME: &str = "coracle";

/// Ensures that a container's image and its image volumes are present.
pub(super) async fn ensure(
    workers: &PodWorkers,
    entry: &PodEntry,
    state: &PodState,
    name: &str,
    sync_context: &mut SyncContext,
) -> Result<(), StartError> {
    let (spec, container) = find_specs(state, name)?;
    let image = container.image.as_deref().unwrap_or_default();
    // A malformed name fails as it would without rules, unless the rule disables that check.
    let accepts_any_name = state.rules.simulation(name).is_some_and(|options| !options.check_image_name);
    let rule = state.rules.of(name).filter(|_| accepts_any_name || image::is_valid(image));
    if let Some(rule) = rule.filter(|_| !is_compiling(state, name)) {
        image_rules::announce(workers, &entry.id, state, container, rule);
    }
    let requested = match rule.map(|rule| &rule.action) {
        None => Some((image_spec(image), PullPolicy::of(container))),
        Some(Action::Substitute(substitute)) => {
            Some((image_spec(&substitute.image), PullPolicy::IfNotPresent))
        }
        Some(Action::HostCommand(_)) => None,
        Some(Action::Simulate(_)) => return Ok(()),
    };
    if let Some(requested) = requested {
        sync_context
            .images
            .insert(name.to_owned(), ensure_one(workers, entry, state, name, requested).await?);
    }
    for mount in container.volume_mounts.iter().flatten() {
        let mut volumes = spec.volumes.iter().flatten().filter(|volume| volume.name == mount.name);
        let Some(volume) = volumes.find_map(|volume| volume.image.as_ref()) else { continue };
        let reference = volume.reference.as_deref().unwrap_or_default();
        if !sync_context.volumes.contains_key(&mount.name) {
            let mut image = image_spec(reference);
            image.annotations.insert(IMAGE_VOLUME.to_owned(), "true".to_owned());
            let requested = (image, PullPolicy::for_volume(volume));
            let found = ensure_one(workers, entry, state, name, requested).await;
            let found =
                found.map_err(|error| StartError { volume_image: Some(reference.to_owned()), ..error })?;
            sync_context.volumes.insert(mount.name.clone(), found);
        }
    }
    Ok(())
}

/// Compiles the image that [`ensure`] found for a container, if it has one.
pub(super) async fn compile(
    workers: &PodWorkers,
    entry: &PodEntry,
    name: &str,
    sync_context: &SyncContext,
) -> Result<(), StartError> {
    let Some(image) = sync_context.images.get(name) else { return Ok(()) };
    let compiled = workers.runtime.compile_image(image, &entry.id.namespace).await;
    compiled.map_err(|error| StartError {
        image_fault: error.image_fault(),
        ..StartError::new(reason::CREATE_CONTAINER_ERROR, error.to_string())
    })
}

/// Ensures that one image is present and returns the runtime's reference to it.
async fn ensure_one(
    workers: &PodWorkers,
    entry: &PodEntry,
    state: &PodState,
    name: &str,
    (requested, policy): (cri::ImageSpec, PullPolicy),
) -> Result<String, StartError> {
    let image = requested.image.as_str();
    let event = |kind: Type, reason: &str, message: String| {
        workers.events.pod_event(&entry.id, state.field_path(name), kind, reason, &message);
    };
    if !image::is_valid(image) {
        let message = format!(
            "Failed to apply default image tag \"{image}\": couldn't parse image name \"{image}\": invalid reference format"
        );
        let is_simulated = state.rules.simulation(name).is_some();
        let message = if is_simulated { Check::ImageName.explain(message) } else { message };
        event(Type::Warning, "InspectFailed", message.clone());
        return Err(StartError::invalid_image(reason::INVALID_IMAGE_NAME, message));
    }
    // The update may have moved the tag to the new version.
    if state.update.is_fallback
        && !requested.annotations.contains_key(IMAGE_VOLUME)
        && let Some(last) = previous_image(state, name)
        && let Ok(Some(found)) = workers.runtime.image_status(last).await
    {
        return Ok(found.id);
    }
    let is_updating = state.update.is_prepared || state.update.is_fallback;
    let policy =
        if is_updating && matches!(policy, PullPolicy::Always) { PullPolicy::IfNotPresent } else { policy };
    // Creation is retried while the runtime compiles the module; the image has already been pulled, unless
    // the pod was changed to name another.
    if is_compiling(state, name)
        && let Ok(Some(found)) = workers.runtime.image_status_for(image, &entry.id.namespace).await
        && may_use(workers, entry, state, name, &requested, &found).await
    {
        return Ok(found.id);
    }
    let policy = effective_policy(&workers.config, &workers.node, state, name, policy);
    let present = match policy {
        // Pulled whether or not it is present.
        PullPolicy::Always => None,
        PullPolicy::IfNotPresent | PullPolicy::Never => {
            let found = workers.runtime.image_status_for(image, &entry.id.namespace).await;
            found.map_err(|e| {
                let message = format!("Failed to inspect image \"{image}\": {e}");
                event(Type::Warning, "InspectFailed", message.clone());
                StartError::new(reason::IMAGE_INSPECT_ERROR, message)
            })?
        }
    };
    let mut step = policy.step(present.is_some());
    if let Some(found) = &present
        && !may_use(workers, entry, state, name, &requested, found).await
    {
        // Treat it as absent, so as not to reveal which images others have pulled.
        step = policy.step(false);
    }
    match (step, present) {
        (ImageStep::Use, Some(found)) => {
            let message = format!(
                "Container image \"{image}\" already present on machine and can be accessed by the pod"
            );
            event(Type::Normal, "Pulled", message);
            Ok(found.id)
        }
        (ImageStep::Refuse, _) => {
            let message = format!("Container image \"{image}\" is not present with pull policy of Never");
            event(Type::Warning, reason::ERR_IMAGE_NEVER_PULL, message.clone());
            Err(StartError::invalid_image(reason::ERR_IMAGE_NEVER_PULL, message))
        }
        _ => pull_with_events(workers, entry, state, name, &requested).await,
    }
}

/// The ID of the image that a container last ran, unless the pod has been changed to name another.
pub(super) fn previous_image<'a>(state: &'a PodState, name: &str) -> Option<&'a str> {
    match state.containers.iter().filter(|record| record.name == name).max_by_key(|record| record.attempt) {
        Some(last) => (last.hash == spec_hash(state.container(name)?)).then_some(last.image_id.as_str()),
        None => last_image_id(state, name),
    }
}

fn is_compiling(state: &PodState, name: &str) -> bool {
    state.memory.failures.get(name).is_some_and(|last| last.reason == reason::COMPILING)
}

/// A container that ran here must be able to restart offline, when the registry is unreachable.
fn effective_policy(
    config: &Config,
    node: &NodeState,
    state: &PodState,
    name: &str,
    policy: PullPolicy,
) -> PullPolicy {
    // After a power loss, the pod's checkpointed status may be the only record that the container ran.
    let is_restart = state.containers.iter().any(|known| known.name == name)
        || (node.is_standalone() && last_image_id(state, name).is_some());
    let may_be_offline = config.settings.autonomous || node.is_standalone();
    match policy {
        PullPolicy::Always if is_restart && may_be_offline => PullPolicy::IfNotPresent,
        // The disk cannot store a pulled image.
        PullPolicy::Always if config.memory_state_dir.is_some() => PullPolicy::IfNotPresent,
        other => other,
    }
}

/// The ID of the image that a container last ran, according to the pod's stored status.
fn last_image_id<'a>(state: &'a PodState, name: &str) -> Option<&'a str> {
    let status = state.pod.status.as_ref()?;
    let mut all = status.init_container_statuses.iter().chain(&status.container_statuses).flatten();
    Some(all.find(|container| container.name == name)?.image_id.as_str()).filter(|id| !id.is_empty())
}

/// Pulls an image with the pod's pull secrets, and reports the start and the result as events.
async fn pull_with_events(
    workers: &PodWorkers,
    entry: &PodEntry,
    state: &PodState,
    name: &str,
    requested: &cri::ImageSpec,
) -> Result<String, StartError> {
    let image = requested.image.as_str();
    let (spec, _) = find_specs(state, name)?;
    let event = |kind: Type, reason: &str, message: String| {
        workers.events.pod_event(&entry.id, state.field_path(name), kind, reason, &message);
    };
    event(Type::Normal, "Pulling", format!("Pulling image \"{image}\""));
    let started_at = Instant::now();
    let secrets = fetch_pull_secrets(&workers.objects, &workers.events, entry, state, name).await;
    let logins = secrets.logins(image);
    match pull(&workers.config, &workers.runtime, entry, state, spec, requested, logins).await {
        Ok((found, took)) => {
            let message = pulled_message(&workers.runtime, image, took, started_at.elapsed()).await;
            event(Type::Normal, "Pulled", message);
            Ok(found)
        }
        Err(error) => {
            // Without access to the registry, a Linux image cannot be told from another.
            let may_be_linux = workers.node.facts().runtime_name == BUILTIN_RUNTIME
                && state.rules.of(name).is_none()
                && !image.starts_with(CLUSTER_REGISTRY_PREFIX)
                && error.image_fault() != Some(ImageFault::OutOfSpace)
                && !requested.annotations.contains_key(IMAGE_VOLUME);
            let cause = match may_be_linux {
                true => format!("{error}; if this is a Linux image, see {GUIDE}"),
                false => error.to_string(),
            };
            event(Type::Warning, "Failed", format!("Failed to pull image \"{image}\": {cause}"));

            let image_fault = match error.image_fault() {
                // The registry may accept the pull secrets that could not be fetched.
                Some(ImageFault::Invalid) if !secrets.unavailable.is_empty() => None,
                fault => fault,
            };
            Err(StartError { image_fault, ..StartError::new(reason::ERR_IMAGE_PULL, cause) })
        }
    }
}

/// Whether a pod may use an image already on the node without authenticating to the registry.
async fn may_use(
    workers: &PodWorkers,
    entry: &PodEntry,
    state: &PodState,
    container: &str,
    requested: &cri::ImageSpec,
    found: &cri::Image,
) -> bool {
    let image = requested.image.as_str();
    let id = found.id.as_str();
    if is_private_image(found) && !belongs_to_namespace(workers, entry, state, container, requested, id).await
    {
        return false;
    }

    let pulls = &workers.config.image_pulls;
    // Offline, no registry can confirm the access again if its record was lost.
    if pulls.may_use_cached(id, image, &[])
        || (workers.node.is_standalone()
            && has_run(&workers.runtime, last_image_id(state, container), id).await)
    {
        return true;
    }
    let secrets = fetch_pull_secrets(&workers.objects, &workers.events, entry, state, container).await;
    let mut presented = secrets.unavailable.clone();
    presented.extend(secrets.logins(image).iter().map(|(login, secret)| HashedCredential::of(secret, login)));
    pulls.may_use_cached(id, image, &presented)
}

/// Whether a private image is from the pod's namespace, rather than from a deleted one with the same name.
async fn belongs_to_namespace(
    workers: &PodWorkers,
    entry: &PodEntry,
    state: &PodState,
    container: &str,
    requested: &cri::ImageSpec,
    id: &str,
) -> bool {
    // Admission does not annotate a pod for the images of its ephemeral containers.
    if state.ephemeral.iter().any(|ephemeral| ephemeral.name == container) {
        return false;
    }
    // Static pods have no annotation, and neither have pods that an earlier version admitted.
    let Some(uid) = object::annotation(&state.pod.metadata, IMAGE_NAMESPACE_UID) else { return true };
    if workers.config.image_pulls.was_pulled_by(id, &entry.id.namespace, uid) {
        return true;
    }

    // A container must be able to restart offline, even if the record was lost. Its volumes cannot change.
    let previous = previous_image(state, container);
    if requested.annotations.contains_key(IMAGE_VOLUME) {
        return previous.is_some();
    }
    has_run(&workers.runtime, previous, id).await
}

/// Whether `last`, from a container's status, is the image with this ID. It can have the digest of an index instead.
async fn has_run(runtime: &Runtime, last: Option<&str>, id: &str) -> bool {
    let Some(last) = last else { return false };
    last.ends_with(id) || matches!(runtime.image_status(last).await, Ok(Some(image)) if image.id == id)
}

/// Tries each login in turn, or pulls anonymously if there are none. Records which one succeeded.
async fn pull(
    config: &Config,
    runtime: &Runtime,
    entry: &PodEntry,
    state: &PodState,
    spec: &PodSpec,
    image: &cri::ImageSpec,
    logins: Vec<(Login, &Secret)>,
) -> Result<(String, Duration), CallError> {
    let pulls = &config.image_pulls;
    let name = image.image.as_str();
    if !logins.is_empty() {
        pulls.update(|pulls| pulls.record_intent(name)).await;
    }
    let mut logins = logins.into_iter();
    loop {
        let login = logins.next();
        let credential = login.as_ref().map(|(login, secret)| HashedCredential::of(secret, login));
        let presented = login.map(|(login, _)| auth(login));
        let sandbox = convert::sandbox_config(config, &entry.id, &state.pod, spec, 0);
        match runtime.pull_image(image.clone(), presented, sandbox).await {
            Ok((id, took)) => {
                let namespace_uid = object::annotation(&state.pod.metadata, IMAGE_NAMESPACE_UID);
                pulls
                    .update(|pulls| {
                        let mut is_changed = pulls.record_success(name, &id, credential);
                        if let Some(uid) = namespace_uid {
                            is_changed |= pulls.record_namespace(&id, &entry.id.namespace, uid);
                        }
                        is_changed
                    })
                    .await;
                return Ok((id, took));
            }
            Err(error) if logins.as_slice().is_empty() => {
                if credential.is_some() {
                    pulls.update(|pulls| pulls.record_failure(name)).await;
                }
                return Err(error);
            }
            Err(error) => {
                tracing::debug!(image = name, %error, "failed to pull image; trying the next credentials")
            }
        }
    }
}

/// A pod's pull secrets.
#[derive(Default)]
struct PullSecrets {
    found: Vec<Arc<Secret>>,
    /// Secrets that could not be fetched because the API server is unavailable.
    unavailable: Vec<HashedCredential>,
}

impl PullSecrets {
    /// The logins for an image, and the secret of each.
    fn logins(&self, image: &str) -> Vec<(Login, &Secret)> {
        credentials::logins(self.found.iter().map(|secret| &**secret), image)
    }
}

/// Fetches the pod's pull secrets, to which admission has added its ServiceAccount's. Missing ones are
/// reported in an event and skipped.
async fn fetch_pull_secrets(
    objects: &ObjectFetcher,
    events: &EventRecorder,
    entry: &PodEntry,
    state: &PodState,
    container: &str,
) -> PullSecrets {
    // A first pull may use the cache; after a failure, refetch in case the secret was fixed.
    let is_retry = state.memory.failures.contains_key(container);
    let since = if is_retry { tokio::time::Instant::now() } else { state.since };
    let mut secrets = PullSecrets::default();
    let mut missing = Vec::new();
    let references = state.pod.spec.iter().flat_map(|spec| spec.image_pull_secrets.iter().flatten());
    let names = references.map(|secret| secret.name.as_str()).filter(|name| !name.is_empty());
    for name in names.collect::<Vec<_>>() {
        let requested = BTreeSet::from([SourceRef::Secret(name.to_owned())]);
        let found = match objects.fetch(&entry.id, &requested, since).await {
            Ok(sources) => sources.secrets.get(name).cloned().flatten(),
            Err(error) => {
                if error.is_outage() {
                    secrets.unavailable.push(HashedCredential::name_only(&entry.id.namespace, name));
                }
                None
            }
        };
        match found {
            Some(secret) => secrets.found.push(secret),
            None => missing.push(name),
        }
    }
    if !missing.is_empty() {
        let message = format!(
            "Unable to retrieve some image pull secrets ({}); attempting to pull the image may not succeed.",
            missing.join(", ")
        );
        events.pod_event(&entry.id, None, Type::Warning, "FailedToRetrieveImagePullSecret", &message);
    }
    secrets
}

fn auth(login: Login) -> cri::AuthConfig {
    cri::AuthConfig {
        username: login.username,
        password: login.password,
        identity_token: login.identity_token,
        registry_token: login.registry_token,
        ..cri::AuthConfig::default()
    }
}

async fn pulled_message(runtime: &Runtime, image: &str, took: Duration, waited: Duration) -> String {
    let size = runtime.image_status(image).await.ok().flatten().map_or(0, |image| image.size);
    format!(
        "Successfully pulled image \"{image}\" in {} ({} including waiting). Image size: {size} bytes.",
        go_duration(took),
        go_duration(waited)
    )
}

/// A duration to the millisecond, as Go prints it.
fn go_duration(duration: Duration) -> String {
    let millis = duration.as_millis();
    match millis {
        0 => "0s".to_owned(),
        1..1000 => format!("{millis}ms"),
        _ => {
            let minutes = millis / 60_000;
            let seconds = (millis % 60_000) as f64 / 1000.0;
            if minutes > 0 { format!("{minutes}m{seconds}s") } else { format!("{seconds}s") }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_durations_like_go() {
        for (millis, text) in
            [(0, "0s"), (17, "17ms"), (1000, "1s"), (1250, "1.25s"), (61_003, "1m1.003s"), (600_000, "10m0s")]
        {
            assert_eq!(go_duration(Duration::from_millis(millis)), text);
        }
    }
}
