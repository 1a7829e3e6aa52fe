//! Starts the restore of an application's data: fills a new volume, which the App controller then binds the claim to.
//!
//! - `plan` selects nodes and decides which volumes to delete.
//! - `volumes` creates, fills and deletes PersistentVolumes, with the server's permissions.
//!
//! No claim can bind to the new volume before its contents are on disk. Until then, the application is untouched.

mod plan;
mod volumes;

use std::sync::LazyLock;
use std::time::Duration;

use axum::body::Body;
use coracle_api::status::Status;
use coracle_apps_types::{App, RestorePhase, names};
use coracle_json::ToJson as _;
use coracle_objects::object;
use coracle_objects::storage::LAST_BACKUP;
use coracle_objects::storage::claim::{class_of, volume_of};
use coracle_objects::storage::local_path;
use coracle_util::fair::Turns;
use http::Request;
use http::header::CONTENT_TYPE;
use http_body_util::Limited;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, ResourceQuota};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub(crate) use self::volumes::delete_copies;
use super::volume;
use crate::application;
use crate::backends::VolumeBackups;
use crate::caller::{Caller, Client, collection_path, named_path};
use crate::deploy::wait::{Watch, within};
use crate::id::AppId;
use crate::invalid::conflict;

/// How long a request waits for the controller to replace the claim. The restore continues after that.
const SWITCH_TIMEOUT: Duration = Duration::from_secs(60);
/// The media types of an uploaded archive.
const ARCHIVE_TYPES: [&str; 2] = ["application/gzip", "application/octet-stream"];

/// Restores at a time on this server, in total and for one namespace. Each occupies a thread on its node. Others wait.
static RESTORES: LazyLock<Turns> = LazyLock::new(|| Turns::new(8, 2));

/// The result of a restore.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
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

/// Restores an application's volume on `node`, or else on one that is selected for it. With a `timeout`, this waits until
/// the application is available again.
pub(crate) async fn handle(
    caller: &Caller,
    id: &AppId,
    node: Option<String>,
    mut source: Source,
    timeout: Option<Duration>,
) -> Result<Restored, Status> {
    caller.may_change(id).await?;

    let admin = caller.privileged();
    let app = application::get(&admin, id).await?;
    let claim = volume::claim(&admin, &app).await?;
    if object::name(&claim.metadata) != names::claim(&id.name) {
        for verb in ["create", "delete"] {
            caller.may::<PersistentVolumeClaim>(verb, &id.namespace, None).await?;
        }
    }

    let may_delete_claims = caller.may::<PersistentVolumeClaim>("delete", &id.namespace, None).await.is_ok();
    let restore = Restore {
        admin,
        backups: &*caller.shared.backups,
        id,
        app_uid: object::uid(&app.metadata).to_owned(),
        claim,
        may_delete_claims,
    };
    let turn = RESTORES.wait(&id.namespace).await;
    let filled = restore.fill(node.as_deref(), &mut source).await;
    drop(turn);
    let restored = filled?;

    let mut watch = Watch::start(caller, app);
    let switched = within(caller, SWITCH_TIMEOUT, until_switched(&mut watch, &restored.volume)).await?;
    switched.ok_or_else(|| unfinished(&watch.app))?;
    volumes::prune(&restore.admin, &restore.claim, &restored.node, restore.may_delete_claims).await?;
    if let Some(timeout) = timeout {
        let available = within(caller, timeout, watch.until_available()).await;
        available.and_then(|warnings| warnings.ok_or_else(|| watch.timed_out())).map_err(|status| {
            Status {
                message: format!("the data was restored on node {}, but {}", restored.node, status.message),
                ..status
            }
        })?;
    }
    Ok(restored)
}

async fn until_switched(watch: &mut Watch, volume: &str) -> Result<(), Status> {
    loop {
        let restore = watch.app.status.restore.as_ref().filter(|restore| restore.volume == volume);
        match restore.map(|restore| restore.phase) {
            Some(RestorePhase::Completed) => return Ok(()),
            Some(RestorePhase::Failed) => {
                return Err(conflict(format!("PersistentVolume {volume} was deleted")));
            }
            _ => watch.changed(SWITCH_TIMEOUT).await?,
        }
    }
}

fn unfinished(app: &App) -> Status {
    let ready = app.status.condition(coracle_apps_types::condition::READY);
    let cause = ready.map(|ready| format!(": {}", ready.message)).unwrap_or_default();
    Status::failure(
        504,
        "Timeout",
        format!("timed out replacing the PersistentVolumeClaim; the restore continues{cause}"),
    )
}

/// Where the archive comes from.
pub(crate) struct Source {
    /// The name of a backup. Without an upload, the default is the latest.
    backup: Option<String>,
    /// An archive, which is the decrypted backup if one is named.
    upload: Option<Body>,
}

impl Source {
    /// Decides by the media type, so that an empty upload is not mistaken for a request for the latest backup.
    pub(crate) async fn of(backup: Option<String>, media_type: &str, body: Body) -> Result<Self, Status> {
        if !ARCHIVE_TYPES.contains(&media_type) {
            axum::body::to_bytes(body, 0)
                .await
                .map_err(|_| Status::unsupported_media_type(&ARCHIVE_TYPES))?;
            return Ok(Self { backup, upload: None });
        }
        Ok(Self { backup, upload: Some(body) })
    }
}

/// A restore that has been authorized.
struct Restore<'a> {
    admin: Client,
    backups: &'a dyn VolumeBackups,
    id: &'a AppId,
    app_uid: String,
    claim: PersistentVolumeClaim,
    /// Whether the data that earlier restores have retained for other claims may be pruned.
    may_delete_claims: bool,
}

impl Restore<'_> {
    /// Unpacks the archive in a new volume.
    async fn fill(&self, node: Option<&str>, source: &mut Source) -> Result<Restored, Status> {
        let Self { admin, id, claim, .. } = self;
        self.check_unshared().await?;
        self.check_admission().await?;
        let mut volume = volumes::place(admin, claim, &id.name, node).await?;
        let annotations = volume.metadata.annotations.get_or_insert_default();
        annotations.insert(names::restore::REQUESTED_BY.to_owned(), self.app_uid.clone());
        let node = local_path::node_of(&volume).unwrap_or_default();

        let (backup, archive) = self.open(source, claim).await?;
        // A stored backup can be larger than its claim, for example one from a kind cluster. It must still be restorable.
        let bytes_max = if backup.is_some() { u64::MAX } else { plan::upload_bytes_max(claim) };
        // Without a limit, a slow upload would delay the node's other restores.
        let bytes_max = source.upload.is_some().then_some(bytes_max);
        volumes::prune(admin, claim, node, self.may_delete_claims).await?;
        volumes::fill(admin, &volume, archive, bytes_max).await?;

        let previous_volume = Some(volume_of(claim).to_owned()).filter(|name| !name.is_empty());
        Ok(Restored {
            backup,
            node: node.to_owned(),
            volume: object::name(&volume.metadata).to_owned(),
            previous_volume,
        })
    }

    /// The controller replaces the claim and the application's pods, and nothing that belongs to others.
    async fn check_unshared(&self) -> Result<(), Status> {
        let claim = object::name(&self.claim.metadata);
        if let Some(owner) = self.claim.metadata.owner_references.iter().flatten().next() {
            return Err(conflict(format!(
                "PersistentVolumeClaim {claim} belongs to {} {}",
                owner.kind, owner.name
            )));
        }
        for pod in self.admin.list::<Pod>(Some(self.id.namespace()), "").await? {
            let is_own = object::label(&pod.metadata, names::APP_LABEL) == Some(self.id.name());
            if !is_own && !object::is_finished(&pod) && plan::mounts(&pod, claim) {
                let pod = object::name(&pod.metadata);
                return Err(conflict(format!("the volume is in use by pod {pod} of another workload")));
            }
        }
        Ok(())
    }

    /// Checks that the claim can be deleted and created again, which must not fail once the switch has begun.
    async fn check_admission(&self) -> Result<(), Status> {
        let quotas = self.admin.list::<ResourceQuota>(Some(self.id.namespace()), "").await?;
        for quota in &quotas {
            if let Some(resource) = plan::exceeded_resource(quota, class_of(&self.claim)) {
                let quota = object::name(&quota.metadata);
                let message =
                    format!("the claim cannot be recreated: {resource} already exceeds quota {quota}");
                return Err(Status::failure(403, "Forbidden", message));
            }
        }

        let path = named_path::<PersistentVolumeClaim>(self.id, object::name(&self.claim.metadata));
        match self.admin.send(Request::delete(path + "?dryRun=All"), Body::empty()).await {
            Err(status) if status.code != 404 => return Err(status),
            _ => {}
        }

        let ObjectMeta { name, labels, annotations, .. } = self.claim.metadata.clone();
        let metadata = ObjectMeta { name, labels, annotations, ..ObjectMeta::default() };
        let copy = PersistentVolumeClaim { metadata, spec: self.claim.spec.clone(), status: None };
        let path = collection_path::<PersistentVolumeClaim>(Some(self.id.namespace())) + "?dryRun=All";
        let request = Request::post(path).header(CONTENT_TYPE, "application/json");
        // The current claim still occupies the name, and counts against any quota.
        match self.admin.send(request, copy.to_json().map_err(Status::internal)?.into()).await {
            Err(status) if status.code == 403 && quotas.iter().any(|quota| plan::limits_claims(quota)) => {
                Ok(())
            }
            Err(status) if status.code != 409 => Err(status),
            _ => Ok(()),
        }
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
