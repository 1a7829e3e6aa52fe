//! Tests of endpoints and policy rules for local pods.

use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1 as core;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use serde_json::{from_value, json};

use super::{LocalPod, LocalPods, PolicyInputs, Selector};
use crate::networkpolicy;
use crate::services::service_routing;

/// A pod that the API server last saw at 10.1.0.2.
fn object(namespace: &str, app: &str) -> core::Pod {
    let containers = json!([{"name": "c", "ports": [{"name": "http", "containerPort": 8080}]}]);
    from_value(json!({
        "metadata": {"namespace": namespace, "name": app, "uid": app, "labels": {"app": app}},
        "spec": {"nodeName": "here", "containers": containers},
        "status": {"podIP": "10.1.0.2"},
    }))
    .unwrap()
}

fn running(namespace: &str, app: &str, ip: &str, ready: &str) -> LocalPods {
    let status =
        from_value(json!({"podIP": ip, "conditions": [{"type": "Ready", "status": ready}]})).unwrap();
    [(app.to_owned(), LocalPod::new(&Arc::new(object(namespace, app)), &status, true).unwrap())].into()
}

#[test]
fn local_pods_replace_reported_endpoints() {
    let slices: [EndpointSlice; 1] = from_value(json!([{
        "metadata": {"namespace": "shop", "labels": {"kubernetes.io/service-name": "web"}},
        "addressType": "IPv4",
        "ports": [{"port": 81}],
        "endpoints": [{"addresses": ["10.1.0.2"], "nodeName": "here"}, {"addresses": ["10.2.0.2"], "nodeName": "far"}],
    }]))
    .unwrap();
    for (cluster_ip, target, (namespace, app, ready), expected) in [
        ("10.0.0.9", json!(81), ("shop", "web", "True"), "10.1.0.7:81"),
        ("10.0.0.9", json!("http"), ("shop", "web", "True"), "10.1.0.7:8080"),
        ("10.0.0.9", json!("absent"), ("shop", "web", "True"), "10.2.0.2:81"),
        ("10.0.0.9", json!(81), ("shop", "web", "False"), "10.2.0.2:81"),
        ("10.0.0.9", json!(81), ("shop", "other", "True"), "10.2.0.2:81"),
        ("10.0.0.9", json!(81), ("other", "web", "True"), "10.2.0.2:81"),
        ("None", json!(81), ("shop", "web", "True"), "10.1.0.7:81 10.2.0.2:81"),
        ("None", json!("absent"), ("shop", "web", "True"), "10.2.0.2:81 10.1.0.7:0"),
    ] {
        let ports = json!([{"port": 80, "targetPort": target}]);
        let service: core::Service = from_value(json!({
            "metadata": {"namespace": "shop", "name": "web"},
            "spec": {"clusterIP": cluster_ip, "selector": {"app": "web"}, "ports": ports},
        }))
        .unwrap();
        let mut routed = service_routing(&service, &slices).unwrap();
        let selector = Selector::extract(&service, &mut routed, "here").unwrap();
        selector.add_endpoints(&mut routed, &running(namespace, app, "10.1.0.7", ready), "here");
        routed.prefer_local("here");
        let usable = routed.ports.iter().flat_map(|port| &port.endpoints).filter(|endpoint| endpoint.ready);
        let usable: Vec<_> =
            usable.map(|endpoint| format!("{}:{}", endpoint.address, endpoint.port)).collect();
        assert_eq!(usable.join(" "), expected, "{cluster_ip} {target} {namespace}/{app} {ready}");
    }
}

// Threat model: Address spoofing
#[test]
fn policies_follow_local_addresses() {
    let ingress = json!([{"from": [{"podSelector": {"matchLabels": {"app": "friend"}}}]}]);
    let policy: NetworkPolicy =
        from_value(json!({"metadata": {"namespace": "shop"}, "spec": {"ingress": ingress}})).unwrap();
    let friend = networkpolicy::Pod::from(&object("shop", "friend"));
    let inputs = PolicyInputs::new(&[Arc::new(policy)], &[], &[&friend], "here", &Default::default());
    let inputs: PolicyInputs = serde_json::from_str(&serde_json::to_string(&inputs).unwrap()).unwrap();
    let allowed = |app, ip| inputs.rules(&running("shop", app, ip, "True"), "here").peers.remove(0).addresses;
    assert_eq!(allowed("friend", "10.1.0.7"), [IpAddr::from([10, 1, 0, 7])]);
    assert!(allowed("stranger", "10.1.0.2").is_empty(), "a reused address must not inherit access");
}
