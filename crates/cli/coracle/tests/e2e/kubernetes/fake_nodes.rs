//! Nodes with a fake runtime.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use coracle_testkit::eventually;
use futures::AsyncBufReadExt as _;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use kube::Api;
use kube::api::{DeleteParams, ListParams, LogParams, Patch, PatchParams};
use serde_json::{Value, json};

use crate::harness::Cluster;

/// Waits until the object at a path of the API has these values.
pub(crate) async fn wait_for_fields(
    cluster: &Cluster,
    path: &str,
    values: &[(&str, Value)],
) -> Result<Value> {
    eventually(&format!("{path} to have {values:?}"), || async {
        let object: Value = cluster.client().request(http::Request::get(path).body(Vec::new())?).await?;
        ensure!(
            values.iter().all(|(pointer, value)| object.pointer(pointer) == Some(value)),
            "{}",
            object["status"]
        );
        Ok(object)
    })
    .await
}

/// Like `wait_for_fields`, for a pod in the test's namespace.
pub(crate) async fn wait_for_pod_fields(
    cluster: &Cluster,
    name: &str,
    values: &[(&str, Value)],
) -> Result<Value> {
    wait_for_fields(cluster, &format!("/api/v1/namespaces/{}/pods/{name}", cluster.namespace()), values).await
}

fn staged(name: &str, stages: &str, also: &str) -> String {
    format!(
        "apiVersion: v1
kind: Pod
metadata: {{name: {name}, labels: {{app: {name}}}, annotations: {{fake.coracle.dev/stages: '{stages}'}}}}
spec:
  containers: [{{name: main, image: example.com/{name}, {also}}}]
"
    )
}

#[tokio::test]
async fn workloads_spread_and_run_without_disk_files() -> Result<()> {
    let spec = "nodes: [{weight: 3}, {capacity: {cpu: 2, example.com/gpu: 1}, taints: [{key: gpu, effect: NoSchedule}]}]";
    let cluster = Cluster::start().agents(0).fake_nodes(12, spec).await?;
    cluster
        .apply(
            "apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 9
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: web}}}
      initContainers: [{name: migrate, image: flyway}]
      containers: [{name: web, image: nginx, readinessProbe: {httpGet: {port: 80}}}]
---
apiVersion: batch/v1
kind: Job
metadata: {name: train}
spec:
  completions: 4
  parallelism: 4
  template:
    spec:
      restartPolicy: Never
      tolerations: [{key: gpu, operator: Exists}]
      containers: [{name: train, image: pytorch, resources: {limits: {example.com/gpu: 1}}}]
",
        )
        .await?;
    wait_for_fields(
        &cluster,
        "/apis/apps/v1/namespaces/default/deployments/web",
        &[("/status/readyReplicas", json!(9))],
    )
    .await?;
    wait_for_fields(
        &cluster,
        "/apis/batch/v1/namespaces/default/jobs/train",
        &[("/status/succeeded", json!(4))],
    )
    .await?;

    let nodes = Api::<Node>::all(cluster.client());
    let pods = Api::<Pod>::default_namespaced(cluster.client());
    let web = pods.list(&ListParams::default().labels("app=web")).await?.items;
    let mut zones = BTreeMap::<String, usize>::new();
    for pod in &web {
        let node = nodes
            .get(pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref()).context("no node")?)
            .await?;
        *zones
            .entry(node.metadata.labels.unwrap_or_default()["topology.kubernetes.io/zone"].clone())
            .or_default() += 1;
    }
    ensure!(zones.values().eq(&[3, 3, 3]), "one pod on each node without the taint: {zones:?}");
    let name = web[0].metadata.name.as_deref().context("no name")?;
    let mut log = Box::pin(pods.log_stream(name, &LogParams { follow: true, ..LogParams::default() }).await?);
    let mut line = String::new();
    log.read_line(&mut line).await?;
    ensure!(line.contains("simulated"), "{line}");
    pods.delete(name, &DeleteParams::default()).await?;
    ensure!(log.read_line(&mut line).await? == 0, "the log should end with the container");
    eventually("its kubelet to delete the pod", || async {
        ensure!(pods.get_opt(name).await?.is_none());
        Ok(())
    })
    .await?;
    ensure!(!cluster.data_dir().join("fake-1").exists());
    Ok(())
}

#[tokio::test]
async fn containers_follow_configured_stages() -> Result<()> {
    let spec = "stages: [{selector: {matchLabels: {app: missing}}, pullError: no such image}]";
    let cluster = Cluster::start().agents(0).fake_nodes(1, spec).await?;
    let probe = "readinessProbe: {tcpSocket: {port: 80}}";
    for (name, stages, also) in [
        ("missing", "[]", ""),
        ("typo", "[{exitAftr: 1s}]", ""),
        ("slow", "[{readyAfter: 1h}]", probe),
        ("leaky", "[{attempts: 1, exitAfter: 1h, exitCode: 137, reason: OOMKilled}]", ""),
    ] {
        cluster.apply(&staged(name, stages, also)).await?;
    }
    let status = "/status/containerStatuses/0";
    let at = |field: &str| format!("{status}/{field}");
    ensure!(cluster.event("missing", "Failed").await.is_ok());
    wait_for_pod_fields(&cluster, "missing", &[(&at("state/waiting/reason"), json!("ImagePullBackOff"))])
        .await?;
    ensure!(cluster.event("typo", "Failed").await?.contains("unknown field `exitAftr`"));
    cluster.event("slow", "Unhealthy").await?;
    wait_for_pod_fields(
        &cluster,
        "slow",
        &[("/status/phase", json!("Running")), (&at("ready"), json!(false))],
    )
    .await?;
    wait_for_pod_fields(&cluster, "leaky", &[(&at("ready"), json!(true)), (&at("restartCount"), json!(0))])
        .await?;

    cluster.controls().advance_clock(Duration::from_secs(3600)).await?;
    cluster.ready_pod("default", "slow").await?;
    let again = [
        (&*at("ready"), json!(true)),
        (&*at("restartCount"), json!(1)),
        (&*at("lastState/terminated/reason"), json!("OOMKilled")),
    ];
    wait_for_pod_fields(&cluster, "leaky", &again).await?;
    Ok(())
}

const CLAIM_AND_TEST_POD: &str = "
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 8Gi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: check}
spec:
  restartPolicy: Never
  containers: [{name: main, image: example.com/check, volumeMounts: [{name: data, mountPath: /data}]}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
";

#[tokio::test]
async fn claims_bind_and_run_once_pods_complete() -> Result<()> {
    let cluster = Cluster::start().agents(0).fake_nodes(2, "{}").await?;
    cluster.apply(CLAIM_AND_TEST_POD).await?;
    wait_for_pod_fields(&cluster, "check", &[("/status/phase", json!("Succeeded"))]).await?;
    let pods = Api::<Pod>::default_namespaced(cluster.client());
    ensure!(pods.logs("check", &LogParams::default()).await?.contains("simulated"));
    let volumes = Api::<PersistentVolume>::all(cluster.client());
    ensure!(volumes.list(&ListParams::default()).await?.items.len() == 1);

    pods.delete("check", &DeleteParams::default()).await?;
    let claims = Api::<PersistentVolumeClaim>::default_namespaced(cluster.client());
    claims.delete("data", &DeleteParams::default()).await?;
    eventually("the volume to be reclaimed", || async {
        ensure!(volumes.list(&ListParams::default()).await?.items.is_empty());
        Ok(())
    })
    .await?;
    Ok(())
}

const GPU_POD: &str = "
apiVersion: v1
kind: Pod
metadata: {name: train}
spec:
  nodeSelector: {kubernetes.io/arch: s390x}
  tolerations: [{key: gpu, operator: Exists}]
  containers: [{name: main, image: pytorch, resources: {limits: {cpu: 90, example.com/gpu: 1}}}]
";

#[tokio::test]
async fn nodes_with_the_kwok_annotation_are_simulated_until_deleted() -> Result<()> {
    let cluster = Cluster::start().agents(0).await?;
    let nodes = Api::<Node>::all(cluster.client());
    let path = "/api/v1/nodes/added";
    let taints = json!([{"key": "gpu", "effect": "NoSchedule"}]);
    let mut node = json!({
        "metadata": {"name": "plain", "labels": {"kubernetes.io/arch": "s390x"}},
        "spec": {"taints": taints},
        "status": {"capacity": {"cpu": "4", "pods": "1M", "example.com/gpu": "2"}},
    });
    nodes.create(&Default::default(), &serde_json::from_value(node.clone())?).await?;
    node["metadata"]["name"] = json!("added");
    node["metadata"]["annotations"] = json!({"kwok.x-k8s.io/node": "fake"});
    let node: Node = serde_json::from_value(node)?;
    let alive = [
        // The `not-ready` taint is removed once the node is Ready.
        ("/spec/taints", taints),
        ("/metadata/labels/kubernetes.io~1arch", json!("s390x")),
        ("/status/allocatable/cpu", json!("4")),
        ("/status/allocatable/pods", json!("253")),
        ("/status/nodeInfo/operatingSystem", json!("linux")),
    ];
    nodes.create(&Default::default(), &node).await?;
    wait_for_fields(&cluster, path, &alive).await?;

    let larger = Patch::Merge(json!({"status": {"capacity": {"cpu": "96"}, "allocatable": {"cpu": "95"}}}));
    nodes.patch_status("added", &PatchParams::default(), &larger).await?;
    cluster.apply(GPU_POD).await?;
    cluster.ready_pod("default", "train").await?;
    ensure!(!nodes.get("plain").await?.metadata.labels.unwrap_or_default().contains_key("coracle.dev/fake"));

    // This fails if the old kubelet registers the Node again.
    nodes.delete("added", &DeleteParams::default()).await?;
    eventually("the Lease to be collected", || async {
        let leases = Api::<Lease>::namespaced(cluster.client(), "kube-node-lease");
        ensure!(leases.get_opt("added").await?.is_none());
        Ok(())
    })
    .await?;
    nodes.create(&Default::default(), &node).await?;
    wait_for_fields(&cluster, path, &alive).await?;
    Ok(())
}
