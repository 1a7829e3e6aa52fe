//! The first step that starts a container: its image, by the pull policy and with the pod's secrets.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use coracle_client::events::Type;
use coracle_cri::IMAGE_VOLUME;
use coracle_cri::runtime::v1 as cri;
use coracle_plan::kubelet::credentials::{self, Login};
use coracle_plan::kubelet::image::{self, ImageStep, PullPolicy};
use coracle_plan::kubelet::image_pulls::HashedCredential;
use coracle_plan::kubelet::reason;
use coracle_plan::kubelet::sources::SourceRef;
use k8s_openapi::api::core::v1::{PodSpec, Secret};

use super::PodWorkers;
use super::act::SyncContext;
use super::start::{StartError, specification};
use super::worker::PodState;
use crate::convert;
use crate::cri::{CallError, image_spec};
use crate::pods::PodEntry;

/// Makes sure that the node has the image of a container, and those that its volumes are.
pub(super) async fn ensure(
    workers: &PodWorkers,
    entry: &PodEntry,
    state: &PodState,
    name: &str,
    sync_context: &mut SyncContext,
) -> Result<(), StartError> {
    let (spec, container) = specification(state, name)?;
    let image = container.image.as_deref().unwrap_or_default();
    let found =
        ensure_one(workers, entry, state, name, (image_spec(image), PullPolicy::of(container))).await?;
    sync_context.images.insert(name.to_owned(), found);
    for mount in container.volume_mounts.iter().flatten() {
        let mut volumes = spec.volumes.iter().flatten().filter(|volume| volume.name == mount.name);
        let Some(volume) = volumes.find_map(|volume| volume.image.as_ref()) else { continue };
        let reference = volume.reference.as_deref().unwrap_or_default();
        if !sync_context.volumes.contains_key(&mount.name) {
            let mut image = image_spec(reference);
            image.annotations.insert(IMAGE_VOLUME.to_owned(), "true".to_owned());
            let wanted = (image, PullPolicy::of_volume(volume));
            let found = ensure_one(workers, entry, state, name, wanted).await;
            let found =
                found.map_err(|error| StartError { volume_image: Some(reference.to_owned()), ..error })?;
            sync_context.volumes.insert(mount.name.clone(), found);
        }
    }
    Ok(())
}

/// Makes sure that the node has an image for a container; the runtime's reference of it.
async fn ensure_one(
    workers: &PodWorkers,
    entry: &PodEntry,
    state: &PodState,
    name: &str,
    (wanted, policy): (cri::ImageSpec, PullPolicy),
) -> Result<String, StartError> {
    let image = wanted.image.as_str();
    let (spec, _) = specification(state, name)?;
    let event = |kind: Type, why: &str, message: String| {
        workers.events.pod_event(&entry.id, state.path_of(name), kind, why, &message);
    };
    if !image::is_valid(image) {
        let message = format!(
            "Failed to apply default image tag \"{image}\": couldn't parse image name \"{image}\": invalid reference format"
        );
        event(Type::Warning, "InspectFailed", message.clone());
        return Err(StartError::new(reason::INVALID_IMAGE_NAME, message));
    }
    // The runtime is asked again and again for a container whose program it compiles. Its image was pulled before.
    let compiles = state.memory.failures.get(name).is_some_and(|last| last.reason == reason::COMPILING);
    if compiles && let Ok(Some(found)) = workers.runtime.image_status(image).await {
        return Ok(found.id);
    }
    // What has run here must start again without a link, and the registry is behind that link.
    let is_restart = state.containers.iter().any(|known| known.name == name);
    let may_be_cut_off = workers.config.settings.autonomous || workers.node.is_alone();
    let policy = match policy {
        PullPolicy::Always if is_restart && may_be_cut_off => PullPolicy::IfNotPresent,
        other => other,
    };
    let present = match policy {
        // Whether it is there does not matter: it is pulled.
        PullPolicy::Always => None,
        PullPolicy::IfNotPresent | PullPolicy::Never => {
            let found = workers.runtime.image_status(image).await;
            found.map_err(|e| {
                let message = format!("Failed to inspect image \"{image}\": {e}");
                event(Type::Warning, "InspectFailed", message.clone());
                StartError::new(reason::IMAGE_INSPECT_ERROR, message)
            })?
        }
    };
    let mut step = policy.step(present.is_some());
    if let Some(found) = &present
        && !may_use(workers, entry, state, name, (image, found.id.as_str())).await
    {
        // As if it were not there: nobody is to learn what others have.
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
            Err(StartError::new(reason::ERR_IMAGE_NEVER_PULL, message))
        }
        _ => {
            event(Type::Normal, "Pulling", format!("Pulling image \"{image}\""));
            let begun = Instant::now();
            let secrets = secrets(workers, entry, state, name).await;
            match pull(workers, entry, state, spec, &wanted, secrets.logins(image)).await {
                Ok((found, took)) => {
                    event(Type::Normal, "Pulled", pulled(workers, image, took, begun.elapsed()).await);
                    Ok(found)
                }
                Err(error) => {
                    let message = format!("Failed to pull image \"{image}\": {error}");
                    event(Type::Warning, "Failed", message);
                    Err(StartError::new(reason::ERR_IMAGE_PULL, error.to_string()))
                }
            }
        }
    }
}

/// Whether a pod may use an image that the node has, without asking the registry.
async fn may_use(
    workers: &PodWorkers,
    entry: &PodEntry,
    state: &PodState,
    container: &str,
    (image, id): (&str, &str),
) -> bool {
    let pulls = &workers.config.image_pulls;
    if pulls.admits(id, image, &[]) {
        return true;
    }
    let secrets = secrets(workers, entry, state, container).await;
    let mut shown = secrets.unseen.clone();
    shown.extend(secrets.logins(image).iter().map(|(login, secret)| HashedCredential::of(secret, login)));
    pulls.admits(id, image, &shown)
}

/// Pulls with each login in turn, until one will do; without any, as anybody. With which, is noted.
async fn pull(
    workers: &PodWorkers,
    entry: &PodEntry,
    state: &PodState,
    spec: &PodSpec,
    image: &cri::ImageSpec,
    logins: Vec<(Login, &Secret)>,
) -> Result<(String, Duration), CallError> {
    let (pulls, name) = (&workers.config.image_pulls, image.image.as_str());
    if !logins.is_empty() {
        pulls.note(|pulls| pulls.begin(name));
    }
    let mut logins = logins.into_iter();
    loop {
        let login = logins.next();
        let proof = login.as_ref().map(|(login, secret)| HashedCredential::of(secret, login));
        let shown = login.map(|(login, _)| auth(login));
        let config = convert::sandbox_config(&workers.config, &entry.id, &state.pod, spec, 0);
        match workers.runtime.pull_image(image.clone(), shown, config).await {
            Ok((id, took)) => {
                pulls.note(|pulls| pulls.succeed(name, &id, proof));
                return Ok((id, took));
            }
            Err(error) if logins.as_slice().is_empty() => {
                if proof.is_some() {
                    pulls.note(|pulls| pulls.fail(name));
                }
                return Err(error);
            }
            Err(error) => tracing::debug!(image = name, %error, "another login is tried"),
        }
    }
}

/// A pod's pull secrets.
#[derive(Default)]
struct PullSecrets {
    found: Vec<Arc<Secret>>,
    /// Those that no API server could be asked for.
    unseen: Vec<HashedCredential>,
}

impl PullSecrets {
    /// The logins for an image, and the secret of each.
    fn logins(&self, image: &str) -> Vec<(Login, &Secret)> {
        credentials::logins(self.found.iter().map(|secret| &**secret), image)
    }
}

/// The pod's pull secrets; those of its ServiceAccount are among them since its admission. One that
/// cannot be had is told and done without.
async fn secrets(workers: &PodWorkers, entry: &PodEntry, state: &PodState, container: &str) -> PullSecrets {
    // A first pull may share what other pods fetched; after a failure somebody may have fixed it.
    let again = state.memory.failures.contains_key(container);
    let since = if again { tokio::time::Instant::now() } else { state.since };
    let (mut secrets, mut missing) = (PullSecrets::default(), Vec::new());
    let references = state.pod.spec.iter().flat_map(|spec| spec.image_pull_secrets.iter().flatten());
    let names = references.map(|secret| secret.name.as_str()).filter(|name| !name.is_empty());
    for name in names.collect::<Vec<_>>() {
        let wanted = BTreeSet::from([SourceRef::Secret(name.to_owned())]);
        let found = match workers.objects.fetch(&entry.id, &wanted, since).await {
            Ok(sources) => sources.secrets.get(name).cloned().flatten(),
            Err(error) => {
                if error.is_outage() {
                    secrets.unseen.push(HashedCredential::unseen(&entry.id.namespace, name));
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
        workers.events.pod_event(&entry.id, None, Type::Warning, "FailedToRetrieveImagePullSecret", &message);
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

async fn pulled(workers: &PodWorkers, image: &str, took: Duration, waited: Duration) -> String {
    let size = workers.runtime.image_status(image).await.ok().flatten().map_or(0, |image| image.size);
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
            let (minutes, seconds) = (millis / 60_000, (millis % 60_000) as f64 / 1000.0);
            if minutes > 0 { format!("{minutes}m{seconds}s") } else { format!("{seconds}s") }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_read_as_go_prints_them() {
        for (millis, text) in
            [(0, "0s"), (17, "17ms"), (1000, "1s"), (1250, "1.25s"), (61_003, "1m1.003s"), (600_000, "10m0s")]
        {
            assert_eq!(go_duration(Duration::from_millis(millis)), text);
        }
    }
}
