//! `--emulated-version` in a whole cluster, and the fields and resources of the current release.

use anyhow::{Context as _, Result, ensure};
use coracle_testkit::eventually;
use k8s_openapi::api::core::v1::{Namespace, Node, Pod};
use k8s_openapi::api::resource::v1::{DeviceClass, DeviceTaintRule};
use k8s_openapi::api::storage::v1::CSINode;
use kube::Api;
use kube::api::{Patch, PatchParams};
use serde_json::json;

use crate::harness::Cluster;

/// A device class and a pod that Kubernetes 1.33 cannot represent.
const NEWER: &str = "
apiVersion: resource.k8s.io/v1
kind: DeviceClass
metadata: {name: gpu}
spec: {}
---
apiVersion: v1
kind: Pod
metadata: {name: newer}
spec:
  hostnameOverride: other
  resources: {requests: {cpu: 10m}}
  containers: [{name: hello, image: 'coracle.local/samples/hello:latest'}]
";

const DEPLOYMENT: &str = "
apiVersion: v1
kind: Namespace
metadata: {name: older}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: hello, namespace: older}
spec:
  selector: {matchLabels: {app: hello}}
  template:
    metadata: {labels: {app: hello}}
    spec:
      containers: [{name: hello, image: 'coracle.local/samples/hello:latest'}]
";

#[tokio::test]
async fn data_directory_survives_emulating_an_older_version() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let data = dir.path().join("data");
    let cluster = Cluster::start().agents(0).data_dir(&data).await?;
    cluster.apply(NEWER).await?;
    let class = Api::<DeviceClass>::all(cluster.client()).get("gpu").await?;
    cluster.stop().await;

    let cluster = Cluster::start().emulated_version(33).data_dir(&data).await?;
    let client = cluster.client();
    ensure!(client.list_api_groups().await?.groups.iter().all(|group| group.name != "resource.k8s.io"));
    let node = Api::<Node>::all(client.clone()).list(&Default::default()).await?.items.pop();
    let info = node.and_then(|node| node.status?.node_info).context("the node should report its version")?;
    ensure!(info.kubelet_version == "v1.33.0+coracle", "{info:?}");

    // The stored pod runs, and can be updated although its spec is immutable.
    cluster.ready_pod("default", "newer").await?;
    let label = Patch::Merge(json!({"metadata": {"labels": {"a": "b"}}}));
    let pods = Api::<Pod>::default_namespaced(client.clone());
    let pod = pods.patch("newer", &PatchParams::default().validation_strict(), &label).await?;
    ensure!(pod.spec.is_some_and(|spec| spec.hostname_override.is_some() && spec.resources.is_some()));

    // Controllers work without the newer APIs, including the one that empties a namespace.
    cluster.apply(DEPLOYMENT).await?;
    let pods = Api::<Pod>::namespaced(client.clone(), "older");
    eventually("the Deployment's pod to be Ready", || async {
        ensure!(pods.list(&Default::default()).await?.iter().any(coracle_testkit::pod_is_ready));
        Ok(())
    })
    .await?;
    let namespaces = Api::<Namespace>::all(client);
    namespaces.delete("older", &Default::default()).await?;
    eventually("the namespace to be deleted", || async {
        ensure!(namespaces.get_opt("older").await?.is_none());
        Ok(())
    })
    .await?;

    // No controller runs for an API that is not served.
    let metrics = cluster.client().request_text(http::Request::get("/metrics").body(Vec::new())?).await?;
    ensure!(metrics.contains(r#"controller="namespace-controller""#), "{metrics}");
    for name in ["clustertrustbundle-publisher", "podcertificaterequest-cleaner"] {
        ensure!(!metrics.contains(name), "{name} is running");
    }
    cluster.stop().await;

    let cluster = Cluster::start().agents(0).data_dir(&data).await?;
    ensure!(Api::<DeviceClass>::all(cluster.client()).get("gpu").await? == class);
    Ok(())
}

#[tokio::test]
async fn current_version_serves_taint_rules_and_drops_alpha_fields() -> Result<()> {
    let cluster = Cluster::shared();
    let name = cluster.unique_name("a");
    let rule = json!({"metadata": {"name": name}, "spec": {"taint": {"key": "a", "effect": "NoSchedule"}}});
    let rules = Api::<DeviceTaintRule>::all(cluster.client());
    let rule = rules.create(&Default::default(), &serde_json::from_value(rule)?).await?;
    ensure!(rule.spec.taint.time_added.is_some() && rule.metadata.generation == Some(1), "{rule:?}");

    let nodes = Api::<CSINode>::all(cluster.client());
    let node = json!({"metadata": {"name": name}, "spec": {"drivers": []}});
    nodes.create(&Default::default(), &serde_json::from_value(node)?).await?;
    let health = Patch::Merge(json!({"status": {"storageHealth": [{"name": "a"}]}}));
    let node = nodes.patch_status(&name, &PatchParams::default().validation_strict(), &health).await?;
    ensure!(node.status.is_none_or(|status| status.storage_health.is_none()));
    Ok(())
}
