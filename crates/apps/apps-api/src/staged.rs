//! Secret variables that are set before an application exists. They wait in a Secret until its first release copies them.

use coracle_api::status::Status;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::Secret;
use serde_json::json;

use crate::caller::{Client, named_path};
use crate::id::{AppId, is_managed};
use crate::reason::NAME_CONFLICT;
use crate::release::{EnvSource, SourceKind};
use crate::sources::{self, SecretChanges};

/// Applies changes, and returns the names of all staged variables; `None` if the application exists. Needs its lock.
pub(crate) async fn update(
    client: &Client,
    id: &AppId,
    changes: SecretChanges,
) -> Result<Option<Vec<String>>, Status> {
    if client.get::<Deployment>(id).await?.is_some() {
        return Ok(None);
    }
    let name = id.staged_name();
    let existing = client.read::<Secret>(&path(id)).await?;
    if existing.as_ref().is_some_and(|secret| !is_managed(&secret.metadata)) {
        let message = format!("Secret {name} already exists and is not part of an application");
        return Err(Status::failure(409, NAME_CONFLICT, message));
    }
    let mut data = json!(existing.and_then(|secret| secret.data)).as_object().cloned().unwrap_or_default();
    sources::apply_changes(&mut data, changes);
    let names: Vec<_> = data.keys().cloned().collect();
    if names.is_empty() {
        delete(client, id).await?;
    } else {
        let mut object = id.object::<Secret>(&name, None);
        object["data"] = data.into();
        client.apply::<Secret>(id, &object, false).await?;
    }
    Ok(Some(names))
}

/// The names of the staged variables; `None` if there are none. This needs no permission for Secrets.
pub(crate) async fn names(client: &Client, id: &AppId) -> Result<Option<Vec<String>>, Status> {
    let secret = client.privileged().read::<Secret>(&path(id)).await?;
    Ok(secret
        .filter(|secret| is_managed(&secret.metadata))
        .map(|secret| secret.data.unwrap_or_default().into_keys().collect()))
}

/// The Secret with the staged variables, if there are any.
pub(crate) async fn source(client: &Client, id: &AppId) -> Result<Option<EnvSource>, Status> {
    Ok(names(client, id).await?.map(|_| EnvSource {
        kind: SourceKind::Secret,
        name: id.staged_name(),
        original: None,
    }))
}

/// Deletes the staged variables, and returns whether there were any.
pub(crate) async fn delete(client: &Client, id: &AppId) -> Result<bool, Status> {
    if names(client, id).await?.is_none() {
        return Ok(false);
    }
    client.delete(&path(id), &json!({})).await.map(|()| true)
}

fn path(id: &AppId) -> String {
    named_path::<Secret>(id, &id.staged_name())
}
