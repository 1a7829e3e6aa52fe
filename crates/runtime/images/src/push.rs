//! Pushing, and the OCI form of an image (manifest and blobs) shared with saving. A bare module is wrapped in
//! a deterministic CNCF WebAssembly artifact.

use bytes::Bytes;
use futures::future::BoxFuture;
use oci_spec::image::{ImageManifestBuilder, MediaType, SCHEMA_VERSION};
use serde_json::json;

use crate::inspect::ModuleReport;
use crate::oci::{describe, media};
use crate::pull::{Progress, PullError, Puller};
use crate::registry::hosts::Capability;
use crate::registry::http::Payload;
use crate::store::Record;
use crate::{Credentials, Digest, DiskError, ReadError, Reference, Store};

/// An image was not pushed.
#[derive(Debug, thiserror::Error)]
pub enum PushError {
    /// The image is not in the store.
    #[error("image {0} not found on this node")]
    NoImage(String),
    /// The target must have a tag, not a digest.
    #[error("cannot push to digest reference {0}: specify a name with a tag")]
    ByDigest(Reference),
    /// Its bytes cannot be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The registry rejected the push or is unreachable.
    #[error(transparent)]
    Registry(#[from] PullError),
}

/// An image in the form that registries and archives have.
pub(crate) struct OciImage {
    pub(crate) digest: Digest,
    pub(crate) media_type: String,
    pub(crate) manifest: Bytes,
    pub(crate) blobs: Vec<(Digest, Payload)>,
}

impl Payload {
    pub(crate) fn len(&self) -> u64 {
        match self {
            Self::Empty => 0,
            Self::Bytes(bytes) => bytes.len() as u64,
            Self::File(_, length) => *length,
        }
    }
}

impl OciImage {
    /// Loads the image with this id from the store.
    pub(crate) fn of(store: &Store, id: &Digest) -> Result<Self, ReadError> {
        match store.record(id) {
            Some(record) => Self::of_record(store, id, record),
            None => Ok(Self::of_module(store.module(id)?)),
        }
    }

    fn of_record(store: &Store, id: &Digest, record: Record) -> Result<Self, ReadError> {
        let path = store.existing_blob_path(id).ok_or(ReadError::Absent(*id))?;
        let manifest = std::fs::read(&path).map_err(DiskError::new("read", &path))?;
        let mut blobs = Vec::new();
        for digest in record.blobs {
            let path = store.existing_blob_path(&digest).ok_or(ReadError::Absent(digest))?;
            let length = path.metadata().map_err(DiskError::new("read", &path))?.len();
            blobs.push((digest, Payload::File(path, length)));
        }
        Ok(Self { digest: *id, media_type: record.media_type, manifest: manifest.into(), blobs })
    }

    pub(crate) fn of_module(module: Bytes) -> Self {
        let ModuleArtifact { manifest, blobs } = ModuleArtifact::of(module);
        let blobs = blobs.into_iter().map(|(digest, blob)| (digest, Payload::Bytes(blob))).collect();
        Self { digest: Digest::of(&manifest), media_type: media::MANIFEST.to_owned(), manifest, blobs }
    }
}

/// A module packaged as an OCI artifact (CNCF TAG Runtime, "Wasm OCI Artifact").
#[derive(Debug)]
pub(crate) struct ModuleArtifact {
    /// The manifest's text.
    pub(crate) manifest: Bytes,
    /// The configuration and the module.
    pub(crate) blobs: [(Digest, Bytes); 2],
}

impl ModuleArtifact {
    /// Packages a module. Deterministic.
    pub(crate) fn of(module: Bytes) -> Self {
        let digest = Digest::of(&module);
        let config = wasm_config(&module, digest);
        let config_digest = Digest::of(&config);
        let manifest = ImageManifestBuilder::default()
            .schema_version(SCHEMA_VERSION)
            .media_type(MediaType::ImageManifest)
            .config(describe(media::WASM_CONFIG, config.len(), config_digest))
            .layers([describe(media::WASM, module.len(), digest)])
            .build()
            .expect("all required fields are set");
        Self {
            // `json!` sorts the keys, so the digest does not depend on the field order in `oci-spec`.
            manifest: json!(manifest).to_string().into(),
            blobs: [(config_digest, config), (digest, module)],
        }
    }
}

/// The config blob of a Wasm OCI artifact whose only layer is `module`.
fn wasm_config(module: &[u8], digest: Digest) -> Bytes {
    let report = ModuleReport::of(module).unwrap_or_default();
    let is_component = report.kind == "component";
    let mut config = json!({
        "architecture": "wasm",
        "os": if is_component { "wasip2" } else { "wasip1" },
        "layerDigests": [digest],
    });
    if is_component {
        config["component"] = json!({ "imports": report.imports, "exports": report.exports });
    }
    Bytes::from(config.to_string())
}

impl Puller {
    /// Pushes the stored image `source` as `target`, and returns its manifest digest. Skips blobs that the
    /// registry already has.
    ///
    /// # Errors
    /// See [`PushError`].
    pub fn push<'a>(
        &'a self,
        source: &'a str,
        target: &'a str,
        credentials: &'a Credentials,
        progress: &'a Progress,
    ) -> BoxFuture<'a, Result<Digest, PushError>> {
        Box::pin(async move {
            let image = self.store().resolve(source).ok_or_else(|| PushError::NoImage(source.to_owned()))?;
            self.push_image(OciImage::of(self.store(), &image.id)?, target, credentials, progress).await
        })
    }

    /// Pushes a module that is in no store.
    ///
    /// # Errors
    /// See [`PushError`].
    pub fn push_module<'a>(
        &'a self,
        module: Bytes,
        target: &'a str,
        credentials: &'a Credentials,
        progress: &'a Progress,
    ) -> BoxFuture<'a, Result<Digest, PushError>> {
        Box::pin(
            async move { self.push_image(OciImage::of_module(module), target, credentials, progress).await },
        )
    }

    pub(crate) async fn push_image(
        &self,
        parts: OciImage,
        target: &str,
        credentials: &Credentials,
        progress: &Progress,
    ) -> Result<Digest, PushError> {
        let name: Reference = target.parse().map_err(PullError::from)?;
        let Some(tag) = name.tag().filter(|_| name.digest().is_none()) else {
            return Err(PushError::ByDigest(name));
        };
        // Push only to the first server with the push capability.
        let mut sessions = self.inner().sessions(&name, credentials, Capability::Push)?;
        let session = sessions.swap_remove(0);
        progress.add_total(parts.blobs.iter().map(|(_, payload)| payload.len()).sum());
        for (digest, payload) in &parts.blobs {
            if !session.has_blob(digest).await.map_err(PullError::from)? {
                session.upload(digest, payload).await.map_err(PullError::from)?;
            }
            progress.add_done(payload.len());
        }
        session.put_manifest(tag, &parts.media_type, parts.manifest).await.map_err(PullError::from)?;
        Ok(parts.digest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::oci::{Document, blobs, digest_of};

    #[test]
    fn module_artifact_is_deterministic() {
        let module = Bytes::from_static(b"\0asm\x01\0\0\0");
        let parts = OciImage::of_module(module.clone());
        assert_eq!(
            parts.digest.to_string(),
            "sha256:c19c760538a32df51538bb5f8e73430246d95c9bcc70f07b0fb29ec72ab2e2f8"
        );
        let Document::Image(manifest) = Document::parse(&parts.manifest).unwrap() else { panic!() };
        assert_eq!(manifest.config().media_type().as_ref(), media::WASM_CONFIG);
        assert_eq!(digest_of(&manifest.layers()[0]).unwrap(), Digest::of(&module));
        for ((digest, payload), blob) in parts.blobs.iter().zip(blobs(&manifest)) {
            assert_eq!((*digest, payload.len()), (digest_of(blob).unwrap(), blob.size()));
        }
    }
}
