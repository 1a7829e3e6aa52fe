//! Nodes that restart, are deleted while their kubelet runs, or stop sending heartbeats.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use coracle_testkit::eventually;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::Api;
use kube::api::{DeleteParams, Patch, PatchParams, PostParams};
use serde_json::json;

use crate::harness::Cluster;

fn ready(node: &Node) -> Option<(String, String)> {
    let conditions = node.status.as_ref()?.conditions.as_ref()?;
    let ready = conditions.iter().find(|one| one.type_ == "Ready")?;
    Some((ready.status.clone(), ready.reason.clone().unwrap_or_default()))
}

#[tokio::test]
async fn readiness_comes_from_current_kubelet() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let data = dir.path().join("data");
    let start = || Cluster::start().data_dir(&data);
    start().await?.stop().await;
    for _ in 0..3 {
        let cluster = start().await?;
        let nodes: Api<Node> = Api::all(cluster.client());
        let status = nodes.get("node-1").await?.status.context("no status")?;
        // Each start picks a new port, so the previous run's would be stale.
        let port = status.daemon_endpoints.and_then(|all| all.kubelet_endpoint).context("no port")?.port;
        let dialed = tokio::net::TcpStream::connect((cluster.node_ip(0), u16::try_from(port)?)).await;
        ensure!(dialed.is_ok(), "no listener on port {port}: {dialed:?}");
        cluster.stop().await;
    }
    Ok(())
}

#[tokio::test]
async fn emits_node_startup_events() -> Result<()> {
    let cluster = Cluster::start().await?;
    for (reason, message) in [
        ("Starting", "Starting kubelet."),
        ("NodeHasSufficientMemory", "Node node-1 status is now: NodeHasSufficientMemory"),
        ("NodeReady", "Node node-1 status is now: NodeReady"),
        ("RegisteredNode", "Node node-1 event: Registered Node node-1 in Controller"),
    ] {
        let reported = cluster.event("node-1", reason).await?;
        ensure!(reported == message, "{reason}: {reported}");
    }
    Ok(())
}

#[tokio::test]
async fn deleted_node_reregisters_with_lease() -> Result<()> {
    let cluster = Cluster::start().await?;
    let nodes: Api<Node> = Api::all(cluster.client());
    let leases: Api<Lease> = Api::namespaced(cluster.client(), "kube-node-lease");
    let before = nodes.get("node-1").await?.metadata.uid;
    nodes.delete("node-1", &DeleteParams::default()).await?;
    eventually("the Node and its Lease to be recreated", || async {
        let node = nodes.get("node-1").await?;
        ensure!(node.metadata.uid != before && ready(&node).is_some_and(|(status, _)| status == "True"));
        let owners = leases.get("node-1").await?.metadata.owner_references.unwrap_or_default();
        ensure!(owners.first().map(|owner| &owner.uid) == node.metadata.uid.as_ref(), "{owners:?}");
        Ok(())
    })
    .await?;
    Ok(())
}

#[tokio::test]
async fn evicts_pods_from_unresponsive_node() -> Result<()> {
    // Keep one Ready node: if all were unreachable, nothing would be evicted.
    let cluster = Cluster::start().await?;
    let nodes: Api<Node> = Api::all(cluster.client());
    let node: Node = serde_json::from_value(json!({"metadata": {"name": "ghost"}}))?;
    nodes.create(&PostParams::default(), &node).await?;
    let condition = json!({"type": "Ready", "status": "True", "reason": "KubeletReady"});
    let status = Patch::Merge(json!({"status": {"conditions": [condition]}}));
    nodes.patch_status("ghost", &PatchParams::default(), &status).await?;
    cluster
        .apply(
            "apiVersion: v1
kind: Pod
metadata: {name: haunted}
spec:
  nodeName: ghost
  tolerations: [{key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 0}]
  containers: [{name: c, image: x}]
",
        )
        .await?;
    eventually("the node to be unknown", || async {
        // Advance in steps, since the grace period starts when the controller first sees the node.
        cluster.controls().advance_clock(Duration::from_secs(10)).await?;
        let (status, reason) = ready(&nodes.get("ghost").await?).context("no condition")?;
        ensure!(status == "Unknown" && reason == "NodeStatusUnknown", "{status} {reason}");
        Ok(())
    })
    .await?;
    let pods: Api<Pod> = Api::default_namespaced(cluster.client());
    eventually("the pod to be marked for deletion", || async {
        cluster.controls().advance_clock(Duration::from_secs(1)).await?;
        let pod = pods.get_opt("haunted").await?;
        ensure!(pod.is_none_or(|pod| pod.metadata.deletion_timestamp.is_some()));
        Ok(())
    })
    .await?;
    Ok(())
}

#[tokio::test]
async fn serves_host_port_and_deletes_logs_with_pod() -> Result<()> {
    let cluster = Cluster::start().await?;
    cluster
        .apply(
            "apiVersion: v1
kind: Pod
metadata: {name: door}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - name: c
    image: coracle.local/samples/hello:latest
    ports: [{containerPort: 8080, hostPort: 18080}]
",
        )
        .await?;
    let pod = cluster.ready_pod("default", "door").await?;
    let (code, body) = cluster.http_get(cluster.node_ip(0), 18080, "/").await?;
    ensure!(code == 200 && body.contains("door"), "{code} {body}");
    let uid = pod.metadata.uid.context("no uid")?;
    let logs = cluster.data_dir().join("node-1/logs").join(format!("default_door_{uid}"));
    ensure!(logs.is_dir());
    let pods: Api<Pod> = Api::default_namespaced(cluster.client());
    pods.delete("door", &DeleteParams::default()).await?;
    eventually("the logs to be deleted", || async {
        ensure!(!logs.exists());
        Ok(())
    })
    .await?;
    Ok(())
}

// Threat model: Host access
#[tokio::test]
async fn host_network_requires_node_opt_in() -> Result<()> {
    let pod = |name: &str, also: &str| {
        format!(
            "apiVersion: v1
kind: Pod
metadata: {{name: {name}}}
spec:
  {also}
  containers:
  - name: c
    image: coracle.local/samples/hello:latest
    ports: [{{containerPort: 18081}}]
    readinessProbe: {{httpGet: {{port: 18081}}}}
"
        )
    };
    let closed = Cluster::shared();
    closed.apply(&pod("refused", "hostNetwork: true")).await?;
    let message = closed.event("refused", "FailedCreatePodSandBox").await?;
    ensure!(message.contains("--allow-host-network"), "{message}");
    closed.apply(&pod("nosy", "hostPID: true")).await?;
    let message = closed.event("nosy", "FailedCreatePodSandBox").await?;
    ensure!(message.contains("host PID namespace"), "{message}");

    let cluster = Cluster::start().flag("--allow-host-network").await?;
    cluster.apply(&pod("open", "hostNetwork: true")).await?;
    let status = cluster.ready_pod("default", "open").await?.status.context("no status")?;
    ensure!(status.pod_ip.is_some() && status.pod_ip == status.host_ip, "{:?}", status.pod_ip);
    let (code, body) = cluster.http_get(cluster.node_ip(0), 18081, "/").await?;
    // The pod has its node's host name.
    ensure!(code == 200 && body.contains("Hello from node-1"), "{code} {body}");
    Ok(())
}
