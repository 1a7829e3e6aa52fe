//! A cluster whose objects live in a real etcd: it serves and runs pods like any other, and
//! survives restarts of either side.

#[path = "../../../../../control-plane/store/tests/store/support/etcd.rs"]
mod etcd;

use anyhow::{Result, ensure};
use coracle_testkit::{eventually, pod_is_ready};
use etcd::Etcd;
use futures::{StreamExt as _, TryStreamExt as _};
use k8s_openapi::api::core::v1::{ConfigMap, Pod};
use kube::api::{DeleteParams, ListParams, LogParams, PostParams, WatchEvent, WatchParams};
use kube::{Api, Client};
use serde_json::json;

use crate::harness::Cluster;

const HELLO: &str = include_str!(concat!(env!("CORACLE_ROOT"), "wasm-samples/hello.yaml"));
const COUNTER: &str = "{apiVersion: v1, kind: Pod, metadata: {name: NAME, labels: {app: counter}}, \
    spec: {restartPolicy: Never, containers: [{name: c, image: coracle.local/samples/counter}]}}";

fn map(name: &str, value: &str) -> Result<ConfigMap> {
    Ok(serde_json::from_value(json!({"metadata": {"name": name}, "data": {"k": value}}))?)
}

async fn wait_for_response(cluster: &Cluster, what: &str) -> Result<()> {
    eventually(what, || async {
        let (code, _) = cluster.http_get(cluster.node_ip(0), 30080, "/").await?;
        ensure!(code == 200, "status {code}");
        Ok(())
    })
    .await
}

async fn three_ready_pods(client: &Client, what: &str) -> Result<()> {
    let pods: Api<Pod> = Api::default_namespaced(client.clone());
    eventually(what, || async {
        let all = pods.list(&ListParams::default()).await?.items;
        let ready = all.iter().filter(|pod| pod.metadata.deletion_timestamp.is_none() && pod_is_ready(pod));
        ensure!(ready.count() == 3, "{} pods", all.len());
        Ok(())
    })
    .await
}

/// Runs a pod that increments a counter in its default key-value store, and waits for it to print `count`.
async fn count_run(cluster: &Cluster, count: u32) -> Result<()> {
    let name = format!("counter-{count}");
    cluster.apply(&COUNTER.replace("NAME", &name)).await?;
    let pods: Api<Pod> = Api::default_namespaced(cluster.client());
    eventually("the count", || async {
        let log = pods.logs(&name, &LogParams::default()).await?;
        ensure!(log.starts_with(&format!(" {count}\n")), "{log}");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_cluster_on_an_external_etcd_survives_restarts() -> Result<()> {
    let Some(mut etcd) = Etcd::start() else { return Ok(()) };
    let dir = tempfile::tempdir()?;
    let data = dir.path().join("data");
    let cluster = Cluster::start()
        .data_dir(&data)
        .flags(&["--datastore-endpoints", &etcd.endpoints().join(",")])
        .await?;
    cluster.apply(HELLO).await?;
    wait_for_response(&cluster, "hello to respond").await?;
    ensure!(!data.join("store").exists(), "the embedded store should not be created");
    count_run(&cluster, 1).await?;

    // Kill etcd. A watch opened before must still deliver later changes.
    let maps: Api<ConfigMap> = Api::default_namespaced(cluster.client());
    let before = maps.create(&PostParams::default(), &map("before", "1")?).await?;
    let version = before.metadata.resource_version.clone().unwrap_or_default();
    let params = WatchParams::default().fields("metadata.name=after");
    let mut changes = maps.watch(&params, &version).await?.boxed();
    etcd.kill(0);
    etcd.restart(0);
    eventually("a write to be accepted again", || async {
        match maps.create(&PostParams::default(), &map("after", "1")?).await {
            Ok(_) => Ok(()),
            Err(kube::Error::Api(status)) if status.code == 409 => Ok(()),
            Err(error) => Err(error.into()),
        }
    })
    .await?;
    let change = changes.try_next().await?;
    ensure!(matches!(&change, Some(WatchEvent::Added(_))), "{change:?}");
    ensure!(maps.get("before").await? == before);
    let pods: Api<Pod> = Api::default_namespaced(cluster.client());
    let hello = ListParams::default().labels("app=hello");
    pods.delete_collection(&DeleteParams::default(), &hello).await.map(drop)?;
    three_ready_pods(&cluster.client(), "the controllers to replace three pods").await?;
    drop(changes);
    cluster.stop().await;

    // Restart both etcd and the API server.
    etcd.restart(0);
    let cluster = Cluster::start()
        .data_dir(&data)
        .flags(&["--datastore-endpoints", &etcd.endpoints().join(",")])
        .await?;
    let maps: Api<ConfigMap> = Api::default_namespaced(cluster.client());
    ensure!(maps.get("before").await? == before);
    wait_for_response(&cluster, "hello to respond again").await?;
    three_ready_pods(&cluster.client(), "the pods to be Ready again").await?;
    count_run(&cluster, 2).await?;
    Ok(())
}
