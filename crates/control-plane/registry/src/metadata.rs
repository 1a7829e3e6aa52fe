//! Image metadata in the cluster's store, shared by all servers.
//!
//! | key below `/coracle/images/` | value |
//! |---|---|
//! | `tags/<repository>:<tag>` | the digest of a manifest |
//! | `manifests/<repository>@<digest>` | [`StoredManifest`] as JSON, with the manifest's text |
//! | `blobs/<repository>@<digest>` | [`Link`] as JSON: the repository has that blob |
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
const DELETES_MAX: usize = 100;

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

/// Returns the blob that a key under [`LINK_PREFIX`] refers to.
#[must_use]
pub fn linked_blob(key: &[u8]) -> Option<Digest> {
    std::str::from_utf8(key).ok()?.strip_prefix(LINK_PREFIX)?.split_once('@')?.1.parse().ok()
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

    /// Stores a manifest and, if given, points `tag` at it.
    pub(crate) async fn put_manifest(
        &self,
        repository: &Repository,
        digest: &Digest,
        stored: &StoredManifest,
        tag: Option<&str>,
    ) -> Result<(), RegistryError> {
        let name = repository.as_str();
        let mut writes = vec![put(manifest_key(name, digest), json(stored))];
        writes.extend(tag.map(|tag| put(tag_key(name, tag), json(digest))));
        // What the manifest references may have been pruned since the caller checked it.
        let mut compare = Vec::new();
        if let Ok(document) = Document::parse(stored.text.as_bytes()) {
            let key = if matches!(document, Document::Index(_)) { manifest_key } else { link_key };
            let references = document.references().unwrap_or_default();
            compare.extend(references.iter().take(TXN_OPS_MAX).map(|digest| exists(key(name, digest))));
        }
        match self.0.txn(TxnRequest { compare, success: writes, failure: Vec::new() }).await?.succeeded {
            true => Ok(()),
            false => Err(RegistryError::bad_request(
                "MANIFEST_BLOB_UNKNOWN",
                "a part of the image was deleted during the push; push it again",
            )),
        }
    }

    /// Restarts the grace period of the manifest that `tag` points at, if any. Call this before the tag is
    /// moved or deleted. It is a separate transaction because two manifests may not fit in one request.
    pub(crate) async fn touch_tagged(
        &self,
        repository: &Repository,
        tag: &str,
        now: i64,
    ) -> Result<(), RegistryError> {
        let name = repository.as_str();
        let Some(digest) = self.get::<Digest>(tag_key(name, tag)).await? else { return Ok(()) };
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
                for (tag, target) in self.tags(repository).await? {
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
            let delete = |key: &String| {
                Op::Delete(DeleteRequest { range: KeyRange::Key(key.clone().into()), prev_kv: false })
            };
            let done = self.write(keys.iter().map(delete).collect()).await?;
            any |= done.iter().any(|response| matches!(response, OpResponse::Delete(count, _) if *count > 0));
        }
        Ok(any)
    }

    /// Deletes all repositories of a namespace, unless the Namespace at the store key `owner` exists again: a new one
    /// may already have pushed images.
    pub(crate) async fn delete_namespace(&self, namespace: &str, owner: &str) -> Result<(), RegistryError> {
        let delete = |kind: &str| {
            let range = KeyRange::prefix(format!("{PREFIX}{kind}/{namespace}/"));
            Op::Delete(DeleteRequest { range, prev_kv: false })
        };
        let failure = ["tags", "manifests", "blobs"].map(delete).into();
        self.0
            .txn(TxnRequest { compare: vec![exists(owner.to_owned())], success: Vec::new(), failure })
            .await?;
        Ok(())
    }

    /// A repository's tags, sorted, with their digests.
    pub(crate) async fn tags(&self, repository: &Repository) -> Result<Vec<(String, Digest)>, RegistryError> {
        let prefix = tag_key(repository.as_str(), "");
        let found = self.0.range(RangeRequest::new(KeyRange::prefix(prefix.clone()))).await?;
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
        Inventory::of(&self.0.range(RangeRequest::new(range)).await?.kvs)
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
pub(crate) fn decode<T: DeserializeOwned>(kv: &coracle_store::KeyValue) -> Result<T, RegistryError> {
    serde_json::from_slice(&kv.value).map_err(|error| {
        let key = String::from_utf8_lossy(&kv.key);
        RegistryError::internal("decode image metadata")(format!("{key}: {error}").into())
    })
}
