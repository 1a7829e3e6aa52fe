//! The data that the server stores for applications: key-value stores and the backups of volumes.

use axum::body::Body;
use bytes::Bytes;
use coracle_api::status::Status;
use futures::future::BoxFuture;
use jiff::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::id::AppId;
use crate::invalid::conflict;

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
