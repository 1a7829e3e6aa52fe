//! Scheduling: spreading over nodes, and reporting why a pod is unschedulable.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use coracle_testkit::eventually;
use k8s_openapi::api::core::v1::{Event, Node, Pod};
use kube::Api;
use kube::api::{ListParams, Patch, PatchParams};
use serde_json::json;

use crate::harness::Cluster;

fn pod(name: &str, extra: &str) -> String {
    format!(
        "apiVersion: v1
kind: Pod
metadata: {{name: {name}, labels: {{app: p}}}}
spec:
  {extra}
  containers:
  - {{name: c, image: 'coracle.local/samples/hello:latest', resources: {{requests: {{cpu: 10m}}}}}}
"
    )
}

#[tokio::test]
async fn pods_spread_over_two_nodes() -> Result<()> {
    let cluster = Cluster::start().agents(2).await?;
    for i in 0..6 {
        cluster.apply(&pod(&format!("p{i}"), "terminationGracePeriodSeconds: 1")).await?;
    }
    let mut nodes = BTreeSet::new();
    for i in 0..6 {
        let ready = cluster.ready_pod("default", &format!("p{i}")).await?;
        nodes.insert(ready.spec.unwrap_or_default().node_name);
    }
    ensure!(nodes.len() == 2, "{nodes:?}");
    Ok(())
}

#[tokio::test]
async fn unschedulable_pod_reports_reason_and_is_retried() -> Result<()> {
    let cluster = Cluster::start().await?;
    cluster.apply(&pod("picky", "nodeSelector: {disk: fast}")).await?;
    let events: Api<Event> = Api::default_namespaced(cluster.client());
    // At first the node may still have its startup taint.
    let reason = "0/1 nodes are available: 1 node(s) didn't match Pod's node affinity/selector";
    eventually("a FailedScheduling event with the reason", || async {
        let all = events.list(&ListParams::default()).await?;
        let mut failed = all.items.iter().filter(|event| event.reason.as_deref() == Some("FailedScheduling"));
        let has_reason =
            |event: &Event| event.message.as_ref().is_some_and(|message| message.starts_with(reason));
        ensure!(failed.any(has_reason), "{:?}", all.items);
        Ok(())
    })
    .await?;
    let pods: Api<Pod> = Api::default_namespaced(cluster.client());
    eventually("a condition with the reason", || async {
        let status = pods.get("picky").await?.status.unwrap_or_default();
        let condition = status.conditions.unwrap_or_default().into_iter().find(|c| c.type_ == "PodScheduled");
        ensure!(
            condition.is_some_and(|c| c.status == "False" && c.reason.as_deref() == Some("Unschedulable"))
        );
        Ok(())
    })
    .await?;

    let nodes: Api<Node> = Api::all(cluster.client());
    let name = nodes.list(&ListParams::default()).await?.items[0].metadata.name.clone().unwrap_or_default();
    nodes
        .patch(
            &name,
            &PatchParams::default(),
            &Patch::Merge(json!({"metadata": {"labels": {"disk": "fast"}}})),
        )
        .await?;
    cluster.ready_pod("default", "picky").await?;
    Ok(())
}

#[tokio::test]
async fn device_claims_are_reported_as_unavailable() -> Result<()> {
    let cluster = Cluster::shared();
    cluster.apply(&pod("claims", "resourceClaims: [{name: gpu, resourceClaimName: gpu}]")).await?;
    let pods: Api<Pod> = Api::default_namespaced(cluster.client());
    eventually("a condition with a remedy", || async {
        let status = pods.get("claims").await?.status.unwrap_or_default();
        let reported = status.conditions.into_iter().flatten().filter_map(|condition| condition.message);
        let reported: Vec<String> = reported.collect();
        ensure!(
            reported.iter().any(|message| message.contains("remove spec.resourceClaims from the pod")),
            "{reported:?}"
        );
        Ok(())
    })
    .await?;
    Ok(())
}

#[tokio::test]
async fn scheduler_skips_cordoned_node() -> Result<()> {
    let cluster = Cluster::start().agents(2).await?;
    let nodes: Api<Node> = Api::all(cluster.client());
    let names: Vec<String> =
        nodes.list(&ListParams::default()).await?.items.into_iter().filter_map(|n| n.metadata.name).collect();
    nodes
        .patch(&names[0], &PatchParams::default(), &Patch::Merge(json!({"spec": {"unschedulable": true}})))
        .await?;
    // Nodes and pods have separate watches, so a new pod may be observed before an earlier node update.
    eventually("the node update to be observed", || async {
        let taints = nodes.get(&names[0]).await?.spec.and_then(|spec| spec.taints).unwrap_or_default();
        ensure!(taints.iter().any(|taint| taint.key == "node.kubernetes.io/unschedulable"), "{taints:?}");
        Ok(())
    })
    .await?;
    for i in 0..3 {
        cluster.apply(&pod(&format!("p{i}"), "terminationGracePeriodSeconds: 1")).await?;
    }
    for i in 0..3 {
        let ready = cluster.ready_pod("default", &format!("p{i}")).await?;
        ensure!(ready.spec.unwrap_or_default().node_name.as_ref() == Some(&names[1]));
    }
    Ok(())
}
