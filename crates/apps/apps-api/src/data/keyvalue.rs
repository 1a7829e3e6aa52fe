//! Reads and edits the key-value data that the cluster stores for an application.

use coracle_api::status::Status;
use coracle_apps_types::{Release, StoreLocation};

use crate::application;
use crate::backends::{KeyValueOperation, KeyValueRequest, KeyValueResponse};
use crate::caller::Caller;
use crate::id::AppId;
use crate::image_stores::Outline;
use crate::invalid::conflict;

/// Starts the names of the stores that the runtime uses for an application's triggers.
const RUNTIME_STORE_PREFIX: &str = "coracle.";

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
    let runtime_config = match operation {
        KeyValueOperation::ListStores => Vec::new(),
        KeyValueOperation::ListKeys | KeyValueOperation::Get => {
            config_for(caller, id, &release, &store, false).await?
        }
        KeyValueOperation::Set(_) | KeyValueOperation::Delete => {
            config_for(caller, id, &release, &store, true).await?
        }
    };
    let request = KeyValueRequest {
        store,
        key,
        operation,
        runtime_config,
        is_node_local: release.spec.template.key_value_store == Some(StoreLocation::Node),
    };
    caller.shared.key_values.execute(id, request).await
}

/// Returns the runtime configuration of the release's pods. 409 for a write to a store that they cannot open.
async fn config_for(
    caller: &Caller,
    id: &AppId,
    release: &Release,
    store: &str,
    is_write: bool,
) -> Result<Vec<u8>, Status> {
    let privileged = &caller.privileged();
    let outline = Outline::read(privileged, release).await?;
    if is_write
        && !store.starts_with(RUNTIME_STORE_PREFIX)
        && outline.spin_stores.as_ref().is_some_and(|stores| !stores.iter().any(|name| name == store))
    {
        let problem = "no component of the Spin application lists it in key_value_stores";
        return Err(conflict(format!("failed to open store {store:?}: {problem}")));
    }

    // A mounted file hides that of the image.
    if let Some(config) = super::runtime_config(privileged, id, release).await? {
        return Ok(config);
    }
    if !outline.may_have_files {
        return Ok(Vec::new());
    }
    match caller.shared.image_configs.get(privileged, id, release).await {
        Ok(config) => Ok(config.into()),
        // The cluster's data must remain readable while the nodes are down.
        Err(_) if !is_write => Ok(Vec::new()),
        Err(status) => Err(status),
    }
}
