//! Tests `coracle up` the way the test libraries start it.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::Stdio;

use serde_json::Value;

use crate::harness::{Process, TIMEOUT, coracle, output};

#[tokio::test]
async fn supervised_cluster_prints_json_loads_images_and_exits_on_eof() {
    let home = tempfile::tempdir().unwrap();
    let root = env!("CORACLE_ROOT");
    let line = "up --ephemeral --port 0 --node-ip auto --exit-with-stdin -o json -f";
    let mut up = coracle(home.path(), &line.split(' ').collect::<Vec<_>>());
    up.arg(format!("{root}wasm-samples/hello.yaml")).stdin(Stdio::piped());
    let mut up = Process::spawn_piped(&mut up);
    let mut lines = BufReader::new(up.child.stdout.take().unwrap()).lines();
    let ready: Value = serde_json::from_str(&lines.next().unwrap().unwrap()).unwrap();
    assert_eq!(ready["pid"], up.child.id());
    assert_ne!(ready["nodeIPs"][0].as_str().unwrap(), "127.0.0.1");

    let data = Path::new(ready["dataDir"].as_str().unwrap());
    output(data, &["image", "load", &format!("{root}images/prebuilt/toolbox.wasm"), "loaded:v1"]);
    coracle_pki::tls::install();
    let client =
        coracle_client::remote(Path::new(ready["kubeconfig"].as_str().unwrap()), "test").await.unwrap();
    let pods = kube::Api::<k8s_openapi::api::core::v1::Pod>::default_namespaced(client);
    let container = r#"{"name": "c", "image": "loaded:v1", "command": ["sleep", "600"]}"#;
    let pod = format!(r#"{{"metadata": {{"name": "p"}}, "spec": {{"containers": [{container}]}}}}"#);
    pods.create(&Default::default(), &serde_json::from_str(&pod).unwrap()).await.unwrap();
    let running =
        kube::runtime::wait::await_condition(pods, "p", kube::runtime::conditions::is_pod_running());
    tokio::time::timeout(TIMEOUT, running).await.unwrap().unwrap();

    drop(up.child.stdin.take());
    assert!(lines.next().is_none());
    assert!(up.wait().success());
    assert!(!data.exists());
}
