//! Tests informers against a fake API.

use std::convert::Infallible;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use k8s_openapi::api::core::v1::{ConfigMap, Service};
use kube::client::Body;
use serde_json::json;

use coracle_test_support::fake_api::FakeApi;

use super::reflector::UNAVAILABLE_RETRY_MAX;
use super::*;

fn map(name: &str, data: serde_json::Value) -> serde_json::Value {
    json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": name }, "data": data })
}

async fn has(maps: &Informer<ConfigMap>, count: usize) {
    while maps.len() != count {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn backs_off_after_interrupted_lists() {
    let api = FakeApi::default();
    api.put("configmaps", map("a", json!({})));
    api.set_lists_expire(true);
    let stop = CancellationToken::new();
    let maps = Informers::new(api.client("informers"), stop.clone()).get::<ConfigMap>();
    tokio::time::sleep(Duration::from_secs(300)).await;
    assert!((5..40).contains(&api.watch_count()), "{} lists in five minutes", api.watch_count());
    assert!(!maps.has_synced());
    api.set_lists_expire(false);
    tokio::time::timeout(Duration::from_secs(60), maps.synced()).await.unwrap();
    stop.cancel();
}

#[tokio::test(start_paused = true)]
async fn reconnects_promptly_after_a_long_quorum_loss() {
    let api = FakeApi::default();
    api.set_unavailable("informers", true);
    let stop = CancellationToken::new();
    let maps = Informers::new(api.client("informers"), stop.clone()).get::<ConfigMap>();
    tokio::time::sleep(Duration::from_secs(300)).await;
    assert!(!maps.has_synced());
    api.set_unavailable("informers", false);
    tokio::time::timeout(UNAVAILABLE_RETRY_MAX * 2, maps.synced()).await.unwrap();
    stop.cancel();
}

#[tokio::test(start_paused = true)]
async fn retries_a_missing_resource_promptly_unless_quiet() {
    for (code, is_quiet, expected) in [(404_u16, false, 140..170), (404, true, 5..40), (403, false, 5..40)] {
        let requests = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&requests);
        let service = tower::service_fn(move |_: http::Request<Body>| {
            counter.fetch_add(1, Ordering::Relaxed);
            let response = http::Response::builder().status(code).body(Body::empty()).unwrap();
            std::future::ready(Ok::<_, Infallible>(response))
        });
        let stop = CancellationToken::new();
        let informers = if is_quiet { Informers::quiet } else { Informers::new };
        let _maps = informers(kube::Client::new(service, "default"), stop.clone()).get::<ConfigMap>();
        tokio::time::sleep(Duration::from_secs(300)).await;
        let count = requests.load(Ordering::Relaxed);
        assert!(expected.contains(&count), "{code}, quiet: {is_quiet}: {count} requests in five minutes");
        stop.cancel();
    }
}

#[tokio::test(start_paused = true)]
async fn undecodable_object_does_not_hide_others() {
    let api = FakeApi::default();
    api.put("configmaps", map("a", json!("no map at all")));
    api.put("configmaps", map("b", json!({})));
    let stop = CancellationToken::new();
    let maps = Informers::new(api.client("informers"), stop.clone()).get::<ConfigMap>();
    maps.synced().await;
    assert_eq!(maps.len(), 1);
    api.put("configmaps", map("a", json!({})));
    tokio::time::timeout(Duration::from_secs(60), has(&maps, 2)).await.unwrap();
    stop.cancel();
}

#[tokio::test(start_paused = true)]
async fn a_condition_without_a_time_does_not_hide_its_object() {
    let api = FakeApi::default();
    let conditions =
        json!([{"type": "A", "status": "True"}, {"type": "B", "status": "True", "lastTransitionTime": null}]);
    let status = json!({ "conditions": conditions });
    api.put(
        "services",
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "a"}, "status": status}),
    );
    let stop = CancellationToken::new();
    let services = Informers::new(api.client("informers"), stop.clone()).get::<Service>();
    services.synced().await;
    assert_eq!(services.len(), 1);
    stop.cancel();
}

#[tokio::test(start_paused = true)]
async fn filtered_subscriber_sees_only_matching_objects() {
    let api = FakeApi::default();
    api.put("configmaps", map("a", json!({})));
    api.put("configmaps", map("b", json!({ "is": "shown" })));
    let stop = CancellationToken::new();
    let all = Informers::new(api.client("informers"), stop.clone()).get::<ConfigMap>();
    let some = all.clone().filtered(|map| map.data.iter().flatten().any(|(key, _)| key == "is"));
    some.synced().await;
    assert_eq!((all.len(), some.len()), (2, 1));
    assert!(some.get(Some("default"), "a").is_none() && some.get(Some("default"), "b").is_some());
    let mut changes = some.subscribe();
    let mut reported = async || match changes.next().await.unwrap() {
        Delta::Added(map) => format!("+{}", map.metadata.name.as_deref().unwrap()),
        Delta::Updated { new, .. } => format!("~{}", new.metadata.name.as_deref().unwrap()),
        Delta::Deleted(map) => format!("-{}", map.metadata.name.as_deref().unwrap()),
    };
    assert_eq!(reported().await, "+b");
    api.put("configmaps", map("a", json!({ "is": "shown" })));
    assert_eq!(reported().await, "+a");
    api.put("configmaps", map("b", json!({})));
    assert_eq!(reported().await, "-b");
    stop.cancel();
}

#[tokio::test(start_paused = true)]
async fn partition_reports_additions_and_removals() {
    let api = FakeApi::default();
    api.put("configmaps", map("a", json!({"side": "left"})));
    api.put("configmaps", map("b", json!({"side": "right"})));
    let stop = CancellationToken::new();
    let maps = Informers::new(api.client("informers"), stop.clone()).get::<ConfigMap>();
    maps.synced().await;
    let left = maps.partition("side", |map| Some(map.data.as_ref()?.get("side")?), "left");
    let mut changes = left.subscribe();
    let mut next = async || {
        let change = changes.next().await?;
        Some((matches!(change, Delta::Added(_)), change.object().metadata.name.clone()?))
    };
    assert_eq!(next().await, Some((true, "a".to_owned())));
    api.put("configmaps", map("b", json!({"side": "left"})));
    assert_eq!(next().await, Some((true, "b".to_owned())));
    api.put("configmaps", map("a", json!({"side": "right"})));
    assert_eq!(next().await, Some((false, "a".to_owned())));
    assert_eq!(left.len(), 1);
    stop.cancel();
    assert_eq!(next().await, None);
}

#[tokio::test(start_paused = true)]
async fn lists_again_when_it_is_ahead_of_the_server() {
    let api = FakeApi::default();
    api.put("configmaps", map("a", json!({})));
    let maps = Informers::new(api.client("informers"), CancellationToken::new()).get::<ConfigMap>();
    has(&maps, 1).await;
    api.roll_back();
    tokio::time::timeout(Duration::from_secs(60), has(&maps, 0)).await.unwrap();
}
