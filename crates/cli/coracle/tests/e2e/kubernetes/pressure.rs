//! Resource pressure: preemption, node-pressure eviction and node shutdown.

use anyhow::{Context as _, Result, ensure};
use coracle_testkit::eventually;
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::Api;
use kube::api::{DeleteParams, Patch, PatchParams};
use serde_json::json;

use crate::harness::Cluster;
use crate::kubernetes::node_metrics::Scrape;

/// A pod that serves until it is stopped.
fn pod(name: &str, more: &str, resources: &str) -> String {
    format!(
        "apiVersion: v1
kind: Pod
metadata: {{name: {name}, labels: {{app: {name}}}}}
spec:
  terminationGracePeriodSeconds: 1
{more}  containers:
  - {{name: c, image: 'coracle.local/samples/hello:latest', resources: {{{resources}}}}}
"
    )
}

fn state(pod: &Pod) -> (Option<&str>, Option<&str>) {
    let status = pod.status.as_ref();
    (status.and_then(|s| s.phase.as_deref()), status.and_then(|s| s.reason.as_deref()))
}

#[tokio::test]
async fn higher_priority_pod_preempts_another() -> Result<()> {
    let cluster = Cluster::start().await?;
    let nodes: Api<Node> = Api::all(cluster.client());
    let status = nodes.get("node-1").await?.status.context("no status")?;
    let cpu = status.allocatable.and_then(|list| list.get("cpu").cloned()).context("no cpu")?.0;
    let all = format!("requests: {{cpu: '{cpu}'}}");
    cluster
        .apply("apiVersion: scheduling.k8s.io/v1\nkind: PriorityClass\nmetadata: {name: high}\nvalue: 1000\n")
        .await?;
    cluster.apply(&pod("less", "", &all)).await?;
    cluster.ready_pod("default", "less").await?;
    cluster.apply(&pod("more", "  priorityClassName: high\n", &all)).await?;
    cluster.ready_pod("default", "more").await?;
    let pods: Api<Pod> = Api::default_namespaced(cluster.client());
    ensure!(pods.get_opt("less").await?.is_none(), "both pods are running");
    ensure!(cluster.event("less", "Preempted").await?.contains("on node node-1"));
    Ok(())
}

#[tokio::test]
async fn memory_pressure_is_reported_and_evicts_pod() -> Result<()> {
    let cluster = Cluster::start().flag("--eviction-hard=memory.available<1000Ti").await?;
    let nodes: Api<Node> = Api::all(cluster.client());
    let tolerant = "  nodeName: node-1\n  tolerations: [{operator: Exists}]\n";
    cluster.apply(&pod("hungry", tolerant, "")).await?;
    let pods: Api<Pod> = Api::default_namespaced(cluster.client());
    eventually("hungry to be evicted", || async {
        let pod = pods.get("hungry").await?;
        ensure!(state(&pod) == (Some("Failed"), Some("Evicted")), "{:?}", pod.status);
        Ok(())
    })
    .await?;
    ensure!(cluster.event("hungry", "Evicted").await?.contains("low on resource: memory"));
    ensure!(
        Scrape::get(&cluster, "").await?.value("kubelet_evictions", "eviction_signal=memory.available")?
            == 1.0
    );
    eventually("the node to report the condition", || async {
        let node = nodes.get("node-1").await?;
        let conditions = node.status.and_then(|status| status.conditions).unwrap_or_default();
        let memory = conditions.iter().find(|one| one.type_ == "MemoryPressure").context("no condition")?;
        ensure!(memory.status == "True", "{memory:?}");
        let taints = node.spec.and_then(|spec| spec.taints).unwrap_or_default();
        ensure!(taints.iter().any(|taint| taint.key == "node.kubernetes.io/memory-pressure"), "{taints:?}");
        Ok(())
    })
    .await?;
    Ok(())
}

#[tokio::test]
async fn pods_terminate_before_node_shutdown() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let data = dir.path().join("data");
    let cluster = Cluster::start().data_dir(&data).flag("--shutdown-grace-period=5s").await?;
    cluster.apply(&pod("last", "", "")).await?;
    cluster.ready_pod("default", "last").await?;
    cluster.apply(&pod("waits", "", "").replace("samples/hello", "samples/nothing")).await?;
    cluster.event("waits", "Failed").await?;
    cluster.stop().await;
    let cluster = Cluster::start().data_dir(&data).agents(0).await?;
    let pods: Api<Pod> = Api::default_namespaced(cluster.client());
    for name in ["last", "waits"] {
        let pod = pods.get(name).await?;
        ensure!(state(&pod) == (Some("Failed"), Some("Terminated")), "{name}: {:?}", pod.status);
    }
    Ok(())
}

#[tokio::test]
async fn resizes_and_debugs_running_pod() -> Result<()> {
    let cluster = Cluster::start().await?;
    cluster.apply(&pod("web", "", "requests: {memory: 32Mi}, limits: {memory: 64Mi}")).await?;
    let before = cluster.ready_pod("default", "web").await?;
    let pods: Api<Pod> = Api::default_namespaced(cluster.client());
    let limits = json!({"requests": {"memory": "32Mi"}, "limits": {"memory": "96Mi"}});
    let patch = json!({"spec": {"containers": [{"name": "c", "resources": limits}]}});
    let params = PatchParams::default();
    pods.patch_subresource("resize", "web", &params, &Patch::Strategic(patch)).await?;
    eventually("web to have more memory", || async {
        let status = pods.get("web").await?.status.and_then(|s| s.container_statuses).context("no status")?;
        let has = status[0].resources.as_ref().and_then(|r| r.limits.as_ref()?.get("memory").cloned());
        ensure!(has.is_some_and(|memory| memory.0 == "96Mi"), "{status:?}");
        let was = before.status.as_ref().and_then(|s| s.container_statuses.clone()).context("no status")?;
        ensure!(status[0].container_id == was[0].container_id, "the container was restarted");
        Ok(())
    })
    .await?;
    let huge = json!({"requests": {"memory": "900Ti"}, "limits": {"memory": "900Ti"}});
    let patch = json!({"spec": {"containers": [{"name": "c", "resources": huge}]}});
    pods.patch_subresource("resize", "web", &params, &Patch::Strategic(patch)).await?;
    eventually("the node to reject the resize", || async {
        let status = pods.get("web").await?.status.unwrap_or_default();
        let pending = status.conditions.iter().flatten().find(|one| one.type_ == "PodResizePending");
        ensure!(pending.is_some_and(|one| one.reason.as_deref() == Some("Infeasible")), "{status:?}");
        Ok(())
    })
    .await?;

    let look = json!({"name": "look", "image": "coracle.local/samples/cli:latest", "args": ["echo:looking"]});
    let patch = json!({"spec": {"ephemeralContainers": [look]}});
    pods.patch_subresource("ephemeralcontainers", "web", &params, &Patch::Strategic(patch)).await?;
    eventually("the ephemeral container to exit", || async {
        let status = pods.get("web").await?.status.unwrap_or_default();
        let look = status.ephemeral_container_statuses.and_then(|all| all.into_iter().next());
        let end = look.and_then(|look| look.state?.terminated).context("the container has not exited")?;
        ensure!(end.exit_code == 0, "{end:?}");
        Ok(())
    })
    .await?;
    let params = kube::api::LogParams { container: Some("look".to_owned()), ..Default::default() };
    ensure!(pods.logs("web", &params).await? == "looking\n");
    pods.delete("web", &DeleteParams::default()).await?;
    Ok(())
}
