//! Fault injection.

use std::time::Duration;

use anyhow::{Result, ensure};
use coracle_client::controls::{ActiveFaults, Fault, RequestFault, RequestMatch};
use coracle_testkit::eventually;
use futures::{StreamExt as _, TryStreamExt as _};
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use kube::Api;
use kube::api::{ListParams, PostParams, WatchEvent, WatchParams};
use serde_json::json;

use crate::harness::Cluster;
use crate::kubernetes::fake_nodes::{wait_for_fields, wait_for_pod_fields};

fn only(resource: &str) -> RequestMatch {
    RequestMatch { resources: vec![resource.to_owned()], ..RequestMatch::default() }
}

#[tokio::test]
async fn killed_node_stops_guests_and_recovers() -> Result<()> {
    let cluster = Cluster::start().fake_nodes(1, "{}").await?;
    let pod = "apiVersion: v1
kind: Pod
metadata: {name: door}
spec:
  nodeName: node-1
  containers:
  - {name: c, image: coracle.local/samples/hello:latest, ports: [{containerPort: 8080, hostPort: 18082}]}
";
    cluster.apply(pod).await?;
    let response = || cluster.http_get(cluster.node_ip(0), 18082, "/");
    eventually("the pod to respond", response).await?;
    cluster.ready_pod("default", "door").await?;

    let controls = cluster.controls();
    controls.inject(Fault::NodeDown("node-1".to_owned())).await?;
    ensure!(controls.faults().await?.nodes_down == ["node-1"]);
    eventually("the pod to stop responding", || async {
        ensure!(response().await.is_err());
        Ok(())
    })
    .await?;
    // The node did not report its shutdown.
    wait_for_pod_fields(&cluster, "door", &[("/status/containerStatuses/0/ready", json!(true))]).await?;
    controls.advance_clock(Duration::from_secs(60)).await?;
    wait_for_fields(
        &cluster,
        "/api/v1/nodes/node-1",
        &[("/spec/taints/0/key", json!("node.kubernetes.io/unreachable"))],
    )
    .await?;
    let other = wait_for_fields(&cluster, "/api/v1/nodes/fake-1", &[]).await?;
    ensure!(
        !other.to_string().contains("Unknown"),
        "advancing the clock should not make a running node unreachable"
    );

    controls.clear_faults().await?;
    eventually("the pod to respond again", response).await?;
    let unknown = controls.inject(Fault::NodeDown("node-9".to_owned())).await;
    ensure!(unknown.is_err_and(|error| error.to_string().contains("does not run in the cluster process")));
    Ok(())
}

#[tokio::test]
async fn injected_faults_exempt_internal_requests() -> Result<()> {
    let cluster = Cluster::start().agents(0).await?;
    let controls = cluster.controls();
    let maps = Api::<ConfigMap>::default_namespaced(cluster.client());
    let all = ListParams::default();
    let twice = RequestFault {
        matching: only("configmaps"),
        status: Some(429),
        times: Some(2),
        ..Default::default()
    };
    controls.inject(Fault::Api(twice)).await?;
    let stranger = http::Request::get("/api/v1/configmaps").header("impersonate-user", "stranger");
    let refused = cluster.client().request_text(stranger.body(Vec::new())?).await;
    ensure!(matches!(refused, Err(kube::Error::Api(status)) if status.code == 403));
    for _ in 0..2 {
        ensure!(matches!(maps.list(&all).await, Err(kube::Error::Api(status)) if status.code == 429));
    }
    maps.list(&all).await?;

    let writes =
        RequestFault { matching: only("configmaps"), verbs: vec!["create".to_owned()], ..Default::default() };
    ensure!(
        controls.inject(Fault::Api(writes.clone())).await.is_err(),
        "a fault with no effect should be rejected"
    );
    controls.inject(Fault::Api(RequestFault { status: Some(500), ..writes })).await?;
    cluster.apply("{apiVersion: v1, kind: Namespace, metadata: {name: new}}").await?;
    wait_for_fields(&cluster, "/api/v1/namespaces/new/configmaps/kube-root-ca.crt", &[]).await?;

    let slow = RequestFault { matching: only("configmaps"), delay_ms: 3_600_000, ..Default::default() };
    controls.inject(Fault::Api(slow)).await?;
    let mut list = std::pin::pin!(maps.list(&all));
    ensure!(tokio::time::timeout(Duration::from_millis(300), &mut list).await.is_err());
    controls.clear_faults().await?;
    list.await?;
    ensure!(controls.faults().await? == ActiveFaults::default());
    Ok(())
}

#[tokio::test]
async fn a_watch_ends_with_410_and_a_webhook_hangs() -> Result<()> {
    let cluster = Cluster::start().agents(0).await?;
    let controls = cluster.controls();
    let maps = Api::<ConfigMap>::default_namespaced(cluster.client());
    let watch = maps.watch(&WatchParams::default(), "0").await?.boxed();
    ensure!(controls.inject(Fault::ExpireWatches(only("secrets"))).await?.expired_watches == 0);
    ensure!(controls.inject(Fault::ExpireWatches(only("configmaps"))).await?.expired_watches == 1);
    let events: Vec<_> = watch.try_collect().await?;
    ensure!(matches!(events.last(), Some(WatchEvent::Error(status)) if status.code == 410), "{events:?}");

    let webhook = "apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: guard}
webhooks:
- name: guard.example.com
  admissionReviewVersions: [v1]
  sideEffects: None
  timeoutSeconds: 1
  clientConfig: {service: {namespace: default, name: guard}}
  rules: [{apiGroups: [''], apiVersions: [v1], operations: ['*'], resources: [secrets]}]
";
    cluster.apply(webhook).await?;
    controls.inject(Fault::Webhook("guard.example.com".to_owned())).await?;
    let secrets = Api::<Secret>::default_namespaced(cluster.client());
    let secret: Secret = serde_json::from_value(json!({"metadata": {"generateName": "s-"}}))?;
    let refused = |why: &'static str| {
        let secrets = &secrets;
        let secret = &secret;
        eventually(why, move || async move {
            let response = secrets.create(&PostParams::default(), secret).await;
            ensure!(response.as_ref().is_err_and(|error| error.to_string().contains(why)), "{response:?}");
            Ok(())
        })
    };
    refused("context deadline exceeded").await?;
    controls.clear_faults().await?;
    refused("not found").await?;
    Ok(())
}

#[tokio::test]
async fn persistent_cluster_has_no_test_controls() -> Result<()> {
    let cluster = Cluster::start().agents(0).persistent().await?;
    let controls = cluster.controls();
    for refused in [
        controls.inject(Fault::Webhook("any".to_owned())).await.err(),
        controls.advance_clock(Duration::from_secs(1)).await.err(),
        controls.reset_namespace("default").await.err(),
        controls.snapshot(&cluster.path("snapshot")).await.err(),
    ] {
        ensure!(
            refused.as_ref().is_some_and(|error| error.to_string().contains("--ephemeral")),
            "{refused:?}"
        );
    }
    Ok(())
}
