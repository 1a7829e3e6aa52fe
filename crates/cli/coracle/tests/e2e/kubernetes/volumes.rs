//! Persistent storage: provisioned volumes, StatefulSet claims, and host paths.

use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};
use coracle_testkit::eventually;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::Api;
use kube::api::{DeleteParams, ListParams, LogParams, Patch, PatchParams};
use serde_json::json;

use crate::harness::Cluster;

/// A pod that runs `steps` once with the volume mounted at `/data`.
fn pod(name: &str, steps: &str, volume: &str) -> String {
    format!(
        "apiVersion: v1
kind: Pod
metadata: {{name: {name}}}
spec:
  restartPolicy: Never
  terminationGracePeriodSeconds: 1
  containers:
  - name: c
    image: coracle.local/samples/cli:latest
    args: [{steps}]
    volumeMounts: [{{name: data, mountPath: /data}}]
  volumes: [{{name: data, {volume}}}]
"
    )
}

fn claim(name: &str, more: &str) -> String {
    format!(
        "apiVersion: v1
kind: PersistentVolumeClaim
metadata: {{name: {name}}}
spec: {{accessModes: [ReadWriteOnce], resources: {{requests: {{storage: 1Mi}}}}{more}}}
---
"
    )
}

/// Waits for a pod to succeed and returns its log.
async fn printed(cluster: &Cluster, name: &str) -> Result<String> {
    let pods: Api<Pod> = Api::default_namespaced(cluster.client());
    eventually(&format!("{name} to succeed"), || async {
        let pod = pods.get(name).await?;
        let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
        ensure!(phase == Some("Succeeded"), "{}", serde_json::to_string(&pod.status)?);
        Ok(())
    })
    .await?;
    Ok(pods.logs(name, &LogParams::default()).await?.trim_end().to_owned())
}

async fn wait_for_deletion<K>(api: &Api<K>, name: &str) -> Result<()>
where
    K: Clone + std::fmt::Debug + serde::de::DeserializeOwned,
{
    eventually(&format!("{name} to be deleted"), || async {
        ensure!(api.get_opt(name).await?.is_none());
        Ok(())
    })
    .await
}

#[tokio::test]
async fn claim_is_provisioned_survives_restart_and_is_deleted() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let data = dir.path().join("data");
    let cluster = Cluster::start().data_dir(&data).await?;
    let volume = "persistentVolumeClaim: {claimName: kept}";
    let write = pod("writer", "'write:/data/a=still here'", volume);
    cluster.apply(&format!("{}{write}", claim("kept", ""))).await?;
    printed(&cluster, "writer").await?;
    let claims: Api<PersistentVolumeClaim> = Api::default_namespaced(cluster.client());
    let spec = claims.get("kept").await?.spec.context("no spec")?;
    ensure!(spec.storage_class_name.as_deref() == Some("local-path"), "{spec:?}");
    let name = spec.volume_name.context("no volume")?;
    let volumes: Api<PersistentVolume> = Api::all(cluster.client());
    let spec = volumes.get(&name).await?.spec.context("no spec")?;
    ensure!(spec.node_affinity.is_some(), "{spec:?}");
    let path = spec.local.context("no directory")?.path;
    ensure!(std::fs::read_to_string(Path::new(&path).join("a"))? == "still here");
    cluster.stop().await;

    let cluster = Cluster::start().data_dir(&data).await?;
    cluster.apply(&pod("reader", "'cat:/data/a'", volume)).await?;
    ensure!(printed(&cluster, "reader").await? == "still here");
    let pods: Api<Pod> = Api::default_namespaced(cluster.client());
    let claims: Api<PersistentVolumeClaim> = Api::default_namespaced(cluster.client());
    let volumes: Api<PersistentVolume> = Api::all(cluster.client());

    // A lost directory blocks pods until the volume is reset.
    std::fs::remove_dir_all(&path)?;
    cluster.apply(&pod("blocked", "'write:/data/b=new', 'cat:/data/b'", volume)).await?;
    let message = cluster.event("blocked", "FailedMount").await?;
    let request = "storage.coracle.dev/create-directory";
    ensure!(message.contains(&format!("kubectl annotate pv {name} {request}=true")), "{message}");
    ensure!(!Path::new(&path).exists(), "{path} was recreated");
    let reset = Patch::Merge(json!({"metadata": {"annotations": {request: "true"}}}));
    volumes.patch(&name, &PatchParams::default(), &reset).await?;
    ensure!(printed(&cluster, "blocked").await? == "new");
    eventually("the node to remove the reset request", || async {
        ensure!(!volumes.get(&name).await?.metadata.annotations.unwrap_or_default().contains_key(request));
        Ok(())
    })
    .await?;

    claims.delete("kept", &DeleteParams::default()).await?;
    wait_for_deletion(&claims, "kept").await?;
    wait_for_deletion(&volumes, &name).await?;
    ensure!(!Path::new(&path).exists(), "{path} is still there");
    pods.delete("reader", &DeleteParams::default()).await?;
    Ok(())
}

#[tokio::test]
async fn expands_claim() -> Result<()> {
    let cluster = Cluster::shared();
    let volume = "persistentVolumeClaim: {claimName: grows}";
    cluster.apply(&format!("{}{}", claim("grows", ""), pod("user", "'write:/data/a=x'", volume))).await?;
    printed(&cluster, "user").await?;
    let claims: Api<PersistentVolumeClaim> = Api::default_namespaced(cluster.client());
    let more = Patch::Merge(json!({"spec": {"resources": {"requests": {"storage": "2Mi"}}}}));
    claims.patch("grows", &PatchParams::default(), &more).await?;
    let claim = eventually("the claim to be expanded", || async {
        let claim = claims.get("grows").await?;
        let status = claim.status.clone().unwrap_or_default();
        let size = status.capacity.as_ref().and_then(|capacity| capacity.get("storage"));
        let is_done =
            size.is_some_and(|size| size.0 == "2Mi") && status.conditions.is_none_or(|all| all.is_empty());
        ensure!(is_done, "{:?}", claim.status);
        Ok(claim)
    })
    .await?;
    let name = claim.spec.and_then(|spec| spec.volume_name).context("no volume")?;
    let volumes: Api<PersistentVolume> = Api::all(cluster.client());
    let capacity = volumes.get(&name).await?.spec.and_then(|spec| spec.capacity).unwrap_or_default();
    ensure!(capacity["storage"].0 == "2Mi", "{capacity:?}");
    cluster.event("grows", "VolumeResizeSuccessful").await?;
    Ok(())
}

#[tokio::test]
async fn stateful_set_honors_claim_retention_policy() -> Result<()> {
    let cluster = Cluster::start().agents(2).await?;
    let set = "apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  replicas: 2
  serviceName: db
  selector: {matchLabels: {app: db}}
  persistentVolumeClaimRetentionPolicy: {whenScaled: Delete, whenDeleted: Delete}
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: c
        image: coracle.local/samples/cli:latest
        args: ['append:/data/log=started ', 'cat:/data/log', 'echo:', 'sleep:3600000']
        volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
";
    cluster.apply(set).await?;
    cluster.ready_pod("default", "db-1").await?;
    let pods: Api<Pod> = Api::default_namespaced(cluster.client());
    let before = pods.get("db-1").await?;
    pods.delete("db-1", &DeleteParams::default()).await?;
    eventually("db-1 to restart with its data", || async {
        let pod = pods.get("db-1").await?;
        ensure!(pod.metadata.uid != before.metadata.uid, "the pod has not been replaced");
        let log = pods.logs("db-1", &LogParams::default()).await?;
        ensure!(log.trim_end() == "started started", "{log:?}");
        ensure!(pod.spec.map(|s| s.node_name) == before.spec.as_ref().map(|s| s.node_name.clone()));
        Ok(())
    })
    .await?;
    let sets: Api<k8s_openapi::api::apps::v1::StatefulSet> = Api::default_namespaced(cluster.client());
    let claims: Api<PersistentVolumeClaim> = Api::default_namespaced(cluster.client());
    let one = Patch::Merge(json!({"spec": {"replicas": 1}}));
    sets.patch("db", &PatchParams::default(), &one).await?;
    wait_for_deletion(&claims, "data-db-1").await?;
    ensure!(claims.get_opt("data-db-0").await?.is_some(), "the claim of a remaining pod was deleted");
    sets.delete("db", &DeleteParams::default()).await?;
    wait_for_deletion(&claims, "data-db-0").await?;
    let volumes: Api<PersistentVolume> = Api::all(cluster.client());
    eventually("all volumes to be deleted", || async {
        let left = volumes.list(&ListParams::default()).await?.items.len();
        ensure!(left == 0, "{left} are left");
        Ok(())
    })
    .await?;
    Ok(())
}

// Threat model: Host access
#[tokio::test]
async fn host_path_requires_node_opt_in() -> Result<()> {
    let host = tempfile::tempdir()?;
    std::fs::write(host.path().join("a"), "of the host")?;
    let path = host.path().display();
    let direct = format!("hostPath: {{path: '{path}', type: Directory}}");
    let closed = Cluster::shared();
    closed.apply(&pod("refused", "'cat:/data/a'", &direct)).await?;
    let message = closed.event("refused", "FailedMount").await?;
    ensure!(message.contains("--allow-host-path"), "{message}");

    let cluster = Cluster::start().flag("--allow-host-path").await?;
    cluster.apply(&pod("direct", "'cat:/data/a'", &direct)).await?;
    ensure!(printed(&cluster, "direct").await? == "of the host");
    let volume = format!(
        "apiVersion: v1
kind: PersistentVolume
metadata: {{name: manual, labels: {{tier: gold}}}}
spec: {{capacity: {{storage: 5Gi}}, accessModes: [ReadWriteOnce], storageClassName: '', hostPath: {{path: '{path}'}}}}
---
"
    );
    let expected = claim("mine", ", storageClassName: '', selector: {matchLabels: {tier: gold}}");
    let through = pod("through", "'cat:/data/a'", "persistentVolumeClaim: {claimName: mine, readOnly: true}");
    cluster.apply(&format!("{volume}{expected}{through}")).await?;
    ensure!(printed(&cluster, "through").await? == "of the host");
    let pods: Api<Pod> = Api::default_namespaced(cluster.client());
    let claims: Api<PersistentVolumeClaim> = Api::default_namespaced(cluster.client());
    pods.delete("through", &DeleteParams::default()).await?;
    claims.delete("mine", &DeleteParams::default()).await?;
    let volumes: Api<PersistentVolume> = Api::all(cluster.client());
    eventually("the volume to be released and retained", || async {
        let phase = volumes.get("manual").await?.status.and_then(|status| status.phase);
        ensure!(phase.as_deref() == Some("Released"), "{phase:?}");
        Ok(())
    })
    .await?;
    ensure!(host.path().join("a").exists());
    Ok(())
}

#[tokio::test]
async fn ephemeral_volumes_are_limited_and_deleted_with_pod() -> Result<()> {
    let cluster = Cluster::shared();
    let template = "ephemeral: {volumeClaimTemplate: {spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}}";
    cluster.apply(&pod("own", "'write:/data/a=x', 'cat:/data/a'", template)).await?;
    ensure!(printed(&cluster, "own").await? == "x");
    let pods: Api<Pod> = Api::default_namespaced(cluster.client());
    let claims: Api<PersistentVolumeClaim> = Api::default_namespaced(cluster.client());
    ensure!(claims.get_opt("own-data").await?.is_some());
    pods.delete("own", &DeleteParams::default()).await?;
    wait_for_deletion(&claims, "own-data").await?;

    let text = "x".repeat(9000);
    let steps = format!("'write:/data/a={text}', 'sleep:3600000'");
    cluster.apply(&pod("full", &steps, "emptyDir: {medium: Memory, sizeLimit: 4Ki}")).await?;
    eventually("pod full to run out of space", || async {
        let log = pods.logs("full", &LogParams::default()).await?;
        ensure!(log.contains("No space left on device"), "{log}");
        Ok(())
    })
    .await?;
    cluster.apply(&pod("hog", &steps, "emptyDir: {sizeLimit: 4Ki}")).await?;
    let message = cluster.event("hog", "Evicted").await?;
    ensure!(message.contains("Usage of EmptyDir volume \"data\" exceeds the limit \"4Ki\""), "{message}");
    eventually("pod hog to fail", || async {
        let status = pods.get("hog").await?.status.unwrap_or_default();
        let reported = (status.phase.as_deref(), status.reason.as_deref());
        if reported != (Some("Failed"), Some("Evicted")) {
            bail!("{}", serde_json::to_string(&status)?);
        }
        let target = status.conditions.iter().flatten().find(|one| one.type_ == "DisruptionTarget");
        ensure!(target.is_some_and(|one| one.reason.as_deref() == Some("TerminationByKubelet")));
        Ok(())
    })
    .await?;
    Ok(())
}

#[tokio::test]
async fn control_plane_without_nodes_has_no_storage_class() -> Result<()> {
    let cluster = Cluster::start().agents(0).await?;
    cluster.apply(&claim("c", "")).await?;
    cluster.event("c", "FailedBinding").await?;
    let classes: Api<StorageClass> = Api::all(cluster.client());
    ensure!(classes.list(&ListParams::default()).await?.items.is_empty());
    Ok(())
}
