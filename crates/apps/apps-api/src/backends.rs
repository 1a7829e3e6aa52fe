//! The data that the server stores for applications: key-value stores and the backups of volumes.

use axum::body::Body;
use bytes::Bytes;
use coracle_api::status::Status;
use coracle_apps_types::Backup;
use futures::future::BoxFuture;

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

/// The volume backups of the whole cluster. Callers must have authorized the request.
///
/// Backups belong to a claim's name, so they can be listed and opened after the claim is deleted or recreated.
/// Deleting an application's data ends that.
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
