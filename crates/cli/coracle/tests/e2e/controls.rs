//! The commands for ephemeral clusters: `snapshot` and `up --from`, `fault`, `clock` and `reset`.

use std::path::Path;

use serde_json::Value;

use crate::harness::{Cluster, failure, output};

const MANIFEST: &str = "apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: things.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {plural: things, kind: Thing}
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
---
{apiVersion: example.com/v1, kind: Thing, metadata: {name: one}}
---
{apiVersion: v1, kind: Secret, metadata: {name: word}, data: {it: c2VzYW1l}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: app}
spec:
  selector: {matchLabels: {app: app}}
  template:
    metadata: {labels: {app: app}}
    spec: {containers: [{name: c, image: example.com/app:v1, imagePullPolicy: Never}]}
";

/// Starts an ephemeral cluster with its code cache below `dir`.
fn up(dir: &Path, flags: &[&str]) -> Cluster {
    std::fs::create_dir_all(dir).unwrap();
    Cluster::start().ephemeral_defaults().cold().env("XDG_CACHE_HOME", dir).flags(flags).launch().unwrap()
}

fn kubeconfig(cluster: &Cluster) -> String {
    format!("--kubeconfig={}", cluster.kubeconfig().display())
}

async fn get(cluster: &Cluster, path: &str) -> anyhow::Result<Value> {
    Ok(cluster.client().request(http::Request::get(path).body(Vec::new())?).await?)
}

/// Waits until the only pod is Running and returns its UID.
async fn running_pod(cluster: &Cluster) -> Value {
    let is_running = |pods: &Value| pods["items"][0]["status"]["phase"] == "Running";
    let pods = cluster.until_object("/api/v1/namespaces/default/pods", is_running).await.unwrap();
    pods["items"][0]["metadata"]["uid"].clone()
}

fn compiled(home: &Path) -> usize {
    std::fs::read_dir(home.join("coracle/code"))
        .unwrap()
        .filter(|file| file.as_ref().unwrap().file_name() != "key")
        .count()
}

#[tokio::test]
async fn clusters_start_from_a_snapshot_with_its_objects_images_and_code() {
    let temp = tempfile::tempdir().unwrap();
    let at = |name: &str| temp.path().join(name).to_str().unwrap().to_owned();
    std::fs::write(at("app.yaml"), MANIFEST).unwrap();
    let cluster = up(&temp.path().join("a"), &["-f", &at("app.yaml")]);
    let module = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../wasm-samples/prebuilt/hello.wasm");
    output(cluster.data_dir(), &["image", "load", module, "example.com/app:v1"]);
    // Skip the pull back-off: the pod was created before its image was loaded.
    output(cluster.data_dir(), &["cluster", "clock", "--advance", "240h", &kubeconfig(&cluster)]);
    let pod = running_pod(&cluster).await;
    output(cluster.data_dir(), &["cluster", "snapshot", &at("snapshot"), &kubeconfig(&cluster)]);
    assert!(
        failure(cluster.data_dir(), &["cluster", "snapshot", &at("snapshot"), &kubeconfig(&cluster)])
            .contains("already exists")
    );
    let time = output(cluster.data_dir(), &["cluster", "clock", &kubeconfig(&cluster)]);
    drop(cluster);

    // Without a node nothing is compiled, so the code must come from the snapshot.
    let cluster = up(&temp.path().join("b"), &["--from", &at("snapshot"), "--agents", "0"]);
    assert!(compiled(&temp.path().join("b")) > 0);
    assert!(output(cluster.data_dir(), &["cluster", "clock", &kubeconfig(&cluster)]) >= time);
    output(cluster.data_dir(), &["cluster", "reset", "default", &kubeconfig(&cluster)]);
    assert!(get(&cluster, "/apis/example.com/v1/namespaces/default/things/one").await.is_err());
    drop(cluster);

    let cluster = up(&temp.path().join("b"), &["--from", &at("snapshot")]);
    get(&cluster, "/apis/example.com/v1/namespaces/default/things/one").await.unwrap();
    assert_eq!(
        get(&cluster, "/api/v1/namespaces/default/secrets/word").await.unwrap()["data"]["it"],
        "c2VzYW1l"
    );
    assert_ne!(running_pod(&cluster).await, pod);
    assert!(
        failure(cluster.data_dir(), &["up", "--ephemeral", "--port=0", "--from", &at("b")])
            .contains("invalid snapshot")
    );
}

#[tokio::test]
async fn cli_injects_and_clears_faults() {
    let builder = Cluster::start().ephemeral_defaults().omit("--agents");
    let cluster = builder.fake_nodes(2, "nodes: [{labels: {pool: blue}}]").await.unwrap();
    let nodes = get(&cluster, "/api/v1/nodes").await.unwrap();
    let pools: Vec<_> =
        nodes["items"].as_array().unwrap().iter().map(|node| &node["metadata"]["labels"]["pool"]).collect();
    assert_eq!(pools, ["blue", "blue"]);

    let fault = |arguments: &[&str]| {
        output(cluster.data_dir(), &[&["cluster", "fault", &kubeconfig(&cluster)], arguments].concat())
    };
    fault(&["node-down", "fake-2"]);
    fault(&["api", "--status", "503", "--verb", "list", "--resource", "nodes"]);
    assert!(get(&cluster, "/api/v1/nodes").await.unwrap_err().to_string().contains("injected fault"));
    get(&cluster, "/api/v1/nodes/fake-1").await.unwrap();
    assert!(fault(&["list"]).contains("fake-2"));
    fault(&["clear"]);
    assert!(!fault(&["list"]).contains("fake-2"));
    get(&cluster, "/api/v1/nodes").await.unwrap();
}
