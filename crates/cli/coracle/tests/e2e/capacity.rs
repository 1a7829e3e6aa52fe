//! A node advertises only what its runtime can deliver.

use anyhow::{Context as _, Result, ensure};
use serde_json::json;

use crate::harness::{Cluster, Process};

// Threat model: Noisy neighbors
#[tokio::test]
async fn node_with_a_39_bit_address_space_runs_every_pod_that_it_offers() -> Result<()> {
    let cluster = Cluster::machines();
    let _server = cluster.launch_server(&[]);
    let limit = format!("-v {}", (1_u64 << 39) / 1024);
    let agent = Process::try_start(&mut cluster.limited_agent_command("small", &limit))?;

    let status = cluster.ready("/api/v1/nodes/small").await?["status"].take();
    let pods: u64 = status["allocatable"]["pods"].as_str().context("no pod capacity")?.parse()?;
    ensure!((50..128).contains(&pods), "{status}");
    let labels = json!({"app": "echo"});
    let containers = json!([{"name": "c", "image": "coracle.local/samples/tcp-echo"}]);
    let deployment = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "echo"},
        "spec": {"replicas": pods + 5, "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": {"containers": containers}}},
    });
    cluster.apply_eventually(&deployment.to_string()).await?;
    let path = "/apis/apps/v1/namespaces/default/deployments/echo";
    cluster
        .until_object(path, |workload| workload["status"]["readyReplicas"] == pods)
        .await
        .with_context(|| agent.output())?;
    let all = cluster.until_object("/api/v1/namespaces/default/pods", |_| true).await?;
    ensure!(!all.to_string().contains("terminated"), "a container has crashed");
    Ok(())
}
