//! The PersistentVolumes of restores. All functions need a privileged client.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use coracle_api::status::Status;
use coracle_apps_types::names::APP_LABEL;
use coracle_apps_types::names::restore::{DISCARDED, FILLING, REPLACED, STATE, SWITCHING};
use coracle_json::{FromJson, ToJson as _};
use coracle_objects::object;
use coracle_objects::storage::claim::{class_of, volume_of};
use coracle_objects::storage::local_path;
use coracle_objects::storage::matching::is_prebound;
use http::header::CONTENT_TYPE;
use http::{Request, request};
use jiff::Timestamp;
use k8s_openapi::Resource;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::plan::{self, FILL_TIMEOUT_S};
use crate::caller::{Client, collection_path};
use crate::data::volume::{AppVolume, read};
use crate::invalid::conflict;

/// Time for a node to respond before the next one is tried. A lost node remains Ready for almost a minute.
const NODE_TIMEOUT: Duration = Duration::from_secs(10);
/// Unresponsive nodes after which a restore fails.
const UNRESPONSIVE_MAX: usize = 5;
/// Interrupted switches per namespace, each of which holds a volume. Further restores get 409.
const SWITCHING_MAX: usize = 8;

/// Deletes the volumes that restores of a claim have left.
pub(crate) async fn delete_copies(admin: &Client, namespace: &str, claim: &str) -> Result<(), Status> {
    for volume in labeled(admin, namespace, claim).await? {
        discard(admin, &volume).await?;
    }
    Ok(())
}

/// A claim's volumes that have a [`STATE`] and are not being deleted.
async fn labeled(admin: &Client, namespace: &str, claim: &str) -> Result<Vec<Arc<PersistentVolume>>, Status> {
    let mut volumes = admin.list::<PersistentVolume>(None, STATE).await?;
    volumes
        .retain(|volume| plan::owner(volume) == (namespace, claim) && !object::is_deleting(&volume.metadata));
    Ok(volumes)
}

/// Builds the new volume, on the `wanted` node or else on the best one that responds.
pub(super) async fn place(
    admin: &Client,
    claim: &PersistentVolumeClaim,
    app: &str,
    wanted: Option<&str>,
) -> Result<PersistentVolume, Status> {
    let (namespace, name) = plan::key(claim);
    let class = read::<StorageClass>(admin, None, class_of(claim)).await?;
    let class = class.filter(|class| class.provisioner == local_path::PROVISIONER);
    let mut class = class
        .ok_or_else(|| conflict(format!("PersistentVolumeClaim {name:?} does not use local-path storage")))?;
    let mut volumes = find(admin, |volume: &PersistentVolume| local_path::node_of(volume).is_some()).await?;
    let unfinished = volumes
        .iter()
        .filter(|volume| plan::owner(volume).0 == namespace && plan::state(volume) == Some(SWITCHING))
        .count();
    if unfinished >= SWITCHING_MAX {
        return Err(conflict(format!(
            "the namespace has {unfinished} unfinished restores: wait for them to complete"
        )));
    }
    let current = volumes
        .iter()
        .find(|volume| object::name(&volume.metadata) == volume_of(claim) && is_prebound(volume, claim))
        .cloned();
    if let Some(current) = current.as_deref().filter(|volume| plan::state(volume).is_none()) {
        class.reclaim_policy = Some(plan::reclaim_policy(current).to_owned());
    }
    // The reservation of a lost volume must not block its replacement. The node checks the actual free space.
    volumes.retain(|volume| plan::owner(volume) != (namespace, name));
    let mut nodes =
        find(admin, |node: &Node| wanted.is_none_or(|name| name == object::name(&node.metadata))).await?;
    plan::rank(&mut nodes, current.as_deref().and_then(local_path::node_of), &volumes);
    let mut problems = Vec::new();
    let mut unresponsive = 0;
    for node in &nodes {
        match build(claim, &class, node, app, &volumes) {
            Ok(volume) if responds(admin, &volume).await => return Ok(volume),
            Ok(_) => {
                problems.push(format!("node {:?} does not respond", object::name(&node.metadata)));
                unresponsive += 1;
            }
            Err(problem) => problems.push(problem),
        }
        if unresponsive == UNRESPONSIVE_MAX {
            break;
        }
    }
    problems.truncate(UNRESPONSIVE_MAX);
    Err(match (wanted, problems.is_empty()) {
        (Some(name), true) => Status::not_found("", "nodes", name),
        (None, true) => conflict("the cluster has no nodes".to_owned()),
        (_, false) => conflict(format!("no suitable node: {}", problems.join("; "))),
    })
}

/// Builds a volume in the state [`FILLING`], or explains why the node is unsuitable.
fn build(
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    node: &Arc<Node>,
    app: &str,
    others: &[Arc<PersistentVolume>],
) -> Result<PersistentVolume, String> {
    if let Some(problem) = plan::node_problem(node, claim.metadata.namespace.as_deref().unwrap_or_default()) {
        return Err(format!("node {:?} {problem}", object::name(&node.metadata)));
    }
    let mut placeholder = claim.clone();
    placeholder.metadata.uid = Some(uuid::Uuid::new_v4().to_string());
    let volume = local_path::provision(&placeholder, class, node, others.iter().map(Arc::as_ref));
    let mut volume = volume.map_err(|error| error.to_string())?;
    let labels = volume.metadata.labels.get_or_insert_default();
    labels.insert(STATE.to_owned(), FILLING.to_owned());
    labels.insert(APP_LABEL.to_owned(), app.to_owned());
    // Only a complete archive may create the directory.
    volume.metadata.annotations.get_or_insert_default().remove(local_path::CREATE_DIRECTORY);
    Ok(volume)
}

async fn responds(admin: &Client, volume: &PersistentVolume) -> bool {
    let response = timeout(NODE_TIMEOUT, admin.send(upload(volume, "?dryRun=All"), Body::empty())).await;
    matches!(response, Ok(Ok(_)))
}

/// Creates a volume from [`place`], unpacks the archive in it, and hands it to the controller.
pub(super) async fn fill(
    admin: &Client,
    volume: &PersistentVolume,
    archive: Body,
    bytes_max: Option<u64>,
) -> Result<(), Status> {
    let mut object = volume.to_value().map_err(Status::internal)?;
    // The volume counts as released, so it would otherwise be deleted at once.
    object["spec"]["persistentVolumeReclaimPolicy"] = json!("Retain");
    let request = Request::post(collection_path::<PersistentVolume>(None));
    admin.send(request.header(CONTENT_TYPE, "application/json"), object.to_string().into()).await?;
    let limit = bytes_max.map(|bytes| format!("&maxBytes={bytes}")).unwrap_or_default();
    let query = format!("?namespace={}{limit}", plan::owner(volume).0);
    let sent = timeout(
        Duration::from_secs(FILL_TIMEOUT_S.unsigned_abs()),
        admin.send(upload(volume, &query), archive),
    )
    .await;
    if let Err(status) =
        sent.unwrap_or_else(|_| Err(Status::failure(408, "Timeout", "timed out transferring the archive")))
    {
        // If this fails too, the next restore deletes the volume.
        let _ = discard(admin, volume).await;
        return Err(status);
    }
    let mut operations = transition(volume, SWITCHING, plan::reclaim_policy(volume));
    operations.push(json!({"op": "remove", "path": "/spec/claimRef/uid"}));
    patch(admin, volume, operations).await.map_err(|status| match status.code {
        404 | 422 => conflict("the restore was superseded by a later one".to_owned()),
        _ => status,
    })
}

/// Deletes the [`plan::surplus`] of a claim's namespace. Replaced volumes of other claims remain unless `prunes_others`.
pub(super) async fn prune(
    admin: &Client,
    claim: &PersistentVolumeClaim,
    node: &str,
    prunes_others: bool,
) -> Result<(), Status> {
    let volumes =
        find(admin, |volume: &PersistentVolume| plan::owner(volume).0 == plan::key(claim).0).await?;
    for volume in plan::surplus(&volumes, claim, node, Timestamp::now()) {
        let is_data_of_others =
            plan::state(volume) == Some(REPLACED) && plan::owner(volume) != plan::key(claim);
        if prunes_others || !is_data_of_others {
            discard(admin, volume).await?;
        }
    }
    Ok(())
}

/// Deletes a volume and its data, unless its state has changed.
async fn discard(admin: &Client, volume: &PersistentVolume) -> Result<(), Status> {
    let deleted = async {
        patch(admin, volume, transition(volume, DISCARDED, "Delete")).await?;
        admin.send(Request::delete(path(volume)), Body::empty()).await
    };
    match deleted.await {
        Err(status) if !matches!(status.code, 404 | 422) => Err(status),
        _ => Ok(()),
    }
}

/// A JSON patch that sets the state and the reclaim policy. It gets 422 if the state has changed.
fn transition(volume: &PersistentVolume, state: &str, policy: &str) -> Vec<Value> {
    let label = format!("/metadata/labels/{}", STATE.replace('/', "~1"));
    vec![
        json!({"op": "test", "path": label, "value": plan::state(volume)}),
        json!({"op": "replace", "path": label, "value": state}),
        json!({"op": "replace", "path": "/spec/persistentVolumeReclaimPolicy", "value": policy}),
    ]
}

async fn patch(admin: &Client, volume: &PersistentVolume, operations: Vec<Value>) -> Result<(), Status> {
    let request = Request::patch(path(volume)).header(CONTENT_TYPE, "application/json-patch+json");
    admin.send(request, Value::from(operations).to_string().into()).await.map(drop)
}

/// Lists the objects of a cluster-scoped kind that `is_wanted` accepts.
async fn find<K: Resource + FromJson + Clone>(
    admin: &Client,
    is_wanted: impl Fn(&K) -> bool,
) -> Result<Vec<Arc<K>>, Status> {
    admin.find(None, "", |object: K| is_wanted(&object).then(|| Arc::new(object))).await
}

fn path(volume: &PersistentVolume) -> String {
    format!("{}/{}", collection_path::<PersistentVolume>(None), object::name(&volume.metadata))
}

fn upload(volume: &PersistentVolume, query: &str) -> request::Builder {
    let node = local_path::node_of(volume).unwrap_or_default().to_owned();
    let volume = AppVolume { name: object::name(&volume.metadata).to_owned(), node };
    Request::put(format!("{}{query}", volume.proxy_path()))
}
