//! `/metrics/objects` describes the objects of a real cluster.

use anyhow::{Result, ensure};
use coracle_store::{Kv as _, Op, PutRequest, TxnRequest};
use coracle_testkit::eventually;
use http::Request;
use k8s_openapi::api::core::v1::ResourceQuota;
use kube::Api;
use kube::api::DeleteParams;

use crate::harness::Cluster;

const PATH: &str = "/metrics/objects";

/// Everything that must not be exposed contains `classified`.
const MANIFEST: &str = "
{apiVersion: v1, kind: Secret, metadata: {name: classified}, stringData: {key: classified}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, labels: {team: classified}, annotations: {note: classified}}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web, team: classified}, annotations: {note: classified}}
    spec:
      containers:
      - name: app
        image: coracle.local/samples/hello
        env: [{name: KEY, value: classified}]
        envFrom: [{secretRef: {name: classified}}]
        resources: {requests: {cpu: 10m}}
---
apiVersion: autoscaling/v1
kind: HorizontalPodAutoscaler
metadata: {name: web}
spec: {maxReplicas: 1, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}}
---
{apiVersion: policy/v1, kind: PodDisruptionBudget, metadata: {name: web},
 spec: {minAvailable: 2, selector: {matchLabels: {app: web}}}}
---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data},
 spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Ki}}}}
---
{apiVersion: v1, kind: ResourceQuota, metadata: {name: few}, spec: {hard: {services: 7}}}
---
{apiVersion: batch/v1, kind: Job, metadata: {name: late}, spec: {activeDeadlineSeconds: 1, template: {spec: {
 restartPolicy: Never, nodeSelector: {absent: x}, containers: [{name: app, image: busybox}]}}}}
";

/// Each row is a metric's name and the end of one of its lines.
const EXPECTED: [(&str, &str); 13] = [
    ("kube_pod_status_phase", r#"phase="Running"} 1"#),
    ("kube_pod_status_ready", r#"condition="true"} 1"#),
    ("kube_pod_owner", r#"owner_is_controller="true"} 1"#),
    ("kube_pod_container_resource_requests", r#"node="agent-1",resource="cpu",unit="core"} 0.01"#),
    ("kube_replicaset_owner", r#"owner_kind="Deployment",owner_name="web",owner_is_controller="true"} 1"#),
    ("kube_deployment_status_replicas_available", r#"{namespace="default",deployment="web"} 1"#),
    ("kube_horizontalpodautoscaler_spec_min_replicas", r#"horizontalpodautoscaler="web"} 1"#),
    ("kube_poddisruptionbudget_status_desired_healthy", r#"poddisruptionbudget="web"} 2"#),
    ("kube_persistentvolumeclaim_resource_requests_storage_bytes", r#"persistentvolumeclaim="data"} 1024"#),
    ("kube_resourcequota", r#"resourcequota="few",resource="services",type="hard"} 7"#),
    ("kube_job_failed", r#"job_name="late",condition="true"} 1"#),
    ("kube_node_status_condition", r#"{node="agent-1",condition="Ready",status="true"} 1"#),
    ("kube_namespace_status_phase", r#"{namespace="default",phase="Active"} 1"#),
];

async fn scrape(cluster: &Cluster) -> kube::Result<String> {
    cluster.client().request_text(Request::get(PATH).body(Vec::new()).map_err(kube::Error::HttpError)?).await
}

#[tokio::test]
async fn describes_current_objects_and_fails_rather_than_omitting_any() -> Result<()> {
    let cluster = Cluster::start().etcd_api().await?;
    cluster.apply(MANIFEST).await?;
    let text = eventually("the metrics to describe the objects", || async {
        let text = scrape(&cluster).await?;
        for (name, end) in EXPECTED {
            let start = format!("{name}{{");
            ensure!(
                text.lines().any(|line| line.starts_with(&start) && line.ends_with(end)),
                "no {name} {end}\n{text}"
            );
        }
        Ok(text)
    })
    .await?;
    ensure!(!text.contains("classified"), "{text}");

    let unprivileged =
        Request::get(PATH).header("impersonate-user", "ann").body(kube::client::Body::empty())?;
    ensure!(cluster.client().send(unprivileged).await?.status() == 403);

    // Concurrent scrapes wait for each other, and see every acknowledged write.
    Api::<ResourceQuota>::default_namespaced(cluster.client())
        .delete("few", &DeleteParams::default())
        .await?;
    for text in futures::future::try_join_all((0..3).map(|_| scrape(&cluster))).await? {
        ensure!(text.contains("kube_pod_info{") && !text.contains("kube_resourcequota"), "{text}");
    }

    let success =
        vec![Op::Put(PutRequest::new("/coracle/registry/batch/cronjobs/default/corrupt", "garbage"))];
    cluster.store().await?.txn(TxnRequest { success, ..TxnRequest::default() }).await?;
    let failed = scrape(&cluster).await;
    ensure!(matches!(&failed, Err(kube::Error::Api(status)) if status.code == 500), "{failed:?}");
    Ok(())
}
