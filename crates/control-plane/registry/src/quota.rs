//! Limits the metadata that a namespace keeps in the cluster's store.
//!
//! Repositories outside a namespace need cluster-wide permissions and are exempt. Concurrent pushes can exceed a
//! limit by their own size.
//!
//! Measuring a namespace reads all of its keys. For a large one, a server therefore grants itself a small allowance,
//! and measures again when that is used up. Each other server can exceed a limit by its allowance.

use coracle_images::Digest;
use coracle_store::{KeyRange, RangeRequest, RangeResponse};
use coracle_util::lru::{self, LruCache};
use http::StatusCode;
use parking_lot::Mutex;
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

/// The most that one measurement allows.
const ALLOWANCE: Allowance = Allowance { keys: 100, bytes: 256 << 10 };
/// The most allowances that a server remembers. The least recently used one is dropped.
const ALLOWANCES_MAX: usize = 1024;

/// What this server may add to each range of keys without measuring it, by the prefix of the range.
pub(crate) struct Quotas(Mutex<LruCache<String, Allowance>>);

#[derive(Clone, Copy)]
struct Allowance {
    keys: i64,
    bytes: usize,
}

impl Default for Quotas {
    fn default() -> Self {
        Self(Mutex::new(lru::new(ALLOWANCES_MAX)))
    }
}

impl Quotas {
    /// Checks that the namespace may store a manifest of `bytes`, and its tag.
    pub(crate) async fn ensure_room_for_manifest(
        &self,
        store: &MetadataStore,
        repository: &Repository,
        digest: &Digest,
        bytes: usize,
        tag: Option<&str>,
    ) -> Result<(), RegistryError> {
        if let Some(tag) = tag {
            self.ensure_count(store, repository, tag_key(repository.as_str(), tag), MANIFESTS_MAX, "tags")
                .await?;
        }
        let key = manifest_key(repository.as_str(), digest);
        let Some(prefix) = namespace_prefix(repository, &key) else { return Ok(()) };
        if self.try_charge(&prefix, bytes) {
            return Ok(());
        }

        let (found, _permit) = store.scan(KeyRange::prefix(prefix.clone())).await?;
        let total = found.kvs.iter().map(|kv| kv.value.len()).sum::<usize>() + bytes;
        self.grant(prefix, found.count, MANIFESTS_MAX, MANIFEST_BYTES_MAX.saturating_sub(total));
        if found.kvs.iter().any(|kv| kv.key == key.as_bytes()) {
            return Ok(());
        }
        if found.count >= MANIFESTS_MAX {
            return Err(exceeded(&format!("{MANIFESTS_MAX} manifests")));
        }
        if total > MANIFEST_BYTES_MAX {
            return Err(exceeded(&format!("{MANIFEST_BYTES_MAX} bytes of manifests")));
        }
        Ok(())
    }

    /// Checks that the namespace may link a blob to the repository.
    pub(crate) async fn ensure_room_for_link(
        &self,
        store: &MetadataStore,
        repository: &Repository,
        digest: &Digest,
    ) -> Result<(), RegistryError> {
        self.ensure_count(store, repository, link_key(repository.as_str(), digest), LINKS_MAX, "blobs").await
    }

    /// Checks that `key` exists, or that the namespace has fewer than `max` keys of its kind.
    pub(crate) async fn ensure_count(
        &self,
        store: &MetadataStore,
        repository: &Repository,
        key: String,
        max: i64,
        what: &str,
    ) -> Result<(), RegistryError> {
        let Some(prefix) = namespace_prefix(repository, &key) else { return Ok(()) };
        if self.try_charge(&prefix, 0) {
            return Ok(());
        }

        let count = |range| store.0.range(RangeRequest { count_only: true, ..RangeRequest::new(range) });
        let keys = count(KeyRange::prefix(prefix.clone())).await?.count;
        self.grant(prefix, keys, max, 0);
        if keys >= max && count(KeyRange::Key(key.into())).await?.count == 0 {
            return Err(exceeded(&format!("{max} {what}")));
        }
        Ok(())
    }

    /// Charges one key to an allowance. Returns `false` if the range must be measured.
    fn try_charge(&self, prefix: &str, bytes: usize) -> bool {
        let mut allowances = self.0.lock();
        match allowances.get_mut(prefix) {
            Some(left) if left.keys > 0 && left.bytes >= bytes => {
                left.keys -= 1;
                left.bytes -= bytes;
                true
            }
            _ => false,
        }
    }

    /// Records a measurement, after which the caller adds one key. A range with few keys is cheap to measure every time.
    fn grant(&self, prefix: String, keys: i64, keys_max: i64, free_bytes: usize) {
        let free_keys = if keys < ALLOWANCE.keys { 0 } else { keys_max - keys - 1 };
        let allowance =
            Allowance { keys: free_keys.min(ALLOWANCE.keys), bytes: free_bytes.min(ALLOWANCE.bytes) };
        self.0.lock().insert(prefix, allowance);
    }
}

impl MetadataStore {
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
}

/// The prefix of the keys of the same kind and namespace as `key`, which belongs to `repository`.
fn namespace_prefix(repository: &Repository, key: &str) -> Option<String> {
    let namespace = repository.namespace_and_name().0?;
    let start = key.find(['@', ':'])?.checked_sub(repository.as_str().len())?;
    Some(format!("{}{namespace}/", key.get(..start)?))
}

fn exceeded(limit: &str) -> RegistryError {
    let message = format!("namespace quota of {limit} exceeded; delete unused images by digest");
    RegistryError::new(StatusCode::INSUFFICIENT_STORAGE, "DENIED", message)
}
