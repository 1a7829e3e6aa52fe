//! The registry over a shared store, such as an external etcd: consistent reads stay current even though
//! foreign writes never reach the caches.

use std::sync::atomic::Ordering;
use std::time::Duration;

use coracle_store::RevisionTracking;
use tokio::time::timeout;

use super::*;
use crate::loopback::{self, ResourcePath};
use crate::testing::SharedStore;

fn version_of(list: &Value) -> i64 {
    list["metadata"]["resourceVersion"].as_str().unwrap().parse().unwrap()
}

fn names(list: &Value) -> Vec<&str> {
    list["items"].as_array().unwrap().iter().map(|item| item["metadata"]["name"].as_str().unwrap()).collect()
}

#[tokio::test]
async fn consistent_reads_see_writes_from_any_server() {
    for tracking in [RevisionTracking::Progress, RevisionTracking::Reads] {
        let store = SharedStore::open(tracking).await;
        let (registry, _shutdown) = registry_over(store.clone()).await;
        send(&registry, Method::POST, MAPS, map("a", "1")).await.unwrap();
        let theirs = store.write_foreign_key().await;

        let list = get(&registry, MAPS).await.unwrap();
        assert_eq!(names(&list), ["a"], "{tracking:?}");
        assert!(version_of(&list) >= theirs, "{tracking:?}");
        let theirs = store.write_foreign_key().await;
        let list = get(&registry, &format!("{MAPS}?resourceVersion={theirs}")).await.unwrap();
        assert!(version_of(&list) >= theirs, "{tracking:?}");
        get(&registry, &format!("{MAPS}/a?resourceVersion={theirs}")).await.unwrap();
        get(&registry, &format!("{MAPS}?resourceVersion={theirs}&resourceVersionMatch=Exact&limit=5"))
            .await
            .unwrap();
        let future = get(&registry, &format!("{MAPS}?resourceVersion={}", theirs + 100)).await.unwrap_err();
        assert_eq!(future.code, 504, "{tracking:?}");

        let theirs = store.write_foreign_key().await;
        let mut after = watch(&registry, &format!("{MAPS}?watch=true&resourceVersion={theirs}")).await;
        store.write_foreign_key().await;
        let mut all = watch(&registry, &format!("{MAPS}?watch=true")).await;
        send(&registry, Method::POST, MAPS, map("b", "1")).await.unwrap();
        for (frames, expected) in [(&mut after, &["b"][..]), (&mut all, &["a", "b"][..])] {
            for name in expected {
                let (kind, object) = event(frames).await;
                assert_eq!((kind.as_str(), &object["metadata"]["name"]), ("ADDED", &json!(name)));
            }
        }
    }
}

#[tokio::test]
async fn known_objects_are_readable_without_a_quorum_or_a_loaded_cache() {
    let store = SharedStore::open(RevisionTracking::Progress).await;
    let (registry, _shutdown) = registry_over(store.clone()).await;
    send(&registry, Method::POST, MAPS, map("a", "1")).await.unwrap();
    registry.0.storage.caches.invalidate(&crate::storage::key::kind_path("", "configmaps"));
    store.has_quorum.store(false, Ordering::Relaxed);

    let lister = registry.lister();
    let found = lister.get_cached_served("configmaps", "ns", "a").await.unwrap();
    assert_eq!(found["metadata"]["name"], "a");
    let unknown = lister.get_cached_served("configmaps", "ns", "b").await.unwrap_err();
    assert!(unknown.code >= 500, "only a consistent read can show that an object is absent: {unknown}");
}

#[tokio::test]
async fn watches_are_closed_and_rejected_without_a_quorum() {
    const MINUTE: Duration = Duration::from_secs(60);
    let store = SharedStore::open(RevisionTracking::Progress).await;
    let (registry, _shutdown) = registry_over(store.clone()).await;
    let version = version_of(&get(&registry, MAPS).await.unwrap());
    let uris = [
        format!("{MAPS}?watch=true"),
        format!("{MAPS}?watch=true&resourceVersion=0"),
        format!("{MAPS}?watch=true&resourceVersion={version}"),
        format!("{MAPS}?watch=true&fieldSelector=metadata.name%3Da"),
        "/api/v1/secrets?watch=true".to_owned(),
    ];
    let mut watches = Vec::new();
    for uri in &uris {
        watches.push(watch(&registry, uri).await.frames);
    }
    let mut internal = loopback::watch_from_now(&registry, ResourcePath::core("configmaps")).await.unwrap();
    tokio::time::pause();
    assert!(timeout(MINUTE, watches[0].next()).await.is_err(), "an idle store must not end a watch");

    store.has_quorum.store(false, Ordering::Relaxed);
    for (uri, frames) in uris.iter().zip(&mut watches) {
        assert_eq!(timeout(MINUTE, frames.next()).await, Ok(None), "{uri}");
        assert_eq!(get(&registry, uri).await.unwrap_err().code, 503, "{uri}");
    }
    get(&registry, &format!("{MAPS}?resourceVersion=0")).await.unwrap();

    store.has_quorum.store(true, Ordering::Relaxed);
    assert!(timeout(MINUTE, internal.next()).await.is_err(), "the server's own watches must stay open");
    let mut resumed = watch(&registry, &uris[2]).await;
    assert!(timeout(MINUTE, resumed.frames.next()).await.is_err(), "a new watch must stay open");
}

#[tokio::test]
async fn watch_does_not_replay_changes_already_read() {
    let store = SharedStore::open(RevisionTracking::Reads).await;
    let (registry, _shutdown) = registry_over(store.clone()).await;
    send(&registry, Method::POST, MAPS, map("a", "1")).await.unwrap();
    assert_eq!(names(&get(&registry, MAPS).await.unwrap()), ["a"]);

    store.flowing.send_replace(false);
    send(&registry, Method::POST, MAPS, map("b", "1")).await.unwrap();
    let list = get(&registry, MAPS).await.unwrap();
    assert_eq!(names(&list), ["a", "b"], "the store is ahead of the caches");
    let known = version_of(&list);
    let mut after = watch(&registry, &format!("{MAPS}?watch=true&resourceVersion={known}")).await;
    let mut all = watch(&registry, &format!("{MAPS}?watch=true")).await;
    for name in ["a", "b"] {
        assert_eq!(event(&mut all).await.1["metadata"]["name"], name);
    }
    store.flowing.send_replace(true);
    send(&registry, Method::POST, MAPS, map("c", "1")).await.unwrap();
    for frames in [&mut after, &mut all] {
        assert_eq!(event(frames).await.1["metadata"]["name"], "c");
    }
}

#[tokio::test]
async fn serves_crd_from_another_server_before_its_watch_event() {
    let store = SharedStore::open(RevisionTracking::Reads).await;
    let (one, _shutdown) = registry_over(store.clone()).await;
    let other_store = SharedStore::over(store.inner.clone(), RevisionTracking::Reads);
    let other = Registry::new(other_store.clone(), Config::default());
    let shutdown = CancellationToken::new();
    other.start(shutdown.clone()).await.unwrap();

    other_store.flowing.send_replace(false);
    let definition = json!({
        "metadata": {"name": "boats.example.com"},
        "spec": {
            "group": "example.com", "scope": "Namespaced",
            "names": {"plural": "boats", "singular": "boat", "kind": "Boat"},
            "versions": [{"name": "v1", "served": true, "storage": true,
                          "schema": {"openAPIV3Schema": {"type": "object"}}}],
        },
    });
    send(&one, Method::POST, "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition)
        .await
        .unwrap();
    let is_served = || other.resources().serves("example.com", "v1");
    assert!(!is_served());
    catch_up_definitions(&other).await;
    assert!(is_served());
    shutdown.cancel();
}
