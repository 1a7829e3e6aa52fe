//! Tests that images pulled from a namespace's repository are private to it.

use std::fs;
use std::path::Path;

use super::*;
use crate::{Digest, PullConfig};

const PRIVATE: &str = "coracle.local/a/app:v1";

/// Returns a puller whose store is in `dir`, and whose cluster registry is at `host`.
fn open_puller(dir: &Path, host: &str) -> Puller {
    let hosts = dir.join("certs.d");
    fs::create_dir_all(hosts.join("coracle.local")).unwrap();
    fs::write(hosts.join("coracle.local/hosts.toml"), format!("server = 'http://{host}'")).unwrap();
    Puller::new(Store::open(Some(dir)).unwrap(), PullConfig { hosts: vec![hosts], policies: Vec::new() })
}

async fn pull_id(puller: &Puller, name: &str) -> Result<Digest, Arc<PullError>> {
    Ok(puller.pull(name, &Credentials::default()).await?.id)
}

fn without_module(_: &str, request: &Request<Incoming>) -> Option<TestResponse> {
    request.uri().path().ends_with(&Digest::of(MODULE).to_hex()).then(|| status(StatusCode::NOT_FOUND))
}

fn without_config(host: &str, request: &Request<Incoming>) -> Option<TestResponse> {
    let is_config = request.uri().path().contains("/blobs/") && without_module(host, request).is_none();
    is_config.then(|| status(StatusCode::NOT_FOUND))
}

// Threat model: Private images
#[tokio::test]
async fn cached_image_is_private_under_every_name_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let (host, _) = serve(|_, _| None).await;
    let id = pull_id(&open_puller(dir.path(), &host), PRIVATE).await.unwrap();
    let store = Store::open(Some(dir.path())).unwrap();
    let repositories = ["coracle.local/a/app", "coracle.local/app", "CORACLE.local:443/a/app", "x.io/x"];
    let by_digest = repositories.map(|repository| format!("{repository}@{id}"));
    for name in by_digest.into_iter().chain([PRIVATE.to_owned(), id.to_string()]) {
        let is_other_repository = name.contains('@') && !name.starts_with("coracle.local/a/app");
        assert_eq!(store.resolve_for(&name, "a").is_none(), is_other_repository, "{name}");
        assert_eq!(store.resolve_for(&name, "b"), None, "{name}");
        assert_eq!(store.resolve_local(&name), None, "{name}");
        assert!(store.is_private(&name), "{name}");
    }
    assert!(store.check_pull(PRIVATE, "b").is_err());
    assert_eq!(store.check_pull(PRIVATE, "b"), store.check_pull("coracle.local/a/absent", "b"));

    // The tag moves to an image that an administrator loaded, which is shared.
    store.load(MODULE, PRIVATE).unwrap();
    assert!(store.resolve_for(PRIVATE, "b").is_some());
    assert!(!store.is_private(PRIVATE));
    assert!(store.resolve_for(&id.to_string(), "a").is_some());
    assert_eq!(store.resolve_for(&id.to_string(), "b"), None);
}

#[tokio::test]
async fn copies_are_independent() {
    let (host, _) = serve(|_, _| None).await;
    for (copy, is_shared) in [("coracle.local/b/app:v1", false), ("coracle.local/app:v1", true)] {
        for (first, second) in [(PRIVATE, copy), (copy, PRIVATE)] {
            let dir = tempfile::tempdir().unwrap();
            let puller = open_puller(dir.path(), &host);
            let id = pull_id(&puller, first).await.unwrap();
            assert_eq!(pull_id(&puller, second).await.unwrap(), id);
            let store = puller.store();
            assert!(store.resolve_for(PRIVATE, "a").is_some());
            assert!(store.is_private(PRIVATE));
            assert_eq!(store.is_private(copy), !is_shared);
            assert_eq!(store.resolve_for(copy, "b").unwrap().repo_tags, [copy]);
            assert_eq!(store.resolve_for(&id.to_string(), "c").is_some(), is_shared);
        }
    }
}

// Threat model: Private images
#[tokio::test]
async fn another_registry_can_claim_only_shared_content() {
    let (host, _) = serve(|_, _| None).await;
    let (hostile, _) = serve(without_module).await;
    for (name, is_shared) in [(PRIVATE, false), ("coracle.local/app:v1", true)] {
        let dir = tempfile::tempdir().unwrap();
        let puller = open_puller(dir.path(), &host);
        pull_id(&puller, name).await.unwrap();
        assert_eq!(pull_id(&puller, &format!("{hostile}/app:v1")).await.is_ok(), is_shared);
    }
}

#[tokio::test]
async fn another_registry_cannot_claim_the_blobs_of_an_unfinished_pull() {
    let (host, _) = serve(without_module).await;
    let (hostile, _) = serve(without_config).await;
    let dir = tempfile::tempdir().unwrap();
    let puller = open_puller(dir.path(), &host);
    assert!(pull_id(&puller, PRIVATE).await.is_err());
    assert!(pull_id(&puller, &format!("{hostile}/app:v1")).await.is_err());
    // The owner's next pull continues where the first one failed.
    pull_id(&open_puller(dir.path(), &hostile), PRIVATE).await.unwrap();
}
