//! Scale to zero: idle workloads scale down, and the next connection wakes them and is served.

use anyhow::{Context as _, Result, ensure};
use coracle_routing::services::activation::Activation;
use coracle_testkit::eventually;
use futures::future::try_join_all;
use k8s_openapi::api::apps::v1::{Deployment, StatefulSet};
use k8s_openapi::api::core::v1::{Pod, Service};
use kube::Api;
use kube::api::{ApiResource, DynamicObject, GroupVersionKind, ListParams, LogParams};
use tokio::net::TcpStream;

use crate::harness::Cluster;

const SERVICE: &str = "apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: NodePort, selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
";

/// A workload at zero replicas with a one-second idle time and extra `annotations`, plus its Service.
fn web(kind: &str, annotations: &str) -> String {
    format!(
        "apiVersion: apps/v1
kind: {kind}
metadata:
  name: web
  annotations: {{scale.coracle.dev/idle-time: 1s, {annotations}}}
spec:
  replicas: 0
  selector: {{matchLabels: {{app: web}}}}
  template:
    metadata: {{labels: {{app: web}}}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: c
        image: coracle.local/samples/hello:latest
        readinessProbe: {{httpGet: {{port: 8080}}, periodSeconds: 1}}
---
{SERVICE}"
    )
}

async fn activation(cluster: &Cluster) -> Result<Option<Activation>> {
    Ok(Activation::of(&Api::<Service>::default_namespaced(cluster.client()).get("web").await?))
}

/// Polls the node port. Until the node knows that the Service scales to zero, connections are refused and do
/// not count as load.
async fn fetch(cluster: &Cluster) -> Result<String> {
    let port = cluster.node_port(cluster.namespace(), "web").await?;
    eventually("a response", || async { Ok(cluster.http_get(cluster.node_ip(0), port, "/").await?.1) }).await
}

/// Opens a connection and confirms through the wake-up event that the node is holding it.
async fn hold(cluster: &Cluster, name: &str) -> Result<TcpStream> {
    let port = cluster.node_port(cluster.namespace(), "web").await?;
    eventually("a connection to be held", || async {
        let stream = TcpStream::connect((cluster.node_ip(0), port)).await?;
        tokio::select! {
            told = cluster.event(name, "Activated") => told?,
            _ = stream.readable() => anyhow::bail!("refused"),
        };
        Ok(stream)
    })
    .await
}

async fn has_pods(cluster: &Cluster, count: usize) -> Result<()> {
    let pods: Api<Pod> = Api::default_namespaced(cluster.client());
    eventually(&format!("{count} pods"), || async {
        let found = pods.list(&ListParams::default().labels("app=web")).await?.items.len();
        ensure!(found == count, "found {found} pods");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn connections_wake_deployment_and_probes_do_not_prevent_idling() -> Result<()> {
    let cluster = Cluster::start().agents(2).await?;
    cluster.apply(&web("Deployment", "")).await?;
    ensure!(fetch(&cluster).await?.contains("web-"));
    has_pods(&cluster, 0).await?;
    cluster.event("web", "ScaledToZero").await?;

    let port = cluster.node_port(cluster.namespace(), "web").await?;
    let answers = try_join_all((0..200).map(|_| cluster.http_get(cluster.node_ip(1), port, "/"))).await?;
    ensure!(answers.iter().all(|(code, _)| *code == 200));
    has_pods(&cluster, 0).await?;

    let client = "apiVersion: v1
kind: Pod
metadata: {name: client}
spec:
  restartPolicy: Never
  containers:
  - {name: c, image: 'coracle.local/samples/toolbox:latest', command: [wget, -q, -O, '-', 'http://web/']}
";
    cluster.apply(client).await?;
    let pods: Api<Pod> = Api::default_namespaced(cluster.client());
    eventually("the pod's single request to succeed", || async {
        let log = pods.logs("client", &LogParams::default()).await?;
        ensure!(log.contains("web-"), "{log}");
        Ok(())
    })
    .await?;

    Api::<Deployment>::default_namespaced(cluster.client()).delete("web", &Default::default()).await?;
    eventually("the activation annotation to be removed", || async {
        activation(&cluster).await?.is_none().then_some(()).context("still present")
    })
    .await?;
    Ok(())
}

#[tokio::test]
async fn stateful_set_scales_with_open_connections() -> Result<()> {
    let cluster = Cluster::shared();
    let annotations = "scale.coracle.dev/target-concurrency: '2', scale.coracle.dev/max-replicas: '3'";
    cluster.apply(&web("StatefulSet", annotations)).await?;
    let first = hold(&cluster, "web").await?;
    let at = first.peer_addr()?;
    let others = try_join_all((0..9).map(|_| TcpStream::connect(at))).await?;
    has_pods(&cluster, 3).await?;
    let sets: Api<StatefulSet> = Api::default_namespaced(cluster.client());
    ensure!(sets.get_scale("web").await?.spec.and_then(|spec| spec.replicas) == Some(3));
    drop(others);
    has_pods(&cluster, 1).await?;
    drop(first);
    has_pods(&cluster, 0).await?;
    Ok(())
}

#[tokio::test]
async fn workload_with_hpa_wakes_to_min_replicas() -> Result<()> {
    let cluster = Cluster::shared();
    let autoscaler = "apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: web}
spec: {scaleTargetRef: {apiVersion: apps/v1, kind: ReplicaSet, name: web}, minReplicas: 2, maxReplicas: 4}
";
    cluster.apply(autoscaler).await?;
    cluster.apply(&web("ReplicaSet", "")).await?;
    let connection = hold(&cluster, "web").await?;
    ensure!(cluster.event("web", "Activated").await?.starts_with("New size: 2"));
    has_pods(&cluster, 2).await?;
    drop(connection);
    has_pods(&cluster, 0).await?;
    Ok(())
}

#[tokio::test]
async fn reports_why_activation_failed() -> Result<()> {
    let cluster = Cluster::shared();
    cluster
        .apply("apiVersion: v1\nkind: ResourceQuota\nmetadata: {name: none}\nspec: {hard: {pods: '0'}}\n")
        .await?;
    cluster.apply(&web("Deployment", "scale.coracle.dev/max-replicas: many")).await?;
    ensure!(cluster.event("web", "InvalidScaleToZero").await?.contains("max-replicas"));
    let _connection = hold(&cluster, "web").await?;
    ensure!(cluster.event("web", "FailedActivation").await?.contains("quota"));
    let reason = activation(&cluster).await?.and_then(|activation| activation.reason).context("no reason")?;
    ensure!(reason.contains("quota"), "{reason}");
    Ok(())
}

#[tokio::test]
async fn a_custom_resource_is_scaled_by_its_subresource() -> Result<()> {
    let cluster = Cluster::shared();
    let group = cluster.unique_host("example.com");
    let definition = "apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: sites.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {kind: Site, plural: sites}
  versions:
  - name: v1
    served: true
    storage: true
    schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
    subresources:
      scale: {specReplicasPath: .spec.size, statusReplicasPath: .status.size, labelSelectorPath: .spec.selector}
";
    let site = "apiVersion: example.com/v1
kind: Site
metadata: {name: site, annotations: {scale.coracle.dev/idle-time: 1s, scale.coracle.dev/activation-timeout: 2s}}
spec: {size: 0, selector: app=web}
";
    cluster.apply(&definition.replace("example.com", &group)).await?;
    cluster.apply(SERVICE).await?;
    cluster.apply_eventually(&site.replace("example.com", &group)).await?;
    // No operator creates pods, so the connection times out and the load drops to zero.
    let _connection = hold(&cluster, "site").await?;
    cluster.event("site", "ScaledToZero").await?;
    let resource = ApiResource::from_gvk(&GroupVersionKind::gvk(&group, "v1", "Site"));
    let site = Api::<DynamicObject>::default_namespaced_with(cluster.client(), &resource).get("site").await?;
    ensure!(site.data["spec"]["size"] == 0 && site.metadata.generation == Some(3), "{site:?}");
    Ok(())
}
