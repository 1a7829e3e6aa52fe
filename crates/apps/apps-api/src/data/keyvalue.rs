//! Reads and edits the key-value data that the cluster stores for an application.

use coracle_api::status::Status;
use coracle_apps_types::StoreLocation;

use crate::application;
use crate::backends::{KeyValueOperation, KeyValueRequest, KeyValueResponse};
use crate::caller::Caller;
use crate::id::AppId;

/// Executes a request, if the caller may change the application.
pub(crate) async fn execute(
    caller: &Caller,
    id: &AppId,
    store: String,
    key: String,
    operation: KeyValueOperation,
) -> Result<KeyValueResponse, Status> {
    caller.may_change(id).await?;
    let privileged = &caller.privileged();
    let release = application::current_release(privileged, &application::get(privileged, id).await?).await?;
    // The stores with this name belong to the workload that has it.
    if !release.has_served()
        && let Some(conflict) = crate::deploy::name_conflict(privileged, id).await?
    {
        return Err(conflict);
    }
    let request = KeyValueRequest {
        store,
        key,
        operation,
        runtime_config: super::runtime_config(privileged, id, &release).await?.unwrap_or_default(),
        is_node_local: release.spec.template.key_value_store == Some(StoreLocation::Node),
    };
    caller.shared.key_values.execute(id, request).await
}
