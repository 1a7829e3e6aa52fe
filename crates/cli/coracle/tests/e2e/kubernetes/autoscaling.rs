//! Horizontal pod autoscaling on resource usage.

use anyhow::{Result, ensure};
use coracle_test_support::tool;
use coracle_testkit::eventually;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use kube::Api;

use crate::harness::Cluster;

/// Pods whose usage always exceeds their requests.
const BUSY: &str = "apiVersion: apps/v1
kind: Deployment
metadata: {name: busy}
spec:
  selector: {matchLabels: {app: busy}}
  template:
    metadata: {labels: {app: busy}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
      - name: c
        image: coracle.local/samples/spin:latest
        resources: {requests: {cpu: 10m}, limits: {cpu: 40m}}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: busy}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: busy}
  maxReplicas: 3
  metrics: [{type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: 50}}}]
";

#[tokio::test]
async fn busy_workload_scales_to_max_replicas() -> Result<()> {
    let cluster = Cluster::start().await?;
    cluster.apply(BUSY).await?;
    let deployments: Api<Deployment> = Api::default_namespaced(cluster.client());
    let autoscalers: Api<HorizontalPodAutoscaler> = Api::default_namespaced(cluster.client());
    eventually("three busy pods", || async {
        let status = autoscalers.get("busy").await?.status.unwrap_or_default();
        let ready = deployments.get("busy").await?.status.and_then(|status| status.ready_replicas);
        ensure!(ready == Some(3) && status.desired_replicas == 3, "{ready:?} {status:?}");
        Ok(())
    })
    .await?;
    if let Some(kubectl) = tool("kubectl") {
        let reported = cluster.run(&kubectl, &["describe", "hpa", "busy"]).await?;
        ensure!(
            reported.contains("SuccessfulRescale") && reported.contains("ValidMetricFound"),
            "{reported}"
        );
    }
    Ok(())
}
