//! Authorizes access to the backups of an application's volume. The server stores them.

use coracle_api::status::Status;
use coracle_apps_types::{App, names};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;

use super::volume;
use crate::caller::Caller;
use crate::id::AppId;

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
