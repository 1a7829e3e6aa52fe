//! Immutable copies of the Secrets and ConfigMaps of a release.
//!
//! Pods that read the originals would pick up a bad value whenever they restart or scale up from zero, even though the
//! deployment with that value failed.

use std::collections::BTreeMap;

use axum::body::Body;
use coracle_api::names::{config_map_key, dns1123_subdomain};
use coracle_api::status::Status;
use coracle_objects::object;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use serde_json::{Map, Value, json};

use crate::caller::{Client, named_path};
use crate::id::{AppId, NAME_LABEL};
use crate::query::invalid;
use crate::release::{EnvSource, SourceKind, Spec};
use crate::request;

/// How much of the original's name appears in that of a copy.
const ORIGINAL_CHARS_MAX: usize = 100;

/// New values of secret variables. `None` removes a variable.
pub(crate) type SecretChanges = BTreeMap<String, Option<String>>;

type Data = Map<String, Value>;

/// Reads the body of a request that changes secret variables.
pub(crate) async fn read_changes(body: &mut Body) -> Result<SecretChanges, Status> {
    let body = request::read_body(body).await?;
    // The parser's message could contain a value.
    let changes: SecretChanges = serde_json::from_slice(&body).map_err(|_| {
        Status::bad_request("invalid secrets: expected a JSON object with strings or null as values")
    })?;
    match changes.keys().find(|name| !config_map_key(name).is_empty()) {
        Some(name) => Err(invalid("variable name", name, "letters, digits, underscores, dashes and dots")),
        None => Ok(changes),
    }
}

/// Replaces the sources of a new spec with copies, and adds the secret variables of `base` with `changes` applied.
/// Returns the objects to create. The copies of `base` are reused if their data is the same.
pub(crate) async fn copy(
    client: &Client,
    id: &AppId,
    spec: &mut Spec,
    base: &Spec,
    changes: SecretChanges,
) -> Result<Vec<(SourceKind, Value)>, Status> {
    let mut desired = Vec::new();
    for source in std::mem::take(&mut spec.sources) {
        let kind = source.kind;
        let name = &source.name;
        let parameter = if kind == SourceKind::Secret { "secret" } else { "configMap" };
        let missing = || invalid(parameter, name, format!("a {kind:?} in namespace {}", id.namespace));
        desired.push((kind, source.original.clone(), read(client, id, &source).await?.ok_or_else(missing)?));
    }
    let variables = secret_variables(client, id, base, changes).await?;
    spec.secret_names = variables.keys().cloned().collect();
    desired.extend((!variables.is_empty()).then_some((SourceKind::Secret, None, variables)));

    let mut objects = Vec::new();
    for (kind, original, data) in desired {
        let previous = base
            .sources
            .iter()
            .find(|source| source.kind == kind && source.original == original && is_copy(source));
        if let Some(previous) = previous
            && previous.name != id.staged_name()
            && read(client, id, previous).await?.as_ref() == Some(&data)
        {
            spec.sources.push(previous.clone());
            continue;
        }
        let stem = original.as_deref().unwrap_or("secrets").replace('.', "-");
        let name = format!("{}-{stem:.ORIGINAL_CHARS_MAX$}-{:08x}", id.name, rand::random::<u32>());
        let mut object = match kind {
            SourceKind::ConfigMap => id.object::<ConfigMap>(&name, None),
            SourceKind::Secret => id.object::<Secret>(&name, None),
        };
        object["immutable"] = true.into();
        object["data"] = data.into();
        objects.push((kind, object));
        spec.sources.push(EnvSource { kind, name, original });
    }
    Ok(objects)
}

/// Creates a Secret or ConfigMap, such as one that [`copy`] returned.
pub(crate) async fn create(
    client: &Client,
    id: &AppId,
    (kind, object): &(SourceKind, Value),
    is_dry_run: bool,
) -> Result<(), Status> {
    match kind {
        SourceKind::ConfigMap => client.create::<ConfigMap>(id, object, is_dry_run).await,
        SourceKind::Secret => client.create::<Secret>(id, object, is_dry_run).await,
    }
}

/// Makes the Deployment the owner of the copies, which were created before it.
pub(crate) async fn adopt(client: &Client, id: &AppId, spec: &Spec, owner: &str) -> Result<(), Status> {
    let patch = json!({"metadata": {"ownerReferences": id.owners(owner)}});
    for source in &spec.sources {
        client.merge(&path(id, source)?, &patch).await?;
    }
    Ok(())
}

/// Deletes a copy. A record can name any object, so this checks that the application owns it.
pub(crate) async fn delete(
    client: &Client,
    id: &AppId,
    source: &EnvSource,
    owner: &str,
) -> Result<(), Status> {
    let path = path(id, source)?;
    match client.read::<kube::core::PartialObjectMeta>(&path).await? {
        Some(copy) if object::is_controlled_by(&copy.metadata, owner) => {
            client.delete(&path, &json!({})).await
        }
        _ => Ok(()),
    }
}

async fn secret_variables(
    client: &Client,
    id: &AppId,
    base: &Spec,
    changes: SecretChanges,
) -> Result<Data, Status> {
    let mut data = match base.sources.iter().find(|source| source.original.is_none()) {
        Some(source) => read(client, id, source).await?.unwrap_or_default(),
        None => Data::new(),
    };
    if let Some(name) =
        base.secret_names.iter().find(|name| !data.contains_key(*name) && !changes.contains_key(*name))
    {
        let message =
            format!("the Secret with the value of {name} was deleted: set or unset all secret variables");
        return Err(Status::failure(409, "Conflict", message));
    }
    apply_changes(&mut data, changes);
    Ok(data)
}

/// Applies changes to the encoded data of a Secret.
pub(crate) fn apply_changes(data: &mut Data, changes: SecretChanges) {
    for (name, value) in changes {
        match value {
            Some(value) => data.insert(name, json!(ByteString(value.into_bytes()))),
            None => data.remove(&name),
        };
    }
}

/// Reads the data of a source; `None` if it does not exist.
async fn read(client: &Client, id: &AppId, source: &EnvSource) -> Result<Option<Data>, Status> {
    let object = client.read::<Value>(&path(id, source)?).await?;
    let object =
        object.filter(|object| !is_copy(source) || object["metadata"]["labels"][NAME_LABEL] == id.name);
    Ok(object.map(|object| object["data"].as_object().cloned().unwrap_or_default()))
}

fn is_copy(source: &EnvSource) -> bool {
    source.original.as_ref() != Some(&source.name)
}

fn path(id: &AppId, EnvSource { kind, name, .. }: &EnvSource) -> Result<String, Status> {
    match kind {
        _ if !dns1123_subdomain(name).is_empty() => Err(invalid("object name", name, "a DNS subdomain")),
        SourceKind::ConfigMap => Ok(named_path::<ConfigMap>(id, name)),
        SourceKind::Secret => Ok(named_path::<Secret>(id, name)),
    }
}
