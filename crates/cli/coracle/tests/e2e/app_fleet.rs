//! Releases of one worker to ten devices, some of which are offline.

use anyhow::{Context as _, Result, bail, ensure};
use futures::{StreamExt as _, TryStreamExt as _};
use http::Request;
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::api::{Patch, PatchParams, WatchEvent, WatchParams};
use kube::{Api, ResourceExt as _};
use serde_json::{Value, json};

use crate::harness::{Cluster, TIMEOUT, WITHOUT_WORKERS, ready_condition, send};

const HELLO: &[u8] = include_bytes!("../../../../../wasm-samples/prebuilt/hello.wasm");
const CRASH: &[u8] = include_bytes!("../../../../../wasm-samples/prebuilt/crash.wasm");
const DEPLOY: &str = "/coracle/v1/namespaces/default/apps/sensor?wait=true&type=worker&eachNode=site=plant";
const APP: &str = "/apis/apps.coracle.dev/v1alpha1/namespaces/default/apps/sensor";
const PODS: &str = "/api/v1/namespaces/default/pods";

async fn deploy(cluster: &Cluster, module: &[u8]) -> Result<(u16, Value)> {
    let (code, text) = send(&cluster.client(), Request::put(DEPLOY).body(module.to_vec())?).await?;
    Ok((code, serde_json::from_str(&text)?))
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list["items"].as_array().into_iter().flatten()
}

fn release_of(pod: &Value) -> &Value {
    &pod["metadata"]["labels"]["apps.coracle.dev/release"]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bad_release_stops_at_one_device_and_offline_ones_get_the_good_one() -> Result<()> {
    let cluster = Cluster::machines();
    let _server = cluster.launch_server(&[]);
    let token = cluster.device_token(&["--node-label=site=plant"]);
    let flags = ["--autonomous", "--disable-gateway", WITHOUT_WORKERS];
    let start = |index: u8| cluster.launch_agent(&format!("device-{index}"), &token, &flags);
    let count_ready =
        |list: &Value| items(list).filter(|one| ready_condition(one)["status"] == "True").count();
    let mut agents: Vec<_> = (1..=10).map(start).collect();
    cluster.until_object("/api/v1/nodes", |list| count_ready(list) == 10).await?;
    for (index, agent) in (9..).zip(agents.drain(8..)) {
        ensure!(agent.stop().success());
        mark_offline(&cluster, &format!("device-{index}")).await?;
    }

    let (code, app) = deploy(&cluster, HELLO).await?;
    let nodes = json!({"updated": 8, "pending": 0, "failed": 0, "offline": 2, "deferred": 0});
    ensure!(code == 201 && app["status"]["nodes"] == nodes, "{app}");

    let before = cluster.until_object(PODS, |_| true).await?;
    let (code, error) = deploy(&cluster, CRASH).await?;
    ensure!(code == 422, "{error}");
    cluster
        .until_object(APP, |app| {
            app["status"]["nodes"]["failed"] == 1 && app["status"]["servingRelease"] == 1
        })
        .await?;

    agents.extend([9, 10].map(start));
    cluster
        .until_object(PODS, |list| count_ready(list) == 10 && items(list).all(|pod| release_of(pod) == "1"))
        .await?;
    cluster.until_object(APP, |app| app["status"]["nodes"]["updated"] == 10).await?;

    let after = cluster.until_object(PODS, |_| true).await?;
    let created = tokio::time::timeout(TIMEOUT, pods_created_between(&cluster, &before, &after)).await??;
    let bad = created.iter().filter(|pod| release_of(pod) == "2");
    ensure!(bad.count() == 1, "{created:?}");
    Ok(())
}

/// Marks a stopped device as the node lifecycle controller would after 50 seconds, and waits until the controllers
/// have seen that. Before then, the device could still be given a pod.
async fn mark_offline(cluster: &Cluster, device: &str) -> Result<()> {
    let unknown = json!({"status": {"conditions": [{"type": "Ready", "status": "Unknown"}]}});
    let nodes = Api::<Node>::all(cluster.client());
    nodes.patch_status(device, &PatchParams::default(), &Patch::Strategic(unknown)).await?;

    let is_tainted =
        |node: &Value| node["spec"]["taints"].to_string().contains("node.kubernetes.io/unreachable");
    cluster.until_object(&format!("/api/v1/nodes/{device}"), is_tainted).await.map(drop)
}

/// Replays the changes from the pod list `before` to the latest change of a pod in `after`. Returns the new pods.
async fn pods_created_between(cluster: &Cluster, before: &Value, after: &Value) -> Result<Vec<Value>> {
    let versions = items(after).filter_map(|pod| version_of(pod)?.parse::<u64>().ok());
    let last = versions.max().context("no pods")?.to_string();
    let first = version_of(before).context("no resource version")?;

    let pods = Api::<Pod>::default_namespaced(cluster.client());
    let mut events = pods.watch(&WatchParams::default(), first).await?.boxed();
    let mut created = Vec::new();
    while let Some(event) = events.try_next().await? {
        let pod = match event {
            WatchEvent::Added(pod) => {
                created.push(json!(pod));
                pod
            }
            WatchEvent::Modified(pod) | WatchEvent::Deleted(pod) => pod,
            WatchEvent::Bookmark(_) => continue,
            WatchEvent::Error(status) => bail!("failed to watch the pods: {status:?}"),
        };
        if pod.resource_version().as_ref() == Some(&last) {
            return Ok(created);
        }
    }
    bail!("the watch closed before resource version {last}")
}

fn version_of(object: &Value) -> Option<&str> {
    object["metadata"]["resourceVersion"].as_str()
}
