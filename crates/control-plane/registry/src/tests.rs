//! Tests the registry as clients use it: chunked uploads, mounts, deletions and a full disk.

mod collection;

use std::collections::HashSet;
use std::error::Error;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use axum::body::Body;
use coracle_images::{ClusterRegistry, Digest, Reference, delta};
use coracle_store::{
    DeleteRequest, Embedded, EmbeddedConfig, KeyRange, Op, PutRequest, TxnRequest, WatchRequest,
};
use futures::FutureExt;
use futures::future::BoxFuture;
use http::{Request, Response};
use http_body_util::BodyExt;
use parking_lot::Mutex;
use serde_json::json;

use crate::garbage::UNTAGGED_S;
use crate::metadata::{StoredManifest, tag_key};
use crate::route::Repository;
use crate::{Access, AccessDenied, Config, Peers, RetainedImages, Service};

struct NoPeers;

impl Peers for NoPeers {
    fn servers(&self) -> BoxFuture<'_, Result<Vec<ClusterRegistry>, coracle_store::Error>> {
        std::future::ready(Ok(Vec::new())).boxed()
    }

    fn voters(&self) -> Option<usize> {
        Some(1)
    }
}

/// Allows everything, except in the namespace `secret`.
struct User;

impl Access for User {
    fn authorize<'a>(
        &'a self,
        _: &'static str,
        namespace: Option<&'a str>,
        _: Option<&'a str>,
    ) -> BoxFuture<'a, Result<(), AccessDenied>> {
        let allowed =
            if namespace == Some("secret") { Err(AccessDenied { reason: "no".to_owned() }) } else { Ok(()) };
        std::future::ready(allowed).boxed()
    }

    fn is_anonymous(&self) -> bool {
        false
    }
}

struct Registry {
    service: Service,
    dir: tempfile::TempDir,
}

impl Registry {
    async fn new(quota_bytes: u64) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let kv = Embedded::open(EmbeddedConfig::default()).await.unwrap();
        let dir_of_blobs = dir.path().join("registry");
        let peers = std::sync::Arc::new(NoPeers);
        let config = Config { dir: dir_of_blobs, durable: false, quota_bytes, kv, peers };
        Self { service: Service::new(config), dir }
    }

    async fn send(&self, method: &str, path: &str, body: impl Into<Body>) -> (u16, Response<()>, Vec<u8>) {
        self.ask_with(method, path, None, body).await
    }

    async fn ask_with(
        &self,
        method: &str,
        path: &str,
        header: Option<(&str, &str)>,
        body: impl Into<Body>,
    ) -> (u16, Response<()>, Vec<u8>) {
        let mut request = Request::builder().method(method).uri(path);
        if let Some((name, value)) = header {
            request = request.header(name, value);
        }
        let response = self.service.handle(&User, request.body(body.into()).unwrap()).await;
        let (parts, body) = response.into_parts();
        let body = body.collect().await.unwrap().to_bytes().to_vec();
        (parts.status.as_u16(), Response::from_parts(parts, ()), body)
    }

    async fn push_blob(&self, repository: &str, bytes: &'static [u8]) -> Digest {
        let digest = Digest::of(bytes);
        let path = format!("/v2/{repository}/blobs/uploads/?digest={digest}");
        assert_eq!(self.send("POST", &path, bytes).await.0, 201);
        digest
    }

    async fn push(&self, repository: &str, tag: &str, bytes: &'static [u8]) -> u16 {
        let layer = self.push_blob(repository, bytes).await;
        let config = self.push_blob(repository, b"{}").await;
        let blob = |digest: Digest, size: usize| json!({"mediaType": "x", "digest": digest, "size": size});
        let manifest =
            json!({"schemaVersion": 2, "config": blob(config, 2), "layers": [blob(layer, bytes.len())]});
        self.send("PUT", &format!("/v2/{repository}/manifests/{tag}"), manifest.to_string()).await.0
    }

    /// Backdates all blobs so that they are old enough to be collected.
    fn age(&self) {
        for entry in std::fs::read_dir(self.dir.path().join("registry/blobs/sha256")).unwrap() {
            let file = std::fs::File::open(entry.unwrap().path()).unwrap();
            file.set_modified(SystemTime::now() - Duration::from_secs(7200)).unwrap();
        }
    }

    fn blobs(&self) -> usize {
        std::fs::read_dir(self.dir.path().join("registry/blobs/sha256")).unwrap().count()
    }
}

#[tokio::test]
async fn supports_chunked_uploads_and_range_requests() {
    let registry = Registry::new(1 << 20).await;
    let (code, begun, _) = registry.send("POST", "/v2/a/blobs/uploads/", "").await;
    let upload = begun.headers()["location"].to_str().unwrap().to_owned();
    assert_eq!(code, 202);
    assert_eq!(registry.ask_with("PATCH", &upload, Some(("content-range", "0-4")), "hello").await.0, 202);
    let (code, refused, _) =
        registry.ask_with("PATCH", &upload, Some(("content-range", "0-4")), "hello").await;
    assert_eq!((code, refused.headers()["range"].to_str().unwrap()), (416, "0-4"));
    let digest = Digest::of(b"hello world");
    let wrong = Digest::of(b"hello");
    assert_eq!(registry.send("GET", &upload, "").await.0, 204);
    let done = registry.send("PUT", &format!("{upload}?digest={digest}"), " world").await;
    assert_eq!(
        (done.0, done.1.headers()["docker-content-digest"].to_str().unwrap()),
        (201, &*digest.to_string())
    );
    assert_eq!(registry.send("PUT", &format!("{upload}?digest={digest}"), "").await.0, 404);

    let blob = format!("/v2/a/blobs/{digest}");
    assert_eq!(registry.send("GET", &blob, "").await.2, b"hello world");
    let (code, part, text) = registry.ask_with("GET", &blob, Some(("range", "bytes=6-")), "").await;
    assert_eq!((code, text.as_slice()), (206, &b"world"[..]));
    assert_eq!(part.headers()["content-range"], "bytes 6-10/11");
    assert_eq!(registry.ask_with("GET", &blob, Some(("range", "bytes=11-")), "").await.0, 416);
    let lie = format!("/v2/a/blobs/uploads/?digest={wrong}");
    assert_eq!(registry.send("POST", &lie, "something else").await.0, 400);
    assert_eq!(registry.blobs(), 1);
}

// Threat model: Registry access
#[tokio::test]
async fn digest_does_not_grant_access_to_other_repositories() {
    let registry = Registry::new(1 << 20).await;
    let digest = registry.push_blob("a", b"mine").await;
    assert_eq!(registry.send("GET", &format!("/v2/b/blobs/{digest}"), "").await.0, 404);
    let mount = |from: &str| format!("/v2/b/blobs/uploads/?mount={digest}&from={from}");
    assert_eq!(
        registry.send("POST", &mount("secret/a"), "").await.0,
        202,
        "an upload starts instead of a mount"
    );
    assert_eq!(registry.send("GET", "/v2/secret/a/tags/list", "").await.0, 403);
    assert_eq!(registry.send("POST", &mount("a"), "").await.0, 201);
    assert_eq!(registry.send("HEAD", &format!("/v2/b/blobs/{digest}"), "").await.0, 200);
    let other =
        json!({"schemaVersion": 2, "config": {"mediaType": "x", "digest": Digest::of(b"?"), "size": 1}});
    let (code, _, why) = registry.send("PUT", "/v2/b/manifests/v1", other.to_string()).await;
    assert!(code == 400 && String::from_utf8_lossy(&why).contains("MANIFEST_BLOB_UNKNOWN"));
}

#[tokio::test]
async fn deleting_images_frees_quota() {
    let registry = Registry::new(100).await;
    assert_eq!(registry.push("a", "v1", &[1; 60]).await, 201);
    assert_eq!(registry.push("a", "v2", &[2; 30]).await, 201);
    let tags = registry.send("GET", "/v2/a/tags/list", "").await.2;
    assert_eq!(String::from_utf8(tags).unwrap(), r#"{"name":"a","tags":["v1","v2"]}"#);
    let more = format!("/v2/a/blobs/uploads/?digest={}", Digest::of(&[3; 60]));
    let (code, _, why) = registry.send("POST", &more, vec![3; 60]).await;
    assert!(code == 507 && String::from_utf8_lossy(&why).contains("storage quota"), "{code}");

    assert_eq!(registry.send("DELETE", "/v2/a/manifests/v1", "").await.0, 202);
    assert_eq!(registry.send("GET", "/v2/a/manifests/v1", "").await.0, 404);
    registry.age();
    // The manifest is within its grace period, because a pull may be in flight.
    registry.service.remove_unreferenced(3600).await.unwrap();
    assert_eq!(registry.blobs(), 3);
    registry.service.remove_unreferenced(0).await.unwrap();
    assert_eq!(registry.blobs(), 3, "blobs stay linked during the grace period");
    let (code, ..) = registry.send("DELETE", &format!("/v2/a/blobs/{}", Digest::of(&[1; 60])), "").await;
    assert_eq!(code, 202);
    registry.service.remove_unreferenced(0).await.unwrap();
    assert_eq!(registry.blobs(), 2);
    assert_eq!(registry.push("a", "v3", &[3; 60]).await, 201);
}

// Threat model: Registry blobs and uploads
#[tokio::test]
async fn one_namespace_cannot_fill_the_registry() {
    let registry = Registry::new(1000).await;
    let push = async |namespace: &str, blob: Vec<u8>| {
        let path = format!("/v2/{namespace}/x/blobs/uploads/?digest={}", Digest::of(&blob));
        // Without a length, the limit applies while the body is written.
        let chunks: Vec<_> = blob.chunks(50).map(|chunk| std::io::Result::Ok(chunk.to_vec())).collect();
        registry.send("POST", &path, Body::from_stream(futures::stream::iter(chunks))).await.0
    };
    assert_eq!(push("a", vec![0; 600]).await, 507);
    assert_eq!(push("a", vec![1; 300]).await, 201);

    let (_, begun, _) = registry.send("POST", "/v2/a/y/blobs/uploads/", "").await;
    let upload = begun.headers()["location"].to_str().unwrap();
    assert_eq!(registry.send("PATCH", upload, vec![2; 200]).await.0, 202);
    assert_eq!(registry.send("PATCH", &upload.replace("/a/", "/b/"), "x").await.0, 404);
    assert_eq!(push("a", vec![3; 100]).await, 507);
    assert_eq!(push("b", vec![4; 100]).await, 201);

    // A restarted server finds both the blob and the unfinished upload.
    let dir = registry.dir.path().join("registry");
    let kv = Arc::clone(&registry.service.0.metadata.0);
    let restarted =
        Service::new(Config { dir, durable: false, quota_bytes: 1300, kv, peers: Arc::new(NoPeers) });
    let request = Request::post("/v2/a/x/blobs/uploads/").body(Body::from(vec![0; 150])).unwrap();
    assert_eq!(restarted.handle(&User, request).await.status(), 507);

    let blob = format!("/v2/a/x/blobs/{}", Digest::of(&[1; 300]));
    assert_eq!(registry.send("DELETE", &blob, "").await.0, 202);
    assert_eq!(push("a", vec![3; 100]).await, 201);
    assert_eq!(registry.blobs(), 2, "the deleted blob no longer takes space");
}

// Threat model: Registry access
#[tokio::test]
async fn deleting_a_namespace_deletes_only_its_repositories() {
    let registry = Registry::new(1 << 20).await;
    let others = ["team", "team-b/app", "team2/app"];
    for repository in others {
        assert_eq!(registry.push(repository, "v1", b"other").await, 201);
    }
    assert_eq!(registry.push("team/app", "v1", b"own").await, 201);
    let status =
        async |repository: &str| registry.send("GET", &format!("/v2/{repository}/manifests/v1"), "").await.0;
    let metadata = &registry.service.0.metadata;
    let write =
        async |op| metadata.0.txn(TxnRequest { success: vec![op], ..TxnRequest::default() }).await.unwrap();
    let create = || Op::Put(PutRequest::new("/namespaces/team", "{}"));

    write(create()).await;
    metadata.delete_namespace("team", "/namespaces/team").await.unwrap();
    assert_eq!(status("team/app").await, 200, "a recreated namespace keeps its images");

    let mut links = metadata.0.watch(WatchRequest::new(crate::metadata::link_keys())).await.unwrap();
    let stop = tokio_util::sync::CancellationToken::new();
    let _stop = stop.clone().drop_guard();
    tokio::spawn(registry.service.clone().follow_namespaces("/namespaces/".to_owned(), stop));
    // Repeat the deletion, because the task may not have started its watch yet.
    loop {
        write(create()).await;
        write(Op::Delete(DeleteRequest { range: KeyRange::Key("/namespaces/team".into()), prev_kv: false }))
            .await;
        if tokio::time::timeout(Duration::from_millis(50), links.recv()).await.is_ok() {
            break;
        }
    }

    assert_eq!(status("team/app").await, 404);
    for repository in others {
        assert_eq!(status(repository).await, 200, "{repository}");
    }
    registry.age();
    registry.service.remove_unreferenced(UNTAGGED_S).await.unwrap();
    assert_eq!(registry.blobs(), 2);
}

#[tokio::test]
async fn rejected_chunk_does_not_declare_an_empty_body() {
    let registry = Registry::new(100).await;
    let (_, begun, _) = registry.send("POST", "/v2/a/blobs/uploads/", "").await;
    let upload = begun.headers()["location"].to_str().unwrap();
    let (code, refused, body) =
        registry.ask_with("PATCH", upload, Some(("content-range", "5-9")), "hello").await;
    assert!(code == 416 && !body.is_empty());
    assert!(!refused.headers().contains_key("content-length"));
}

#[tokio::test]
async fn an_upload_with_a_wrong_digest_frees_its_quota() {
    let registry = Registry::new(100).await;
    let path = format!("/v2/a/blobs/uploads/?digest={}", Digest::of(b"other"));
    assert_eq!(registry.send("POST", &path, vec![1_u8; 60]).await.0, 400);
    assert!(registry.service.0.blobs.fits_quota(100));
}

#[tokio::test]
async fn the_grace_period_starts_when_a_manifest_loses_its_tag() {
    let registry = Registry::new(100).await;
    let metadata = &registry.service.0.metadata;
    let repository = Repository::parse("a").unwrap();
    let old = StoredManifest { media_type: "x".into(), text: "{}".into(), at: 0 };
    for tag in ["moved", "deleted"] {
        metadata.put_manifest(&repository, &Digest::of(tag.as_bytes()), &old, Some(tag)).await.unwrap();
    }
    assert_eq!(registry.push("a", "moved", b"new").await, 201);
    assert_eq!(registry.send("DELETE", "/v2/a/manifests/deleted", "").await.0, 202);
    for (untagged_s, code) in [(UNTAGGED_S, 200), (0, 404)] {
        registry.service.remove_unreferenced(untagged_s).await.unwrap();
        for tag in ["moved", "deleted"] {
            let path = format!("/v2/a/manifests/{}", Digest::of(tag.as_bytes()));
            assert_eq!(registry.send("GET", &path, "").await.0, code, "{tag}");
        }
    }
}

#[tokio::test]
async fn corrupt_metadata_is_an_error_and_stops_garbage_collection() {
    let registry = Registry::new(100).await;
    assert_eq!(registry.push("a", "v1", b"layer").await, 201);
    let success = vec![Op::Put(PutRequest::new(tag_key("a", "v1"), "{".to_owned()))];
    registry.service.0.metadata.0.txn(TxnRequest { success, ..TxnRequest::default() }).await.unwrap();

    assert_eq!(registry.send("GET", "/v2/a/manifests/v1", "").await.0, 500);
    assert_eq!(registry.send("GET", "/v2/a/tags/list", "").await.0, 500);
    assert!(registry.service.remove_unreferenced(0).await.is_err());
    assert_eq!(registry.send("GET", &format!("/v2/a/blobs/{}", Digest::of(b"layer")), "").await.0, 200);
}

#[tokio::test]
async fn blob_that_becomes_corrupt_can_be_pushed_again() {
    let registry = Registry::new(1 << 20).await;
    let digest = registry.push_blob("a/first", b"layer").await;
    assert!(registry.service.repair_blobs(Duration::from_secs(60)).await);
    std::fs::write(registry.dir.path().join("registry/blobs/sha256").join(digest.to_hex()), "later").unwrap();
    assert!(!registry.service.repair_blobs(Duration::from_secs(60)).await);
    assert_eq!(registry.send("HEAD", &format!("/v2/a/first/blobs/{digest}"), "").await.0, 404);
    let mount = format!("/v2/a/second/blobs/uploads/?mount={digest}&from=a/first");
    assert_eq!(registry.send("POST", &mount, "").await.0, 202);
}

// Threat model: Image integrity
#[tokio::test]
async fn committed_blobs_are_immutable() {
    let registry = Registry::new(1 << 20).await;
    let digest = registry.push_blob("b/x", b"layer").await;
    let blobs = &registry.service.0.blobs;
    let upload = blobs.create_upload(None, "racing").unwrap();
    blobs.append(&upload, "layer".into()).await.unwrap();

    let (sender, receiver) = futures::channel::mpsc::unbounded::<std::io::Result<&str>>();
    let mut late = Box::pin(blobs.append(&upload, Body::from_stream(receiver)));
    assert!(late.as_mut().now_or_never().is_none(), "the write should wait for its body");
    assert_eq!(blobs.commit_upload(&upload, digest).await.unwrap_err().status, 409);
    sender.unbounded_send(Ok("more")).unwrap();
    drop(sender);
    late.await.unwrap();
    assert_eq!(registry.send("GET", &format!("/v2/b/x/blobs/{digest}"), "").await.2, b"layer");

    blobs.commit_upload(&upload, Digest::of(b"layermore")).await.unwrap();
    assert_eq!(blobs.append(&upload, "late".into()).await.unwrap_err().status, 404);
}

// Threat model: Registry access
#[tokio::test]
async fn never_serves_active_content() {
    let registry = Registry::new(1 << 20).await;
    let digest = registry.push_blob("a/x", b"<script></script>").await;
    let config = json!({"mediaType": "x", "digest": digest, "size": 17});
    let page = json!({"schemaVersion": 2, "mediaType": "text/html", "config": config, "layers": []});
    assert_eq!(registry.send("PUT", "/v2/a/x/manifests/v1", page.to_string()).await.0, 201);
    for path in ["/v2/a/x/manifests/v1".to_owned(), format!("/v2/a/x/blobs/{digest}")] {
        let (_, response, _) = registry.send("GET", &path, "").await;
        assert_eq!(response.headers()["content-type"], "application/octet-stream");
        assert_eq!(response.headers()["x-content-type-options"], "nosniff");
        assert!(response.headers()["content-security-policy"].to_str().unwrap().starts_with("sandbox;"));
    }
}

// Threat model: Registry floods
#[tokio::test]
async fn oversized_uploads_cannot_repeat_garbage_collection() {
    let registry = Registry::new(100).await;
    // A collection fails on this record, which shows when one runs.
    let success = vec![Op::Put(PutRequest::new(tag_key("a", "v1"), "{".to_owned()))];
    registry.service.0.metadata.0.txn(TxnRequest { success, ..TxnRequest::default() }).await.unwrap();
    for expected in [500, 507] {
        let length = Some(("content-length", "1000"));
        assert_eq!(registry.ask_with("POST", "/v2/a/blobs/uploads/", length, "").await.0, expected);
    }
}

#[tokio::test]
async fn allowance_ends_at_the_limit() {
    let registry = Registry::new(100).await;
    let metadata = &registry.service.0.metadata;
    let repository = Repository::parse("a/x").unwrap();
    let stored = StoredManifest { media_type: "x".into(), text: "x".into(), at: i64::MAX };
    for number in 0..=250 {
        let tag = format!("v{number}");
        let checked =
            registry.service.0.quotas.ensure_count(metadata, &repository, tag_key("a/x", &tag), 250, "tags");
        assert_eq!(checked.await.is_ok(), number < 250, "{tag}");
        metadata.put_manifest(&repository, &Digest::of(b"x"), &stored, Some(&tag)).await.unwrap();
    }
}

// Threat model: Image metadata in the store
#[tokio::test]
async fn metadata_is_limited_per_namespace() {
    let registry = Registry::new(100).await;
    assert_eq!(registry.push("a/x", "v1", b"layer").await, 201);
    let metadata = &registry.service.0.metadata;
    let repository = Repository::parse("a/x").unwrap();
    for (tag, fits) in [("v1", true), ("v2", false)] {
        let checked =
            registry.service.0.quotas.ensure_count(metadata, &repository, tag_key("a/x", tag), 1, "tags");
        assert_eq!(checked.await.is_ok(), fits);
    }
    let large = StoredManifest { media_type: "x".into(), text: "x".repeat(1 << 20), at: i64::MAX };
    for index in 0..32 {
        metadata.put_manifest(&repository, &Digest::of(&[index]), &large, None).await.unwrap();
    }
    assert_eq!(registry.push("a/y", "v1", b"layer").await, 507);
    assert_eq!(registry.push("a/x", "again", b"layer").await, 201);
    assert_eq!(registry.push("ab/x", "v1", b"layer").await, 201);
}

#[tokio::test]
async fn pruning_frees_quota_at_once_and_spares_what_is_shared() {
    let registry = Registry::new(100).await;
    assert_eq!(registry.push("a", "old", &[1; 60]).await, 201);
    for tag in ["new", "alias"] {
        assert_eq!(registry.push("a", tag, &[2; 10]).await, 201);
    }
    let more = format!("/v2/a/blobs/uploads/?digest={}", Digest::of(&[3; 60]));
    assert_eq!(registry.send("POST", &more, vec![3; 60]).await.0, 507);
    assert_eq!(registry.send("DELETE", "/v2/a/manifests/old?prune=true&minAge=600", "").await.0, 409);
    for (tag, code) in [("new", 409), ("old", 202), ("old", 404)] {
        assert_eq!(registry.send("DELETE", &format!("/v2/a/manifests/{tag}?prune=true"), "").await.0, code);
    }
    assert_eq!(registry.send("POST", &more, vec![3; 60]).await.0, 201);
    assert_eq!(registry.send("GET", &format!("/v2/a/blobs/{}", Digest::of(b"{}")), "").await.0, 200);
}

/// Fails to list if it holds `None`.
struct Releases(Mutex<Option<HashSet<Reference>>>);

impl RetainedImages for Releases {
    fn list(&self) -> BoxFuture<'_, Result<HashSet<Reference>, Box<dyn Error + Send + Sync>>> {
        Box::pin(std::future::ready(self.0.lock().clone().ok_or_else(|| "unavailable".into())))
    }
}

#[tokio::test]
async fn a_retained_image_outlives_its_tag() {
    let registry = Registry::new(100).await;
    let releases = Arc::new(Releases(Mutex::default()));
    registry.service.set_retained(&(Arc::clone(&releases) as Arc<dyn RetainedImages>));
    assert_eq!(registry.push("a/x", "v1", b"old").await, 201);
    let old = Digest::of(&registry.send("GET", "/v2/a/x/manifests/v1", "").await.2);
    assert_eq!(registry.push("a/x", "v1", b"new").await, 201);
    let pinned = HashSet::from([format!("coracle.local/a/x@{old}").parse::<Reference>().unwrap()]);
    for (retained, code) in [(None, 200), (Some(pinned), 200), (Some(HashSet::new()), 404)] {
        releases.0.lock().clone_from(&retained);
        assert_eq!(registry.service.remove_unreferenced(0).await.is_ok(), retained.is_some());
        assert_eq!(registry.send("GET", &format!("/v2/a/x/manifests/{old}"), "").await.0, code);
        assert_eq!(registry.send("GET", "/v2/a/x/manifests/v1", "").await.0, 200);
    }
}

#[tokio::test]
async fn deltas_use_only_bases_of_the_same_repository() {
    let registry = Registry::new(1 << 20).await;
    let foreign = registry.push_blob("b", b"password").await;
    let old = registry.push_blob("a", b"old").await;
    let new = registry.push_blob("a", b"new").await;
    for (bases, chosen) in
        [(foreign.to_string(), String::new()), (format!("{foreign},{old}"), old.to_string())]
    {
        let request = Request::get(format!("/v2/a/blobs/{new}"))
            .header("range", "bytes=0-2")
            .header(delta::HEADER, bases);
        let response = registry.service.handle(&User, request.body(Body::empty()).unwrap()).await;
        assert_eq!(response.headers()[delta::HEADER], chosen);
    }
}
