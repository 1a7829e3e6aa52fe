//! Creates and updates previews: copies of an application that expire, and start with empty data.
//!
//! A preview is an ordinary App named `ORIGINAL--SUFFIX`. Such names are reserved, so any data under one belongs to an
//! earlier preview of the same application. The App controller deletes a preview when it expires.

use std::time::Duration;

use coracle_api::status::Status;
use coracle_apps_types::settings::{self, Change};
use coracle_apps_types::{App, AppSpec, names};
use jiff::Timestamp;

use crate::caller::Caller;
use crate::deploy::secrets::SecretChanges;
use crate::deploy::update::Update;
use crate::deploy::{self, Edit, WriteOptions, Written};
use crate::id::AppId;
use crate::invalid::{conflict, invalid};
use crate::{application, data};

/// The previews of one application. Further ones get 409.
const PREVIEWS_MAX: usize = 25;
/// The size of the volume that replaces a claim or a host directory of the original.
const VOLUME_SIZE: &str = "1Gi";

/// A request for a preview.
pub(crate) struct Preview {
    /// What differs from the original.
    pub(crate) update: Update,
    pub(crate) lifetime: Duration,
    pub(crate) copies_secrets: bool,
}

/// The identity of a preview. 400 if the names do not combine to a valid one.
pub(crate) fn id_of(original: &AppId, suffix: &str) -> Result<AppId, Status> {
    if names::original_of(&original.name).is_some() {
        return Err(invalid("application name", &original.name, "an application that is not a preview"));
    }
    AppId::new(&original.namespace, &names::preview(&original.name, suffix))
}

/// The label selector of an application's previews.
pub(crate) fn selector(original: &AppId) -> String {
    format!("{}={}", names::PREVIEW_OF, original.name)
}

/// Makes the App `id` a copy of `original`. The caller must be allowed to change the original.
pub(crate) async fn write(
    caller: &Caller,
    original: &App,
    id: &AppId,
    preview: Preview,
) -> Result<Written, Status> {
    let privileged = caller.privileged();
    let base = application::base_spec(caller, original).await?;
    let expires_at = Timestamp::from_second(Timestamp::now().as_second())
        .and_then(|now| now.checked_add(preview.lifetime))
        .map_err(Status::internal)?;
    let variables = match preview.copies_secrets {
        true => SecretChanges::copy_of(&privileged, original, &base.template).await?,
        false => None,
    };
    let update = Update { origin: Some(copy(&base, expires_at, preview.copies_secrets)?), ..preview.update };

    // Nothing is deleted or created for a request that is going to be rejected.
    let current = privileged.get::<App>(id).await?;
    update.prepare(caller, id, current.as_ref(), true, &mut Vec::new()).await?;
    if current.is_none() {
        check_count(caller, &AppId::of(original)).await?;
        data::delete(&privileged, &*caller.shared.key_values, id).await?;
    }

    let options = WriteOptions::default();
    if let Some(variables) = variables {
        // The Secret needs an owner.
        if current.is_none() {
            let empty = AppSpec { expires_at: Some(expires_at), ..AppSpec::default() };
            deploy::save(caller, id, None, empty, false).await?;
        }
        Box::pin(deploy::write(caller, id, Edit::Secrets(variables), &options)).await?;
    }
    Box::pin(deploy::write(caller, id, Edit::Update(Box::new(update)), &options)).await
}

/// The spec of a preview without changes. The controller applies the current access control of the original.
fn copy(original: &AppSpec, expires_at: Timestamp, copies_secrets: bool) -> Result<AppSpec, Status> {
    let omitted = settings::ALL
        .iter()
        .filter(|setting| setting.is_access_control() || !setting.is_in_preview(copies_secrets));
    let change = Change { unset: omitted.map(|setting| (setting, None)).collect(), set: Vec::new() };
    let mut spec = change.apply(original).map_err(Status::internal)?;

    if original.template.volume_claim.is_some() || original.template.host_path.is_some() {
        spec.template.volume = Some(VOLUME_SIZE.to_owned());
    }
    Ok(AppSpec { expires_at: Some(expires_at), suspend: false, restarted_at: None, ..spec })
}

async fn check_count(caller: &Caller, original: &AppId) -> Result<(), Status> {
    let previews = caller.privileged().list::<App>(Some(&original.namespace), &selector(original)).await?;
    if previews.len() < PREVIEWS_MAX {
        return Ok(());
    }
    Err(conflict(format!("application {} already has {PREVIEWS_MAX} previews", original.name)))
}
