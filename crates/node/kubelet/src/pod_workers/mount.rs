//! Fetches the sources of a pod's volumes and sets the volumes up.

use std::sync::Arc;

use coracle_client::events::Type;
use coracle_objects::pod::reason;
use coracle_objects::storage::claim::volume_claim_name;
use futures::future::join_all;
use k8s_openapi::api::core::v1::PodSpec;
use tokio::task::JoinError;

use super::PodWorkers;
use super::pinned_sources;
use super::worker::PodState;
use crate::objects::FetchError;
use crate::plan::Volumes;
use crate::plan::certificates::{bundle_references, certificate_sources};
use crate::plan::sources::{Sources, volume_references};
use crate::pod_certificates::{CertificateError, SOURCES_MAX, Source};
use crate::pods::PodEntry;
use crate::volumes::{self, InitializeError, MountError};

/// A failure to set up a pod's volumes. The message is shown to users.
#[derive(Debug, thiserror::Error)]
pub(super) enum VolumesError {
    #[error(transparent)]
    Fetch(#[from] FetchError),
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    #[error(transparent)]
    Mount(#[from] MountError),
    #[error(transparent)]
    Initialize(#[from] InitializeError),
    /// A volume of simulated containers failed. The message names the option that skips it.
    #[error("{0}")]
    Simulated(String),
    #[error("volume setup aborted: {0}")]
    Join(#[from] JoinError),
}

impl VolumesError {
    /// The reason to record for the failure, which selects its backoff and the containers' waiting state.
    pub(super) fn reason(&self) -> &'static str {
        match self {
            Self::Mount(MountError::Missing { .. }) => reason::VOLUME_MISSING,
            _ => reason::FAILED_MOUNT,
        }
    }
}

/// Sets up all volumes of a pod.
pub(super) async fn set_up(
    workers: &PodWorkers,
    entry: &PodEntry,
    state: &PodState,
) -> Result<(), VolumesError> {
    let pod = state.rules.with_needed_volumes(&workers.config, &state.pod, &state.ephemeral);
    let Some(spec) = pod.spec.as_ref() else { return Ok(()) };
    if spec.volumes.as_ref().is_none_or(Vec::is_empty) || !workers.config.is_real_node() {
        return Ok(());
    }
    let fetched = match workers.node.is_standalone() {
        true => Ok(None),
        false => volume_sources(workers, entry, state, spec).await.map(Some),
    };
    let sources = match fetched {
        Ok(Some(sources)) => Box::pin(with_certificates(workers, entry, state, spec, sources)).await?,
        Ok(None) => None,
        // Keep using the existing contents.
        Err(error) if error.is_outage() => None,
        Err(error) => return Err(error.into()),
    };
    if let Some(sources) = &sources {
        for volume in sources.volumes.values() {
            Box::pin(volumes::initialize(&workers.config, &workers.client, volume)).await?;
        }
    }
    let config = workers.config.clone();
    let facts = workers.node.facts();
    let uid = entry.id.uid.clone();
    let metrics = workers.node.metrics.clone();
    let task = tokio::task::spawn_blocking(move || {
        volumes::set_up(&config, &uid, &pod, &facts, sources.as_ref(), metrics.as_deref())
    });
    task.await?.map_err(|error| match state.rules.failed_check(&state.pod, &error) {
        Some(check) => VolumesError::Simulated(check.explain(error)),
        None => VolumesError::Mount(error),
    })
}

/// Fetches the ConfigMaps, Secrets, trust bundles, tokens and PersistentVolumes that the pod's volumes need.
async fn volume_sources(
    workers: &PodWorkers,
    entry: &PodEntry,
    state: &PodState,
    spec: &PodSpec,
) -> Result<Sources, FetchError> {
    let PodWorkers { config, objects, .. } = workers;
    let (references, tokens) = volume_references(spec);
    let bypass_cache = state.refresh_at.is_some() || matches!(state.memory.volumes, Volumes::Failed(_));
    let since = if bypass_cache { tokio::time::Instant::now() } else { state.since };
    let mut sources = if state.refresh_at.is_some() && config.settings.autonomous {
        Box::pin(objects.fetch_changed(&entry.id, &references)).await?
    } else {
        objects.fetch(&entry.id, &references, since).await?
    };
    // On an autonomous node, a watch also saves the traffic of the periodic refresh.
    objects.watch(&entry.id, &sources, config.settings.autonomous);
    Box::pin(pinned_sources::apply(workers, entry, state, &mut sources)).await?;
    for bundle in bundle_references(spec) {
        let found = objects.trust_bundles(&bundle, since).await?;
        sources.trust_bundles.insert(bundle, found);
    }
    let account = spec.service_account_name.as_deref().filter(|n| !n.is_empty());
    for token in tokens {
        let now = config.server_time().unwrap_or_else(jiff::Timestamp::now);
        // A host command's kubeconfig contains a copy of the token.
        let requested = if state.rules.has_host_command() { token.extended() } else { token.clone() };
        let text = objects.token(&entry.id, account.unwrap_or("default"), &requested, now).await?;
        sources.tokens.insert(token, text);
    }
    for volume in spec.volumes.iter().flatten() {
        let Some(claim) = volume_claim_name(&state.pod, volume) else { continue };
        if volumes::is_claim_set_up(config, &entry.id.uid, &state.pod, volume) {
            continue;
        }
        let found = objects.bound_volume(&entry.id, &claim).await?;
        sources.volumes.insert(volume.name.clone(), Arc::new(found));
    }
    Ok(sources)
}

/// Adds the credentials of `podCertificate` sources. One that cannot be refreshed stays in use. Returns `None` if
/// one is missing because the API server is unavailable.
async fn with_certificates(
    workers: &PodWorkers,
    entry: &PodEntry,
    state: &PodState,
    spec: &PodSpec,
    mut sources: Sources,
) -> Result<Option<Sources>, CertificateError> {
    let projections: Vec<_> = certificate_sources(spec).collect();
    if projections.is_empty() {
        return Ok(Some(sources));
    }
    if projections.len() > SOURCES_MAX {
        return Err(CertificateError::TooMany);
    }
    let config = &workers.config;
    let certificates = &workers.certificates;
    let now = config
        .server_time()
        .map_or_else(|| config.clock.now(), |time| config.clock.convert_system_time(time));
    let node_uid = workers.node.uid.borrow().clone();
    let all: Vec<Source<'_>> = projections
        .iter()
        .map(|(reference, projection)| Source { pod: &state.pod, reference, projection, node_uid: &node_uid })
        .collect();
    let outcomes = join_all(all.iter().map(|source| certificates.refresh(source, now))).await;
    for (source, outcome) in all.iter().zip(outcomes) {
        let current = certificates.current(source);
        match outcome {
            Ok(()) => {}
            Err(error) if current.is_some() => {
                let message =
                    format!("failed to refresh the certificate in volume {:?}: {error}", source.reference.0);
                workers.events.pod_event(&entry.id, None, Type::Warning, reason::FAILED_MOUNT, &message);
            }
            Err(CertificateError::Fetch(error)) if error.is_outage() => return Ok(None),
            Err(error) => return Err(error),
        }
        sources.certificates.extend(current.map(|credential| (source.reference.clone(), credential)));
    }
    Ok(Some(sources))
}
