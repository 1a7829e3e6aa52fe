//! Tests pruning and garbage collection while images are pushed again.

use std::collections::HashSet;
use std::error::Error;
use std::sync::Arc;

use axum::body::Body;
use coracle_images::{Digest, Reference};
use futures::future::BoxFuture;
use http::Request;
use serde_json::json;

use super::{Registry, User};
use crate::deletion::Deletion;
use crate::metadata::{Link, StoredManifest, link_key, manifest_key, tag_key};
use crate::route::Repository;
use crate::{RetainedImages, Service};

/// The manifest of an image with one layer and an empty configuration.
fn image(layer: &[u8]) -> String {
    let blob = |bytes: &[u8]| json!({"mediaType": "x", "digest": Digest::of(bytes), "size": bytes.len()});
    json!({"schemaVersion": 2, "config": blob(b"{}"), "layers": [blob(layer)]}).to_string()
}

impl Registry {
    /// Stores an image in `a/x` as if it had been pushed long ago. A request would start a garbage collection.
    async fn push_old(&self, tag: Option<&str>, layer: &'static [u8]) {
        let metadata = &self.service.0.metadata;
        let blobs = &self.service.0.blobs;
        let repository = Repository::parse("a/x").unwrap();
        for bytes in [layer, b"{}".as_slice()] {
            let digest = Digest::of(bytes);
            let upload = blobs.create_upload(None, "old").unwrap();
            blobs.append(&upload, Body::from(bytes)).await.unwrap();
            let size = blobs.commit_upload(&upload, digest).await.unwrap();
            metadata.put_link(&repository, &digest, Link { size, at: 0 }).await.unwrap();
        }

        let stored = StoredManifest { media_type: "x".into(), text: image(layer), at: 0 };
        metadata.put_manifest(&repository, &Digest::of(stored.text.as_bytes()), &stored, tag).await.unwrap();
    }

    /// Whether `a/x` has a manifest, and the blobs of the [`image`] with `layer`.
    async fn can_pull(&self, reference: &str, layer: &[u8]) -> bool {
        let paths = [
            format!("manifests/{reference}"),
            format!("blobs/{}", Digest::of(layer)),
            format!("blobs/{}", Digest::of(b"{}")),
        ];
        for path in paths {
            if self.send("GET", &format!("/v2/a/x/{path}"), "").await.0 != 200 {
                return false;
            }
        }
        true
    }
}

/// Pushes a manifest as `a/x:new` after garbage collection has read the metadata, and retains nothing.
struct ConcurrentPush {
    service: Service,
    manifest: String,
}

impl RetainedImages for ConcurrentPush {
    fn list(&self) -> BoxFuture<'_, Result<HashSet<Reference>, Box<dyn Error + Send + Sync>>> {
        Box::pin(async move {
            let request =
                Request::put("/v2/a/x/manifests/new").body(Body::from(self.manifest.clone())).unwrap();
            assert_eq!(self.service.handle(&User, request).await.status(), 201);
            Ok(HashSet::new())
        })
    }
}

#[tokio::test]
async fn prune_spares_the_blobs_of_an_unfinished_push() {
    let registry = Registry::new(1 << 20).await;
    registry.push_old(Some("v1"), b"layer").await;
    registry.push_blob("a/x", b"layer").await;
    registry.push_blob("a/x", b"{}").await;

    let prune = "/v2/a/x/manifests/v1?prune=true&minAge=600";
    assert_eq!(registry.send("DELETE", prune, "").await.0, 202);
    assert_eq!(registry.send("PUT", "/v2/a/x/manifests/v1", image(b"layer")).await.0, 201);
    assert_eq!(registry.send("DELETE", prune, "").await.0, 409);
    assert!(registry.can_pull("v1", b"layer").await);
}

#[tokio::test]
async fn garbage_collection_spares_what_a_concurrent_push_uses() {
    let old = image(b"layer");
    let digest = Digest::of(old.as_bytes()).to_string();
    let index = json!({"schemaVersion": 2, "manifests": [{"mediaType": "x", "digest": digest, "size": 1}]});
    // The same image, another one with the same blobs, and an index of the first.
    for (manifest, reference) in
        [(old.clone(), "new"), (format!("{old} "), "new"), (index.to_string(), digest.as_str())]
    {
        let registry = Registry::new(1 << 20).await;
        registry.push_old(None, b"layer").await;
        let push: Arc<dyn RetainedImages> =
            Arc::new(ConcurrentPush { service: registry.service.clone(), manifest });
        registry.service.set_retained(&push);

        registry.service.remove_unreferenced(3600).await.unwrap();
        assert!(registry.can_pull(reference, b"layer").await, "{reference}");
    }
}

#[tokio::test]
async fn one_request_prunes_many_images() {
    let registry = Registry::new(1 << 20).await;
    for (tag, layer) in [("v1", b"1"), ("v2", b"2"), ("v3", b"3"), ("v4", b"4")] {
        registry.push_old(Some(tag), layer).await;
    }
    assert_eq!(registry.send("PUT", "/v2/a/x/manifests/v3", image(b"3")).await.0, 201);

    let prune = "/v2/a/x/manifests/v1?prune=true&minAge=600";
    assert_eq!(registry.send("DELETE", prune, "v2\nv3\nunknown").await.0, 409);
    for (query, tags) in [("", json!(["v3", "v4"])), ("?last=v3", json!(["v4"])), ("?last=w", json!([]))] {
        let list = registry.send("GET", &format!("/v2/a/x/tags/list{query}"), "").await.2;
        assert_eq!(serde_json::from_slice::<serde_json::Value>(&list).unwrap()["tags"], tags);
    }
    assert!(registry.can_pull("v3", b"3").await);

    let (code, _, body) = registry.send("PUT", "/v2/a/x/manifests/v2", image(b"2")).await;
    assert!(code == 400 && String::from_utf8_lossy(&body).contains("MANIFEST_BLOB_UNKNOWN"), "{code}");
}

#[tokio::test]
async fn a_push_stops_only_the_deletion_of_what_it_uses() {
    let registry = Registry::new(1 << 20).await;
    let metadata = &registry.service.0.metadata;
    let manifest = |layer: &[u8]| manifest_key("a/x", &Digest::of(image(layer).as_bytes()));
    let link = |bytes: &[u8]| link_key("a/x", &Digest::of(bytes));
    registry.push_old(Some("v1"), b"1").await;
    registry.push_old(Some("v2"), b"2").await;

    let keys = vec![manifest(b"1"), manifest(b"2"), link(b"1"), link(b"2"), link(b"{}")];
    let mut deletion = Deletion::new(&metadata.inventory().await.unwrap(), keys);
    assert!(deletion.include_tag(&manifest(b"1"), tag_key("a/x", "v1")));
    assert!(deletion.include_tag(&manifest(b"2"), tag_key("a/x", "v2")));
    assert_eq!(registry.send("PUT", "/v2/a/x/manifests/v2", image(b"2")).await.0, 201);

    let deleted = deletion.execute(metadata).await.unwrap();
    assert_eq!(deleted, HashSet::from([tag_key("a/x", "v1"), manifest(b"1"), link(b"1")]));
    assert!(registry.can_pull("v2", b"2").await);
}

#[tokio::test]
async fn a_push_checks_more_references_than_fit_in_a_transaction() {
    let registry = Registry::new(1 << 20).await;
    let metadata = &registry.service.0.metadata;
    let repository = Repository::parse("a/x").unwrap();
    let mut digests: Vec<Digest> = (0..130_u8).map(|byte| Digest::of(&[byte])).collect();
    digests.sort_unstable();
    let manifests: Vec<_> =
        digests.iter().map(|digest| json!({"mediaType": "x", "digest": digest, "size": 1})).collect();
    let text = json!({"schemaVersion": 2, "manifests": manifests}).to_string();
    let index = StoredManifest { media_type: "x".into(), text, at: 0 };
    let child = StoredManifest { media_type: "x".into(), text: "{}".into(), at: 0 };

    for digest in &digests[..129] {
        metadata.put_manifest(&repository, digest, &child, None).await.unwrap();
    }
    let digest = Digest::of(index.text.as_bytes());
    assert!(metadata.put_manifest(&repository, &digest, &index, Some("v1")).await.is_err());
    assert_eq!(registry.send("GET", "/v2/a/x/manifests/v1", "").await.0, 404);

    metadata.put_manifest(&repository, &digests[129], &child, None).await.unwrap();
    metadata.put_manifest(&repository, &digest, &index, Some("v1")).await.unwrap();
    assert_eq!(registry.send("GET", "/v2/a/x/manifests/v1", "").await.0, 200);
}

#[tokio::test]
async fn a_sweep_spares_a_blob_that_is_linked_after_it_began() {
    let registry = Registry::new(1 << 20).await;
    registry.push_old(None, b"layer").await;
    let blobs = &registry.service.0.blobs;

    blobs.begin_sweep();
    let path = blobs.find(&Digest::of(b"layer"), 5).unwrap();
    blobs.sweep(None, |_| false);
    assert!(path.exists());
    assert_eq!(registry.blobs(), 1);
}
