//! Stores uploaded modules as images. One that this server has seen before is only hashed.

use std::time::Duration;

use bytes::Bytes;
use coracle_api::status::Status;
use coracle_images::Digest;
use tokio::time::Instant;

use super::Runs;
use crate::reason::INVALID_MODULE;
use crate::run_caches::Pushed;
use crate::uploads::{Package, push_manifest};

/// How long a push counts as recent. The registry keeps an image for 10 seconds after one, and a run refers to its image
/// within 3 seconds.
const RECENT_TIME: Duration = Duration::from_secs(3);
/// A larger upload is hashed on a blocking thread.
const INLINE_BYTES_MAX: usize = 256 << 10;

/// A valid upload, which may not be in the registry yet.
pub(super) struct Upload {
    pub(super) image: String,
    body: Bytes,
    digest: Digest,
    state: State,
}

enum State {
    New(Box<Package>),
    Seen(Pushed),
}

impl Runs {
    /// 422 unless the upload is a module that can run.
    pub(super) async fn validate(&self, body: Bytes) -> Result<Upload, Status> {
        let digest = match body.clone() {
            small if small.len() <= INLINE_BYTES_MAX => Digest::of(&small),
            large => {
                tokio::task::spawn_blocking(move || Digest::of(&large)).await.map_err(Status::internal)?
            }
        };
        let seen =
            self.caller.shared.run_caches.uploads.lock().get(&(self.id.namespace.clone(), digest)).cloned();
        let (image, state) = match seen {
            Some(pushed) => (self.id.image(&Digest::of(&pushed.manifest)), State::Seen(pushed)),
            None => {
                let package = self.package(body.clone()).await?;
                (package.image.clone(), State::New(package))
            }
        };
        Ok(Upload { image, body, digest, state })
    }

    /// Makes sure that the registry has the image, and keeps it until a run refers to it.
    pub(super) async fn push(&self, Upload { body, digest, state, .. }: Upload) -> Result<(), Status> {
        let at = Instant::now();
        let manifest = match state {
            State::Seen(pushed) if pushed.at.elapsed() < RECENT_TIME => return Ok(()),
            State::Seen(Pushed { manifest, .. }) => {
                match push_manifest(&self.caller, &self.id, &manifest).await {
                    Ok(()) => manifest,
                    // The image has been collected.
                    Err(status) if status.code == 400 => self.push_package(self.package(body).await?).await?,
                    Err(status) => return Err(status),
                }
            }
            State::New(package) => self.push_package(package).await?,
        };
        self.caller
            .shared
            .run_caches
            .uploads
            .lock()
            .insert((self.id.namespace.clone(), digest), Pushed { manifest, at });
        Ok(())
    }

    async fn package(&self, body: Bytes) -> Result<Box<Package>, Status> {
        let package = Box::pin(self.caller.shared.uploads.package(&self.caller, &self.id, body)).await?;
        if !package.is_module() {
            return Err(Status::failure(422, INVALID_MODULE, "invalid module: expected a WASI command"));
        }
        Ok(Box::new(package))
    }

    /// Returns a copy of the manifest, which does not hold the upload in memory.
    async fn push_package(&self, package: Box<Package>) -> Result<Bytes, Status> {
        package.push(&self.caller, &self.id).await?;
        Ok(Bytes::copy_from_slice(package.manifest()))
    }
}
