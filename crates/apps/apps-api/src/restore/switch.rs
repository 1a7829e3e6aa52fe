//! Moves a claim to a restored volume. A claim's volume is immutable, so the claim is deleted and created again.
//!
//! Each step follows from the current objects, so a switch can be repeated from any point. None involves a node.
//! Pods are deleted without waiting for theirs: one that still runs can write only to the replaced volume, and
//! stops when its node reconnects.

use std::sync::Arc;
use std::time::Duration;

use coracle_api::status::Status;
use coracle_local_path as local_path;
use coracle_objects::object;
use coracle_objects::pod::node_name;
use coracle_objects::storage::claim::volume_of;
use coracle_objects::storage::matching;
use coracle_util::backoff::Backoff;
use http::Request;
use http::header::CONTENT_TYPE;
use k8s_openapi::Resource;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod, ResourceQuota};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::json;
use tokio::time::Instant;

use super::{plan, volumes};
use crate::caller::{Client, collection_path};
use crate::id::AppId;
use crate::volume::{conflict, read};

/// How long a switch is retried. It remains unfinished after that.
pub(super) const SWITCH_TIMEOUT: Duration = Duration::from_secs(60);

/// Completes an interrupted restore that has deleted `claim`, and cancels one that has not. Call it with the
/// application's lock before creating the claim, which could otherwise get an empty volume.
pub(crate) async fn resume(client: &Client, admin: &Client, id: &AppId, claim: &str) -> Result<(), Status> {
    for volume in volumes::labeled(admin, &id.namespace, claim).await? {
        resume_volume(client, admin, id, &volume, SWITCH_TIMEOUT).await?;
    }
    Ok(())
}

/// Like [`resume`], for one volume.
pub(super) async fn resume_volume(
    client: &Client,
    admin: &Client,
    id: &AppId,
    volume: &PersistentVolume,
    timeout: Duration,
) -> Result<(), Status> {
    if plan::state(volume) != Some(plan::SWITCHING) || object::is_deleting(&volume.metadata) {
        return Ok(());
    }
    let name = object::name(&volume.metadata);
    let current = read::<PersistentVolumeClaim>(client, Some(id.namespace()), plan::owner(volume).1).await?;
    let is_untouched = current.is_some_and(|claim| {
        !object::is_deleting(&claim.metadata) && !["", name].contains(&volume_of(&claim))
    });
    if is_untouched && !is_claimed(volume) {
        volumes::discard(admin, volume).await
    } else {
        run(client, admin, id, name, timeout).await
    }
}

/// Checks that admission accepts the new claim. The current one still occupies the name and the quota.
pub(super) async fn check(
    client: &Client,
    admin: &Client,
    id: &AppId,
    volume: &PersistentVolume,
) -> Result<(), Status> {
    match create_claim(client, id, volume, "?dryRun=All").await {
        Err(status) if status.message.contains("exceeded quota") => {}
        Err(status) if status.code != 409 => return Err(status),
        _ => return Ok(()),
    }
    let class = volume.spec.as_ref().and_then(|spec| spec.storage_class_name.as_deref()).unwrap_or_default();
    for quota in admin.list::<ResourceQuota>(Some(id.namespace()), "").await? {
        if let Some(resource) = plan::exceeded_resource(&quota, class) {
            let quota = object::name(&quota.metadata);
            let message = format!("the claim cannot be recreated: {resource} already exceeds quota {quota}");
            return Err(Status::failure(403, "Forbidden", message));
        }
    }
    Ok(())
}

/// Switches to a filled volume. Errors are retried: a quota, for example, briefly counts the deleted claim.
pub(super) async fn run(
    client: &Client,
    admin: &Client,
    id: &AppId,
    volume: &str,
    timeout: Duration,
) -> Result<(), Status> {
    let deadline = Instant::now() + timeout;
    let mut backoff = backoff();
    loop {
        let status = match step(client, admin, id, volume).await {
            Ok(true) => return Ok(()),
            Ok(false) => Status::failure(504, "Timeout", "timed out replacing the PersistentVolumeClaim"),
            Err(status) => status,
        };
        if Instant::now() >= deadline {
            let message = format!("the restore is unfinished: {}", status.message);
            return Err(Status { message, ..status });
        }
        backoff.sleep().await;
    }
}

/// The pauses between polls.
pub(super) fn backoff() -> Backoff {
    Backoff::new(Duration::from_millis(20), Duration::from_secs(1))
}

/// The pods that prevent the deletion of a claim.
pub(super) async fn scheduled_pods(
    client: &Client,
    id: &AppId,
    claim: &str,
) -> Result<Vec<Arc<Pod>>, Status> {
    let mut pods = client.list::<Pod>(Some(id.namespace()), "").await?;
    pods.retain(|pod| node_name(pod).is_some() && !object::is_finished(pod) && plan::mounts(pod, claim));
    Ok(pods)
}

/// Takes the next step, and returns whether the switch is complete.
async fn step(client: &Client, admin: &Client, id: &AppId, name: &str) -> Result<bool, Status> {
    let volume = read::<PersistentVolume>(admin, None, name).await?;
    let volume = volume.filter(|volume| !object::is_deleting(&volume.metadata));
    let volume = volume.ok_or_else(|| conflict(format!("PersistentVolume {name} was deleted")))?;
    let claim = plan::owner(&volume).1;
    if is_claimed(&volume) {
        // The scheduler may have placed a pod by the previous claim.
        delete_pods(client, id, claim, local_path::node_of(&volume)).await?;
        return volumes::finish(admin, &volume).await.map(|()| true);
    }
    match read::<PersistentVolumeClaim>(client, Some(id.namespace()), claim).await? {
        Some(new) if is_about_to_bind(&new, &volume) => {}
        Some(old) => {
            volumes::retain(admin, &old).await?;
            // The claim goes first, so that replacement pods are not scheduled.
            delete::<PersistentVolumeClaim>(client, &old.metadata).await?;
            delete_pods(client, id, claim, None).await?;
        }
        None => {
            delete_pods(client, id, claim, None).await?;
            create_claim(client, id, &volume, "").await?;
        }
    }
    Ok(false)
}

async fn create_claim(
    client: &Client,
    id: &AppId,
    volume: &PersistentVolume,
    query: &str,
) -> Result<(), Status> {
    let claim = object::annotation(&volume.metadata, plan::CLAIM).unwrap_or_default().to_owned();
    let path = collection_path::<PersistentVolumeClaim>(Some(id.namespace())) + query;
    client.send(Request::post(path).header(CONTENT_TYPE, "application/json"), claim.into()).await.map(drop)
}

fn is_claimed(volume: &PersistentVolume) -> bool {
    plan::claim_ref(volume).is_some_and(|claim| claim.uid.is_some())
}

fn is_about_to_bind(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> bool {
    ["", object::name(&volume.metadata)].contains(&volume_of(claim)) && matching::check(volume, claim).is_ok()
}

async fn delete_pods(
    client: &Client,
    id: &AppId,
    claim: &str,
    except_on: Option<&str>,
) -> Result<(), Status> {
    for pod in scheduled_pods(client, id, claim).await? {
        if node_name(&pod) != except_on {
            delete::<Pod>(client, &pod.metadata).await?;
        }
    }
    Ok(())
}

async fn delete<K: Resource>(client: &Client, metadata: &ObjectMeta) -> Result<(), Status> {
    let path = format!("{}/{}", collection_path::<K>(metadata.namespace.as_deref()), object::name(metadata));
    let options = json!({"gracePeriodSeconds": 0, "preconditions": {"uid": metadata.uid}});
    client.delete(&path, &options).await
}
