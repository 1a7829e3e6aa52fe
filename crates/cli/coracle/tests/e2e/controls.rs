//! The commands for ephemeral clusters: `snapshot` and `up --from`, `fault`, `clock` and `reset`.

use std::path::{Path, PathBuf};

use anyhow::ensure;
use coracle_testkit::eventually;
use serde_json::Value;

use crate::harness::{Cluster, cold, ephemeral_cluster, failure, output, try_client_of};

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

/// Starts an ephemeral cluster with its data and code cache below `dir`. Also returns its data directory.
fn up(dir: &Path, arguments: &[&str]) -> (Cluster, PathBuf) {
    std::fs::create_dir_all(dir).unwrap();
    let cluster = Cluster::start(&|_| {
        let mut command = cold(ephemeral_cluster(dir, arguments));
        command.env("XDG_CACHE_HOME", dir);
        command
    });
    let data = cluster.data_dir().to_owned();
    (cluster, data)
}

fn kubeconfig(data: &Path) -> String {
    format!("--kubeconfig={}", data.join("kubeconfig").display())
}

async fn get(data: &Path, path: &str) -> anyhow::Result<Value> {
    let client = try_client_of(data).await?;
    Ok(client.request(http::Request::get(path).body(Vec::new())?).await?)
}

/// Waits until the only pod is Running and returns its UID.
async fn running_pod(data: &Path) -> Value {
    let running = eventually("the pod to run", || async {
        let pod = get(data, "/api/v1/namespaces/default/pods").await?["items"][0].clone();
        ensure!(pod["status"]["phase"] == "Running", "{}", pod["status"]);
        Ok(pod["metadata"]["uid"].clone())
    });
    running.await.unwrap()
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
    let (first, data) = up(&temp.path().join("a"), &["-f", &at("app.yaml")]);
    let module = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../wasm-samples/prebuilt/hello.wasm");
    output(&data, &["image", "load", module, "example.com/app:v1"]);
    // Skip the pull back-off: the pod was created before its image was loaded.
    output(&data, &["cluster", "clock", "--advance", "240h", &kubeconfig(&data)]);
    let pod = running_pod(&data).await;
    output(&data, &["cluster", "snapshot", &at("snapshot"), &kubeconfig(&data)]);
    assert!(
        failure(&data, &["cluster", "snapshot", &at("snapshot"), &kubeconfig(&data)])
            .contains("already exists")
    );
    let time = output(&data, &["cluster", "clock", &kubeconfig(&data)]);
    drop(first);

    // Without a node nothing is compiled, so the code must come from the snapshot.
    let (_second, data) = up(&temp.path().join("b"), &["--from", &at("snapshot"), "--agents", "0"]);
    assert!(compiled(&temp.path().join("b")) > 0);
    assert!(output(&data, &["cluster", "clock", &kubeconfig(&data)]) >= time);
    output(&data, &["cluster", "reset", "default", &kubeconfig(&data)]);
    assert!(get(&data, "/apis/example.com/v1/namespaces/default/things/one").await.is_err());

    let (_third, data) = up(&temp.path().join("b"), &["--from", &at("snapshot")]);
    get(&data, "/apis/example.com/v1/namespaces/default/things/one").await.unwrap();
    assert_eq!(
        get(&data, "/api/v1/namespaces/default/secrets/word").await.unwrap()["data"]["it"],
        "c2VzYW1l"
    );
    assert_ne!(running_pod(&data).await, pod);
    assert!(
        failure(&data, &["up", "--ephemeral", "--port=0", "--from", &at("b")]).contains("invalid snapshot")
    );
}

#[tokio::test]
async fn cli_injects_and_clears_faults() {
    let temp = tempfile::tempdir().unwrap();
    let config = temp.path().join("nodes.yaml");
    std::fs::write(&config, "nodes: [{labels: {pool: blue}}]").unwrap();
    let (_cluster, data) =
        up(temp.path(), &["--fake-nodes", "2", "--fake-nodes-config", config.to_str().unwrap()]);
    let nodes = get(&data, "/api/v1/nodes").await.unwrap();
    let pools: Vec<_> =
        nodes["items"].as_array().unwrap().iter().map(|node| &node["metadata"]["labels"]["pool"]).collect();
    assert_eq!(pools, ["blue", "blue"]);

    let fault =
        |arguments: &[&str]| output(&data, &[&["cluster", "fault", &kubeconfig(&data)], arguments].concat());
    fault(&["node-down", "fake-2"]);
    fault(&["api", "--status", "503", "--verb", "list", "--resource", "nodes"]);
    assert!(get(&data, "/api/v1/nodes").await.unwrap_err().to_string().contains("injected fault"));
    get(&data, "/api/v1/nodes/fake-1").await.unwrap();
    assert!(fault(&["list"]).contains("fake-2"));
    fault(&["clear"]);
    assert!(!fault(&["list"]).contains("fake-2"));
    get(&data, "/api/v1/nodes").await.unwrap();
}
