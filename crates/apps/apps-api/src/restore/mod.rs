//! Restores an application's data: fills a new volume, and then recreates the claim so that it binds to that volume.
//!
//! - `plan` selects nodes, builds objects and decides which volumes to delete.
//! - `volumes` creates, fills and deletes PersistentVolumes, with the server's permissions.
//! - `switch` replaces the claim and its pods, as the caller.
//! - `recovery` resumes interrupted switches.
//!
//! # Invariants
//!
//! - No claim can bind to the new volume before its contents are on disk. Until then, the application is untouched.
//! - The previous volume is marked as retained before its claim is deleted.
//! - Progress is recorded on the PersistentVolumes, which tenants cannot change, so any server can [`resume`].

mod plan;
mod recovery;
mod switch;
mod volumes;

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use axum::body::Body;
use coracle_api::status::Status;
use coracle_local_path as local_path;
use coracle_objects::object;
use coracle_objects::pod::node_name;
use coracle_objects::storage::LAST_BACKUP;
use coracle_objects::storage::claim::volume_of;
use coracle_util::fair::Turns;
use http::HeaderMap;
use http::header::CONTENT_TYPE;
use http_body_util::Limited;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use serde::{Deserialize, Serialize};

pub(crate) use self::recovery::resume_interrupted;
pub(crate) use self::switch::resume;
pub(crate) use self::volumes::delete_copies;
use crate::backups::VolumeBackups;
use crate::caller::{Caller, Client};
use crate::id::{AppId, NAME_LABEL};
use crate::journal::Journal;
use crate::probe::{Route, probe};
use crate::query::Query;
use crate::reason::{ROLLOUT_FAILED, ROLLOUT_TIMEOUT};
use crate::rollout::{Stage, failure_stage};
use crate::snapshot::Snapshot;
use crate::volume::{conflict, named_claim};
use crate::{manage, urls};

/// The media type of an uploaded archive.
const ARCHIVE_TYPE: &str = "application/gzip";

/// Restores at a time on this server, in total and for one namespace. Each occupies a thread on its node. Others wait.
static RESTORES: LazyLock<Turns> = LazyLock::new(|| Turns::new(8, 2));

/// The result of a restore.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Restored {
    /// The backup that was restored, unless another archive was uploaded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup: Option<String>,
    /// The node that now has the data.
    pub node: String,
    /// The new PersistentVolume.
    pub volume: String,
    /// The PersistentVolume that retains the replaced data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub previous_volume: Option<String>,
}

/// Handles `POST restore`.
pub(crate) async fn handle(
    caller: &Caller<'_>,
    (journal, backups): (&Journal, &Arc<dyn VolumeBackups>),
    id: &AppId,
    mut query: Query,
    (headers, body): (&HeaderMap, &mut Body),
) -> Result<Restored, Status> {
    let mut name = |key: &str| query.one(key, "a name", |text| (!text.is_empty()).then(|| text.to_owned()));
    let node = name("node")?;
    let backup = name("backup")?;
    let timeout = query.wait()?;
    query.finish()?;
    caller.may_access_data(id).await?;
    // A missing permission must not surface after the claim is deleted.
    for verb in ["create", "delete"] {
        caller.may::<PersistentVolumeClaim>(verb, &id.namespace, None).await?;
    }
    caller.may::<Pod>("delete", &id.namespace, None).await?;
    let mut source = Source::of(backup, headers, std::mem::take(body)).await?;
    let client = Client::clone(caller);
    let admin = caller.privileged();
    let restore = Restore { client, admin, backups: Arc::clone(backups), id: id.clone(), node };
    let turn = RESTORES.wait(&id.namespace).await;
    let work = async move {
        let _turn = turn;
        let result = restore.run(&mut source).await;
        Ok::<_, Status>((result, source))
    };
    let (result, source) = journal.exclusive(id, Box::pin(work)).await?;
    if let Some(unread) = source.upload {
        // The service discards it, so that the client receives the error.
        *body = unread;
    }
    let restored = result?;
    if let Some(timeout) = timeout {
        wait(caller, id, &restored.node, timeout).await.map_err(|status| Status {
            message: format!("the data was restored on node {}, but {}", restored.node, status.message),
            ..status
        })?;
    }
    Ok(restored)
}

/// Where the archive comes from.
struct Source {
    /// The name of a backup. Without an upload, the default is the latest.
    backup: Option<String>,
    /// An archive, which is the decrypted backup if one is named.
    upload: Option<Body>,
}

impl Source {
    /// Decides by the media type, so that an empty upload is not mistaken for a request for the latest backup.
    async fn of(backup: Option<String>, headers: &HeaderMap, body: Body) -> Result<Self, Status> {
        if headers.get(CONTENT_TYPE).is_none_or(|content_type| content_type != ARCHIVE_TYPE) {
            axum::body::to_bytes(body, 0)
                .await
                .map_err(|_| Status::unsupported_media_type(&[ARCHIVE_TYPE]))?;
            return Ok(Self { backup, upload: None });
        }
        Ok(Self { backup, upload: Some(body) })
    }
}

/// The part of a request that runs under the application's lock.
struct Restore {
    client: Client,
    admin: Client,
    backups: Arc<dyn VolumeBackups>,
    id: AppId,
    node: Option<String>,
}

impl Restore {
    async fn run(self, source: &mut Source) -> Result<Restored, Status> {
        let Self { client, admin, id, .. } = &self;
        let snapshot = manage::get(client, id).await?;
        let name = snapshot.claim_name();
        let name = name.ok_or_else(|| conflict(format!("application {:?} has no volume", id.name)))?;
        resume(client, admin, id, name).await?;
        let claim = named_claim(client, id, name).await?;
        self.check_unshared(name).await?;
        let pod = snapshot.template().spec.clone().unwrap_or_default();
        let mut volume = volumes::place(admin, &claim, &pod, self.node.as_deref()).await?;
        let request = plan::RestoreRequest { app: id.name.clone(), user: client.user().clone() };
        let request = serde_json::to_string(&request).map_err(Status::internal)?;
        volume.metadata.annotations.get_or_insert_default().insert(plan::REQUEST.to_owned(), request);
        switch::check(client, admin, id, &volume).await?;
        let node = local_path::node_of(&volume).unwrap_or_default();
        let (backup, archive) = self.open(source, &claim).await?;
        // Capacity is not enforced, so a stored backup can be larger than its claim. It must still be restorable.
        let bytes_max = if backup.is_some() { u64::MAX } else { plan::upload_bytes_max(&claim) };
        // Without a limit, a slow upload would delay the node's other restores.
        let bytes_max = source.upload.is_some().then_some(bytes_max);
        volumes::prune(admin, &claim, node).await?;
        volumes::fill(admin, &volume, archive, bytes_max).await?;
        let new = object::name(&volume.metadata);
        switch::run(client, admin, id, new, switch::SWITCH_TIMEOUT).await?;
        volumes::prune(admin, &claim, node).await?;
        let previous_volume = Some(volume_of(&claim).to_owned()).filter(|name| !name.is_empty());
        Ok(Restored { backup, node: node.to_owned(), volume: new.to_owned(), previous_volume })
    }

    /// The switch deletes the claim's pods, which only the application is sure to replace.
    async fn check_unshared(&self, claim: &str) -> Result<(), Status> {
        for pod in switch::scheduled_pods(&self.client, &self.id, claim).await? {
            if object::is_active(&pod) && object::label(&pod.metadata, NAME_LABEL) != Some(self.id.name()) {
                let pod = object::name(&pod.metadata);
                return Err(conflict(format!("the volume is in use by pod {pod} of another workload")));
            }
        }
        Ok(())
    }

    /// Returns the archive, with its name if it is a stored backup.
    async fn open(
        &self,
        source: &mut Source,
        claim: &PersistentVolumeClaim,
    ) -> Result<(Option<String>, Body), Status> {
        let wanted = source.backup.take();
        if let (None, Some(body)) = (&wanted, &mut source.upload) {
            return Ok((None, std::mem::take(body)));
        }
        let last_backup = object::annotation(&claim.metadata, LAST_BACKUP).and_then(|time| time.parse().ok());
        let claim = object::name(&claim.metadata);
        let all = self.backups.list(&self.id.namespace, claim).await?;
        let found = all.into_iter().find(|backup| wanted.as_ref().is_none_or(|name| *name == backup.name));
        let backup = found.ok_or_else(|| match &wanted {
            Some(name) => Status::not_found("", "backups", name),
            None => {
                Status::failure(404, "NotFound", format!("application {:?} has no backups", self.id.name))
            }
        })?;
        if let Some(body) = &mut source.upload {
            if !backup.encrypted {
                return Err(Status::bad_request("only an encrypted backup can be combined with an archive"));
            }
            // Decryption makes an archive smaller.
            let body =
                Limited::new(std::mem::take(body), usize::try_from(backup.bytes).unwrap_or(usize::MAX));
            return Ok((Some(backup.name), Body::new(body)));
        }
        if wanted.is_none() {
            backup.check_latest(last_backup)?;
        }
        if backup.encrypted {
            let message = format!("backup {} is encrypted: decrypt it and upload the archive", backup.name);
            return Err(Status::bad_request(message));
        }
        let archive = self.backups.open(&self.id.namespace, claim, &backup.name).await?;
        Ok((Some(backup.name), archive))
    }
}

/// Waits until the application serves from `node`. The Deployment's status may still count the deleted pods.
async fn wait(caller: &Caller<'_>, id: &AppId, node: &str, timeout: Duration) -> Result<(), Status> {
    let mut stage = Stage::Waiting("a pod".to_owned());
    let serving = async {
        let mut backoff = switch::backoff();
        loop {
            stage = serving_stage(&manage::get(caller, id).await?, node).await;
            match &stage {
                Stage::Done => return Ok(()),
                Stage::Failed(message) => return Err(Status::failure(422, ROLLOUT_FAILED, message.clone())),
                _ => backoff.sleep().await,
            }
        }
    };
    let stopping = caller.server.stopping();
    let outcome = tokio::time::timeout(timeout, stopping.run_until_cancelled(serving)).await;
    match outcome {
        Ok(Some(result)) => result,
        Ok(None) => Err(Status::service_unavailable("the server is shutting down")),
        Err(_) => {
            let message = format!("the application did not become ready in time: {stage}");
            Err(Status::failure(504, ROLLOUT_TIMEOUT, message))
        }
    }
}

/// Decides whether a pod on `node` uses the application's claim, is ready, and has a route.
async fn serving_stage(snapshot: &Snapshot, node: &str) -> Stage {
    if snapshot.deployment.spec.replicas == Some(0) {
        return Stage::Done;
    }
    let claim = snapshot.claim_name().unwrap_or_default();
    let mut pods: Vec<&Pod> = snapshot.pods.iter().map(Arc::as_ref).collect();
    pods.retain(|pod| object::is_active(pod) && node_name(pod) == Some(node) && plan::mounts(pod, claim));
    if !pods.iter().any(|pod| object::is_ready(pod)) {
        return failure_stage(&pods).unwrap_or_else(|| Stage::Waiting("a pod".to_owned()));
    }
    let host = snapshot
        .ingress
        .as_ref()
        .and_then(|ingress| ingress.spec.as_ref()?.rules.as_ref()?.first()?.host.as_ref());
    match snapshot.ingress.as_deref().and_then(urls::gateway).zip(host) {
        Some(((address, _), host)) if probe(address, host).await == Route::Missing => {
            Stage::Waiting("the gateway".to_owned())
        }
        _ => Stage::Done,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn registry_outage_does_not_fail_a_restore() {
        let outage = "RegistryUnavailable: broken pipe";
        let missing = "pod a failed to start: ImagePullBackOff: not found";
        for (message, expected) in [
            (outage, Stage::RegistryOutage(outage.to_owned())),
            ("not found", Stage::Failed(missing.to_owned())),
        ] {
            let volume = json!({"name": "data", "persistentVolumeClaim": {"claimName": "a"}});
            let container = json!({"name": "a", "volumeMounts": [{"name": "data", "mountPath": "/data"}]});
            let spec = json!({"nodeName": "node", "containers": [container], "volumes": [volume]});
            let state = json!({"waiting": {"reason": "ImagePullBackOff", "message": message}});
            let status = json!({"containerStatuses": [{"state": state}]});
            let deployment =
                json!({"metadata": {"name": "a"}, "spec": {"selector": {}, "template": {"spec": spec}}});
            let pod = json!({"metadata": {"name": "a"}, "spec": spec, "status": status});
            let snapshot = Snapshot {
                deployment: Arc::new(serde_json::from_value(deployment).unwrap()),
                pods: vec![Arc::new(serde_json::from_value(pod).unwrap())],
                ..Snapshot::default()
            };
            assert_eq!(serving_stage(&snapshot, "node").await, expected);
        }
    }
}
