//! Lists and deletes node-local key-value stores, in both the node API and the local API.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;

use super::Host;
use crate::local_api::StoreUsage;
use crate::volumes::node_stores;

type Failure = (StatusCode, String);

pub(super) async fn list(State(host): State<Arc<Host>>) -> Result<Json<Vec<StoreUsage>>, Failure> {
    blocking(move || node_stores::list(&host.config.state_dir)).await.map(Json)
}

/// `name` is `NAMESPACE/APPLICATION`.
pub(super) async fn delete(State(host): State<Arc<Host>>, Path(name): Path<String>) -> Result<(), Failure> {
    blocking(move || {
        let (namespace, application) = name.split_once('/').unwrap_or_default();
        node_stores::delete(&host.config.state_dir, namespace, application, || {
            host.pods.all().iter().map(|entry| entry.observed().pod.metadata.clone()).collect()
        })
    })
    .await
}

async fn blocking<T: Send + 'static>(
    job: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, Failure> {
    tokio::task::spawn_blocking(job).await.unwrap_or_else(|error| Err(error.into())).map_err(|error| {
        let status = match error.kind() {
            ErrorKind::InvalidInput => StatusCode::BAD_REQUEST,
            ErrorKind::NotFound => StatusCode::NOT_FOUND,
            ErrorKind::ResourceBusy => StatusCode::CONFLICT,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        (status, error.to_string())
    })
}
