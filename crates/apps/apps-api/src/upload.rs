//! Receives modules and archives within a memory budget, validates them, and pushes them to the cluster's registry.

use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use bytes::Bytes;
use coracle_api::status::Status;
use coracle_hint::Message;
use coracle_images::{
    AppImage, AppKind, CLUSTER_REGISTRY, Digest, Document, ModuleInfo, PackError, Reference, builtin,
    describe_module_limit, embedded, media, module_bytes_max, spin_application,
};
use coracle_util::fair::{Quota, Share, Turns};
use coracle_util::lru::{self, LruCache};
use futures::future::try_join_all;
use http::Request;
use http::header::CONTENT_TYPE;
use http_body_util::{BodyExt as _, Limited};
use parking_lot::Mutex;
use serde::Deserialize;

use crate::caller::{Caller, Client};
use crate::id::AppId;
use crate::images::upload_tag;
use crate::reason::INVALID_MODULE;

/// The directory of a project's files in its container.
pub(crate) const FILES_DIR: &str = "/";
/// Blobs of one image that are pushed at a time.
const PUSHES_MAX: usize = 4;
/// Maximum size of a locked Spin application in bytes, as on nodes. A larger one fails the request.
const LOCKED_APP_BYTES_MAX: usize = 4 << 20;
/// The API group and resource that represent a repository in RBAC rules.
const REPOSITORIES: (&str, &str) = ("registry.coracle.dev", "repositories");
/// Time to receive a module; 408 on expiry.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(300);
/// Uploads that are parsed at a time, each from a different namespace, which bounds the memory for unpacking. Others wait.
const CHECKS_MAX: usize = 2;
/// Valid modules that are remembered. The least recently used is evicted.
const VALID_MAX: usize = 256;

/// The uploads in flight on this server.
pub(crate) struct Uploads {
    /// Twice the maximum size of a module. A namespace gets up to half of what is free, and 429 beyond that.
    memory: Quota,
    checks: Turns,
    /// An interpreter is the same in each release, and takes long to validate.
    valid: Mutex<LruCache<Digest, ()>>,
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
        Self {
            memory: Quota::new(module_bytes_max().saturating_mul(2)),
            checks: Turns::new(CHECKS_MAX, 1),
            valid: Mutex::new(lru::new(VALID_MAX)),
        }
    }

    /// Reads a module or archive, if the caller may push it to the application's repository.
    pub(crate) async fn receive(
        &self,
        caller: &Caller<'_>,
        id: &AppId,
        body: &mut Body,
    ) -> Result<Bytes, Status> {
        caller.server.authorize("update", REPOSITORIES, &id.namespace, Some(&id.name)).await?;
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
            let needed = buffer.bytes.len() + data.len();
            self.reserve(namespace, &mut buffer, needed)?;
            buffer.bytes.extend_from_slice(data);
        }
        Ok(buffer)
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
        caller: &Caller<'_>,
        namespace: &str,
        module: Bytes,
    ) -> Result<serde_json::Value, Status> {
        let turn = self.checks.wait(namespace).await;
        let read =
            tokio::task::spawn_blocking(move || (ModuleInfo::of(&module), embedded::split(module), turn));
        let (info, parts, _turn) = read.await.map_err(Status::internal)?;
        let info = info.map_err(|error| {
            Status::failure(422, INVALID_MODULE, format!("invalid WebAssembly module: {error}"))
        })?;
        let (module, _) = parts.map_err(|error| Status::failure(422, INVALID_MODULE, error.to_string()))?;
        let mut description = caller.server.describe(&info);
        match caller.server.validate(module).await {
            Err(status) if status.code == 422 => description["problem"] = status.message.into(),
            result => result?,
        }
        Ok(description)
    }

    /// Validates a module or archive and packages it as an image.
    pub(crate) async fn package(
        &self,
        caller: &Caller<'_>,
        id: &AppId,
        body: Bytes,
    ) -> Result<Package, Status> {
        let is_archive = coracle_images::Bundle::is_archive(&body);
        // The task holds the turn, because it continues if the client disconnects.
        let turn = self.checks.wait(&id.namespace).await;
        let packaging = tokio::task::spawn_blocking(move || (AppImage::from_body(body), turn));
        let (app, _turn) = packaging.await.map_err(Status::internal)?;
        let app = app.map_err(|error| match error {
            PackError::TooLarge { .. } | PackError::TooMany(_) => {
                Status::failure(413, "RequestEntityTooLarge", error.to_string())
            }
            _ => Status::failure(422, INVALID_MODULE, Message::from_error(&error).to_string()),
        })?;
        // An archive's buffer has been released by now, while a module's is part of the image.
        let memory = is_archive
            .then(|| self.memory.try_take(&id.namespace, app.size()).ok_or_else(busy))
            .transpose()?;
        let mut declared = Declared::default();
        match &app.kind {
            AppKind::Module(digest, module) => {
                if self.valid.lock().get(digest).is_none() {
                    caller.server.validate(module.clone()).await?;
                    self.valid.lock().insert(*digest, ());
                }
            }
            AppKind::Spin(spin) => {
                declared.sqlite = spin.components.iter().any(|component| !component.databases.is_empty());
                declared.event_triggers = !spin.events.is_empty();
                declared.http_triggers = !spin.router.routes().is_empty();
            }
            AppKind::Site => {}
        }
        Ok(Package { image: id.image(&app.digest()), declared, app, _memory: memory })
    }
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
    pub(crate) declared: Declared,
    app: AppImage,
    _memory: Option<Share>,
}

impl Package {
    /// Whether the image has files below `path`, which is absolute or relative to [`FILES_DIR`].
    pub(crate) fn has_directory(&self, path: &str) -> bool {
        self.app.has_directory(path)
    }

    /// Pushes the image as the caller.
    pub(crate) async fn push(self, client: &Client, id: &AppId) -> Result<(), Status> {
        let repository = format!("/v2/{}/{}", id.namespace, id.name);
        for blobs in self.app.blobs.chunks(PUSHES_MAX) {
            let mut uploads = Vec::new();
            for (digest, blob) in blobs {
                // If the repository has the blob, the registry does not read the body.
                let query = format!("digest={digest}&mount={digest}&from={}/{}", id.namespace, id.name);
                let request = Request::post(format!("{repository}/blobs/uploads/?{query}"));
                uploads.push(client.send(request, blob.clone().into()));
            }
            try_join_all(uploads).await?;
        }
        let request = Request::put(format!("{repository}/manifests/{}", upload_tag(&self.app.digest())));
        client.send(request.header(CONTENT_TYPE, media::MANIFEST), self.app.manifest.into()).await.map(drop)
    }
}

/// The parts of a Spin manifest that affect an application's settings.
#[derive(Default, Clone, Copy)]
pub(crate) struct Declared {
    pub(crate) sqlite: bool,
    /// Whether it has triggers other than HTTP.
    pub(crate) event_triggers: bool,
    pub(crate) http_triggers: bool,
}

/// What `image` declares, if it is a Spin application in the cluster registry.
pub(crate) async fn declared(client: &Client, image: &str) -> Result<Declared, Status> {
    let Ok(image) = image.parse::<Reference>() else { return Ok(Declared::default()) };
    let is_builtin = image.repository().starts_with(&format!("{}/", builtin::REPOSITORY));
    if image.domain() != CLUSTER_REGISTRY || !image.path().contains('/') || is_builtin {
        return Ok(Declared::default());
    }
    let version = image
        .digest()
        .map_or_else(|| image.tag().unwrap_or("latest").to_owned(), |digest| digest.to_string());
    let request = Request::get(format!("/v2/{}/manifests/{version}", image.path()));
    let document = match client.send(request, Body::empty()).await {
        // The image may have been loaded on the nodes.
        Err(status) if status.code == 404 => return Ok(Declared::default()),
        response => Document::parse(&response?).map_err(invalid_image)?,
    };
    let Document::Image(manifest) = document else { return Ok(Declared::default()) };
    let Some(locked) = spin_application(&manifest) else { return Ok(Declared::default()) };
    let request = Request::get(format!("/v2/{}/blobs/{}", image.path(), locked.digest()));
    let body = Limited::new(client.open(request, Body::empty()).await?, LOCKED_APP_BYTES_MAX);
    let json = body.collect().await.map_err(Status::internal)?.to_bytes();
    let app: LockedApp = serde_json::from_slice(&json).map_err(invalid_image)?;
    Ok(Declared {
        sqlite: app.components.iter().any(|component| !component.metadata.databases.is_empty()),
        event_triggers: app.triggers.iter().any(|trigger| trigger.trigger_type != "http"),
        http_triggers: app.triggers.iter().any(|trigger| trigger.trigger_type == "http"),
    })
}

fn invalid_image(problem: impl std::fmt::Display) -> Status {
    Status::failure(422, INVALID_MODULE, format!("invalid image: {problem}"))
}

/// Parts of a locked Spin application. Its other fields could take far more memory than their text.
#[derive(Deserialize)]
struct LockedApp {
    components: Vec<LockedComponent>,
    #[serde(default)]
    triggers: Vec<LockedTrigger>,
}

#[derive(Deserialize)]
struct LockedTrigger {
    trigger_type: String,
}

#[derive(Deserialize)]
struct LockedComponent {
    #[serde(default)]
    metadata: Permissions,
}

#[derive(Default, Deserialize)]
struct Permissions {
    #[serde(default)]
    databases: Vec<serde::de::IgnoredAny>,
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
