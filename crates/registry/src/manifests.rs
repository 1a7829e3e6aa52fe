//! Manifests: given, taken and deleted. One is taken only when everything that it names is here.

use axum::body::Body;
use coracle_images::{Digest, Document, media};
use http::header::CONTENT_TYPE;
use http::request::Parts;
use http::{Method, StatusCode};
use http_body_util::{BodyExt, Limited};

use crate::answer::{Answer, Refusal, created, empty, with};
use crate::names::Stored;
use crate::route::{ManifestReference, Repository};
use crate::service::{Service, now_s};

/// Largest manifest, in bytes: it is a value of the cluster's store. Those of images have some KiB.
const MANIFEST_BYTES_MAX: usize = 1 << 20;

impl Service {
    pub(crate) async fn manifest(
        &self,
        repository: &Repository,
        wanted: &ManifestReference,
        parts: &Parts,
    ) -> Answer {
        let (digest, stored) = self.0.names.manifest(repository, wanted).await?;
        let headers = [
            ("content-type", stored.media_type),
            ("content-length", stored.text.len().to_string()),
            ("docker-content-digest", digest.to_string()),
            ("etag", format!("\"{digest}\"")),
        ];
        let body = if parts.method == Method::HEAD { Body::empty() } else { Body::from(stored.text) };
        Ok(with(StatusCode::OK, &headers, body))
    }

    pub(crate) async fn put_manifest(
        &self,
        repository: &Repository,
        wanted: &ManifestReference,
        parts: &Parts,
        body: Body,
    ) -> Answer {
        let invalid = |why: String| Refusal::bad_request("MANIFEST_INVALID", why);
        let read = Limited::new(body, MANIFEST_BYTES_MAX).collect().await;
        let body = read.map_err(|error| invalid(format!("the manifest cannot be read: {error}")))?.to_bytes();
        let digest = Digest::of(&body);
        if matches!(wanted, ManifestReference::Digest(wanted) if *wanted != digest) {
            return Err(Refusal::bad_request("DIGEST_INVALID", format!("the manifest is {digest}")));
        }
        let document = Document::parse(&body).map_err(|error| invalid(error.to_string()))?;
        self.check(repository, &document).await?;
        let text = String::from_utf8(body.to_vec()).map_err(|_| invalid("it is not UTF-8".to_owned()))?;
        let told = parts.headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
        let stored = Stored { media_type: media_type(&document, told), text, at: now_s() };
        let tag = match wanted {
            ManifestReference::Tag(tag) => Some(tag.as_str()),
            ManifestReference::Digest(_) => None,
        };
        self.0.names.put_manifest(repository, &digest, &stored, tag).await?;
        self.tidy_soon();
        Ok(created(format!("/v2/{}/manifests/{digest}", repository.as_str()), digest))
    }

    /// Whether the repository has what a manifest names.
    async fn check(&self, repository: &Repository, document: &Document) -> Result<(), Refusal> {
        let missing = |what: &Digest| {
            Refusal::bad_request(
                "MANIFEST_BLOB_UNKNOWN",
                format!("{what} was not pushed to {}", repository.as_str()),
            )
        };
        match document {
            Document::Image(manifest) => {
                for blob in manifest.blobs() {
                    if self.0.names.linked(repository, &blob.digest).await?.is_none() {
                        return Err(missing(&blob.digest));
                    }
                }
            }
            Document::Index(index) => {
                for entry in &index.manifests {
                    let wanted = ManifestReference::Digest(entry.digest);
                    if self.0.names.manifest(repository, &wanted).await.is_err() {
                        return Err(missing(&entry.digest));
                    }
                }
            }
        }
        Ok(())
    }

    pub(crate) async fn delete_manifest(
        &self,
        repository: &Repository,
        wanted: &ManifestReference,
    ) -> Answer {
        if !self.0.names.delete(repository, wanted).await? {
            return Err(Refusal::not_found("MANIFEST_UNKNOWN", repository.as_str()));
        }
        self.tidy_soon();
        Ok(empty(StatusCode::ACCEPTED, &[]))
    }
}

/// What the manifest calls itself, else what its sender does, else what it must be.
fn media_type(document: &Document, told: Option<&str>) -> String {
    let (own, default) = match document {
        Document::Image(manifest) => (&manifest.media_type, media::MANIFEST),
        Document::Index(index) => (&index.media_type, media::INDEX),
    };
    if !own.is_empty() {
        return own.clone();
    }
    told.filter(|told| media::MANIFESTS.contains(told)).unwrap_or(default).to_owned()
}
