//! The test clock of ephemeral clusters.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use coracle_client::controls::Controls;
use coracle_testkit::eventually;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::jiff::Timestamp;
use kube::Api;
use kube::api::ListParams;
use serde_json::json;

use crate::harness::Cluster;
use crate::kubernetes::fake_nodes::{wait_for_fields, wait_for_pod_fields};

const DAY: Duration = Duration::from_secs(24 * 3600);

#[tokio::test]
async fn cron_job_runs_on_schedule_and_job_expires() -> Result<()> {
    let cluster = Cluster::start().agents(0).fake_nodes(1, "{}").await?;
    let other = Cluster::shared();
    let controls = cluster.controls();
    // Objects get their timestamps from the test clock; by the real one, this CronJob would have missed a
    // run.
    let started_at = controls.advance_clock(DAY * 400).await?;
    ensure!(Controls::new(other.client()).now().await? < Timestamp::now() + DAY);
    let schedule = (started_at + DAY * 10).strftime("0 0 %-d %-m *");
    let cron_job = format!(
        "apiVersion: batch/v1
kind: CronJob
metadata: {{name: yearly}}
spec:
  schedule: '{schedule}'
  timeZone: UTC
  jobTemplate:
    spec:
      ttlSecondsAfterFinished: 86400
      template: {{spec: {{restartPolicy: Never, containers: [{{name: c, image: report}}]}}}}
"
    );
    cluster.apply(&cron_job).await?;
    controls.advance_clock(DAY * 11).await?;
    let jobs: Api<Job> = Api::default_namespaced(cluster.client());
    let completed = eventually("the Job to complete", || async {
        let all = jobs.list(&ListParams::default()).await?.items;
        ensure!(all.len() == 1, "{} Jobs", all.len());
        Ok(all[0].status.as_ref().and_then(|status| status.completion_time.clone()).context("not yet")?.0)
    })
    .await?;
    ensure!(completed > started_at + DAY * 10, "{completed}");
    controls.advance_clock(DAY).await?;
    eventually("the Job to expire", || async {
        ensure!(jobs.list(&ListParams::default()).await?.items.is_empty());
        Ok(())
    })
    .await?;
    Ok(())
}

#[tokio::test]
async fn advancing_clock_expires_pod_deadlines_and_renews_certificates_once() -> Result<()> {
    let cluster = Cluster::start().await?;
    let manifest = "apiVersion: v1
kind: Pod
metadata: {name: limited}
spec:
  activeDeadlineSeconds: 86400
  terminationGracePeriodSeconds: 0
  containers: [{name: c, image: coracle.local/samples/hello:latest}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: shop, annotations: {gateway.coracle.dev/issuer: cluster}}
spec:
  tls: [{hosts: [shop.localhost], secretName: shop}]
  defaultBackend: {service: {name: shop, port: {number: 80}}}
";
    cluster.apply(manifest).await?;
    cluster.ready_pod("default", "limited").await?;
    let first = wait_for_fields(&cluster, "/api/v1/namespaces/default/secrets/shop", &[]).await?;
    cluster.controls().advance_clock(DAY * 1000).await?;
    let secrets: Api<Secret> = Api::default_namespaced(cluster.client());
    let renewed = eventually("a renewed certificate", || async {
        let data = secrets.get("shop").await?.data;
        ensure!(json!(data) != first["data"]);
        Ok(data)
    })
    .await?;
    wait_for_pod_fields(&cluster, "limited", &[("/status/reason", json!("DeadlineExceeded"))]).await?;
    cluster.apply("{apiVersion: v1, kind: Pod, metadata: {name: later}, spec: {containers: [{name: c, image: coracle.local/samples/hello:latest}]}}").await?;
    let started = cluster
        .ready_pod("default", "later")
        .await?
        .status
        .and_then(|status| status.container_statuses?.pop()?.state?.running?.started_at);
    ensure!(started.as_ref().is_some_and(|at| at.0 > Timestamp::now() + DAY * 999), "{started:?}");
    ensure!(secrets.get("shop").await?.data == renewed);
    Ok(())
}
