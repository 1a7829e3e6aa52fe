//! `--emulated-version` in envtest mode.

use super::*;

/// Every discovery document of kube-apiserver 1.34.3 with default flags, one per line.
const DISCOVERY_1_34: &str = include_str!("discovery-1.34.jsonl");
const AGGREGATED: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";
/// kube-apiserver 1.34 stores these kinds in a beta version, which shows in their `storageVersionHash`.
const STORED_AS_BETA: [&str; 6] = [
    "DeviceClass",
    "CustomResourceDefinition",
    "ResourceClaim",
    "ResourceClaimTemplate",
    "ResourceSlice",
    "VolumeAttributesClass",
];

fn without_beta_hashes(mut document: Value) -> Value {
    for resource in document.get_mut("resources").and_then(Value::as_array_mut).into_iter().flatten() {
        if STORED_AS_BETA.contains(&resource["kind"].as_str().unwrap()) {
            resource["storageVersionHash"].take();
        }
    }
    document
}

#[tokio::test]
async fn discovery_matches_kube_apiserver_1_34() {
    let environment = Environment::new();
    let plane = environment.start(API_SERVER, &[("CORACLE_EMULATED_VERSION", "1.34")]);
    let admin = environment.user(&plane, "admin", "system:masters").await;
    for line in DISCOVERY_1_34.lines() {
        let mut recorded: Value = serde_json::from_str(line).unwrap();
        let accept = if recorded["aggregated"] == true { AGGREGATED } else { "application/json" };
        let request = http::Request::get(recorded["path"].as_str().unwrap()).header("accept", accept);
        let served: Value = admin.request(request.body(Vec::new()).unwrap()).await.unwrap();
        let expected = without_beta_hashes(recorded["body"].take());
        assert_eq!(without_beta_hashes(served), expected, "{} as {accept}", recorded["path"]);
    }
}

#[tokio::test]
async fn older_version_hides_newer_apis_and_fields() {
    let environment = Environment::new();
    let line = format!("{API_SERVER} --emulated-version=1.33");
    let plane = environment.start(&line, &[("CORACLE_EMULATED_VERSION", "1.36")]);
    let admin = environment.user(&plane, "admin", "system:masters").await;
    let version = get(&admin, "/version").await.unwrap();
    let reported =
        ["minor", "emulationMinor", "minCompatibilityMinor", "gitVersion"].map(|name| &version[name]);
    assert_eq!(reported, ["33", "33", "32", "v1.33.0+coracle"]);
    for path in [
        "/apis/resource.k8s.io/v1",
        "/apis/resource.k8s.io/v1/deviceclasses",
        "/apis/storage.k8s.io/v1/volumeattributesclasses",
        "/openapi/v3/apis/resource.k8s.io/v1",
    ] {
        assert_eq!(get(&admin, path).await, Err(404), "{path}");
    }
    for path in ["/openapi/v2", "/openapi/v3/api/v1"] {
        let text = get(&admin, path).await.unwrap().to_string();
        let has = |name: &str| text.contains(&format!("{name}\":"));
        assert!(has("hostname") && !has("hostnameOverride") && !has("v1.DeviceClass"), "{path}");
    }

    // 1.33 does not know `hostnameOverride`, and has `resources` behind a disabled feature gate.
    let containers = json!([{"name": "c", "image": "nginx"}]);
    let spec =
        json!({"containers": containers, "hostnameOverride": "h", "resources": {"limits": {"cpu": "1"}}});
    let pods = format!("{DEFAULT}/pods");
    let pod = json!({"metadata": {"name": "p"}, "spec": spec});
    assert_eq!(
        send(&admin, Method::POST, &format!("{pods}?fieldValidation=Strict"), pod.clone()).await,
        Err(400)
    );
    let created = post(&admin, &pods, pod).await;
    assert_eq!([&created["spec"]["hostnameOverride"], &created["spec"]["resources"]], [&Value::Null; 2]);
}

#[test]
fn unsupported_version_fails_at_start() {
    let line = format!("{API_SERVER} --emulated-version=1.32");
    let output = Environment::new().command("kube-apiserver", &line).output().unwrap();
    assert!(!output.status.success() && String::from_utf8_lossy(&output.stderr).contains("from 1.33 to"));
}
