//! The control plane's handling of an offline autonomous node: its pods stay, and nothing waits for them.

use std::time::Duration;

use anyhow::{Result, ensure};
use coracle_client::controls::Fault;
use coracle_device_rollout::prefetch::{self, Progress};
use coracle_objects::action::{Plan, Write};
use coracle_testkit::eventually;
use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::Api;
use kube::api::{ListParams, Patch, PatchParams};
use serde_json::json;

use crate::harness::Cluster;
use crate::kubernetes::fake_nodes::{wait_for_fields, wait_for_pod_fields};

/// With the image `old`, each workload has one pod per node. The DaemonSet tolerates all taints, as many do.
fn workloads(image: &str) -> String {
    let workload = |kind: &str, name: &str, spec: &str, pod: &str| {
        format!(
            "{{apiVersion: apps/v1, kind: {kind}, metadata: {{name: {name}}}, spec: {{{spec}
              selector: {{matchLabels: {{app: {name}}}}},
              template: {{metadata: {{labels: {{app: {name}}}}}, spec: {{{pod} containers: [{{name: c, image: {image}}}]}}}}}}}}"
        )
    };
    let spread = |name: &str| {
        if image != "old" {
            return String::new();
        }
        format!(
            "topologySpreadConstraints: [{{maxSkew: 1, topologyKey: kubernetes.io/hostname, minDomains: 2,
              whenUnsatisfiable: DoNotSchedule, labelSelector: {{matchLabels: {{app: {name}}}}}}}],"
        )
    };
    [
        workload("Deployment", "rolling", "replicas: 2,", &spread("rolling")),
        workload("Deployment", "recreated", "replicas: 2, strategy: {type: Recreate},", &spread("recreated")),
        workload("StatefulSet", "db", "replicas: 2,", &spread("db")),
        workload("DaemonSet", "daemon", "", "tolerations: [{operator: Exists}],"),
        "{apiVersion: v1, kind: Service, metadata: {name: db}, spec: {selector: {app: db}, ports: [{port: 80}]}}".into(),
    ]
    .join("\n---\n")
}

/// Waits until `node` has exactly `count` pods, all ready and running `image`.
async fn wait_for_pods(cluster: &Cluster, node: &str, image: &str, count: usize) -> Result<()> {
    let pods = Api::<Pod>::default_namespaced(cluster.client());
    eventually(&format!("{count} of {image} on {node}"), || async {
        let pods = pods.list(&ListParams::default().fields(&format!("spec.nodeName={node}"))).await?.items;
        let is_expected = |pod: &Pod| {
            let spec = pod.spec.as_ref();
            spec.is_some_and(|spec| spec.containers[0].image.as_deref() == Some(image))
                && coracle_testkit::pod_is_ready(pod)
        };
        let all: Vec<_> = pods.iter().map(|pod| (&pod.metadata.name, is_expected(pod))).collect();
        ensure!(pods.len() == count && pods.iter().all(is_expected), "{all:?}");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn offline_node_retains_pods_without_blocking_rollouts() -> Result<()> {
    let cluster = Cluster::start().agents(0).fake_nodes(2, "{}").await?;
    cluster.apply(&workloads("old")).await?;
    wait_for_pods(&cluster, "fake-1", "old", 4).await?;
    wait_for_pods(&cluster, "fake-2", "old", 4).await?;
    // A StatefulSet updates from its highest ordinal down.
    let last = wait_for_pod_fields(&cluster, "db-1", &[]).await?;
    let (offline, other) =
        if last["spec"]["nodeName"] == "fake-1" { ("fake-1", "fake-2") } else { ("fake-2", "fake-1") };
    let labels = json!({"coracle.dev/device": "true", "coracle.dev/autonomous": "true"});
    let label = Patch::Merge(json!({"metadata": {"labels": labels}}));
    Api::<Node>::all(cluster.client()).patch(offline, &PatchParams::default(), &label).await?;

    let controls = cluster.controls();
    controls.inject(Fault::NodeDown(offline.to_owned())).await?;
    controls.advance_clock(Duration::from_secs(60)).await?;
    let slices = Api::<EndpointSlice>::default_namespaced(cluster.client());
    eventually("db-1 to serve its own node only", || async {
        let slices = slices.list(&ListParams::default().labels("kubernetes.io/service-name=db")).await?;
        let mut endpoints = slices.into_iter().flat_map(|slice| slice.endpoints.unwrap_or_default());
        let own =
            endpoints.find(|one| one.node_name.as_deref() == Some(offline)).and_then(|one| one.conditions);
        ensure!(
            own.as_ref().is_some_and(|conditions| (conditions.ready, conditions.serving) == (Some(false), Some(true))),
            "{own:?}"
        );
        Ok(())
    })
    .await?;
    controls.advance_clock(Duration::from_secs(3600)).await?;

    cluster.apply(&workloads("new")).await?;
    wait_for_pods(&cluster, other, "new", 6).await?;
    let done = [
        ("/status/observedGeneration", json!(2)),
        ("/status/desiredNumberScheduled", json!(2)),
        ("/status/updatedNumberScheduled", json!(1)),
    ];
    wait_for_fields(&cluster, "/apis/apps/v1/namespaces/default/daemonsets/daemon", &done).await?;
    let kept =
        wait_for_pod_fields(&cluster, "db-1", &[("/metadata/uid", last["metadata"]["uid"].clone())]).await?;
    ensure!(kept["metadata"]["deletionTimestamp"].is_null());
    let node = wait_for_fields(&cluster, &format!("/api/v1/nodes/{offline}"), &[]).await?;
    ensure!(!node["spec"]["taints"].to_string().contains("NoExecute"), "{node}");

    controls.clear_faults().await?;
    let image = [("/spec/containers/0/image", json!("new")), ("/status/phase", json!("Running"))];
    wait_for_pod_fields(&cluster, "db-1", &image).await?;
    let updated = [("/status/updatedNumberScheduled", json!(2)), ("/status/numberAvailable", json!(2))];
    wait_for_fields(&cluster, "/apis/apps/v1/namespaces/default/daemonsets/daemon", &updated).await?;
    Ok(())
}

#[tokio::test]
async fn any_node_prefetches_images_and_reports_invalid_ones() -> Result<()> {
    let cluster = Cluster::shared();
    let spec = "{containers: [{name: c, image: coracle.local/samples/hello}]}";
    cluster.apply(&format!("{{apiVersion: v1, kind: Pod, metadata: {{name: web}}, spec: {spec}}}")).await?;
    let pods: Api<Pod> = Api::default_namespaced(cluster.client());

    for (image, is_valid) in [("INVALID", false), ("coracle.local/samples/toolbox", true)] {
        let next =
            serde_json::from_value(serde_json::json!({"containers": [{"name": "c", "image": image}]}))?;
        let progress = eventually("the prefetch to finish", || async {
            let pod = pods.get("web").await?;
            ensure!(coracle_testkit::pod_is_ready(&pod));

            let mut plan = Plan::default();
            let progress = prefetch::sync(&pod, Some(&next), &mut plan);
            if let Some(Write::Update { object, .. }) = plan.writes().next() {
                pods.replace("web", &Default::default(), &serde_json::from_value(object.clone())?).await?;
            }
            ensure!(!matches!(progress, Progress::Pending(_)), "{progress:?}");
            Ok(progress)
        })
        .await?;
        ensure!((progress == Progress::Done) == is_valid, "{image}: {progress:?}");
    }
    Ok(())
}
