//! Receives modules within a memory budget, validates them, and pushes them to the cluster's registry.

use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use bytes::Bytes;
use coracle_api::status::Status;
use coracle_images::{ModuleArtifact, ModuleInfo, module_bytes_max};
use coracle_util::fair::{Quota, Share, Turns};
use futures::future::try_join_all;
use http::Request;
use http::header::CONTENT_TYPE;
use http_body_util::BodyExt as _;

use crate::caller::Caller;
use crate::id::{AppId, tag};
use crate::reason::INVALID_MODULE;

/// The API group and resource that represent a repository in RBAC rules.
const REPOSITORIES: (&str, &str) = ("registry.coracle.dev", "repositories");
/// Time to receive a module; 408 on expiry.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(300);
/// Modules that are parsed at a time, each from a different namespace. Others wait.
const CHECKS_MAX: usize = 2;

/// The uploads in flight on this server.
pub(crate) struct Uploads {
    /// Twice the maximum size of a module. A namespace gets up to half of what is free, and 429 beyond that.
    memory: Quota,
    checks: Turns,
}

/// A module in memory, which counts against the quota until its last reference is dropped.
#[derive(Default)]
struct Buffer {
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
        Self { memory: Quota::new(module_bytes_max().saturating_mul(2)), checks: Turns::new(CHECKS_MAX, 1) }
    }

    /// Reads a module, if the caller may push it to the application's repository.
    pub(crate) async fn receive(
        &self,
        caller: &Caller<'_>,
        id: &AppId,
        body: &mut Body,
    ) -> Result<Bytes, Status> {
        caller.server.authorize("update", REPOSITORIES, &id.namespace, Some(&id.name)).await?;
        let buffer = tokio::time::timeout(UPLOAD_TIMEOUT, self.read(&id.namespace, body)).await;
        let buffer =
            buffer.map_err(|_| Status::failure(408, "Timeout", "timed out receiving the module"))??;
        if buffer.bytes.is_empty() {
            return Err(Status::bad_request("the request has no body: expected a WebAssembly module"));
        }
        Ok(Bytes::from_owner(buffer))
    }

    async fn read(&self, namespace: &str, body: &mut Body) -> Result<Buffer, Status> {
        let mut buffer = Buffer::default();
        // Memory is reserved as the data arrives, so a client cannot hold it by declaring a length.
        check_size(usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX))?;
        while let Some(frame) = body.frame().await {
            let frame =
                frame.map_err(|error| Status::bad_request(format!("failed to read the module: {error}")))?;
            let Some(data) = frame.data_ref() else { continue };
            let needed = buffer.bytes.len() + data.len();
            self.reserve(namespace, &mut buffer, needed)?;
            buffer.bytes.extend_from_slice(data);
        }
        Ok(buffer)
    }

    fn reserve(&self, namespace: &str, buffer: &mut Buffer, needed: usize) -> Result<(), Status> {
        let (held, max) = (buffer.bytes.capacity(), module_bytes_max());
        check_size(needed)?;
        if needed > held {
            let capacity = held.saturating_mul(2).clamp(needed, max);
            let busy = || Status::too_many_requests("too many uploads in flight, please try again later", 1);
            buffer.shares.push(self.memory.try_take(namespace, capacity - held).ok_or_else(busy)?);
            buffer.bytes.reserve_exact(capacity - buffer.bytes.len());
        }
        Ok(())
    }

    /// Describes a module. The field `problem` is set if a deployment would reject it.
    pub(crate) async fn inspect(
        &self,
        caller: &Caller<'_>,
        namespace: &str,
        module: Bytes,
    ) -> Result<serde_json::Value, Status> {
        let turn = self.checks.wait(namespace).await;
        let read = tokio::task::spawn_blocking(move || (ModuleInfo::of(&module), module, turn));
        let (info, module, _turn) = read.await.map_err(Status::internal)?;
        let info = info.map_err(|error| {
            Status::failure(422, INVALID_MODULE, format!("invalid WebAssembly module: {error}"))
        })?;
        let mut description = caller.server.describe(&info);
        match caller.server.validate(module).await {
            Err(status) if status.code == 422 => description["problem"] = status.message.into(),
            result => result?,
        }
        Ok(description)
    }

    /// Validates a module and packages it as an image.
    pub(crate) async fn package(
        &self,
        caller: &Caller<'_>,
        id: &AppId,
        module: Bytes,
    ) -> Result<Package, Status> {
        let _turn = self.checks.wait(&id.namespace).await;
        let validation = caller.server.validate(module.clone());
        let packaging = tokio::task::spawn_blocking(move || ModuleArtifact::of(module));
        let (validated, artifact) = tokio::join!(validation, packaging);
        validated?;
        let artifact = artifact.map_err(Status::internal)?;
        let [_, (digest, _)] = &artifact.blobs;
        Ok(Package { image: id.image(digest), tag: tag(digest), artifact })
    }
}

fn check_size(bytes: usize) -> Result<(), Status> {
    let max = module_bytes_max();
    if bytes > max {
        let message = format!("the module is larger than the limit of {max} bytes");
        return Err(Status::failure(413, "RequestEntityTooLarge", message));
    }
    Ok(())
}

/// A valid module that is ready to be pushed.
pub(crate) struct Package {
    /// The reference that it will have.
    pub(crate) image: String,
    tag: String,
    artifact: ModuleArtifact,
}

impl Package {
    /// Pushes the image as the caller.
    pub(crate) async fn push(self, caller: &Caller<'_>, id: &AppId) -> Result<(), Status> {
        let (repository, artifact) = (format!("/v2/{}/{}", id.namespace, id.name), self.artifact);
        let uploads = artifact.blobs.map(|(digest, blob)| {
            caller.send(Request::post(format!("{repository}/blobs/uploads/?digest={digest}")), blob.into())
        });
        try_join_all(uploads).await?;
        let request = Request::put(format!("{repository}/manifests/{}", self.tag));
        caller
            .send(request.header(CONTENT_TYPE, artifact.media_type), artifact.manifest.into())
            .await
            .map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
