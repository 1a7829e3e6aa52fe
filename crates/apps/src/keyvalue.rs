//! Reads and edits the key-value data that the cluster stores for an application.

use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use coracle_api::status::Status;
use coracle_objects::json::FromJson as _;
use futures::future::BoxFuture;
use http::{Method, Request};
use http_body_util::BodyExt as _;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::Serialize;
use serde_json::json;
use tokio::time::{Instant, timeout_at};

use crate::caller::Client;
use crate::id::AppId;
use crate::query::{Query, invalid};
use crate::snapshot::Snapshot;

/// The file that assigns back ends to stores.
const RUNTIME_CONFIG: &str = "/runtime-config.toml";
/// The largest value that the stores accept. Larger bodies get 413.
const BODY_BYTES_MAX: usize = 1 << 20;
/// Time to receive a value; 408 on expiry.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// The cluster's key-value stores. Callers must have authorized the request.
pub trait KeyValues: Send + Sync {
    /// Executes a request on the stores of a pod with this metadata, within the namespace's quotas.
    fn execute<'a>(
        &'a self,
        namespace: &'a str,
        pod: &'a ObjectMeta,
        request: KeyValueRequest,
    ) -> BoxFuture<'a, Result<KeyValueResponse, Status>>;

    /// Deletes the stores under the application's name, if there are any. Shared ones with other names remain.
    fn delete_all<'a>(&'a self, id: &'a AppId) -> BoxFuture<'a, Result<(), Status>>;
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
            *first = query.one("continue", "a token", |text| Some(text.to_owned()))?.unwrap_or_default();
        }
        query.finish()?;
        let operation = match (method.as_str(), path.len()) {
            ("GET", 0) => KeyValueOperation::ListStores,
            ("GET", 1) => KeyValueOperation::ListKeys,
            ("GET", _) => KeyValueOperation::Get,
            ("PUT", 2..) => KeyValueOperation::Set(receive(body).await?),
            ("DELETE", 2..) => KeyValueOperation::Delete,
            _ => return Err(Status::method_unknown()),
        };
        Ok(Self { store, key, operation, runtime_config: Vec::new() })
    }
}

/// Executes an authorized request. Returns the content type and the body of the response.
pub(crate) async fn execute(
    stores: &dyn KeyValues,
    privileged: &Client,
    id: &AppId,
    snapshot: Snapshot,
    mut request: KeyValueRequest,
) -> Result<(&'static str, Body), Status> {
    request.runtime_config = runtime_config(privileged, id, &snapshot).await?.unwrap_or_default();
    let pod = snapshot.template().metadata.clone().unwrap_or_default();
    let value = match stores.execute(&id.namespace, &pod, request).await? {
        KeyValueResponse::Value(value) => return Ok(("application/octet-stream", value.into())),
        KeyValueResponse::Page(items, next) => json!(Page { items, next }),
        KeyValueResponse::Written => json!(Status::success(None)),
    };
    Ok(("application/json", format!("{value:#}\n").into()))
}

/// Reads the runtime configuration, if it is mounted from a Secret or a ConfigMap.
async fn runtime_config(client: &Client, id: &AppId, snapshot: &Snapshot) -> Result<Option<Vec<u8>>, Status> {
    let Some((is_secret, name, key)) = runtime_config_source(snapshot) else { return Ok(None) };
    let collection = if is_secret { "secrets" } else { "configmaps" };
    let name: String = form_urlencoded::byte_serialize(name.as_bytes()).collect();
    let path = format!("/api/v1/namespaces/{}/{collection}/{name}", id.namespace);
    let object = match client.send(Request::get(path), Body::empty()).await {
        Err(status) if status.code == 404 => return Ok(None),
        object => object?,
    };
    let file = match is_secret {
        true => Secret::from_slice(&object).map(|it| Some(it.data?.remove(key)?.0)),
        false => ConfigMap::from_slice(&object).map(|it| Some(it.data?.remove(key)?.into_bytes())),
    };
    file.map_err(Status::internal)
}

/// Whether the file is in a Secret, the name of the object, and the key.
fn runtime_config_source(snapshot: &Snapshot) -> Option<(bool, &str, &str)> {
    let mount =
        snapshot.container()?.volume_mounts.iter().flatten().find(|it| it.mount_path == RUNTIME_CONFIG)?;
    let volume =
        snapshot.template().spec.as_ref()?.volumes.iter().flatten().find(|it| it.name == mount.name)?;
    let (name, items) = match &volume.secret {
        Some(secret) => (secret.secret_name.as_ref()?, &secret.items),
        None => volume.config_map.as_ref().map(|it| (&it.name, &it.items))?,
    };
    let path = mount.sub_path.as_deref()?;
    let key = items.iter().flatten().find(|item| item.path == path).map_or(path, |item| item.key.as_str());
    Some((volume.secret.is_some(), name.as_str(), key))
}

fn decode(what: &str, text: &str) -> Result<String, Status> {
    let decoded = percent_encoding::percent_decode_str(text).decode_utf8();
    decoded.map(String::from).map_err(|_| invalid(what, text, "percent-encoded UTF-8"))
}

async fn receive(body: &mut Body) -> Result<Bytes, Status> {
    let (deadline, mut value) = (Instant::now() + BODY_TIMEOUT, Vec::new());
    let timed_out = |_| Status::failure(408, "Timeout", "timed out receiving the value");
    while let Some(frame) = timeout_at(deadline, body.frame()).await.map_err(timed_out)? {
        let frame =
            frame.map_err(|error| Status::bad_request(format!("failed to read the value: {error}")))?;
        value.extend_from_slice(&frame.into_data().unwrap_or_default());
        if value.len() > BODY_BYTES_MAX {
            return Err(Status::too_large(format!("the limit for a value is {BODY_BYTES_MAX} bytes")));
        }
    }
    Ok(value.into())
}
