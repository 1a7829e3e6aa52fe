//! Static pods: manifests on the node run and appear as mirror pods.

use anyhow::{Context as _, Result, ensure};
use coracle_testkit::eventually;
use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use kube::api::DeleteParams;

use crate::harness::Cluster;

fn manifest(message: &str) -> String {
    format!(
        "apiVersion: v1
kind: Pod
metadata: {{name: web, namespace: kube-system, labels: {{app: web}}}}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - name: web
    image: coracle.local/samples/hello:latest
    env: [{{name: MESSAGE, value: {message}}}]
    readinessProbe: {{httpGet: {{path: /, port: 8080}}, periodSeconds: 1}}
"
    )
}

fn container_id(pod: &Pod) -> Option<String> {
    pod.status.as_ref()?.container_statuses.as_ref()?.first()?.container_id.clone()
}

#[tokio::test]
async fn static_pod_runs_and_is_mirrored() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("web.yaml");
    std::fs::write(&file, manifest("one"))?;
    let cluster = Cluster::start().path_flag("--pod-manifest-path", dir.path()).await?;
    let pods: Api<Pod> = Api::namespaced(cluster.client(), "kube-system");
    let first = cluster.ready_pod("kube-system", "web-node-1").await?;
    let owner = first.metadata.owner_references.as_ref().and_then(|all| all.first()).context("no owner")?;
    ensure!(owner.kind == "Node", "{owner:?}");

    pods.delete("web-node-1", &DeleteParams::default()).await?;
    eventually("the mirror pod to be recreated", || async {
        let again = pods.get("web-node-1").await?;
        ensure!(again.metadata.uid != first.metadata.uid, "the mirror pod has not been replaced");
        ensure!(container_id(&again).is_some_and(|id| Some(id) == container_id(&first)), "it was restarted");
        Ok(())
    })
    .await?;

    std::fs::write(&file, manifest("two"))?;
    eventually("the updated manifest to take effect", || async {
        let pod = pods.get("web-node-1").await?;
        let env = pod.spec.as_ref().and_then(|spec| spec.containers[0].env.clone()).context("no env")?;
        ensure!(env[0].value.as_deref() == Some("two") && coracle_testkit::pod_is_ready(&pod));
        ensure!(container_id(&pod) != container_id(&first));
        Ok(())
    })
    .await?;

    std::fs::remove_file(&file)?;
    eventually("the mirror pod to be deleted with its manifest", || async {
        ensure!(pods.get_opt("web-node-1").await?.is_none());
        Ok(())
    })
    .await?;
    Ok(())
}
