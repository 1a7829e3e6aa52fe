//! Events, labels and fields that kube-controller-manager leaves on objects, and that tools rely on.

use anyhow::{Result, ensure};
use coracle_testkit::eventually;
use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use kube::api::ListParams;

use crate::harness::Cluster;

#[tokio::test]
async fn workloads_leave_the_same_traces_as_in_kubernetes() -> Result<()> {
    let cluster = Cluster::start().agents(0).fake_nodes(1, "{}").await?;
    for kind in ["StatefulSet", "DaemonSet"] {
        let template =
            format!("{{metadata: {{labels: {{a: {kind}}}}}, spec: {{containers: [{{name: c, image: a}}]}}}}");
        let spec = format!("{{selector: {{matchLabels: {{a: {kind}}}}}, template: {template}}}");
        cluster
            .apply(&format!("{{apiVersion: apps/v1, kind: {kind}, metadata: {{name: x}}, spec: {spec}}}"))
            .await?;
    }
    let never = "apiVersion: batch/v1
kind: CronJob
metadata: {name: never}
spec:
  schedule: 0 0 30 2 *
  jobTemplate: {spec: {template: {spec: {restartPolicy: Never, containers: [{name: c, image: a}]}}}}";
    cluster.apply(never).await?;
    cluster.event("never", "InvalidSchedule").await?;
    ensure!(cluster.ready_pod("default", "x-0").await?.metadata.generate_name.as_deref() == Some("x-"));
    let pods: Api<Pod> = Api::default_namespaced(cluster.client());
    eventually("the DaemonSet's pod", || async {
        ensure!(
            pods.list(&ListParams::default().labels("pod-template-generation=1")).await?.items.len() == 1
        );
        Ok(())
    })
    .await?;
    Ok(())
}
