//! Reads and edits the key-value data that the cluster stores for an application.

use axum::body::Body;
use bytes::Bytes;
use coracle_api::status::Status;
use coracle_apps_types::StoreLocation;
use futures::future::BoxFuture;
use http::Method;
use serde::Serialize;
use serde_json::json;

use crate::caller::Client;
use crate::id::AppId;
use crate::query::{Query, invalid};
use crate::{application, request};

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

#[derive(Serialize)]
struct Page {
    items: Vec<String>,
    #[serde(rename = "continue", skip_serializing_if = "Option::is_none")]
    next: Option<String>,
}

impl KeyValueRequest {
    /// `path` has the segments after `keyvalue`.
    pub(crate) async fn parse(
        method: &Method,
        path: &[&str],
        mut query: Query,
        body: &mut Body,
    ) -> Result<Self, Status> {
        let mut store = decode("store", path.first().copied().unwrap_or_default())?;
        let mut key = decode("key", &path.get(1..).unwrap_or_default().join("/"))?;
        if path.len() < 2 {
            let first = if path.is_empty() { &mut store } else { &mut key };
            *first = query.text("continue")?.unwrap_or_default();
        }
        query.finish()?;
        let operation = match (method.as_str(), path.len()) {
            ("GET", 0) => KeyValueOperation::ListStores,
            ("GET", 1) => KeyValueOperation::ListKeys,
            ("GET", _) => KeyValueOperation::Get,
            ("PUT", 2..) => KeyValueOperation::Set(request::read_body(body).await?),
            ("DELETE", 2..) => KeyValueOperation::Delete,
            _ => return Err(Status::method_unknown()),
        };
        Ok(Self { store, key, operation, runtime_config: Vec::new(), is_node_local: false })
    }
}

/// Executes an authorized request. Returns the content type and the body of the response.
pub(crate) async fn execute(
    stores: &dyn KeyValues,
    privileged: &Client,
    id: &AppId,
    mut request: KeyValueRequest,
) -> Result<(&'static str, Body), Status> {
    let release = application::current_release(privileged, &application::get(privileged, id).await?).await?;
    // The stores with this name belong to the workload that has it.
    if !release.has_served()
        && let Some(conflict) = crate::deploy::name_conflict(privileged, id).await?
    {
        return Err(conflict);
    }
    request.runtime_config = super::runtime_config(privileged, id, &release).await?.unwrap_or_default();
    request.is_node_local = release.spec.template.key_value_store == Some(StoreLocation::Node);
    let value = match stores.execute(id, request).await? {
        KeyValueResponse::Value(value) => return Ok(("application/octet-stream", value.into())),
        KeyValueResponse::Page(items, next) => json!(Page { items, next }),
        KeyValueResponse::Written => json!(Status::success(None)),
    };
    Ok(("application/json", format!("{value:#}\n").into()))
}

fn decode(what: &str, text: &str) -> Result<String, Status> {
    let decoded = percent_encoding::percent_decode_str(text).decode_utf8();
    decoded.map(String::from).map_err(|_| invalid(what, text, "percent-encoded UTF-8"))
}
