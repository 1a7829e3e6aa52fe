//! Manifest pull, push and delete. A push is accepted only if everything it references exists,
//! with its blobs on a majority of the servers.

use axum::body::Body;
use coracle_images::{Digest, Document, media};
use http::header::CONTENT_TYPE;
use http::request::Parts;
use http::{Method, StatusCode};
use http_body_util::{BodyExt, Limited};

use crate::metadata::StoredManifest;
use crate::prune::needs_renewal;
use crate::response::{HandlerResult, RegistryError, created, empty, with_body};
use crate::route::{ManifestReference, Repository};
use crate::service::{Service, now_s};

/// Maximum manifest size, since it is kept in the cluster's store. Typical ones are a few KiB.
const MANIFEST_BYTES_MAX: usize = 1 << 20;

impl Service {
    pub(crate) async fn get_manifest(
        &self,
        repository: &Repository,
        reference: &ManifestReference,
        parts: &Parts,
    ) -> HandlerResult {
        let (digest, stored) = self.0.metadata.manifest(repository, reference).await?;
        // The client that pushed the manifest chose its type, and browsers would render some.
        let is_known = media::MANIFESTS.contains(&stored.media_type.as_str());
        let headers = [
            (
                "content-type",
                if is_known { stored.media_type } else { "application/octet-stream".to_owned() },
            ),
            ("content-length", stored.text.len().to_string()),
            ("docker-content-digest", digest.to_string()),
            ("etag", format!("\"{digest}\"")),
        ];
        let body = if parts.method == Method::HEAD { Body::empty() } else { Body::from(stored.text) };
        Ok(with_body(StatusCode::OK, &headers, body))
    }

    pub(crate) async fn put_manifest(
        &self,
        repository: &Repository,
        reference: &ManifestReference,
        parts: &Parts,
        body: Body,
    ) -> HandlerResult {
        let invalid = |message: String| RegistryError::bad_request("MANIFEST_INVALID", message);
        let read = Limited::new(body, MANIFEST_BYTES_MAX).collect().await;
        let body = read.map_err(|error| invalid(format!("failed to read manifest: {error}")))?.to_bytes();
        let digest = Digest::of(&body);
        if matches!(reference, ManifestReference::Digest(reference) if *reference != digest) {
            return Err(RegistryError::bad_request(
                "DIGEST_INVALID",
                format!("digest mismatch: the manifest has digest {digest}"),
            ));
        }
        let document = Document::parse(&body).map_err(|error| invalid(error.to_string()))?;
        self.check_references(repository, &document).await?;
        let text = String::from_utf8(body.to_vec())
            .map_err(|_| invalid("manifest is not valid UTF-8".to_owned()))?;
        let content_type = parts.headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
        let tag = match reference {
            ManifestReference::Tag(tag) => Some(tag.as_str()),
            ManifestReference::Digest(_) => None,
        };
        self.0
            .quotas
            .ensure_room_for_manifest(&self.0.metadata, repository, &digest, text.len(), tag)
            .await?;
        if let Some(tag) = tag {
            self.0.metadata.touch_tagged(repository, tag, Some(digest), now_s()).await?;
        }

        let mut stored =
            StoredManifest { media_type: media_type(&document, content_type), text, at: now_s() };
        self.0.metadata.put_manifest(repository, &digest, &stored, tag).await?;
        if needs_renewal(stored.at) {
            stored.at = now_s();
            self.0.metadata.put_manifest(repository, &digest, &stored, tag).await?;
        }
        self.trigger_gc();
        Ok(created(format!("/v2/{}/manifests/{digest}", repository.as_str()), digest))
    }

    /// Checks that the repository has everything that the manifest references, and replicates its blobs.
    async fn check_references(
        &self,
        repository: &Repository,
        document: &Document,
    ) -> Result<(), RegistryError> {
        let missing = |what: &Digest| {
            RegistryError::bad_request(
                "MANIFEST_BLOB_UNKNOWN",
                format!("{what} was not pushed to {}", repository.as_str()),
            )
        };
        let references = document
            .references()
            .map_err(|error| RegistryError::bad_request("MANIFEST_INVALID", error.to_string()))?;
        for digest in references {
            let exists = match document {
                Document::Image(_) => self.replicate_if_linked(repository, &digest).await?,
                Document::Index(_) => self.0.metadata.has_manifest(repository, &digest).await?,
            };
            if !exists {
                return Err(missing(&digest));
            }
        }
        Ok(())
    }

    /// Returns `false` if the repository lacks the blob, or loses it meanwhile.
    async fn replicate_if_linked(
        &self,
        repository: &Repository,
        digest: &Digest,
    ) -> Result<bool, RegistryError> {
        let Some(link) = self.0.metadata.get_link(repository, digest).await? else { return Ok(false) };
        let Err(error) = self.replicate(repository.as_str(), digest, link.size).await else {
            return Ok(true);
        };
        match self.0.metadata.get_link(repository, digest).await? {
            Some(_) => Err(error),
            None => Ok(false),
        }
    }

    pub(crate) async fn delete_manifest(
        &self,
        repository: &Repository,
        reference: &ManifestReference,
    ) -> HandlerResult {
        if let ManifestReference::Tag(tag) = reference {
            self.0.metadata.touch_tagged(repository, tag, None, now_s()).await?;
        }
        if !self.0.metadata.delete(repository, reference).await? {
            return Err(RegistryError::not_found("MANIFEST_UNKNOWN", repository.as_str()));
        }
        self.trigger_gc();
        Ok(empty(StatusCode::ACCEPTED, &[]))
    }
}

/// The manifest's own `mediaType`, else the request's `Content-Type`, else the default for its kind.
fn media_type(document: &Document, content_type: Option<&str>) -> String {
    let default = match document {
        Document::Image(_) => media::MANIFEST,
        Document::Index(_) => media::INDEX,
    };
    let content_type = content_type.filter(|content_type| media::MANIFESTS.contains(content_type));
    document.media_type().or(content_type).unwrap_or(default).to_owned()
}
