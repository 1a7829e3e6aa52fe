//! Blob uploads, monolithic or chunked. An upload is local to the server that started it.

use axum::body::{Body, HttpBody as _};
use coracle_images::Digest;
use coracle_store::KeyRange;
use http::header::{CONTENT_LENGTH, CONTENT_RANGE};
use http::request::Parts;
use http::{Method, StatusCode};
use tokio::sync::RwLockReadGuard;

use crate::blobs::{BLOB_BYTES_MAX, RemoveOnDrop};
use crate::metadata::{LINK_PREFIX, Link};
use crate::prune::needs_renewal;
use crate::response::{HandlerResult, RegistryError, created, empty};
use crate::route::Repository;
use crate::service::{Access, Service, check_access, now_s};

/// A parameter of the query.
pub(crate) fn parameter(parts: &Parts, name: &str) -> Option<String> {
    let query = form_urlencoded::parse(parts.uri.query().unwrap_or_default().as_bytes());
    query.into_iter().find(|(key, _)| key == name).map(|(_, value)| value.into_owned())
}

fn digest(text: &str) -> Result<Digest, RegistryError> {
    text.parse().map_err(|error: coracle_images::InvalidDigest| {
        RegistryError::bad_request("DIGEST_INVALID", error.to_string())
    })
}

/// The response for an upload in progress: its location and the range received.
fn upload_status(status: StatusCode, repository: &Repository, id: &str, length: u64) -> http::Response<Body> {
    let headers = [
        ("location", format!("/v2/{}/blobs/uploads/{id}", repository.as_str())),
        ("docker-upload-uuid", id.to_owned()),
        ("range", format!("0-{}", length.saturating_sub(1))),
        ("content-length", "0".to_owned()),
    ];
    empty(status, &headers)
}

impl Service {
    pub(crate) async fn begin_upload(
        &self,
        access: &dyn Access,
        repository: &Repository,
        parts: &Parts,
        body: Body,
    ) -> HandlerResult {
        if let (Some(mount), Some(from)) = (parameter(parts, "mount"), parameter(parts, "from")) {
            let mount = digest(&mount)?;
            let from = Repository::parse(&from)?;
            // Without read access to the source repository, respond as if the blob were not there.
            if check_access(access, "get", Some(&from)).await.is_ok()
                && let Some(link) = self.0.metadata.get_link(&from, &mount).await?
            {
                let is_stored = || self.0.blobs.find(&mount, link.size).is_some();
                if is_stored() {
                    // A corrupt blob is removed, so that it is uploaded again.
                    self.0.blobs.verify_if_due(&mount).await?;
                }
                if is_stored() || self.is_on_any_server(from.as_str(), &mount).await? {
                    return self.link_blob(repository, &mount, link.size, None).await;
                }
            }
        }
        let body_bytes = body.size_hint().exact();
        let (namespace, _) = repository.namespace_and_name();
        let expected = parameter(parts, "digest").as_deref().map(digest).transpose()?;
        self.ensure_room(namespace, parts, body_bytes).await?;
        let id = format!("{:032x}", rand::random::<u128>());
        let upload = self.0.blobs.create_upload(namespace, &id)?;
        match expected {
            None => Ok(upload_status(StatusCode::ACCEPTED, repository, &id, 0)),
            Some(expected) => {
                // The client cannot resume this upload.
                let mut partial = RemoveOnDrop(&self.0.blobs, Some(&upload));
                self.0.blobs.append(&upload, body).await?;
                let commit = self.0.commit_lock.read().await;
                // The commit continues if the request is canceled, so it needs the file.
                partial.1 = None;
                let size = self.0.blobs.commit_upload(&upload, expected).await?;
                self.link_blob(repository, &expected, size, Some(commit)).await
            }
        }
    }

    /// Collects garbage if the request's body would not fit, and fails if it still would not.
    async fn ensure_room(
        &self,
        namespace: Option<&str>,
        parts: &Parts,
        body_bytes: Option<u64>,
    ) -> Result<(), RegistryError> {
        let blobs = &self.0.blobs;
        if let Some(namespace) = namespace.filter(|namespace| !blobs.is_tracked(namespace)) {
            let linked =
                self.0.metadata.inventory_of(KeyRange::prefix(format!("{LINK_PREFIX}{namespace}/"))).await?;
            blobs.track(namespace, linked.links.into_iter().map(|(_, digest, link)| (digest, link.size)));
        }

        let length = parts.headers.get(CONTENT_LENGTH).and_then(|value| value.to_str().ok()?.parse().ok());
        let length = length.or(body_bytes);
        self.reclaim(namespace, length.unwrap_or(BLOB_BYTES_MAX)).await?;
        let length = length.unwrap_or(0);
        if blobs.check_room(namespace, length).is_err() {
            self.make_room().await?;
        }
        blobs.check_room(namespace, length)
    }

    /// Handles GET, PATCH, PUT and DELETE on an existing upload.
    pub(crate) async fn handle_upload(
        &self,
        repository: &Repository,
        id: &str,
        parts: &Parts,
        body: Body,
    ) -> HandlerResult {
        let (namespace, _) = repository.namespace_and_name();
        let (upload, length) = self.0.blobs.stat_upload(namespace, id)?;
        match parts.method {
            Method::GET => return Ok(upload_status(StatusCode::NO_CONTENT, repository, id, length)),
            Method::DELETE => {
                self.0.blobs.cancel_upload(&upload)?;
                return Ok(empty(StatusCode::NO_CONTENT, &[]));
            }
            Method::PATCH | Method::PUT => {}
            _ => {
                return Err(RegistryError::new(
                    StatusCode::METHOD_NOT_ALLOWED,
                    "UNSUPPORTED",
                    "method not allowed: expected PATCH or PUT",
                ));
            }
        }
        let range = parts.headers.get(CONTENT_RANGE).and_then(|range| range.to_str().ok());
        let start =
            range.and_then(|range| range.trim_start_matches("bytes ").split('-').next()?.parse().ok());
        if start.is_some_and(|start: u64| start != length) {
            let message = format!("invalid Content-Range: expected the chunk to start at offset {length}");
            let mut error =
                RegistryError::new(StatusCode::RANGE_NOT_SATISFIABLE, "BLOB_UPLOAD_INVALID", message);
            error.headers = upload_status(StatusCode::OK, repository, id, length).headers().clone();
            // Unlike a status response, the error has a body.
            error.headers.remove(CONTENT_LENGTH);
            return Err(error);
        }
        let body_bytes = body.size_hint().exact();
        self.ensure_room(namespace, parts, body_bytes).await?;
        let length = self.0.blobs.append(&upload, body).await?;
        if parts.method == Method::PATCH {
            return Ok(upload_status(StatusCode::ACCEPTED, repository, id, length));
        }
        let expected = parameter(parts, "digest");
        let expected = expected
            .ok_or_else(|| RegistryError::bad_request("DIGEST_INVALID", "missing digest parameter"))?;
        let expected = digest(&expected)?;
        let commit = self.0.commit_lock.read().await;
        let size = self.0.blobs.commit_upload(&upload, expected).await?;
        self.link_blob(repository, &expected, size, Some(commit)).await
    }

    async fn link_blob(
        &self,
        repository: &Repository,
        digest: &Digest,
        size: u64,
        commit: Option<RwLockReadGuard<'_, ()>>,
    ) -> HandlerResult {
        self.0.quotas.ensure_room_for_link(&self.0.metadata, repository, digest).await?;
        let at = now_s();
        self.0.metadata.put_link(repository, digest, Link { size, at }).await?;
        drop(commit);
        self.trigger_gc();
        self.replicate(repository.as_str(), digest, size).await?;
        if needs_renewal(at) {
            self.0.metadata.put_link(repository, digest, Link { size, at: now_s() }).await?;
        }
        Ok(created(format!("/v2/{}/blobs/{digest}", repository.as_str()), digest))
    }
}
