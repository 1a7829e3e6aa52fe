//! The steps of the built-in provisioner that only a volume's node can do: it creates the directories of new and
//! reset volumes, records their capacities, and removes those of deleted volumes.

use std::collections::HashSet;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use coracle_client::{Api, Informer, Informers, api_message};
use coracle_objects::storage::local_path::{self, OrphanAction};
use k8s_openapi::api::core::v1::PersistentVolume;
use kube::Client;
use kube::api::{Patch, PatchParams};
use serde_json::json;

use super::claimed;
use crate::config::Config;

/// Retry delay after a failure to initialize or reclaim a volume.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// A failure to reclaim a deleted volume.
#[derive(Debug, thiserror::Error)]
enum ReclaimError {
    #[error(transparent)]
    Directory(#[from] io::Error),
    #[error("{}", api_message(.0))]
    Volume(#[from] kube::Error),
}

/// Initializes this node's volumes on request and reclaims them as they are deleted, until the informers stop.
pub(crate) async fn run(config: &Arc<Config>, client: &Client, informers: &Informers) {
    let selector = format!("{}={}", local_path::NODE, config.node_name);
    reclaim_all(informers.get_filtered(Some(&selector), None), Some(config), client).await;
}

/// Like [`run`], for the volumes of all fake nodes, including deleted nodes. Their paths are below `root` and
/// do not exist.
pub(crate) async fn run_fake(root: &'static str, client: &Client, informers: &Informers) {
    let volumes = informers.get::<PersistentVolume>().filtered(move |volume| {
        let local = volume.spec.as_ref().and_then(|spec| spec.local.as_ref());
        local.is_some_and(|local| Path::new(&local.path).starts_with(root))
    });
    reclaim_all(volumes, None, client).await;
}

/// Reclaims `volumes`. `config` is that of the node with their directories, if they have any.
async fn reclaim_all(volumes: Informer<PersistentVolume>, config: Option<&Arc<Config>>, client: &Client) {
    let mut changes = volumes.subscribe();
    // Resource versions of volumes already initialized or finalized, which the cache may still show briefly.
    let mut left: HashSet<Option<String>> = HashSet::new();
    // Those of volumes whose capacity is on disk.
    let mut recorded: HashSet<Option<String>> = HashSet::new();
    loop {
        let mut all_done = true;
        let known = volumes.list();
        let versions: HashSet<_> = known.iter().map(|volume| &volume.metadata.resource_version).collect();
        left.retain(|version| versions.contains(version));
        recorded.retain(|version| versions.contains(version));
        for volume in known {
            let version = &volume.metadata.resource_version;
            if let Some(config) = config
                && local_path::needs_directory(&volume, &config.node_name)
                && !left.contains(version)
            {
                if let Err(error) = claimed::initialize(config, client, &volume).await {
                    tracing::warn!(%error, "failed to initialize volume");
                    all_done = false;
                } else {
                    left.insert(version.clone());
                }
            }
            if let Some(config) = config
                && local_path::orphan_action(&volume).is_none()
                && !recorded.contains(version)
            {
                if let Err(error) = record_capacity(config, &volume).await {
                    tracing::warn!(%error, "failed to record the capacity of a volume");
                    all_done = false;
                } else {
                    recorded.insert(version.clone());
                }
            }
            let Some(action) = local_path::orphan_action(&volume).filter(|_| !left.contains(version)) else {
                continue;
            };
            if let Err(error) = finalize(config, client, &volume, action).await {
                let name = volume.metadata.name.as_deref().unwrap_or_default();
                tracing::warn!(%name, %error, "failed to reclaim deleted volume");
                all_done = false;
            } else {
                left.insert(version.clone());
            }
        }
        let change = changes.next();
        let more = if all_done { change.await.is_some() } else { wait_for_retry(change).await };
        if !more {
            return;
        }
    }
}

async fn record_capacity(config: &Arc<Config>, volume: &Arc<PersistentVolume>) -> io::Result<()> {
    let config = Arc::clone(config);
    let volume = Arc::clone(volume);
    tokio::task::spawn_blocking(move || claimed::record_capacity(&config, &volume)).await?
}

/// Waits for a change or the retry delay. Returns `false` if the informer has stopped.
async fn wait_for_retry<T>(change: impl Future<Output = Option<T>>) -> bool {
    match tokio::time::timeout(RETRY_DELAY, change).await {
        Ok(change) => change.is_some(),
        Err(_) => true,
    }
}

async fn finalize(
    config: Option<&Arc<Config>>,
    client: &Client,
    volume: &PersistentVolume,
    action: OrphanAction,
) -> Result<(), ReclaimError> {
    let name = volume.metadata.name.clone().unwrap_or_default();
    if let (OrphanAction::Remove, Some(config)) = (action, config) {
        let config = Arc::clone(config);
        let volume = name.clone();
        let removed = tokio::task::spawn_blocking(move || claimed::remove(&config, &volume)).await;
        removed.unwrap_or_else(|error| Err(io::Error::other(error)))?;
    }
    let finalizers = volume.metadata.finalizers.iter().flatten();
    let left: Vec<&String> = finalizers.filter(|one| *one != local_path::FINALIZER).collect();
    let patch = json!({ "metadata": {
        "uid": volume.metadata.uid,
        "resourceVersion": volume.metadata.resource_version,
        "finalizers": left,
    }});
    let api: Api<PersistentVolume> = Api::all(client.clone());
    match api.patch(&name, &PatchParams::default(), &Patch::Merge(patch)).await {
        Ok(_) => Ok(()),
        // Deleted or modified meanwhile; the watch will deliver that.
        Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => Ok(()),
        Err(error) => Err(error.into()),
    }
}
