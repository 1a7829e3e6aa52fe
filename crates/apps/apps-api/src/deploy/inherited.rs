//! A preview has the access control of its original, so a request cannot remove that from the preview.

use coracle_api::status::Status;
use coracle_apps_types::settings::{self, Change, Setting};
use coracle_apps_types::{App, AppSpec, names};
use coracle_hint::Message;

use crate::caller::{Client, named_path};
use crate::id::AppId;
use crate::invalid::conflict;

/// 409 if `change` removes access control that a preview only inherits. Returns warnings if it removes the preview's
/// own, while the original's still applies. `base` and `spec` are the preview's before and after the change.
pub(super) async fn check_removals(
    privileged: &Client,
    id: &AppId,
    change: &Change,
    base: &AppSpec,
    spec: &AppSpec,
) -> Result<Vec<String>, Status> {
    let Some(name) = names::original_of(&id.name) else { return Ok(Vec::new()) };
    if removals(change).is_empty() {
        return Ok(Vec::new());
    }
    let original = privileged.read::<App>(&named_path::<App>(id, name)).await?;

    let mut warnings = Vec::new();
    for setting in removals(change) {
        // A preview remains protected after its original is deleted.
        if original.as_ref().is_some_and(|original| values(&original.spec, setting).is_empty()) {
            continue;
        }
        let what = if setting.field == "passwordSecret" { "password" } else { "allowed addresses" };
        let reason = format!("a preview has the {what} of its original, {name}");
        if values(base, setting) == values(spec, setting) {
            let message = Message::new(format!("failed to remove the {what} of {}: {reason}", id.name));
            let hint = format!("remove the {what} from {name}, or deploy the code under another name");
            return Err(conflict(message.hint(hint).to_string()));
        }
        warnings.push(reason);
    }
    Ok(warnings)
}

/// The settings for access control that a change removes without replacing them.
fn removals(change: &Change) -> Vec<&'static Setting> {
    let access_control = settings::ALL.iter().filter(|setting| setting.is_access_control());
    access_control.filter(|setting| change.unsets(setting.field) && !change.sets(setting)).collect()
}

fn values(spec: &AppSpec, setting: &Setting) -> Vec<String> {
    let own = settings::list(spec).into_iter().filter(|(listed, _)| listed.field == setting.field);
    own.map(|(_, value)| value).collect()
}
