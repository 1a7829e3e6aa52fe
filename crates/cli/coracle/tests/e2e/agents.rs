//! Tests of a separate agent: joining by token, rejection, running without its server, and a hung runtime.

use std::time::{Duration, Instant};

use anyhow::Result;
use k8s_openapi::jiff::Timestamp;
use rustix::process::Signal;
use serde_json::json;

use crate::harness::{Cluster, Process, TIMEOUT, expect_exit, output, ready_condition, wait_for_response};

const NODE: &str = "/api/v1/nodes/edge";

// Threat model: Joining
#[tokio::test]
async fn agent_needs_token_only_for_first_join() -> Result<()> {
    let cluster = Cluster::machines();
    let _server = cluster.launch_server(&[]);

    let refused = |token: &str| {
        let flags = ["--node-name=edge", "--server", &cluster.url(), "--token", token];
        expect_exit(1, &mut cluster.agent_command("stranger", &flags)).1
    };
    // An agent is rejected with a server token or a wrong secret.
    assert!(refused(&output(cluster.data_dir(), &["join-token"])).contains("failed to join the cluster"));
    let token = cluster.token();
    let (start, _) = token.rsplit_once('.').unwrap();
    assert!(refused(&format!("{start}.0123456789abcdef")).contains("failed to join the cluster"));

    let agent = cluster.launch_agent("edge", &token, &[]);
    cluster.ready(NODE).await?;
    let listed = output(&cluster.data("edge"), &["admin", "pki"]);
    assert!(listed.contains("serving.crt") && listed.contains("client.crt"), "{listed}");

    drop(agent);
    // Heartbeat times have one-second resolution.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let again = Timestamp::now();
    let _agent = Process::spawn(&mut cluster.agent_command("edge", &[]));
    let started_at = Instant::now();
    cluster.ready_since("edge", again).await?;
    assert!(started_at.elapsed() < TIMEOUT);
    Ok(())
}

#[tokio::test]
async fn node_restarts_pods_without_server() -> Result<()> {
    let cluster = Cluster::machines();
    let server = cluster.launch_server(&[]);
    let agent = cluster.launch_agent("edge", &cluster.token(), &[]);
    cluster.ready(NODE).await?;

    let map = "{apiVersion: v1, kind: ConfigMap, metadata: {name: words}, data: {greeting: still here}}";
    let message =
        json!({"name": "HOSTNAME", "valueFrom": {"configMapKeyRef": {"name": "words", "key": "greeting"}}});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "door"}, "spec": {"containers": [{
        "name": "c", "image": "coracle.local/samples/hello:latest", "env": [message],
        "ports": [{"containerPort": 8080, "hostPort": 18082}]}]}});
    cluster.apply_eventually(&format!("{map}\n---\n{pod}")).await?;
    let address = format!("{}:18082", cluster.ip("edge"));
    let wait_for_greeting = || wait_for_response(&address, &|text| text.contains("still here"));
    wait_for_greeting();
    cluster.ready_pod("default", "door").await?;

    // Lose the server first, then simulate a power loss.
    drop(server);
    wait_for_greeting();
    drop(agent);
    let _agent = Process::spawn(&mut cluster.agent_command("edge", &[]));
    wait_for_greeting();
    Ok(())
}

#[tokio::test]
async fn node_status_reports_hung_runtime() -> Result<()> {
    let cluster = Cluster::machines();
    let _server = cluster.launch_server(&[]);
    let (runtime, socket) = cluster.launch_runtime("edge");
    let _agent = cluster.launch_agent("edge", &cluster.token(), &["--container-runtime-endpoint", &socket]);
    cluster.ready(NODE).await?;
    let tunnel = "/metadata/annotations/network.coracle.dev~1tunnel-address";
    let node = cluster.until_object(NODE, |node| node.pointer(tunnel).is_some()).await?;
    assert!(node.pointer(tunnel).unwrap().as_str().unwrap().starts_with(&format!("{}:", cluster.ip("edge"))));

    runtime.signal(Signal::STOP);
    let hung = cluster.until_object(NODE, |node| ready_condition(node)["status"] == "False").await?;
    runtime.signal(Signal::CONT);
    let message = ready_condition(&hung)["message"].as_str().unwrap();
    assert!(message.contains("container runtime is down: no response within 5s"), "{message}");
    cluster.ready_since("edge", Timestamp::now()).await.map(drop)
}
