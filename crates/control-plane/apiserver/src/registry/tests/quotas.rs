//! Quota accounting, including concurrent writers.

use futures::future::join_all;

use super::*;
use crate::registry::quotas::sync_quota;

const QUOTA: &str = "/api/v1/namespaces/ns/resourcequotas/q";

fn quota(hard: Value) -> Value {
    json!({"metadata": {"name": "q"}, "spec": {"hard": hard}})
}

#[tokio::test]
async fn quota_is_exact_under_concurrent_creates() {
    let store: Arc<dyn Kv> = Embedded::open(EmbeddedConfig::default()).await.unwrap();
    let (one, _shutdown) = registry_over(store.clone()).await;
    let other = Registry::new(store, Config::default());
    other.start(_shutdown.clone()).await.unwrap();
    send(&one, Method::POST, MAPS, map("before", "1")).await.unwrap();
    let uri = "/api/v1/namespaces/ns/resourcequotas";
    let created =
        send(&one, Method::POST, uri, quota(json!({"configmaps": "6", "secrets": "1"}))).await.unwrap();
    assert_eq!(created["status"], json!({}));
    // Make sure that the other server's cache has the quota.
    get(&other, QUOTA).await.unwrap();

    let names: Vec<String> = (0..40).map(|n| format!("m{n}")).collect();
    let creations = names.iter().enumerate().map(|(n, name)| {
        let registry = if n % 2 == 0 { &one } else { &other };
        send(registry, Method::POST, MAPS, map(name, "1"))
    });
    let mut created = Vec::new();
    let mut rejected = Vec::new();
    for outcome in join_all(creations).await {
        match outcome {
            Ok(object) => created.push(object["metadata"]["name"].as_str().unwrap().to_owned()),
            Err(status) => rejected.push(status),
        }
    }
    assert_eq!((created.len(), rejected.len()), (5, 35));
    assert!(rejected.iter().all(|status| status.code == 403), "{rejected:?}");
    let full = "exceeded quota: q, requested: configmaps=1, used: configmaps=6, limited: configmaps=6";
    assert!(rejected[0].message.ends_with(full), "{}", rejected[0].message);
    let used = |quota: &Value| quota["status"]["used"].clone();
    assert_eq!(used(&get(&one, QUOTA).await.unwrap()), json!({"configmaps": "6", "secrets": "0"}));

    send(&other, Method::DELETE, &format!("{MAPS}/{}", created[0]), Value::Null).await.unwrap();
    assert_eq!(used(&get(&one, QUOTA).await.unwrap())["configmaps"], "5");
    send(&one, Method::POST, &format!("{MAPS}?dryRun=All"), map("try", "1")).await.unwrap();
    send(&one, Method::POST, MAPS, map("again", "1")).await.unwrap();
    let rejected = send(&one, Method::POST, &format!("{MAPS}?dryRun=All"), map("try", "1")).await;
    assert_eq!(rejected.unwrap_err().code, 403);
}

#[tokio::test]
async fn dry_run_that_ignores_usage_fails_only_if_the_object_can_never_fit() {
    let (registry, _shutdown) = registry().await;
    send(&registry, Method::POST, MAPS, map("a", "1")).await.unwrap();
    let uri = "/api/v1/namespaces/ns/resourcequotas";
    send(&registry, Method::POST, uri, quota(json!({"configmaps": "1", "secrets": "0"}))).await.unwrap();
    for (plural, ignores_quota_usage, expected) in
        [("configmaps", false, Some(403)), ("configmaps", true, None), ("secrets", true, Some(403))]
    {
        let uri = format!("/api/v1/namespaces/ns/{plural}?dryRun=All");
        let request =
            Call { ignores_quota_usage, ..call(Method::POST, &uri, &json!({"metadata": {"name": "b"}})) };
        let denial = registry.handle(&request).await.err();
        assert_eq!(denial.as_ref().map(Status::http_code), expected, "{plural}: {denial:?}");
    }
    assert_eq!(get(&registry, &format!("{MAPS}/b")).await.unwrap_err().code, 404);
}

#[tokio::test]
async fn new_limits_are_counted_at_their_first_use() {
    let (registry, _shutdown) = registry().await;
    send(&registry, Method::POST, MAPS, map("a", "1")).await.unwrap();
    let uri = "/api/v1/namespaces/ns/resourcequotas";
    send(&registry, Method::POST, uri, quota(json!({"secrets": "5"}))).await.unwrap();
    let wider = json!({"spec": {"hard": {"configmaps": "1"}}});
    send(&registry, Method::PATCH, QUOTA, wider).await.unwrap();
    assert_eq!(send(&registry, Method::POST, MAPS, map("b", "1")).await.unwrap_err().code, 403);
    // A quota may count quotas, and still be deleted.
    let itself = json!({"spec": {"hard": {"resourcequotas": "1"}}});
    send(&registry, Method::PATCH, QUOTA, itself).await.unwrap();
    send(&registry, Method::DELETE, QUOTA, Value::Null).await.unwrap();
    send(&registry, Method::POST, MAPS, map("b", "1")).await.unwrap();
}

#[tokio::test]
async fn quota_counts_objects_from_writers_unaware_of_it() {
    let (registry, _shutdown) = registry().await;
    let uri = "/api/v1/namespaces/ns/resourcequotas";
    send(&registry, Method::POST, uri, quota(json!({"configmaps": "5"}))).await.unwrap();
    sync_quota(&registry, "ns", "q", false).await.unwrap();
    let index = registry.resources();
    let row = index.find("", "v1", "configmaps").unwrap();
    let mut late = map("late", "1");
    coracle_api::meta::set_type(&mut late, "v1", "ConfigMap");
    late["metadata"]["namespace"] = json!("ns");
    let key = row.key("ns", "late").unwrap();
    let stored = row.encode(&crate::resources::InternalObject(late)).unwrap();
    let value = row.stored.seal(&key.bytes(), &stored).unwrap();
    crate::storage::put(&*registry.0.storage.kv, key.bytes(), 0, value).await.unwrap();
    for (again, used) in [(false, "0"), (true, "1")] {
        sync_quota(&registry, "ns", "q", again).await.unwrap();
        let quota = get(&registry, QUOTA).await.unwrap();
        assert_eq!(quota["status"]["used"], json!({"configmaps": used}));
    }
}

/// Such a deletion has two writes, and a recalculation between them already excludes the pod.
#[tokio::test]
async fn forced_deletion_releases_a_pod_once() {
    const PODS: &str = "/api/v1/namespaces/ns/pods";
    let (registry, _shutdown) = registry().await;
    let account = json!({"metadata": {"name": "default"}, "automountServiceAccountToken": false});
    send(&registry, Method::POST, "/api/v1/namespaces/ns/serviceaccounts", account).await.unwrap();
    let uri = "/api/v1/namespaces/ns/resourcequotas";
    send(&registry, Method::POST, uri, quota(json!({"pods": "2"}))).await.unwrap();
    let spec = json!({"nodeName": "node", "containers": [{"name": "c", "image": "i"}]});
    let pod = |name: &str| json!({"metadata": {"name": name}, "spec": spec});
    send(&registry, Method::POST, PODS, pod("kept")).await.unwrap();

    let uri = format!("{PODS}/deleted?gracePeriodSeconds=0");
    for _ in 0..20 {
        send(&registry, Method::POST, PODS, pod("deleted")).await.unwrap();
        let recalculate = async {
            loop {
                sync_quota(&registry, "ns", "q", true).await.unwrap();
                tokio::task::yield_now().await;
            }
        };
        tokio::select! {
            deleted = send(&registry, Method::DELETE, &uri, Value::Null) => assert!(deleted.is_ok()),
            () = recalculate => {}
        }
        assert_eq!(get(&registry, QUOTA).await.unwrap()["status"]["used"]["pods"], "1");
    }
}
