//! An application's data: its key-value stores, its SQLite databases, and the backups of its volume.
//!
//! Access requires permission to patch the App. A user who can deploy code can reach the data anyway.

pub(crate) mod backups;
mod deletion;
pub(crate) mod keyvalue;
pub(crate) mod restore;
pub(crate) mod sql;
pub(crate) mod volume;

use coracle_api::status::Status;
use coracle_apps_types::{Release, names};
use k8s_openapi::api::core::v1::Secret;

pub(crate) use self::deletion::{REMAINING_COPIES, delete};
use crate::caller::{Client, named_path};
use crate::id::AppId;
use crate::invalid::conflict;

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
