//! Reads and edits the key-value data that the cluster stores for an application.

use bytes::Bytes;
use coracle_api::status::Status;
use coracle_apps_types::StoreLocation;
use futures::future::BoxFuture;

use crate::application;
use crate::caller::Caller;
use crate::id::AppId;

/// The cluster's key-value stores. Callers must have authorized the request.
pub trait KeyValues: Send + Sync {
    /// Executes a request on an application's stores, within the namespace's quotas.
    fn execute<'a>(
        &'a self,
        id: &'a AppId,
        request: KeyValueRequest,
    ) -> BoxFuture<'a, Result<KeyValueResponse, Status>>;

    /// Deletes the stores under the application's name, and returns whether there were any. Shared ones remain.
    fn delete_all<'a>(&'a self, id: &'a AppId) -> BoxFuture<'a, Result<bool, Status>>;
}

/// A request to [`KeyValues`].
pub struct KeyValueRequest {
    /// The store, or the first store to list.
    pub store: String,
    /// The key, or the first key to list.
    pub key: String,
    /// What to do.
    pub operation: KeyValueOperation,
    /// The pod's runtime configuration file, which may assign another back end to the store.
    pub runtime_config: Vec<u8>,
    /// Whether stores without a configured back end are on the pods' nodes.
    pub is_node_local: bool,
}

/// What a [`KeyValueRequest`] does.
pub enum KeyValueOperation {
    /// Lists the stores that have keys.
    ListStores,
    /// Lists the keys of a store.
    ListKeys,
    /// Reads a value; 404 if there is none.
    Get,
    /// Stores this value.
    Set(Bytes),
    /// Deletes the key, if it exists.
    Delete,
}

/// The result of a [`KeyValueRequest`].
pub enum KeyValueResponse {
    /// Stores or keys, and the first one of the next page.
    Page(Vec<String>, Option<String>),
    /// A value.
    Value(Bytes),
    /// The write is durable.
    Written,
}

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
