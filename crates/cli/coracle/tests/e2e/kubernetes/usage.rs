//! Resource usage of nodes and pods: kubelet stats, `metrics.k8s.io` and `kubectl top`.

use anyhow::{Context as _, Result, ensure};
use coracle_test_support::tool;
use coracle_testkit::eventually;
use http::Request;
use serde_json::Value;

use crate::harness::Cluster;

const SPIN: &str = "apiVersion: v1
kind: Pod
metadata: {name: spin, labels: {app: spin}}
spec:
  terminationGracePeriodSeconds: 1
  containers: [{name: c, image: 'coracle.local/samples/spin:latest'}]
";

async fn text(cluster: &Cluster, path: &str) -> Result<String> {
    Ok(cluster.client().request_text(Request::get(path).body(Vec::new())?).await?)
}

async fn json(cluster: &Cluster, path: &str) -> Result<Value> {
    Ok(serde_json::from_str(&text(cluster, path).await?)?)
}

#[tokio::test]
async fn kubelet_and_api_report_usage() -> Result<()> {
    let cluster = Cluster::start().await?;
    cluster.apply(SPIN).await?;
    cluster.ready_pod("default", "spin").await?;

    let node = "/api/v1/nodes/node-1/proxy";
    let summary = eventually("the spinning guest to use CPU", || async {
        let summary = json(&cluster, &format!("{node}/stats/summary")).await?;
        let pods = summary["pods"].as_array().context("no pods")?;
        let spin = pods.iter().find(|pod| pod["podRef"]["name"] == "spin").context("no stats for spin")?;
        let cores = spin["containers"][0]["cpu"]["usageNanoCores"].as_u64().unwrap_or(0);
        ensure!(cores > 50_000_000, "a spinning guest uses {cores} nanocores");
        Ok(summary)
    })
    .await?;
    ensure!(summary["node"]["fs"]["capacityBytes"].as_u64().is_some_and(|bytes| bytes > 0), "{summary}");
    let resource = text(&cluster, &format!("{node}/metrics/resource")).await?;
    let series = "container_cpu_usage_seconds_total{container=\"c\",namespace=\"default\",pod=\"spin\"}";
    ensure!(resource.contains(series), "{resource}");
    let configz = json(&cluster, &format!("{node}/configz")).await?;
    ensure!(configz["kubeletconfig"]["kind"] == "KubeletConfiguration", "{configz}");
    let listed = json(&cluster, &format!("{node}/pods")).await?;
    ensure!(listed["items"][0]["metadata"]["name"] == "spin", "{listed}");
    let logs = text(&cluster, &format!("{node}/logs/pods/")).await?;
    ensure!(logs.contains("default_spin_"), "{logs}");

    let group = "/apis/metrics.k8s.io/v1beta1";
    eventually("the metrics API", || async {
        let one = json(&cluster, &format!("{group}/namespaces/default/pods/spin")).await?;
        ensure!(one["kind"] == "PodMetrics" && one["containers"][0]["name"] == "c", "{one}");
        Ok(())
    })
    .await?;
    let none = json(&cluster, &format!("{group}/pods?labelSelector=app%3Dother")).await?;
    ensure!(none["items"].as_array().is_some_and(Vec::is_empty), "{none}");

    let Some(kubectl) = tool("kubectl") else { return Ok(()) };
    let pods = cluster.run(&kubectl, &["top", "pods", "--containers"]).await?;
    ensure!(pods.contains("spin") && pods.contains("CPU(cores)"), "{pods}");
    let nodes = cluster.run(&kubectl, &["top", "nodes"]).await?;
    ensure!(nodes.contains("node-1") && nodes.contains('%'), "{nodes}");
    Ok(())
}
