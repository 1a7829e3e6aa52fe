//! Tests that a device registers as configured, and stays the same node when its machine changes.

use anyhow::{Result, ensure};

use crate::harness::{Cluster, Process, coracle};

const NODE: &str = "/api/v1/nodes/edge";

#[tokio::test]
async fn device_keeps_its_name_and_ranges_without_its_address() -> Result<()> {
    let cluster = Cluster::machines();
    let ranges = ["--cluster-cidr=172.20.0.0/16", "--service-cidr=172.21.0.0/24"];
    let server = cluster.launch_server(&ranges);
    let flags = ["--node-label=site=a", "--node-taint=sensor=yes:NoSchedule"];
    let agent = cluster.launch_agent("edge", &cluster.token(), &flags);
    let node = cluster.ready(NODE).await?;
    ensure!(node["spec"]["podCIDR"].to_string().contains("172.20.0.0/"), "{node}");
    ensure!(node["metadata"]["labels"]["site"] == "a", "{node}");
    ensure!(node["spec"]["taints"].to_string().contains("sensor"), "{node}");
    agent.stop();
    server.stop();

    // The host is not named `edge` and lacks this address. The server gets no ranges this time.
    let arguments = ["agent", "--node-ip=203.0.113.77", "--node-label=site=b"];
    let _agent = Process::try_start(&mut coracle(&cluster.data("edge"), &arguments))?;
    let _server = cluster.launch_server(&[]);
    cluster.until_object(NODE, |node| node["metadata"]["labels"]["site"] == "b").await?;
    cluster
        .until_object(&format!("{NODE}/proxy/configz"), |config| config.to_string().contains("172.21.0.10"))
        .await?;
    Ok(())
}
