//! Releases of one worker to ten devices, some of which are offline.

use anyhow::{Context as _, Result, ensure};
use http::Request;
use serde_json::{Value, json};

use crate::harness::{Cluster, ready_condition, send};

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
    let flags = ["--autonomous", "--shutdown-grace-period=5s"];
    let start = |index: u8| cluster.launch_agent(&format!("device-{index}"), &token, &flags);
    let count_ready =
        |list: &Value| items(list).filter(|one| ready_condition(one)["status"] == "True").count();
    let mut agents: Vec<_> = (1..=10).map(start).collect();
    cluster.until_object("/api/v1/nodes", |list| count_ready(list) == 10).await?;
    for agent in agents.drain(8..) {
        ensure!(agent.stop().success());
    }
    cluster.until_object("/api/v1/nodes", |list| count_ready(list) == 8).await?;

    let (code, app) = deploy(&cluster, HELLO).await?;
    let nodes = json!({"updated": 8, "pending": 0, "failed": 0, "offline": 2, "deferred": 0});
    ensure!(code == 201 && app["status"]["nodes"] == nodes, "{app}");

    let watch = Request::get(format!(
        "{PODS}?watch=true&timeoutSeconds=1&resourceVersion={}",
        version(&cluster).await?
    ));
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

    // The watch replays every pod that has existed since the bad release was requested.
    let (_, events) = send(&cluster.client(), watch.body(Vec::new())?).await?;
    let events: Vec<Value> = events.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
    let bad = events.iter().filter(|event| event["type"] == "ADDED" && release_of(&event["object"]) == "2");
    ensure!(bad.count() == 1, "{events:?}");
    Ok(())
}

async fn version(cluster: &Cluster) -> Result<String> {
    let list = cluster.until_object(PODS, |_| true).await?;
    Ok(list["metadata"]["resourceVersion"].as_str().context("no resource version")?.to_owned())
}
