//! Limits the metadata that a namespace keeps in the cluster's store.
//!
//! Repositories outside a namespace need cluster-wide permissions and are exempt. Concurrent pushes can exceed a
//! limit by their own size.

use coracle_images::Digest;
use coracle_store::{KeyRange, RangeRequest, RangeResponse};
use http::StatusCode;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::metadata::{MetadataStore, link_key, manifest_key, tag_key};
use crate::response::RegistryError;
use crate::route::Repository;

/// Maximum total size of a namespace's manifests, in bytes. Pushes beyond it get 507.
const MANIFEST_BYTES_MAX: usize = 32 << 20;
/// Maximum manifests, and maximum tags, of a namespace. Pushes beyond it get 507.
const MANIFESTS_MAX: i64 = 10_000;
/// Maximum blobs of a namespace, counted once per repository. Pushes beyond it get 507.
const LINKS_MAX: i64 = 50_000;

/// Limits concurrent scans of a namespace's manifests, each of which holds up to [`MANIFEST_BYTES_MAX`]. Further
/// pushes wait.
static SCANS: Semaphore = Semaphore::const_new(2);

impl MetadataStore {
    /// Checks that the namespace may store a manifest of `bytes`, and its tag.
    pub(crate) async fn ensure_room_for_manifest(
        &self,
        repository: &Repository,
        digest: &Digest,
        bytes: usize,
        tag: Option<&str>,
    ) -> Result<(), RegistryError> {
        if let Some(tag) = tag {
            self.ensure_count(repository, tag_key(repository.as_str(), tag), MANIFESTS_MAX, "tags").await?;
        }
        let key = manifest_key(repository.as_str(), digest);
        let Some(range) = namespace_range(repository, &key) else { return Ok(()) };
        let (found, _permit) = self.scan(range).await?;
        if found.kvs.iter().any(|kv| kv.key == key.as_bytes()) {
            return Ok(());
        }
        if found.count >= MANIFESTS_MAX {
            return Err(exceeded(&format!("{MANIFESTS_MAX} manifests")));
        }
        if found.kvs.iter().map(|kv| kv.value.len()).sum::<usize>() + bytes > MANIFEST_BYTES_MAX {
            return Err(exceeded(&format!("{MANIFEST_BYTES_MAX} bytes of manifests")));
        }
        Ok(())
    }

    /// Reads a range of manifests. Hold the permit while they are in memory.
    pub(crate) async fn scan(
        &self,
        range: KeyRange,
    ) -> Result<(RangeResponse, Option<SemaphorePermit<'static>>), RegistryError> {
        let permit = SCANS.acquire().await;
        let store = self.clone();
        // The store continues a scan if the request is canceled, so a task holds the permit.
        let scan = tokio::spawn(async move { (store.0.range(RangeRequest::new(range)).await, permit) }).await;
        let (found, permit) =
            scan.map_err(|error| RegistryError::internal("list manifests")(error.into()))?;
        Ok((found?, permit.ok()))
    }

    /// Checks that the namespace may link a blob to the repository.
    pub(crate) async fn ensure_room_for_link(
        &self,
        repository: &Repository,
        digest: &Digest,
    ) -> Result<(), RegistryError> {
        self.ensure_count(repository, link_key(repository.as_str(), digest), LINKS_MAX, "blobs").await
    }

    /// Checks that `key` exists, or that the namespace has fewer than `max` keys of its kind.
    pub(crate) async fn ensure_count(
        &self,
        repository: &Repository,
        key: String,
        max: i64,
        what: &str,
    ) -> Result<(), RegistryError> {
        let Some(range) = namespace_range(repository, &key) else { return Ok(()) };
        let count = |range| self.0.range(RangeRequest { count_only: true, ..RangeRequest::new(range) });
        if count(range).await?.count >= max && count(KeyRange::Key(key.into())).await?.count == 0 {
            return Err(exceeded(&format!("{max} {what}")));
        }
        Ok(())
    }
}

/// The keys of the same kind and namespace as `key`, which belongs to `repository`.
fn namespace_range(repository: &Repository, key: &str) -> Option<KeyRange> {
    let namespace = repository.namespace_and_name().0?;
    let start = key.find(['@', ':'])?.checked_sub(repository.as_str().len())?;
    Some(KeyRange::prefix(format!("{}{namespace}/", key.get(..start)?)))
}

fn exceeded(limit: &str) -> RegistryError {
    let message = format!("namespace quota of {limit} exceeded; delete unused images by digest");
    RegistryError::new(StatusCode::INSUFFICIENT_STORAGE, "DENIED", message)
}
