//! Workload controllers, garbage collection and namespaces, with real pods.

use anyhow::{Context as _, Result, bail, ensure};
use coracle_testkit::eventually;
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Pod, ServiceAccount};
use k8s_openapi::api::rbac::v1::ClusterRole;
use kube::Api;
use kube::api::{DeleteParams, ListParams, Patch, PatchParams};
use serde_json::json;

use crate::harness::Cluster;

fn deployment(replicas: u32, message: &str) -> String {
    format!(
        "apiVersion: apps/v1
kind: Deployment
metadata: {{name: web}}
spec:
  replicas: {replicas}
  selector: {{matchLabels: {{app: web}}}}
  template:
    metadata: {{labels: {{app: web}}}}
    spec:
      containers:
      - name: web
        image: coracle.local/samples/hello:latest
        env: [{{name: MESSAGE, value: {message}}}]
        ports: [{{containerPort: 8080}}]
        readinessProbe: {{httpGet: {{path: /, port: 8080}}, periodSeconds: 1}}
"
    )
}

async fn available(cluster: &Cluster, replicas: i32) -> Result<Deployment> {
    let api: Api<Deployment> = Api::default_namespaced(cluster.client());
    eventually(&format!("{replicas} replicas to be available"), || async {
        let d = api.get("web").await?;
        let status = d.status.clone().unwrap_or_default();
        let done = status.observed_generation == d.metadata.generation
            && status.available_replicas.unwrap_or(0) == replicas
            && status.updated_replicas.unwrap_or(0) == replicas
            && status.replicas.unwrap_or(0) == replicas;
        if done { Ok(d) } else { bail!("{}", serde_json::to_string(&status)?) }
    })
    .await
}

#[tokio::test]
async fn a_deployment_rolls_and_keeps_its_history() -> Result<()> {
    let cluster = Cluster::shared();
    cluster.apply(&deployment(3, "one")).await?;
    available(&cluster, 3).await?;
    cluster.apply(&deployment(3, "two")).await?;
    let rolled = available(&cluster, 3).await?;
    let annotations = rolled.metadata.annotations.unwrap_or_default();
    ensure!(annotations.get("deployment.kubernetes.io/revision").map(String::as_str) == Some("2"));

    let sets: Api<ReplicaSet> = Api::default_namespaced(cluster.client());
    let mut sizes: Vec<i32> = sets
        .list(&ListParams::default())
        .await?
        .items
        .into_iter()
        .map(|rs| rs.spec.replicas.unwrap_or(-1))
        .collect();
    sizes.sort_unstable();
    ensure!(sizes == [0, 3], "{sizes:?}");

    cluster.apply(&deployment(1, "two")).await?;
    available(&cluster, 1).await?;
    Ok(())
}

#[tokio::test]
async fn deployment_deletion_cascades_to_pods() -> Result<()> {
    let cluster = Cluster::shared();
    cluster.apply(&deployment(2, "x")).await?;
    available(&cluster, 2).await?;
    let api: Api<Deployment> = Api::default_namespaced(cluster.client());
    api.delete("web", &DeleteParams::background()).await?;
    let pods: Api<Pod> = Api::default_namespaced(cluster.client());
    let sets: Api<ReplicaSet> = Api::default_namespaced(cluster.client());
    eventually("all dependents to be deleted", || async {
        let p = pods.list(&ListParams::default()).await?;
        let s = sets.list(&ListParams::default()).await?;
        ensure!(p.items.is_empty() && s.items.is_empty(), "{} pods, {} sets", p.items.len(), s.items.len());
        Ok(())
    })
    .await?;
    Ok(())
}

#[tokio::test]
async fn jobs_complete_or_reach_backoff_limit() -> Result<()> {
    let cluster = Cluster::shared();
    let job = |name: &str, code: u8| {
        format!(
            "apiVersion: batch/v1
kind: Job
metadata: {{name: {name}}}
spec:
  completions: 2
  parallelism: 2
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      containers:
      - {{name: c, image: 'coracle.local/samples/cli:latest', args: ['echo:working', 'exit:{code}']}}
"
        )
    };
    cluster.apply(&job("good", 0)).await?;
    cluster.apply(&job("bad", 3)).await?;
    let jobs: Api<Job> = Api::default_namespaced(cluster.client());
    for (name, condition) in [("good", "Complete"), ("bad", "Failed")] {
        eventually(&format!("job {name} to be {condition}"), || async {
            let status = jobs.get(name).await?.status.unwrap_or_default();
            let conditions = status.conditions.clone().unwrap_or_default();
            if conditions.iter().any(|c| c.type_ == condition && c.status == "True") {
                return Ok(());
            }
            bail!("{}", serde_json::to_string(&status)?)
        })
        .await?;
    }
    ensure!(jobs.get("good").await?.status.unwrap_or_default().succeeded == Some(2));
    Ok(())
}

#[tokio::test]
async fn namespace_is_initialized_and_cleaned_up() -> Result<()> {
    let cluster = Cluster::shared();
    let team = cluster.add_namespace("team").await?;
    let accounts: Api<ServiceAccount> = Api::namespaced(cluster.client(), &team);
    let maps: Api<ConfigMap> = Api::namespaced(cluster.client(), &team);
    eventually("the default ServiceAccount", || async { Ok(accounts.get("default").await?) }).await?;
    let ca = eventually("the root CA", || async { Ok(maps.get("kube-root-ca.crt").await?) }).await?;
    ensure!(ca.data.unwrap_or_default()["ca.crt"].contains("BEGIN CERTIFICATE"));

    cluster
        .apply(&format!("apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: a, namespace: {team}}}\n"))
        .await?;
    let namespaces: Api<Namespace> = Api::all(cluster.client());
    namespaces.delete(&team, &DeleteParams::default()).await?;
    eventually("the namespace to be deleted", || async {
        ensure!(namespaces.get_opt(&team).await?.is_none());
        Ok(())
    })
    .await?;
    ensure!(maps.list(&ListParams::default()).await?.items.is_empty());
    Ok(())
}

#[tokio::test]
async fn orphan_deletion_preserves_dependents() -> Result<()> {
    let cluster = Cluster::shared();
    cluster.apply(&deployment(1, "x")).await?;
    let sets: Api<ReplicaSet> = Api::default_namespaced(cluster.client());
    let set = eventually("the replica set", || async {
        match sets.list(&ListParams::default()).await?.items.pop() {
            Some(set) => Ok(set),
            None => bail!("none"),
        }
    })
    .await?;
    let name = set.metadata.name.unwrap_or_default();
    let api: Api<Deployment> = Api::default_namespaced(cluster.client());
    api.delete("web", &DeleteParams::orphan()).await?;
    eventually("the deployment to be deleted", || async {
        ensure!(api.get_opt("web").await?.is_none());
        Ok(())
    })
    .await?;
    let kept = sets.get(&name).await?;
    ensure!(kept.metadata.owner_references.unwrap_or_default().is_empty());
    Ok(())
}

#[tokio::test]
async fn scaling_through_the_subresource() -> Result<()> {
    let cluster = Cluster::shared();
    cluster.apply(&deployment(1, "x")).await?;
    available(&cluster, 1).await?;
    let api: Api<Deployment> = Api::default_namespaced(cluster.client());
    let patch = Patch::Merge(json!({"spec": {"replicas": 4}}));
    api.patch_scale("web", &PatchParams::default(), &patch).await?;
    available(&cluster, 4).await?;
    Ok(())
}

#[tokio::test]
async fn cluster_scoped_object_outlives_namespaced_owner() -> Result<()> {
    let cluster = Cluster::shared();
    let maps: Api<ConfigMap> = Api::default_namespaced(cluster.client());
    let roles: Api<ClusterRole> = Api::all(cluster.client());
    for policy in [DeleteParams::foreground(), DeleteParams::background(), DeleteParams::orphan()] {
        cluster.apply("{apiVersion: v1, kind: ConfigMap, metadata: {name: parent}}").await?;
        let uid = maps.get("parent").await?.metadata.uid.context("no uid")?;
        let owners =
            format!("ownerReferences: [{{apiVersion: v1, kind: ConfigMap, name: parent, uid: {uid}}}]");
        let role = format!("role-{uid}");
        cluster
            .apply(&format!(
                "apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {{name: {role}, {owners}}}
rules: []
---
apiVersion: v1
kind: ConfigMap
metadata: {{name: child, {owners}}}
"
            ))
            .await?;
        // The event is not in the test's namespace.
        let path = format!(
            "/api/v1/events?fieldSelector=involvedObject.name%3D{role},reason%3DOwnerRefInvalidNamespace"
        );
        let events = cluster.until_object(&path, |events| events["items"][0].is_object()).await?;
        let message = events["items"][0]["message"].as_str().context("no message")?;
        let who = format!("[v1/ConfigMap, namespace: , name: parent, uid: {uid}]");
        ensure!(message == format!("ownerRef {who} does not exist in namespace \"\""), "{message}");
        maps.delete("parent", &policy).await?;
        eventually("the owner to be deleted and its dependent to be processed", || async {
            ensure!(maps.get_opt("parent").await?.is_none());
            let child = maps.get_opt("child").await?;
            ensure!(child.is_none_or(|child| child.metadata.owner_references.is_none()));
            Ok(())
        })
        .await?;
        let kept = roles.get(&role).await?;
        ensure!(kept.metadata.deletion_timestamp.is_none(), "{policy:?}: {kept:?}");
        roles.delete(&role, &DeleteParams::default()).await?;
    }
    Ok(())
}
