//! Receives modules and archives within a memory budget, validates them, and pushes them to the cluster's registry.

use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use bytes::Bytes;
use coracle_api::status::Status;
use coracle_apps_types::{ImageTraits, names};
use coracle_images::{
    AppImage, AppKind, Digest, UploadError, describe_module_limit, media, module_bytes_max,
};
use coracle_util::fair::{Quota, Share, Turns};
use coracle_util::lru::{self, LruCache};
use futures::future::try_join_all;
use http::Request;
use http::header::CONTENT_TYPE;
use http_body_util::BodyExt as _;
use parking_lot::Mutex;
use serde_json::Value;

use crate::caller::{Caller, Client};
use crate::id::AppId;
use crate::reason::INVALID_MODULE;

/// Blobs of one image that are pushed at a time.
const PUSHES_MAX: usize = 4;
/// The API group and resource that represent a repository in RBAC rules.
const REPOSITORIES: (&str, &str) = ("registry.coracle.dev", "repositories");
/// Time to receive a module; 408 on expiry.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(300);
/// Uploads that are parsed at a time, each from a different namespace, which bounds the confined processes. Others wait.
const CHECKS_MAX: usize = 2;
/// Valid modules that are remembered. The least recently used is evicted.
const VALID_MAX: usize = 256;

/// The uploads in flight on this server.
pub(crate) struct Uploads {
    /// Twice the maximum size of a module. A namespace gets up to half of what is free, and 429 beyond that.
    memory: Quota,
    checks: Turns,
    /// Whether each valid module can serve HTTP. An interpreter is the same in each release, and takes long to validate.
    valid: Mutex<LruCache<Digest, bool>>,
}

/// A module in memory, which counts against the quota until its last reference is dropped.
#[derive(Default)]
pub(crate) struct Buffer {
    bytes: Vec<u8>,
    shares: Vec<Share>,
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Uploads {
    pub(crate) fn new() -> Self {
        Self {
            memory: Quota::new(module_bytes_max().saturating_mul(2)),
            checks: Turns::new(CHECKS_MAX, 1),
            valid: Mutex::new(lru::new(VALID_MAX)),
        }
    }

    /// Reads a module or archive, if the caller may push it to the application's repository.
    pub(crate) async fn receive(
        &self,
        caller: &Caller,
        id: &AppId,
        body: &mut Body,
    ) -> Result<Bytes, Status> {
        authorize(caller, id).await?;
        let buffer = tokio::time::timeout(UPLOAD_TIMEOUT, self.read(&id.namespace, body)).await;
        let buffer =
            buffer.map_err(|_| Status::failure(408, "Timeout", "timed out receiving the upload"))??;
        if buffer.bytes.is_empty() {
            return Err(Status::bad_request(
                "the request has no body: expected a WebAssembly module or a tar archive",
            ));
        }
        Ok(Bytes::from_owner(buffer))
    }

    async fn read(&self, namespace: &str, body: &mut Body) -> Result<Buffer, Status> {
        let mut buffer = Buffer::default();
        // Memory is reserved as the data arrives, so a client cannot hold it by declaring a length.
        check_size(usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX))?;
        while let Some(frame) = body.frame().await {
            let frame =
                frame.map_err(|error| Status::bad_request(format!("failed to read the upload: {error}")))?;
            let Some(data) = frame.data_ref() else { continue };
            self.append(namespace, &mut buffer, data)?;
        }
        Ok(buffer)
    }

    /// Adds the next bytes of an upload; 413 or 429 if they do not fit.
    pub(crate) fn append(&self, namespace: &str, buffer: &mut Buffer, data: &[u8]) -> Result<(), Status> {
        self.reserve(namespace, buffer, buffer.bytes.len() + data.len())?;
        buffer.bytes.extend_from_slice(data);
        Ok(())
    }

    fn reserve(&self, namespace: &str, buffer: &mut Buffer, needed: usize) -> Result<(), Status> {
        let held = buffer.bytes.capacity();
        let max = module_bytes_max();
        check_size(needed)?;
        if needed > held {
            let capacity = held.saturating_mul(2).clamp(needed, max);
            buffer.shares.push(self.memory.try_take(namespace, capacity - held).ok_or_else(busy)?);
            buffer.bytes.reserve_exact(capacity - buffer.bytes.len());
        }
        Ok(())
    }

    /// Describes a module. The field `problem` is set if a deployment would reject it.
    pub(crate) async fn inspect(
        &self,
        caller: &Caller,
        namespace: &str,
        module: Bytes,
    ) -> Result<Value, Status> {
        let _turn = self.checks.wait(namespace).await;
        let mut description = caller.server.describe(module.clone()).await?;
        match caller.server.validate(module).await {
            Err(status) if status.code == 422 => description["problem"] = status.message.into(),
            result => _ = result?,
        }
        Ok(description)
    }

    /// Validates a module or archive and packages it as an image.
    pub(crate) async fn package(&self, caller: &Caller, id: &AppId, body: Bytes) -> Result<Package, Status> {
        let _turn = self.checks.wait(&id.namespace).await;
        let packed = AppImage::from_upload(body, &self.memory, &id.namespace).await;
        let (mut app, memory) = packed.map_err(|error| match error {
            UploadError::TooLarge(problem) => Status::failure(413, "RequestEntityTooLarge", problem),
            UploadError::Invalid(problem) => Status::failure(422, INVALID_MODULE, problem),
            UploadError::Busy => busy(),
            UploadError::Interrupted(_) => Status::service_unavailable(error.to_string()),
        })?;

        let mut traits = ImageTraits::default();
        match &app.kind {
            AppKind::Module(digest, module) => {
                traits.cannot_serve = !self.validate(caller, digest, module.clone()).await?;
                if traits.cannot_serve {
                    app.manifest = mark_cannot_serve(&app.manifest)?;
                }
            }
            AppKind::Spin(spin) => {
                traits.spin = true;
                traits.sqlite = spin.has_databases;
                traits.triggers = spin.has_event_triggers;
                traits.cannot_serve = !spin.has_routes;
            }
            AppKind::Site => {}
        }
        Ok(Package { image: id.image(&app.digest()), traits, app, _memory: memory })
    }

    /// Checks that the runtime can run a module, and returns whether it can serve HTTP.
    async fn validate(&self, caller: &Caller, digest: &Digest, module: Bytes) -> Result<bool, Status> {
        if let Some(can_serve) = self.valid.lock().get(digest) {
            return Ok(*can_serve);
        }
        let can_serve = caller.server.validate(module).await?;
        self.valid.lock().insert(*digest, can_serve);
        Ok(can_serve)
    }
}

/// Checks that the caller may push to the application's repository.
pub(crate) async fn authorize(caller: &Caller, id: &AppId) -> Result<(), Status> {
    caller.server.authorize("update", REPOSITORIES, &id.namespace, Some(id.repository())).await
}

/// Pushes the manifest of an upload; 400 unless the repository has its blobs.
pub(crate) async fn push_manifest(client: &Client, id: &AppId, manifest: &Bytes) -> Result<(), Status> {
    let tag = names::upload_tag(&Digest::of(manifest).to_hex());
    let request = Request::put(format!("/v2/{}/{}/manifests/{tag}", id.namespace, id.repository()));
    client.send(request.header(CONTENT_TYPE, media::MANIFEST), manifest.clone().into()).await.map(drop)
}

/// Records in a manifest what its module shows, so that the controller need not read the module.
fn mark_cannot_serve(manifest: &[u8]) -> Result<Bytes, Status> {
    let mut manifest: Value = serde_json::from_slice(manifest).map_err(Status::internal)?;
    manifest["annotations"][names::CANNOT_SERVE] = "true".into();
    Ok(manifest.to_string().into())
}

fn busy() -> Status {
    Status::too_many_requests("too many uploads in flight, please try again later", 1)
}

fn check_size(bytes: usize) -> Result<(), Status> {
    if bytes > module_bytes_max() {
        let message = format!("the upload exceeds {}", describe_module_limit());
        return Err(Status::failure(413, "RequestEntityTooLarge", message));
    }
    Ok(())
}

/// An image that is ready to be pushed.
pub(crate) struct Package {
    /// The reference that it will have.
    pub(crate) image: String,
    pub(crate) traits: ImageTraits,
    app: AppImage,
    _memory: Option<Share>,
}

impl Package {
    /// Whether the image has files below `path`, which is absolute or relative to the project's directory.
    pub(crate) fn has_directory(&self, path: &str) -> bool {
        self.app.has_directory(path)
    }

    /// Whether the directory `path` has SQL files in its subdirectories, but none of its own.
    pub(crate) fn has_only_nested_sql(&self, path: &str) -> bool {
        self.app.has_only_nested_sql(path)
    }

    /// Whether it is a module with its files, as opposed to a static site or a Spin application.
    pub(crate) fn is_module(&self) -> bool {
        matches!(self.app.kind, AppKind::Module(..))
    }

    pub(crate) fn manifest(&self) -> &[u8] {
        &self.app.manifest
    }

    /// Pushes the image as the caller.
    pub(crate) async fn push(&self, client: &Client, id: &AppId) -> Result<(), Status> {
        let repository = format!("{}/{}", id.namespace, id.repository());
        for blobs in self.app.blobs.chunks(PUSHES_MAX) {
            let mut uploads = Vec::new();
            for (digest, blob) in blobs {
                // If the repository has the blob, the registry does not read the body.
                let query = format!("digest={digest}&mount={digest}&from={repository}");
                let request = Request::post(format!("/v2/{repository}/blobs/uploads/?{query}"));
                uploads.push(client.send(request, blob.clone().into()));
            }
            try_join_all(uploads).await?;
        }
        push_manifest(client, id, &self.app.manifest).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // Threat model: Uploads in flight
    #[test]
    fn one_namespace_cannot_take_all_upload_memory() {
        let uploads = Uploads { memory: Quota::new(200), ..Uploads::new() };
        let reserve = |namespace, bytes| {
            let mut buffer = Buffer::default();
            uploads.reserve(namespace, &mut buffer, bytes).map(|()| buffer).map_err(|status| status.code)
        };
        let stalled = Bytes::from_owner(reserve("a", 100).unwrap());
        assert_eq!(reserve("a", 1).err(), Some(429));
        assert_eq!(reserve("b", 100).err(), None);
        assert_eq!(reserve("b", module_bytes_max() + 1).err(), Some(413));
        drop(stalled);
        assert_eq!(reserve("a", 100).err(), None);
    }
}
