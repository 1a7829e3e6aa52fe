//! Tests of the `rancher/k3s` drop-in: replays the steps of the Testcontainers modules against a directory.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use anyhow::ensure;
use coracle_cluster::LoopbackBlock;
use coracle_test_support::isolated;
use coracle_testkit::{eventually, pod_is_ready};
use k8s_openapi::api::core::v1::{ConfigMap, Pod};
use kube::Api;
use kube::config::Kubeconfig;

use crate::harness::{client_of, coracle_binary, output, spawn_until_line, stdout};

const HELLO: &str = concat!(env!("CORACLE_ROOT"), "/wasm-samples/prebuilt/hello.wasm");
const POD: &str = "{apiVersion: v1, kind: Pod, metadata: {name: app},
    spec: {containers: [{name: app, image: 'example.test/app:v1', imagePullPolicy: Never}]}}";

/// Invokes the binary as `name`, with `root` standing in for the container's `/`.
fn named(name: &str, root: &Path, line: &str) -> Command {
    let mut command = isolated(coracle_binary());
    command.arg0(name).args(line.split(' ')).env("CORACLE_K3S_ROOT", root);
    command
}

fn config_map(namespace: &str, name: &str, value: &str) -> String {
    format!(
        "{{apiVersion: v1, kind: ConfigMap, metadata: {{namespace: {namespace}, name: {name}}}, data: {{k: {value}}}}}"
    )
}

#[tokio::test]
async fn supports_testcontainers_workflow() {
    let root = tempfile::tempdir().unwrap();
    let addresses = LoopbackBlock::reserve().unwrap();
    let root = root.path();
    let manifests = root.join("var/lib/rancher/k3s/server/manifests");
    fs::create_dir_all(manifests.join("later")).unwrap();
    for (name, text) in [
        ("a.yaml", config_map("default", "first", "one")),
        ("broken.yaml", "kind: [".to_owned()),
        ("early.yml", config_map("late", "early", "one")),
        ("skipped.yaml", config_map("default", "skipped", "one")),
        ("skipped.yaml.skip", String::new()),
        ("traefik.yaml", config_map("default", "traefik", "one")),
    ] {
        fs::write(manifests.join(name), text).unwrap();
    }
    let line = "server --disable=traefik --tls-san=localhost --bind-address=127.0.0.1 --https-listen-port=0";
    let mut server = named("coracle", root, &format!("{line} --node-ip={}", addresses.first()));
    server.env("K3S_KUBECONFIG_MODE", "644");
    let (_server, _) = spawn_until_line(server, "Node controller sync successful");

    let file = root.join("etc/rancher/k3s/k3s.yaml");
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o644);
    let text = fs::read_to_string(&file).unwrap();
    assert_eq!(Kubeconfig::from_yaml(&text).unwrap().contexts[0].name, "default");
    // Like the Testcontainers modules, connect by the name passed as `--tls-san`.
    fs::write(root.join("kubeconfig"), text.replace("https://127.0.0.1:", "https://localhost:")).unwrap();
    let client = client_of(root).await;
    let maps = Api::<ConfigMap>::default_namespaced(client.clone());
    for (name, is_applied) in [("first", true), ("skipped", false), ("traefik", false)] {
        assert_eq!(maps.get_opt(name).await.unwrap().is_some(), is_applied, "{name}");
    }

    let elsewhere = root.join("elsewhere");
    let archive = root.join("images.tar");
    output(&elsewhere, &["image", "load", HELLO, "example.test/app:v1"]);
    output(&elsewhere, &["image", "save", "-o", archive.to_str().unwrap(), "example.test/app:v1"]);
    let import = format!("-n=k8s.io images import --all-platforms {}", archive.display());
    stdout(&mut named("ctr", root, &import));
    let mut piped = named("k3s", root, "ctr -n k8s.io i import -");
    piped.stdin(File::open(&archive).unwrap());
    assert!(stdout(&mut piped).contains("example.test/app:v1"));

    fs::write(manifests.join("a.yaml"), config_map("default", "first", "other")).unwrap();
    fs::write(
        manifests.join("later/namespace.json"),
        r#"{"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "late"}}"#,
    )
    .unwrap();
    fs::write(manifests.join("pod.yaml"), POD).unwrap();
    let applied = || async {
        ensure!(maps.get("first").await?.data.unwrap_or_default()["k"] == "other");
        Api::<ConfigMap>::namespaced(client.clone(), "late").get("early").await?;
        let pod = Api::<Pod>::default_namespaced(client.clone()).get("app").await?;
        ensure!(pod_is_ready(&pod), "{:?}", pod.status);
        Ok(())
    };
    eventually("the manifests", applied).await.unwrap();
}
