//! Pod creation, update, binding and eviction.

use super::*;

const PODS: &str = "/api/v1/namespaces/ns/pods";

/// A registry with the pod `p`.
async fn with_pod() -> (Registry, CancellationToken, Value) {
    let (registry, shutdown) = registry().await;
    let account = json!({"metadata": {"name": "default"}, "automountServiceAccountToken": false});
    send(&registry, Method::POST, "/api/v1/namespaces/ns/serviceaccounts", account).await.unwrap();
    let pod = json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c", "image": "i:1"}]}});
    let created = send(&registry, Method::POST, PODS, pod).await.unwrap();
    (registry, shutdown, created)
}

#[tokio::test]
async fn updates_may_omit_fields_set_by_admission() {
    let (registry, _shutdown, created) = with_pod().await;
    let uri = format!("{PODS}/p");
    let nothing = json!({"spec": {"priority": null, "tolerations": null}});
    let same = send(&registry, Method::PATCH, &uri, nothing).await.unwrap();
    assert_eq!((&same["spec"], &same["metadata"]["generation"]), (&created["spec"], &json!(1)));
    let manifest = json!({"metadata": {"name": "p"}, "spec": {"serviceAccountName": "default",
        "containers": [{"name": "c", "image": "i:2"}]}});
    let changed = send(&registry, Method::PUT, &uri, manifest).await.unwrap();
    assert_eq!(changed["spec"]["tolerations"], created["spec"]["tolerations"]);
    assert_eq!(changed["metadata"]["generation"], 2);
}

#[tokio::test]
async fn binding_sets_zone_and_eviction_sets_condition() {
    let (registry, _shutdown, _) = with_pod().await;
    let node = json!({"metadata": {"name": "n", "labels": {"topology.kubernetes.io/zone": "z"}}});
    send(&registry, Method::POST, "/api/v1/nodes", node).await.unwrap();
    let target = json!({"kind": "Node", "name": "n"});
    let uri = format!("{PODS}/p/binding");
    let nameless = send(&registry, Method::POST, &uri, json!({ "target": target })).await.unwrap_err();
    assert_eq!(nameless.code, 400);
    let binding = json!({"metadata": {"name": "p"}, "target": target});
    send(&registry, Method::POST, &uri, binding).await.unwrap();
    let bound = get(&registry, &format!("{PODS}/p")).await.unwrap();
    assert_eq!(bound["metadata"]["labels"], json!({"topology.kubernetes.io/zone": "z"}));

    let version = bound["metadata"]["resourceVersion"].clone();
    let eviction = json!({"metadata": {"name": "p"},
        "deleteOptions": {"preconditions": {"resourceVersion": version}}});
    send(&registry, Method::POST, &format!("{PODS}/p/eviction"), eviction).await.unwrap();
    let leaving = get(&registry, &format!("{PODS}/p")).await.unwrap();
    assert!(leaving["metadata"]["deletionTimestamp"].is_string());
    assert_eq!(leaving["status"]["conditions"][1]["reason"], "EvictionByEvictionAPI");
}

#[tokio::test]
async fn node_can_read_objects_referenced_by_its_pods() {
    let (registry, _shutdown, _) = with_pod().await;
    let claim = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    let ephemeral = json!({"volumeClaimTemplate": {"spec": claim}});
    let spec = json!({"nodeName": "n", "containers": [{"name": "c", "image": "i:1"}], "volumes": [
        {"name": "own", "ephemeral": ephemeral}, {"name": "s", "secret": {"secretName": "t"}}]});
    send(&registry, Method::POST, PODS, json!({"metadata": {"name": "q"}, "spec": spec})).await.unwrap();
    registry.lister().list("", "pods").await.unwrap();
    let relations = NodeRelations::new(registry.0.storage.caches.clone());
    for (plural, name, want) in [
        ("persistentvolumeclaims", "q-own", true),
        ("persistentvolumeclaims", "q-s", false),
        ("serviceaccounts", "default", true),
        ("secrets", "t", true),
        ("secrets", "q", false),
        ("pods", "q", true),
        ("pods", "p", false),
    ] {
        assert_eq!(relations.is_related("n", "ns", plural, name), want, "{plural} {name}");
    }
    assert!(!relations.is_related("other", "ns", "secrets", "t"));
    // The first selector is served from the cache's index, which has no entry for unscheduled pods.
    for (selector, want) in [("spec.nodeName%3Dn", "q"), ("spec.nodeName%3D", "p")] {
        let list = get(&registry, &format!("{PODS}?fieldSelector={selector}")).await.unwrap();
        assert_eq!(list["items"].as_array().unwrap().len(), 1, "{selector}");
        assert_eq!(list["items"][0]["metadata"]["name"], want);
    }
}
