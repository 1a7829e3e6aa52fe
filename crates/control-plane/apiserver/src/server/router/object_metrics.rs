//! `GET /metrics/objects`: the metrics of kube-state-metrics, computed from the watch caches on each scrape.
//!
//! Reads are consistent, so a server without a quorum fails the scrape instead of reporting outdated objects.

use std::sync::Arc;

use axum::body::Body;
use bytes::Bytes;
use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use coracle_objectmetrics::{DecodeError, KINDS, Kind};
use http::request::Parts;
use http::{Method, Response, StatusCode};

use super::HandlerChain;
use crate::endpoints::{negotiate, respond};
use crate::request::RequestInfo;
use crate::storage::{KeyScope, Object};

/// The path of the endpoint.
pub(super) const PATH: &str = "/metrics/objects";

impl HandlerChain {
    /// Handles an authorized request. Scrapes are computed one at a time, and wait for their turn until the
    /// request times out.
    pub(super) async fn serve_object_metrics(
        &self,
        parts: &Parts,
        info: &RequestInfo,
        user: &UserInfo,
    ) -> Result<Response<Body>, Status> {
        if !matches!(info.method, Method::GET | Method::HEAD) {
            return Err(Status::method_unknown());
        }
        let turn = self.object_scrapes.clone().lock_owned().await;
        let index = self.registry.resources();
        let lister = self.registry.lister();
        let mut lists = Vec::new();
        for kind in KINDS {
            // A kind that is not served has no objects.
            if let Some(row) = index.find_storage_version(kind.group, kind.plural) {
                lists.push((kind, lister.list_latest(row, KeyScope::All).await?));
            }
        }
        let encoding = tokio::task::spawn_blocking(move || {
            // The work continues if the client disconnects.
            let _turn = turn;
            encode(&lists)
        });
        let chunks = encoding.await.map_err(Status::internal)?.map_err(Status::internal)?;
        let length = chunks.iter().map(Bytes::len).sum();
        let compress = negotiate::compression(&parts.headers, info);
        let response =
            respond::from_chunks(StatusCode::OK, coracle_metrics::CONTENT_TYPE, length, chunks, compress);
        self.charge_response(parts, user, length, response)
    }
}

fn encode(lists: &[(&Kind, Vec<Arc<Object>>)]) -> Result<Vec<Bytes>, DecodeError> {
    let mut chunks = Vec::new();
    for (kind, objects) in lists {
        let objects: Vec<_> = objects.iter().map(|object| object.json()).collect();
        chunks.extend(kind.encode(&objects)?.into_iter().map(Bytes::from));
    }
    Ok(chunks)
}
