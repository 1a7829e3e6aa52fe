//! Reads the file that configures an application's key-value stores and databases.

use coracle_api::status::Status;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};

use crate::caller::Client;
use crate::id::AppId;
use crate::snapshot::Snapshot;
use crate::volume;

/// The file's path in the container.
pub(crate) const PATH: &str = "/runtime-config.toml";

/// Reads the file; `None` unless it is mounted from an existing key of a Secret or ConfigMap.
pub(crate) async fn read(
    client: &Client,
    id: &AppId,
    snapshot: &Snapshot,
) -> Result<Option<Vec<u8>>, Status> {
    let Some((is_secret, name, key)) = source(snapshot) else { return Ok(None) };
    if is_secret {
        let secret = volume::read::<Secret>(client, Some(id.namespace()), name).await?;
        Ok(secret.and_then(|secret| Some(secret.data?.remove(key)?.0)))
    } else {
        let map = volume::read::<ConfigMap>(client, Some(id.namespace()), name).await?;
        Ok(map.and_then(|map| map.data?.remove(key)).map(String::into_bytes))
    }
}

/// Whether the file is in a Secret, the name of the object, and the key.
fn source(snapshot: &Snapshot) -> Option<(bool, &str, &str)> {
    let mount =
        snapshot.container()?.volume_mounts.iter().flatten().find(|mount| mount.mount_path == PATH)?;
    let volume = snapshot
        .template()
        .spec
        .as_ref()?
        .volumes
        .iter()
        .flatten()
        .find(|volume| volume.name == mount.name)?;
    let (name, items) = match &volume.secret {
        Some(secret) => (secret.secret_name.as_ref()?, &secret.items),
        None => volume.config_map.as_ref().map(|source| (&source.name, &source.items))?,
    };
    let path = mount.sub_path.as_deref()?;
    let key = items.iter().flatten().find(|item| item.path == path).map_or(path, |item| item.key.as_str());
    Some((volume.secret.is_some(), name.as_str(), key))
}
