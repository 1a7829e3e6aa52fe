//! Tests the Rust and Go test libraries against the freshly built binary.

use coracle_test_support::{Go, cache_variables};
use coracle_testkit::{Builder, Cluster, eventually};
use k8s_openapi::api::core::v1::Pod;
use serde_json::json;

use crate::harness::{coracle_binary, get_ok};

const ROOT: &str = env!("CORACLE_ROOT");

/// Returns the library's builder for the binary under test.
fn testkit_cluster() -> Builder {
    let builder = Cluster::start().program(coracle_binary());
    cache_variables().into_iter().fold(builder, |builder, (name, value)| builder.env(name, value))
}

/// Starts a cluster and waits until a loaded image responds on a node port that all such clusters use.
async fn serving() -> Cluster {
    let service = format!("{ROOT}/sdk/go/testdata/service.yaml");
    let cluster = testkit_cluster().agents(2).manifest(service).await.unwrap();
    cluster.load_image(format!("{ROOT}/wasm-samples/prebuilt/hello.wasm"), Some("app:v1")).await.unwrap();
    let pod = json!({"metadata": {"name": "app", "labels": {"app": "app"}},
        "spec": {"containers": [{"name": "app", "image": "app:v1", "imagePullPolicy": "Never"}]}});
    let pods = kube::Api::<Pod>::default_namespaced(cluster.client());
    pods.create(&kube::api::PostParams::default(), &serde_json::from_value(pod).unwrap()).await.unwrap();
    let address = format!("{}:30080", cluster.node_ips()[1]);
    eventually("the node port", || get_ok(&address)).await.unwrap();
    cluster
}

#[tokio::test]
async fn rust_clusters_run_concurrently_and_stop_on_drop() {
    let (one, other) = tokio::join!(serving(), serving());
    assert_ne!(one.node_ips(), other.node_ips());
    let refused = one.load_image("missing.wasm", Some("a:v1")).await.unwrap_err();
    assert!(refused.to_string().contains("missing.wasm"), "{refused}");
    let dir = one.data_dir().to_owned();
    let url = one.config().cluster_url.to_string();
    assert!(std::fs::read_to_string(one.kubeconfig()).unwrap().contains(url.trim_end_matches('/')));
    drop(one);
    assert!(!dir.exists() && other.data_dir().exists());
}

#[tokio::test]
async fn rust_clusters_report_startup_errors() {
    let refused = testkit_cluster().manifest("missing.yaml").await.unwrap_err();
    assert!(refused.to_string().contains("missing.yaml"), "{refused}");
    let refused = Cluster::start().program("/no/such/program").await.unwrap_err();
    assert!(refused.to_string().contains("CORACLE_BIN"), "{refused}");
}

#[test]
fn the_go_module_passes_its_tests() {
    let Some(mut go) = Go::find().and_then(|go| go.in_module("sdk/go")) else { return };
    let output = go
        .args(["test", "-count=1", "-vet=off"])
        // Optimizing client-go takes longer than the tests. Other tests share the compiled standard library.
        .args(["-gcflags=all=-N -l -dwarf=false", "-gcflags=std=", "."])
        .env("CORACLE_BIN", coracle_binary())
        .envs(cache_variables())
        .output()
        .unwrap();
    let printed = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && printed.starts_with("ok"), "{printed}");
}
