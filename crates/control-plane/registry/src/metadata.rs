//! Image metadata in the cluster's store, shared by all servers.
//!
//! | key below `/coracle/images/` | value |
//! |---|---|
//! | `tags/<repository>:<tag>` | the digest of a manifest |
//! | `manifests/<repository>@<digest>` | [`StoredManifest`] as JSON, with the manifest's text |
//! | `blobs/<repository>@<digest>` | [`Link`] as JSON: the repository has that blob |
//! | `indexes/<namespace>/` | unused: its revision is that of the last push of an index |
//!
//! Knowing a digest is not enough to read a blob: it must be linked to a repository that one may read.

use std::sync::Arc;

use bytes::Bytes;
use coracle_images::{Digest, Document};
use coracle_store::{
    Compare, CompareResult, CompareTarget, DeleteRequest, KeyRange, Kv, Op, OpResponse, PutRequest,
    RangeRequest, TXN_OPS_MAX, TxnRequest,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::response::RegistryError;
use crate::route::{ManifestReference, Repository};

const PREFIX: &str = "/coracle/images/";
/// The prefix of the store keys that link blobs to repositories.
pub const LINK_PREFIX: &str = "/coracle/images/blobs/";

/// Maximum keys deleted per transaction.
pub(crate) const DELETES_MAX: usize = 100;
/// Maximum references that one transaction of a push checks. Its other operations write the manifest, a tag and the
/// [`index_key`].
const REFERENCES_MAX: usize = TXN_OPS_MAX - 3;

/// A manifest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct StoredManifest {
    pub(crate) media_type: String,
    /// The exact bytes that were pushed, which the digest covers.
    pub(crate) text: String,
    /// When it was last pushed or lost a tag, in Unix seconds.
    pub(crate) at: i64,
}

/// Records that a repository contains a blob.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Link {
    pub(crate) size: u64,
    /// When it was linked, in Unix seconds.
    pub(crate) at: i64,
}

/// A snapshot of all metadata, for garbage collection.
#[derive(Debug, Default)]
pub(crate) struct Inventory {
    /// The store's revision when it was read.
    pub(crate) revision: i64,
    /// Repository, tag and digest.
    pub(crate) tags: Vec<(String, String, Digest)>,
    pub(crate) manifests: Vec<(String, Digest, StoredManifest)>,
    pub(crate) links: Vec<(String, Digest, Link)>,
}

#[derive(Clone)]
pub(crate) struct MetadataStore(pub(crate) Arc<dyn Kv>);

pub(crate) fn tag_key(repository: &str, tag: &str) -> String {
    format!("{PREFIX}tags/{repository}:{tag}")
}

pub(crate) fn manifest_key(repository: &str, digest: &Digest) -> String {
    format!("{PREFIX}manifests/{repository}@{digest}")
}

pub(crate) fn link_key(repository: &str, digest: &Digest) -> String {
    format!("{LINK_PREFIX}{repository}@{digest}")
}

/// The key that every push of an index writes, in the namespace of a tag's, a manifest's or a link's `key`. Writing the
/// manifests of the index instead would let a small request store all of them again.
fn index_key(key: &str) -> String {
    let path = key.strip_prefix(PREFIX).and_then(|key| key.split_once('/')).map_or("", |(_, path)| path);
    let namespace = path.split_once('/').map_or("", |(namespace, _)| namespace);
    format!("{PREFIX}indexes/{namespace}/")
}

/// The distinct keys that a manifest refers to: an image's links, or an index's manifests.
pub(crate) fn referenced_keys(repository: &str, stored: &StoredManifest) -> Vec<String> {
    let Ok(document) = Document::parse(stored.text.as_bytes()) else { return Vec::new() };
    let key = if matches!(document, Document::Index(_)) { manifest_key } else { link_key };
    let mut digests = document.references().unwrap_or_default();
    digests.sort_unstable();
    digests.dedup();
    digests.iter().map(|digest| key(repository, digest)).collect()
}

/// Returns the blob that a key under [`LINK_PREFIX`] refers to.
#[must_use]
pub fn linked_blob(key: &[u8]) -> Option<Digest> {
    std::str::from_utf8(key).ok()?.strip_prefix(LINK_PREFIX)?.split_once('@')?.1.parse().ok()
}

/// The keys of all tags.
pub(crate) fn tag_keys() -> KeyRange {
    KeyRange::prefix(format!("{PREFIX}tags/"))
}

/// The keys of all links.
pub(crate) fn link_keys() -> KeyRange {
    KeyRange::prefix(format!("{PREFIX}blobs/"))
}

/// The keys of a repository's tags, manifests and links.
pub(crate) fn repository_keys(repository: &str) -> [KeyRange; 3] {
    [
        tag_key(repository, ""),
        format!("{PREFIX}manifests/{repository}@"),
        format!("{LINK_PREFIX}{repository}@"),
    ]
    .map(KeyRange::prefix)
}

fn exists(key: String) -> Compare {
    Compare {
        range: KeyRange::Key(key.into()),
        result: CompareResult::Greater,
        target: CompareTarget::Version(0),
    }
}

fn put(key: String, value: impl Into<Bytes>) -> Op {
    Op::Put(PutRequest::new(key, value))
}

/// Advances the revision of a key that exists.
fn touch(key: String) -> Op {
    Op::Put(PutRequest { ignore_value: true, ..PutRequest::new(key, Bytes::new()) })
}

fn delete(key: String) -> Op {
    Op::Delete(DeleteRequest { range: KeyRange::Key(key.into()), prev_kv: false })
}

/// Deletes `keys` unless one of them, or an index in their namespace, has been written since `revision`.
fn delete_if_unchanged(keys: Vec<String>, revision: i64) -> Op {
    let unchanged = |key: String| Compare {
        range: KeyRange::Key(key.into()),
        result: CompareResult::Less,
        target: CompareTarget::ModRevision(revision + 1),
    };
    let indexes = keys.first().map(|key| index_key(key));
    let compare = keys.iter().cloned().chain(indexes).map(unchanged).collect();
    Op::Txn(TxnRequest { compare, success: keys.into_iter().map(delete).collect(), failure: Vec::new() })
}

fn json(value: &impl Serialize) -> Vec<u8> {
    // These are plain structures: writing them cannot fail.
    serde_json::to_vec(value).unwrap_or_default()
}

impl MetadataStore {
    async fn get<T: DeserializeOwned>(&self, key: String) -> Result<Option<T>, RegistryError> {
        let found = self.0.range(RangeRequest::new(KeyRange::Key(key.into()))).await?;
        found.kvs.first().map(decode).transpose()
    }

    async fn write(&self, success: Vec<Op>) -> Result<Vec<OpResponse>, RegistryError> {
        Ok(self.0.txn(TxnRequest { success, ..TxnRequest::default() }).await?.responses)
    }

    /// Looks up a manifest by tag or digest, and returns it with its digest.
    pub(crate) async fn manifest(
        &self,
        repository: &Repository,
        reference: &ManifestReference,
    ) -> Result<(Digest, StoredManifest), RegistryError> {
        let name = repository.as_str();
        let unknown = |what: &str| RegistryError::not_found("MANIFEST_UNKNOWN", format_args!("{name}{what}"));
        let digest = match reference {
            ManifestReference::Digest(digest) => *digest,
            ManifestReference::Tag(tag) => {
                let found = self.get::<Digest>(tag_key(name, tag)).await?;
                found.ok_or_else(|| unknown(&format!(":{tag}")))?
            }
        };
        let stored = self.get(manifest_key(name, &digest)).await?;
        Ok((digest, stored.ok_or_else(|| unknown(&format!("@{digest}")))?))
    }

    /// Whether the repository has the manifest.
    pub(crate) async fn has_manifest(
        &self,
        repository: &Repository,
        digest: &Digest,
    ) -> Result<bool, RegistryError> {
        Ok(self.get::<StoredManifest>(manifest_key(repository.as_str(), digest)).await?.is_some())
    }

    /// Stores a manifest and, if given, points `tag` at it. Fails if something that it refers to is missing.
    ///
    /// It also writes its links, or the [`index_key`], which stops the deletions that were planned without it. If that
    /// takes several transactions, the first stores the manifest, so that later plans include it, and the last the tag.
    pub(crate) async fn put_manifest(
        &self,
        repository: &Repository,
        digest: &Digest,
        stored: &StoredManifest,
        tag: Option<&str>,
    ) -> Result<(), RegistryError> {
        let name = repository.as_str();
        let key = manifest_key(name, digest);
        let references = referenced_keys(name, stored);
        let is_index = references.iter().any(|key| !key.starts_with(LINK_PREFIX));

        let mut compare = Vec::new();
        let mut success = vec![put(key.clone(), json(stored))];
        if is_index {
            success.push(put(index_key(&key), "{}"));
        }
        let mut chunks = references.chunks(REFERENCES_MAX).peekable();
        loop {
            let chunk = chunks.next().unwrap_or_default();
            compare.extend(chunk.iter().cloned().map(exists));
            if !is_index {
                success.extend(chunk.iter().cloned().map(touch));
            }
            let is_last = chunks.peek().is_none();
            if is_last {
                success.extend(tag.map(|tag| put(tag_key(name, tag), json(digest))));
            }

            if !self.0.txn(TxnRequest { compare, success, failure: Vec::new() }).await?.succeeded {
                return Err(RegistryError::bad_request(
                    "MANIFEST_BLOB_UNKNOWN",
                    "a part of the image was deleted during the push; push it again",
                ));
            }
            if is_last {
                return Ok(());
            }
            compare = vec![exists(key.clone())];
            success = Vec::new();
        }
    }

    /// Restarts the grace period of the manifest that `tag` points at, if any. Call this before the tag is
    /// deleted, or moved to `successor`. It is a separate transaction because two manifests may not fit in one request.
    pub(crate) async fn touch_tagged(
        &self,
        repository: &Repository,
        tag: &str,
        successor: Option<Digest>,
        now: i64,
    ) -> Result<(), RegistryError> {
        let name = repository.as_str();
        let Some(digest) = self.get::<Digest>(tag_key(name, tag)).await? else { return Ok(()) };
        if successor == Some(digest) {
            return Ok(());
        }
        let key = manifest_key(name, &digest);
        let Some(stored) = self.get::<StoredManifest>(key.clone()).await? else { return Ok(()) };
        // Do not restore a manifest that was deleted in the meantime.
        let compare = vec![exists(key.clone())];
        let success = vec![put(key, json(&StoredManifest { at: now, ..stored }))];
        self.0.txn(TxnRequest { compare, success, failure: Vec::new() }).await?;
        Ok(())
    }

    /// Deletes a tag, or a manifest with all its tags. Returns `false` if it did not exist.
    pub(crate) async fn delete(
        &self,
        repository: &Repository,
        reference: &ManifestReference,
    ) -> Result<bool, RegistryError> {
        let name = repository.as_str();
        let keys = match reference {
            ManifestReference::Tag(tag) => vec![tag_key(name, tag)],
            ManifestReference::Digest(digest) => {
                let mut keys = vec![manifest_key(name, digest)];
                for (tag, target) in self.tags(repository, "", None).await? {
                    if target == *digest {
                        keys.push(tag_key(name, &tag));
                    }
                }
                keys
            }
        };
        self.delete_keys(keys).await
    }

    /// Deletes the keys and returns whether any of them existed.
    pub(crate) async fn delete_keys(&self, keys: Vec<String>) -> Result<bool, RegistryError> {
        let mut any = false;
        for keys in keys.chunks(DELETES_MAX) {
            let done = self.write(keys.iter().cloned().map(delete).collect()).await?;
            any |= done.iter().any(|response| matches!(response, OpResponse::Delete(count, _) if *count > 0));
        }
        Ok(any)
    }

    /// Deletes each of up to [`DELETES_MAX`] groups of keys as a whole, unless a push has used it since `revision`.
    /// Returns whether each was deleted.
    pub(crate) async fn delete_unchanged(
        &self,
        groups: Vec<Vec<String>>,
        revision: i64,
    ) -> Result<Vec<bool>, RegistryError> {
        let deletions: Vec<Op> = groups.into_iter().map(|keys| delete_if_unchanged(keys, revision)).collect();
        let responses = self.write(deletions).await?;
        Ok(responses
            .iter()
            .map(|response| matches!(response, OpResponse::Txn(txn) if txn.succeeded))
            .collect())
    }

    /// Deletes all repositories of a namespace, unless the Namespace at the store key `owner` exists again: a new one
    /// may already have pushed images.
    pub(crate) async fn delete_namespace(&self, namespace: &str, owner: &str) -> Result<(), RegistryError> {
        let delete = |kind: &str| {
            let range = KeyRange::prefix(format!("{PREFIX}{kind}/{namespace}/"));
            Op::Delete(DeleteRequest { range, prev_kv: false })
        };
        let failure = ["tags", "manifests", "blobs", "indexes"].map(delete).into();
        self.0
            .txn(TxnRequest { compare: vec![exists(owner.to_owned())], success: Vec::new(), failure })
            .await?;
        Ok(())
    }

    /// Up to `limit` of a repository's tags from `first` on, sorted, with their digests.
    pub(crate) async fn tags(
        &self,
        repository: &Repository,
        first: &str,
        limit: Option<usize>,
    ) -> Result<Vec<(String, Digest)>, RegistryError> {
        let prefix = tag_key(repository.as_str(), "");
        let mut range = KeyRange::prefix(prefix.clone());
        if let KeyRange::Range(start, _) = &mut range {
            *start = tag_key(repository.as_str(), first).into();
        }
        let found =
            self.0.range(RangeRequest { limit: limit.unwrap_or(0), ..RangeRequest::new(range) }).await?;
        let tag = |kv: &coracle_store::KeyValue| {
            let tag = std::str::from_utf8(&kv.key).ok()?.strip_prefix(&prefix)?.to_owned();
            Some(decode(kv).map(|digest| (tag, digest)))
        };
        found.kvs.iter().filter_map(tag).collect()
    }

    /// Links a blob to a repository.
    pub(crate) async fn put_link(
        &self,
        repository: &Repository,
        digest: &Digest,
        link: Link,
    ) -> Result<(), RegistryError> {
        self.write(vec![put(link_key(repository.as_str(), digest), json(&link))]).await.map(drop)
    }

    /// The blob's link, if the repository has one.
    pub(crate) async fn get_link(
        &self,
        repository: &Repository,
        digest: &Digest,
    ) -> Result<Option<Link>, RegistryError> {
        self.get(link_key(repository.as_str(), digest)).await
    }

    /// Reads all metadata in one range request.
    pub(crate) async fn inventory(&self) -> Result<Inventory, RegistryError> {
        self.inventory_of(KeyRange::prefix(PREFIX)).await
    }

    /// Reads the metadata in a range of keys.
    pub(crate) async fn inventory_of(&self, range: KeyRange) -> Result<Inventory, RegistryError> {
        let found = self.0.range(RangeRequest::new(range)).await?;
        Ok(Inventory { revision: found.revision, ..Inventory::of(&found.kvs)? })
    }
}

impl Inventory {
    /// Decodes stored records.
    pub(crate) fn of(records: &[coracle_store::KeyValue]) -> Result<Self, RegistryError> {
        let mut all = Self::default();
        for kv in records {
            let Some(key) = std::str::from_utf8(&kv.key).ok().and_then(|key| key.strip_prefix(PREFIX)) else {
                continue;
            };
            if let Some((repository, tag)) = key.strip_prefix("tags/").and_then(|key| key.rsplit_once(':')) {
                all.tags.push((repository.to_owned(), tag.to_owned(), decode(kv)?));
                continue;
            }
            let Some((kind, rest)) = key.split_once('/') else { continue };
            let Some((repository, digest)) = rest.split_once('@') else { continue };
            let Ok(digest) = digest.parse::<Digest>() else { continue };
            let repository = repository.to_owned();
            match kind {
                "manifests" => all.manifests.push((repository, digest, decode(kv)?)),
                "blobs" => all.links.push((repository, digest, decode(kv)?)),
                _ => {}
            }
        }
        Ok(all)
    }
}

/// Decodes a record. A corrupt record is an error: if it counted as absent, its blobs would be garbage collected.
fn decode<T: DeserializeOwned>(kv: &coracle_store::KeyValue) -> Result<T, RegistryError> {
    serde_json::from_slice(&kv.value).map_err(|error| {
        let key = String::from_utf8_lossy(&kv.key);
        RegistryError::internal("decode image metadata")(format!("{key}: {error}").into())
    })
}
