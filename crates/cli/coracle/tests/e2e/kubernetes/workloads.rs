//! StatefulSets, DaemonSets, CronJobs and disruption budgets, tested with kubectl and real pods.

use std::path::Path;

use anyhow::{Result, bail, ensure};
use coracle_test_support::tool;
use coracle_testkit::eventually;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::{Namespace, Pod};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::Api;
use kube::api::{DeleteParams, EvictParams, ListParams};

use crate::harness::Cluster;

/// A workload of the hello sample; `kind` and its own fields differ.
fn hello(kind: &str, fields: &str, message: &str) -> String {
    format!(
        "apiVersion: apps/v1
kind: {kind}
metadata: {{name: web}}
spec:
{fields}
  selector: {{matchLabels: {{app: web}}}}
  template:
    metadata: {{labels: {{app: web}}}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: web
        image: coracle.local/samples/hello:latest
        env: [{{name: MESSAGE, value: {message}}}]
        ports: [{{containerPort: 8080}}]
        readinessProbe: {{httpGet: {{path: /, port: 8080}}, periodSeconds: 1}}
"
    )
}

/// Returns the name and configured message of each `app=web` pod.
async fn messages(cluster: &Cluster) -> Result<Vec<(String, String)>> {
    let pods: Api<Pod> = Api::default_namespaced(cluster.client());
    let all = pods.list(&ListParams::default().labels("app=web")).await?;
    let message = |pod: &Pod| pod.spec.as_ref()?.containers[0].env.as_ref()?[0].value.clone();
    let row = |pod: Pod| (pod.metadata.name.clone().unwrap_or_default(), message(&pod).unwrap_or_default());
    Ok(all.items.into_iter().map(row).collect())
}

async fn kubectl(cluster: &Cluster, program: &Path, line: &str) -> Result<String> {
    cluster.run(program, &line.split(' ').collect::<Vec<_>>()).await
}

#[tokio::test]
async fn a_stateful_set_rolls_in_order_and_back() -> Result<()> {
    let Some(program) = tool("kubectl") else { return Ok(()) };
    let cluster = Cluster::shared();
    let run = async |line: &str| kubectl(&cluster, &program, line).await;
    let set = |message: &str| hello("StatefulSet", "  replicas: 3\n  serviceName: web", message);
    cluster.apply(&set("one")).await?;
    let output = run("rollout status statefulset/web --timeout=60s").await?;
    ensure!(output.contains("complete"), "{output}");
    let names: Vec<String> = messages(&cluster).await?.into_iter().map(|(name, _)| name).collect();
    ensure!(names == ["web-0", "web-1", "web-2"], "{names:?}");

    cluster.apply(&set("two")).await?;
    run("rollout status statefulset/web --timeout=60s").await?;
    ensure!(messages(&cluster).await?.iter().all(|(_, message)| message == "two"));
    let history = run("rollout history statefulset/web").await?;
    ensure!(history.contains('1') && history.contains('2'), "{history}");
    run("rollout undo statefulset/web").await?;
    run("rollout status statefulset/web --timeout=60s").await?;
    ensure!(messages(&cluster).await?.iter().all(|(_, message)| message == "one"));
    run("scale statefulset/web --replicas=1").await?;
    eventually("web-0 alone", || async {
        let left = messages(&cluster).await?;
        ensure!(left.len() == 1 && left[0].0 == "web-0", "{left:?}");
        Ok(())
    })
    .await?;
    Ok(())
}

#[tokio::test]
async fn a_daemon_set_is_on_every_node_and_rolls_back() -> Result<()> {
    let Some(program) = tool("kubectl") else { return Ok(()) };
    let cluster = Cluster::start().agents(2).await?;
    let run = async |line: &str| kubectl(&cluster, &program, line).await;
    cluster.apply(&hello("DaemonSet", "  minReadySeconds: 0", "one")).await?;
    let output = run("rollout status daemonset/web --timeout=60s").await?;
    ensure!(output.contains("successfully rolled out"), "{output}");
    let nodes = run("get pods -l app=web -o jsonpath={.items[*].spec.nodeName}").await?;
    let mut nodes: Vec<&str> = nodes.split(' ').collect();
    nodes.sort_unstable();
    ensure!(nodes == ["node-1", "node-2"], "{nodes:?}");
    run("cordon node-1").await?;
    run("set env daemonset/web MESSAGE=two").await?;
    run("rollout status daemonset/web --timeout=60s").await?;
    ensure!(messages(&cluster).await?.iter().filter(|(_, message)| message == "two").count() == 2);
    run("rollout undo daemonset/web").await?;
    run("rollout status daemonset/web --timeout=60s").await?;
    ensure!(messages(&cluster).await?.iter().filter(|(_, message)| message == "one").count() == 2);
    Ok(())
}

#[tokio::test]
async fn cron_job_creates_jobs_that_complete() -> Result<()> {
    let cluster = Cluster::shared();
    cluster
        .apply(
            "apiVersion: batch/v1
kind: CronJob
metadata: {name: report}
spec:
  schedule: '@every 1s'
  jobTemplate:
    spec:
      template:
        spec:
          restartPolicy: Never
          containers: [{name: c, image: 'coracle.local/samples/cli:latest', args: ['echo:done']}]
",
        )
        .await?;
    let cron_jobs: Api<CronJob> = Api::default_namespaced(cluster.client());
    let jobs: Api<Job> = Api::default_namespaced(cluster.client());
    eventually("a successful Job", || async {
        let status = cron_jobs.get("report").await?.status.unwrap_or_default();
        ensure!(status.last_schedule_time.is_some() && status.last_successful_time.is_some(), "{status:?}");
        Ok(())
    })
    .await?;
    let created = jobs.list(&ListParams::default()).await?.items;
    let owners = created[0].metadata.owner_references.clone().unwrap_or_default();
    ensure!(owners[0].kind == "CronJob" && owners[0].name == "report");
    cron_jobs.delete("report", &DeleteParams::background()).await?;
    eventually("its jobs to be deleted", || async {
        let left = jobs.list(&ListParams::default()).await?.items.len();
        ensure!(left == 0, "{left} jobs");
        Ok(())
    })
    .await?;
    Ok(())
}

#[tokio::test]
async fn disruption_budget_limits_evictions() -> Result<()> {
    let cluster = Cluster::shared();
    cluster.apply(&hello("Deployment", "  replicas: 2", "x")).await?;
    cluster
        .apply(
            "apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: web}
spec: {minAvailable: 1, selector: {matchLabels: {app: web}}}
",
        )
        .await?;
    let budgets: Api<PodDisruptionBudget> = Api::default_namespaced(cluster.client());
    let allowed = |wanted: i32| {
        let budgets = budgets.clone();
        eventually("the budget to allow an eviction", move || {
            let budgets = budgets.clone();
            async move {
                let status = budgets.get("web").await?.status.unwrap_or_default();
                ensure!(status.disruptions_allowed == Some(wanted), "{status:?}");
                Ok(())
            }
        })
    };
    allowed(1).await?;
    let pods: Api<Pod> = Api::default_namespaced(cluster.client());
    let names: Vec<String> = messages(&cluster).await?.into_iter().map(|(name, _)| name).collect();
    pods.evict(&names[0], &EvictParams::default()).await?;
    let refused = pods.evict(&names[1], &EvictParams::default()).await;
    ensure!(matches!(&refused, Err(kube::Error::Api(status)) if status.code == 429), "{refused:?}");
    // Once its replacement is ready, the budget allows the next eviction.
    allowed(1).await?;
    pods.evict(&names[1], &EvictParams::default()).await?;
    let deployments: Api<Deployment> = Api::default_namespaced(cluster.client());
    eventually("two replacement pods", || async {
        let ready = deployments.get("web").await?.status.unwrap_or_default().ready_replicas;
        let now = messages(&cluster).await?;
        ensure!(ready == Some(2) && now.iter().all(|(name, _)| !names.contains(name)), "{now:?}");
        Ok(())
    })
    .await?;
    Ok(())
}

#[tokio::test]
async fn deletes_running_job_and_its_namespace() -> Result<()> {
    let cluster = Cluster::shared();
    let work = cluster.add_namespace("work").await?;
    let pods: Api<Pod> = Api::namespaced(cluster.client(), &work);
    for name in ["first", "second"] {
        cluster
            .apply(&format!(
                "apiVersion: batch/v1
kind: Job
metadata: {{name: {name}, namespace: {work}}}
spec:
  template:
    spec:
      restartPolicy: Never
      terminationGracePeriodSeconds: 1
      containers: [{{name: c, image: 'coracle.local/samples/cli:latest', args: ['sleep:3600000']}}]
"
            ))
            .await?;
        eventually("the job to run", || async {
            let running = pods.list(&ListParams::default().fields("status.phase=Running")).await?;
            ensure!(!running.items.is_empty());
            Ok(())
        })
        .await?;
        if name == "first" {
            let jobs: Api<Job> = Api::namespaced(cluster.client(), &work);
            jobs.delete(name, &DeleteParams::background()).await?;
            eventually("its pod to be deleted", || async {
                let left = pods.list(&ListParams::default()).await?.items.len();
                ensure!(left == 0, "{left} pods");
                Ok(())
            })
            .await?;
        }
    }
    let namespaces: Api<Namespace> = Api::all(cluster.client());
    namespaces.delete(&work, &DeleteParams::default()).await?;
    eventually("the namespace to be deleted", || async {
        let left = namespaces.get_opt(&work).await?;
        match left {
            None => Ok(()),
            Some(left) => bail!("{}", serde_json::to_string(&left.status)?),
        }
    })
    .await?;
    Ok(())
}

#[tokio::test]
async fn deletes_unused_claims_and_their_namespace() -> Result<()> {
    let cluster = Cluster::shared();
    let claims = cluster.add_namespace("claims").await?;
    let claim = format!(
        "apiVersion: v1
kind: PersistentVolumeClaim
metadata: {{name: data, namespace: {claims}}}
spec: {{accessModes: [ReadWriteOnce], resources: {{requests: {{storage: 1Gi}}}}}}
"
    );
    cluster.apply(&claim).await?;
    let namespaces: Api<Namespace> = Api::all(cluster.client());
    namespaces.delete(&claims, &DeleteParams::default()).await?;
    eventually("the namespace to be deleted", || async {
        ensure!(namespaces.get_opt(&claims).await?.is_none(), "the object still exists");
        Ok(())
    })
    .await?;
    Ok(())
}
