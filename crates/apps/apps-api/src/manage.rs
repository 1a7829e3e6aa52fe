//! Reads, lists and deletes applications.

use std::collections::HashMap;
use std::sync::Arc;

use coracle_api::status::Status;
use coracle_images::Digest;
use coracle_json::FromJson;
use coracle_objects::object;
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolumeClaim, Pod, Secret, Service};
use k8s_openapi::api::networking::v1::Ingress;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::{Metadata, Resource};
use serde_json::json;

use crate::app::App;
use crate::caller::{Caller, Client, named_path};
use crate::id::{AppId, MANAGED_BY, NAME_LABEL, is_managed};
use crate::release::{History, RELEASE};
use crate::snapshot::{Snapshot, applied_options};
use crate::{staged, volume};

/// On a Secret: the digest of the certificate that the issuer stored in it.
const ISSUED_DIGEST: &str = "gateway.coracle.dev/certificate-sha256";

/// Reads an application; 404 if there is none.
pub(crate) async fn get(client: &Client, id: &AppId) -> Result<Snapshot, Status> {
    let namespace = Some(id.namespace());
    let selector = id.selector();
    // An outcome is recorded after the objects have changed, so the records are read before them.
    let records = client.list::<ConfigMap>(namespace, &release_selector(id)).await?;
    let deployment = get_managed::<Deployment>(client, id, &id.name).await?.ok_or_else(|| not_found(id))?;
    let (ingress, replica_sets, pods) = tokio::try_join!(
        get_managed::<Ingress>(client, id, &id.name),
        client.list::<ReplicaSet>(namespace, &selector),
        client.list::<Pod>(namespace, &selector),
    )?;
    let history = History::new(&records, object::uid(&deployment.metadata));
    let mut snapshot = Snapshot { deployment, ingress, history, replica_sets, pods, ..Snapshot::default() };
    if let Some(name) = snapshot.claim_name() {
        snapshot.claim = volume::read(client, namespace, name).await?.map(Arc::new);
    }
    Ok(snapshot)
}

/// Reads the releases of an application.
pub(crate) async fn history(client: &Client, id: &AppId, deployment: &Deployment) -> Result<History, Status> {
    let records = client.list::<ConfigMap>(Some(&id.namespace), &release_selector(id)).await?;
    Ok(History::new(&records, object::uid(&deployment.metadata)))
}

/// The label selector of an application's records and trial pods.
pub(crate) fn release_selector(id: &AppId) -> String {
    format!("{},{RELEASE}", id.selector())
}

/// Lists the applications of a namespace, ordered by name.
pub(crate) async fn list(caller: &Caller<'_>, namespace: &str) -> Result<Vec<App>, Status> {
    let namespace = Some(namespace);
    let managed = format!("{}={}", MANAGED_BY.0, MANAGED_BY.1);
    let mut records = by_application(caller.list::<ConfigMap>(namespace, RELEASE).await?);
    let claims = caller.list::<PersistentVolumeClaim>(namespace, "").await?;
    let deployments = caller.list::<Deployment>(namespace, &managed).await?;
    let mut ingresses = by_application(caller.list::<Ingress>(namespace, &managed).await?);
    let mut replica_sets = by_application(caller.list::<ReplicaSet>(namespace, NAME_LABEL).await?);
    let mut pods = by_application(caller.list::<Pod>(namespace, NAME_LABEL).await?);
    let describe = |deployment: Arc<Deployment>| {
        let name = object::name(&deployment.metadata);
        let mut snapshot = Snapshot {
            history: History::new(
                &records.remove(name).unwrap_or_default(),
                object::uid(&deployment.metadata),
            ),
            ingress: ingresses
                .remove(name)
                .into_iter()
                .flatten()
                .find(|ingress| object::name(&ingress.metadata) == name),
            replica_sets: replica_sets.remove(name).unwrap_or_default(),
            pods: pods.remove(name).unwrap_or_default(),
            deployment: Arc::clone(&deployment),
            ..Snapshot::default()
        };
        snapshot.claim =
            claims.iter().find(|claim| claim.metadata.name.as_deref() == snapshot.claim_name()).cloned();
        App::of(&snapshot)
    };
    Ok(deployments.into_iter().map(describe).collect())
}

/// Checks the permissions to delete an application, so that a request fails before it changes anything.
pub(crate) async fn authorize_deletion(
    caller: &Caller<'_>,
    id: &AppId,
    deletes_data: bool,
) -> Result<(), Status> {
    caller.may::<Ingress>("delete", &id.namespace, Some(&id.name)).await?;
    caller.may::<Service>("delete", &id.namespace, Some(&id.name)).await?;
    caller.may::<Deployment>("delete", &id.namespace, Some(&id.name)).await?;
    if deletes_data {
        caller.may_access_data(id).await?;
        caller.may::<PersistentVolumeClaim>("delete", &id.namespace, Some(&id.claim_name())).await?;
    }
    Ok(())
}

/// Deletes an application's objects, and returns whether it had any. The garbage collector deletes those that the
/// Deployment owns.
pub(crate) async fn delete(client: &Client, id: &AppId, deletes_data: bool) -> Result<bool, Status> {
    // The data of an unrelated workload with the same name must not be deleted.
    let deployment = client.get::<Deployment>(id).await?;
    if deployment.as_ref().is_some_and(|deployment| !is_managed(&deployment.metadata)) {
        return Err(not_found(id));
    }
    let had_issuer = match &deployment {
        Some(deployment) => {
            applied_options(deployment).issuer.is_some()
                || history(&client.privileged(), id, deployment).await?.has_issuer()
        }
        None => false,
    };
    // The Deployment is last, so that the application is still listed after a failure.
    let found = [
        staged::delete(client, id).await?,
        delete_managed::<Ingress>(client, id, &id.name).await?,
        delete_managed::<Service>(client, id, &id.name).await?,
        deletes_data && delete_managed::<PersistentVolumeClaim>(client, id, &id.claim_name()).await?,
        delete_managed::<Deployment>(client, id, &id.name).await?,
    ];
    // The issuer would replace the certificate while the Ingress exists.
    if had_issuer {
        delete_certificate(client, id).await?;
    }
    Ok(found.contains(&true))
}

/// Deletes the certificate, unless a user provided it, another Ingress uses it, or the caller may not delete Secrets.
async fn delete_certificate(client: &Client, id: &AppId) -> Result<(), Status> {
    let system = client.privileged();
    let name = id.secret_name();
    let path = named_path::<Secret>(id, &name);
    let Some(secret) = system.read::<Secret>(&path).await?.filter(is_issued) else { return Ok(()) };
    let ingresses = system.list::<Ingress>(Some(&id.namespace), "").await?;
    if ingresses
        .iter()
        .any(|ingress| object::name(&ingress.metadata) != id.name && uses_secret(ingress, &name))
    {
        return Ok(());
    }
    match client.delete(&path, &json!({"preconditions": {"uid": secret.metadata.uid}})).await {
        Err(status) if status.code == 403 => Ok(()),
        result => result,
    }
}

fn is_issued(secret: &Secret) -> bool {
    let chain = secret.data.as_ref().and_then(|data| data.get("tls.crt"));
    let recorded = object::annotation(&secret.metadata, ISSUED_DIGEST);
    chain.zip(recorded).is_some_and(|(chain, recorded)| Digest::of(&chain.0).to_hex() == recorded)
}

fn uses_secret(ingress: &Ingress, name: &str) -> bool {
    ingress
        .spec
        .iter()
        .flat_map(|spec| spec.tls.iter().flatten())
        .any(|tls| tls.secret_name.as_deref() == Some(name))
}

async fn delete_managed<K>(client: &Client, id: &AppId, name: &str) -> Result<bool, Status>
where
    K: Resource + Metadata<Ty = ObjectMeta> + FromJson,
{
    let Some(existing) = get_managed::<K>(client, id, name).await? else { return Ok(false) };
    let options =
        json!({"preconditions": {"uid": existing.metadata().uid}, "propagationPolicy": "Background"});
    client.delete(&named_path::<K>(id, name), &options).await.map(|()| true)
}

async fn get_managed<K>(client: &Client, id: &AppId, name: &str) -> Result<Option<Arc<K>>, Status>
where
    K: Resource + Metadata<Ty = ObjectMeta> + FromJson,
{
    Ok(client
        .read::<K>(&named_path::<K>(id, name))
        .await?
        .filter(|object| is_managed(object.metadata()))
        .map(Arc::new))
}

fn by_application<K: Metadata<Ty = ObjectMeta>>(objects: Vec<Arc<K>>) -> HashMap<String, Vec<Arc<K>>> {
    let mut groups = HashMap::<String, Vec<_>>::new();
    for item in objects {
        let name = object::label(item.metadata(), NAME_LABEL).unwrap_or_default().to_owned();
        groups.entry(name).or_default().push(item);
    }
    groups
}

pub(crate) fn not_found(id: &AppId) -> Status {
    Status::not_found("", "apps", &id.name)
}
