//! Lists, creates and downloads the backups of an application's volume. The server stores them.

use axum::body::Body;
use coracle_api::status::Status;
use coracle_apps_types::{App, names};
use futures::future::BoxFuture;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::volume::{self, conflict};
use crate::caller::Caller;
use crate::id::AppId;

/// A backup of a volume: the kubelet's `.tar.gz` archive, which may be encrypted with age.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Backup {
    /// Identifies the backup among those of its claim, and is suitable as a file name.
    pub name: String,
    /// When the backup began.
    pub created_at: Timestamp,
    /// The stored size.
    pub bytes: u64,
    /// Whether reading it requires an age identity, which servers do not have.
    pub encrypted: bool,
}

impl Backup {
    /// Checks that the newest listed backup is not older than the last one that its claim records, to the second.
    ///
    /// # Errors
    /// 409 if a newer backup is unavailable.
    pub fn check_latest(&self, last_backup: Option<Timestamp>) -> Result<(), Status> {
        match last_backup.filter(|last| last.as_second() > self.created_at.as_second()) {
            Some(last) => Err(conflict(format!(
                "the latest backup, from {last}, is unavailable, and its server may be down: \
                 specify the older backup {} to restore it instead",
                self.name
            ))),
            None => Ok(()),
        }
    }
}

/// The volume backups of the whole cluster. Callers must have authorized the request.
///
/// Backups belong to a claim's name, so they can be listed and opened after the claim is deleted or recreated.
pub trait VolumeBackups: Send + Sync {
    /// Lists a claim's backups, newest first.
    fn list<'a>(&'a self, namespace: &'a str, claim: &'a str) -> BoxFuture<'a, Result<Vec<Backup>, Status>>;

    /// Backs up a claim's volume now.
    fn create<'a>(&'a self, namespace: &'a str, claim: &'a str) -> BoxFuture<'a, Result<Backup, Status>>;

    /// Streams a backup as it is stored; 404 if there is none with that name.
    fn open<'a>(
        &'a self,
        namespace: &'a str,
        claim: &'a str,
        name: &'a str,
    ) -> BoxFuture<'a, Result<Body, Status>>;
}

/// Authorizes access to an application's backups, and returns the name of their claim. Backups remain accessible
/// after the application or its volume has been removed.
pub(crate) async fn authorized_claim(caller: &Caller, id: &AppId) -> Result<String, Status> {
    caller.may_change(id).await?;
    let privileged = caller.privileged();
    let mut app = privileged.get::<App>(id).await?.unwrap_or_default();
    app.metadata.name = Some(id.name.clone());
    let name = app.status.volume_claim.clone().unwrap_or_else(|| names::claim(&id.name));
    if let Some(claim) =
        volume::read::<PersistentVolumeClaim>(&privileged, Some(&id.namespace), &name).await?
    {
        volume::check_access(&app, &claim)?;
    }
    Ok(name)
}
