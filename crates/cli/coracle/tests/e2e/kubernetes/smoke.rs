//! The core use case: apply a manifest, and a wasm pod behind a Service responds on a node port.

use anyhow::{Result, ensure};
use coracle_testkit::eventually;
use k8s_openapi::api::core::v1::Node;
use kube::Api;

use crate::harness::Cluster;

const HELLO: &str = include_str!(concat!(env!("CORACLE_ROOT"), "wasm-samples/hello.yaml"));

#[tokio::test]
async fn sample_responds_on_node_port() -> Result<()> {
    let cluster = Cluster::start().await?;
    cluster.apply(HELLO).await?;
    let port = cluster.node_port("default", "hello").await?;
    ensure!(port == 30080);
    let deployment = "/apis/apps/v1/namespaces/default/deployments/hello";
    cluster.until_object(deployment, |hello| hello["status"]["readyReplicas"] == 3).await?;
    let mut pods = std::collections::BTreeSet::new();
    eventually("all three pods to respond", || async {
        let (code, body) = cluster.http_get(cluster.node_ip(0), port, "/greet").await?;
        ensure!(code == 200, "{code} {body}");
        Ok(body)
    })
    .await?;
    for _ in 0..200 {
        if let Ok((200, body)) = cluster.http_get(cluster.node_ip(0), port, "/").await {
            pods.insert(body);
        }
        if pods.len() == 3 {
            break;
        }
    }
    ensure!(pods.len() == 3, "answers: {pods:?}");
    Ok(())
}

#[tokio::test]
async fn reapplying_manifest_is_idempotent() -> Result<()> {
    let cluster = Cluster::shared();
    let manifest = HELLO.replace("nodePort: 30080", "");
    cluster.apply(&manifest).await?;
    let api: Api<k8s_openapi::api::apps::v1::Deployment> = Api::default_namespaced(cluster.client());
    let revision = async || {
        let metadata = api.get("hello").await?.metadata;
        let numbered = metadata.annotations.unwrap_or_default();
        ensure!(numbered.contains_key("deployment.kubernetes.io/revision"), "{numbered:?}");
        Ok(metadata.generation)
    };
    let before = eventually("the Deployment to have its revision", revision).await?;
    ensure!(before == Some(1), "the controller's writes should not increment the generation: {before:?}");
    cluster.apply(&manifest).await?;
    ensure!(api.get("hello").await?.metadata.generation == before);
    Ok(())
}

#[tokio::test]
async fn node_registers_accurate_status() -> Result<()> {
    let cluster = Cluster::shared();
    let nodes: Api<Node> = Api::all(cluster.client());
    let node = nodes.list(&Default::default()).await?.items.remove(0);
    let labels = node.metadata.labels.clone().unwrap_or_default();
    ensure!(labels.get("kubernetes.io/os").map(String::as_str) == Some("linux"), "{labels:?}");
    ensure!(labels.contains_key("kubernetes.io/arch") && labels.contains_key("kubernetes.io/hostname"));
    let status = node.status.unwrap_or_default();
    let cpus = std::thread::available_parallelism()?.get().to_string();
    ensure!(status.capacity.unwrap_or_default()["cpu"].0 == cpus);
    let info = status.node_info.unwrap_or_default();
    ensure!(info.kubelet_version.starts_with("v1.37."), "{info:?}");
    ensure!(node.spec.unwrap_or_default().pod_cidr.is_some());
    Ok(())
}

#[tokio::test]
async fn two_clusters_of_one_machine_do_not_collide() -> Result<()> {
    let (a, b) = tokio::try_join!(Cluster::start().into_future(), Cluster::start().into_future())?;
    a.apply(HELLO).await?;
    b.apply(HELLO).await?;
    for cluster in [&a, &b] {
        eventually("hello to respond", || async {
            let (code, _) = cluster.http_get(cluster.node_ip(0), 30080, "/").await?;
            ensure!(code == 200);
            Ok(())
        })
        .await?;
    }
    Ok(())
}
