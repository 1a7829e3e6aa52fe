//! An agent with few file descriptors, whose ports one namespace tries to use up.

use anyhow::Result;
use serde_json::json;
use tokio::net::TcpStream;

use crate::harness::{Cluster, Process, get_ok};

/// The agent's open file limit.
const FILES: u16 = 480;

// Threat model: Host ports and their connections; Port ownership
#[tokio::test]
async fn one_namespace_cannot_use_up_ports_or_connections() -> Result<()> {
    let cluster = Cluster::machines();
    let _server = cluster.launch_server(&[]);
    let _agent = Process::try_start(&mut cluster.limited_agent_command("node", &format!("-n {FILES}")))?;
    let flooded = cluster.serve_hello("node", "default").await?;

    let ports: Vec<_> =
        (12_000..12_000 + FILES).map(|port| json!({"name": format!("p{port}"), "port": port})).collect();
    let spec = json!({"type": "LoadBalancer", "allocateLoadBalancerNodePorts": false, "ports": ports});
    cluster
        .apply_eventually(
            &json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "many"}, "spec": spec})
                .to_string(),
        )
        .await?;
    cluster
        .until_object("/api/v1/namespaces/default/events", |events| {
            events.to_string().contains("used up its share")
        })
        .await?;
    let other = cluster.serve_hello("node", "kube-public").await?;

    let mut silent = Vec::new();
    for _ in 0..FILES {
        // The agent resets those that it refuses.
        silent.extend(TcpStream::connect(&flooded).await);
    }
    get_ok(&other).await
}
