//! Kinds served in several versions: each is a complete view of the same object.

use super::*;

const HPAS: &str = "/namespaces/ns/horizontalpodautoscalers";

fn event_of(name: &str) -> Value {
    json!({"metadata": {"name": name, "namespace": "ns"}, "eventTime": "2026-01-02T03:04:05.000006Z",
        "reportingController": "boats.example/pilot", "reportingInstance": "pilot-0", "action": "Dock",
        "reason": "Docked", "note": "at the quay", "type": "Normal",
        "regarding": {"kind": "Pod", "namespace": "ns", "name": "boat"}})
}

#[tokio::test]
async fn an_event_is_read_and_watched_in_both_groups() {
    let (registry, _shutdown) = registry().await;
    let new = "/apis/events.k8s.io/v1/namespaces/ns/events";
    let old = "/api/v1/namespaces/ns/events";
    let mut watched = watch(&registry, &format!("{new}?watch=true")).await;
    let created = send(&registry, Method::POST, new, event_of("e")).await.unwrap();
    assert_eq!(
        (&created["note"], &created["apiVersion"]),
        (&json!("at the quay"), &json!("events.k8s.io/v1"))
    );
    assert_eq!(created["metadata"]["managedFields"][0]["apiVersion"], "events.k8s.io/v1");
    assert_eq!(event(&mut watched).await, ("ADDED".to_owned(), created.clone()));

    let read = get(&registry, &format!("{old}/e")).await.unwrap();
    assert_eq!((&read["message"], &read["involvedObject"]["name"]), (&json!("at the quay"), &json!("boat")));
    assert_eq!(read["metadata"]["uid"], created["metadata"]["uid"]);
    for query in ["regarding.name=boat", "reason=Docked", "metadata.name=e"] {
        let list = get(&registry, &format!("{new}?fieldSelector={query}")).await.unwrap();
        assert_eq!(list["items"][0]["note"], "at the quay", "{query}");
        assert!(list["items"][0].get("kind").is_none());
    }

    let patch = json!({"message": "gone to sea"});
    send(&registry, Method::PATCH, &format!("{old}/e"), patch).await.unwrap();
    let (kind, changed) = event(&mut watched).await;
    assert_eq!((kind.as_str(), &changed["note"]), ("MODIFIED", &json!("gone to sea")));
    send(&registry, Method::DELETE, &format!("{new}/e"), Value::Null).await.unwrap();
    let (kind, last) = event(&mut watched).await;
    assert_eq!((kind.as_str(), &last["note"]), ("DELETED", &json!("gone to sea")));
    assert_eq!(get(&registry, &format!("{old}/e")).await.unwrap_err().code, 404);
}

#[tokio::test]
async fn events_group_validates_more_strictly() {
    let (registry, _shutdown) = registry().await;
    let about = json!({"kind": "Pod", "namespace": "ns", "name": "boat"});
    let old = json!({"metadata": {"name": "old"}, "involvedObject": about, "message": "m"});
    send(&registry, Method::POST, "/api/v1/namespaces/ns/events", old).await.unwrap();
    let new = json!({"metadata": {"name": "new"}, "regarding": about, "note": "m"});
    let rejected = send(&registry, Method::POST, "/apis/events.k8s.io/v1/namespaces/ns/events", new).await;
    assert_eq!(rejected.unwrap_err().code, 422);
}

#[tokio::test]
async fn autoscaler_round_trips_through_v1() {
    let (registry, _shutdown) = registry().await;
    let v1 = format!("/apis/autoscaling/v1{HPAS}");
    let v2 = format!("/apis/autoscaling/v2{HPAS}");
    let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"});
    let memory = json!({"type": "Resource", "resource": {"name": "memory",
        "target": {"type": "Utilization", "averageUtilization": 60}}});
    let created = json!({"metadata": {"name": "h"}, "spec": {"maxReplicas": 5, "scaleTargetRef": target,
        "metrics": [memory]}});
    let created = send(&registry, Method::POST, &v2, created).await.unwrap();
    let read = get(&registry, &format!("{v1}/h")).await.unwrap();
    let annotations = read["metadata"]["annotations"].as_object().unwrap();
    assert!(annotations["autoscaling.alpha.kubernetes.io/metrics"].as_str().unwrap().contains("memory"));
    assert!(created["metadata"].get("annotations").is_none());

    let patch = json!({"spec": {"maxReplicas": 7}});
    let patched = send(&registry, Method::PATCH, &format!("{v1}/h"), patch).await.unwrap();
    assert_eq!(
        (&patched["apiVersion"], &patched["spec"]["maxReplicas"]),
        (&json!("autoscaling/v1"), &json!(7))
    );
    let after = get(&registry, &format!("{v2}/h")).await.unwrap();
    assert_eq!((&after["spec"]["maxReplicas"], &after["spec"]["metrics"]), (&json!(7), &json!([memory])));
    assert!(after["metadata"].get("annotations").is_none());

    let simple = json!({"metadata": {"name": "s"}, "spec": {"maxReplicas": 2, "scaleTargetRef": target,
        "targetCPUUtilizationPercentage": 50}});
    send(&registry, Method::POST, &v1, simple).await.unwrap();
    let metrics = get(&registry, &format!("{v2}/s")).await.unwrap()["spec"]["metrics"].take();
    assert_eq!(metrics[0]["resource"]["target"]["averageUtilization"], 50);
}

#[tokio::test]
async fn ip_address_object_shares_service_lifetime() {
    let (registry, _shutdown) = registry().await;
    let services = "/api/v1/namespaces/ns/services";
    let addresses = "/apis/networking.k8s.io/v1/ipaddresses";
    let created = json!({"metadata": {"name": "buoy"}, "spec": {"ports": [{"port": 7}]}});
    let created = send(&registry, Method::POST, services, created).await.unwrap();
    let ip = created["spec"]["clusterIP"].as_str().unwrap().to_owned();
    let object = get(&registry, &format!("{addresses}/{ip}")).await.unwrap();
    assert_eq!(
        object["spec"]["parentRef"],
        json!({"resource": "services", "namespace": "ns", "name": "buoy"})
    );
    assert_eq!(object["metadata"]["managedFields"][0]["manager"], "kube-apiserver");
    send(&registry, Method::DELETE, &format!("{services}/buoy"), Value::Null).await.unwrap();
    assert_eq!(get(&registry, &format!("{addresses}/{ip}")).await.unwrap_err().code, 404);

    let held = json!({"metadata": {"name": ip}, "spec": {"parentRef": {"resource": "boats", "name": "b"}}});
    send(&registry, Method::POST, addresses, held).await.unwrap();
    let requested = json!({"metadata": {"name": "next"}, "spec": {"clusterIP": ip, "ports": [{"port": 7}]}});
    assert_eq!(send(&registry, Method::POST, services, requested.clone()).await.unwrap_err().code, 422);
    send(&registry, Method::DELETE, &format!("{addresses}/{ip}"), Value::Null).await.unwrap();
    send(&registry, Method::POST, services, requested).await.unwrap();
}

#[tokio::test]
async fn reports_unknown_paths() {
    let (registry, _shutdown) = registry().await;
    let rows = [
        (Method::POST, format!("{MAPS}/a"), 405),
        (Method::PUT, MAPS.to_owned(), 405),
        (Method::PATCH, MAPS.to_owned(), 405),
        (Method::GET, format!("{MAPS}/..%2Fsecrets"), 404),
        (Method::GET, "/apis/apps/v1/namespaces/ns/deployments/none/status/extra".to_owned(), 404),
    ];
    for (method, path, code) in rows {
        let rejected = send(&registry, method.clone(), &path, json!({})).await.unwrap_err();
        assert_eq!(rejected.code, code, "{method} {path}");
        assert!(rejected.details.is_none_or(|details| details.kind.is_empty()), "{method} {path}");
    }
}

#[tokio::test]
async fn waiting_crd_acquires_released_names() {
    let (registry, _shutdown) = registry().await;
    let uri = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    let lamps = |plural: &str| {
        json!({"metadata": {"name": format!("{plural}.gold.test")}, "spec": {"group": "gold.test", "scope": "Namespaced",
            "names": {"plural": plural, "kind": "Lamp"}, "versions": [{"name": "v1", "served": true, "storage": true,
                "schema": {"openAPIV3Schema": {"type": "object"}}}]}})
    };
    for plural in ["lamps", "lights"] {
        send(&registry, Method::POST, uri, lamps(plural)).await.unwrap();
    }
    let lights = "/apis/gold.test/v1/namespaces/ns/lights";
    assert_eq!(get(&registry, lights).await.unwrap_err().code, 404, "the kind name is already in use");
    send(&registry, Method::DELETE, &format!("{uri}/lamps.gold.test"), Value::Null).await.unwrap();
    while get(&registry, lights).await.is_err() {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn custom_objects_outlive_the_version_that_they_were_stored_in() {
    let (registry, _shutdown) = registry().await;
    let versions = |storage: &str| {
        let schema = json!({"type": "object", "properties": {"spec": {"type": "object", "properties": {
            "watts": {"type": "integer"}}}}});
        let version = |name: &str| {
            let schema = json!({ "openAPIV3Schema": schema });
            json!({"name": name, "served": true, "storage": name == storage, "schema": schema})
        };
        json!([version("v1beta1"), version("v1")])
    };
    let uri = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    let names = json!({"plural": "lamps", "kind": "Lamp"});
    let definition = json!({"metadata": {"name": "lamps.gold.test"}, "spec": {"group": "gold.test",
        "scope": "Namespaced", "names": names, "versions": versions("v1beta1")}});
    send(&registry, Method::POST, uri, definition).await.unwrap();
    let path = |version: &str| format!("/apis/gold.test/{version}/namespaces/ns/lamps");
    let lamp = |version: &str| {
        json!({"apiVersion": format!("gold.test/{version}"), "kind": "Lamp", "metadata": {"name": version},
            "spec": {"watts": 5}})
    };
    for version in ["v1beta1", "v1"] {
        let created = send(&registry, Method::POST, &path(version), lamp(version)).await.unwrap();
        let same =
            send(&registry, Method::PUT, &format!("{}/{version}", path(version)), created.clone()).await;
        assert_eq!(same.unwrap(), created, "an update that changes nothing");
    }

    let changed = json!({"spec": {"versions": versions("v1")}});
    send(&registry, Method::PATCH, &format!("{uri}/lamps.gold.test"), changed).await.unwrap();
    let read = get(&registry, &format!("{}/v1beta1", path("v1"))).await.unwrap();
    assert_eq!((&read["apiVersion"], &read["spec"]), (&json!("gold.test/v1"), &json!({"watts": 5})));
    let same = send(&registry, Method::PUT, &format!("{}/v1beta1", path("v1")), read.clone()).await.unwrap();
    // An update that changes nothing still stores the object in the new version.
    assert_ne!(same["metadata"]["resourceVersion"], read["metadata"]["resourceVersion"]);
    assert_eq!((&same["spec"], &same["metadata"]["generation"]), (&read["spec"], &json!(1)));
    let older = get(&registry, &path("v1beta1")).await.unwrap();
    assert!(older["items"].as_array().unwrap().iter().all(|lamp| lamp["apiVersion"] == "gold.test/v1beta1"));
}
