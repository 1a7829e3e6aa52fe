//! An application's data: its key-value stores, its SQLite databases, and the backups of its volume.
//!
//! Access requires permission to patch the App. A user who can deploy code can reach the data anyway.

pub(crate) mod backups;
pub(crate) mod keyvalue;
pub(crate) mod restore;
pub(crate) mod sql;
pub(crate) mod volume;

use coracle_api::status::Status;
use coracle_apps_types::{Release, names};
use coracle_objects::object;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Secret};

use crate::backends::KeyValues;
use crate::caller::{Client, named_path};
use crate::id::AppId;
use crate::invalid::conflict;

/// Deletes the application's own claim, the volumes that its restores have left, and its key-value stores. Returns
/// whether there were any.
pub(crate) async fn delete(
    privileged: &Client,
    key_values: &dyn KeyValues,
    id: &AppId,
) -> Result<bool, Status> {
    let name = names::claim(&id.name);
    let path = named_path::<PersistentVolumeClaim>(id, &name);
    let claim = privileged.read::<PersistentVolumeClaim>(&path).await?;
    let own =
        claim.as_ref().filter(|claim| object::label(&claim.metadata, names::APP_LABEL) == Some(&id.name));
    if claim.is_none() || own.is_some() {
        restore::delete_copies(privileged, &id.namespace, &name).await?;
    }
    if let Some(own) = own {
        privileged.delete(&path, own.metadata.uid.as_deref()).await?;
    }
    Ok(key_values.delete_all(id).await? || own.is_some())
}

/// Reads a release's copy of the file that configures its key-value stores and databases; `None` if it has none.
async fn runtime_config(
    privileged: &Client,
    id: &AppId,
    release: &Release,
) -> Result<Option<Vec<u8>>, Status> {
    let Some(name) = &release.spec.runtime_config_copy else { return Ok(None) };
    let secret = privileged.read::<Secret>(&named_path::<Secret>(id, name)).await?;
    let file = secret.and_then(|secret| secret.data?.remove(names::RUNTIME_CONFIG_KEY));
    let missing = || conflict(format!("the Secret {name} with the runtime configuration was deleted"));
    Ok(Some(file.ok_or_else(missing)?.0))
}
