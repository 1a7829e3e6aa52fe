//! Tests of a separate agent: joining by token, rejection, running without its server, and a hung runtime.

use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::ConfigMap;
use kube::Api;
use kube::api::PostParams;
use rustix::process::Signal;
use serde_json::json;

use crate::harness::{
    TIMEOUT, agent_token, client_of, create_pod, failure, output, ready_condition, spawn_agent,
    start_runtime, start_server, wait_for_node, wait_for_pod, wait_for_response, wait_until_ready,
};

#[test]
fn agent_needs_token_only_for_first_join() {
    let dir = tempfile::tempdir().unwrap();
    let server_dir = dir.path().join("server");
    let worker = dir.path().join("worker");
    let (_server, url) = start_server(&server_dir, &[]);
    let url = url.as_str();

    let own = ["agent", "--node-name", "edge", "--node-ip", "127.0.0.9"];
    let refused = |token: &str| {
        failure(&dir.path().join("stranger"), &[&own[..], &["--server", url, "--token", token]].concat())
    };
    // An agent is rejected with a server token or a wrong secret.
    assert!(refused(&output(&server_dir, &["join-token"])).contains("failed to join the cluster"));
    let token = agent_token(&server_dir);
    let (start, _) = token.rsplit_once('.').unwrap();
    assert!(refused(&format!("{start}.0123456789abcdef")).contains("failed to join the cluster"));

    let started = k8s_openapi::jiff::Timestamp::now();
    let agent = spawn_agent(&worker, "edge", "127.0.0.9", &["--server", url, "--token", &token]);
    wait_until_ready(&server_dir, started);
    let listed = output(&worker, &["admin", "pki"]);
    assert!(listed.contains("serving.crt") && listed.contains("client.crt"), "{listed}");

    drop(agent);
    // Heartbeat times have one-second resolution.
    std::thread::sleep(Duration::from_secs(1));
    let again = k8s_openapi::jiff::Timestamp::now();
    let _agent = spawn_agent(&worker, "edge", "127.0.0.9", &[]);
    let started_at = Instant::now();
    wait_until_ready(&server_dir, again);
    assert!(started_at.elapsed() < TIMEOUT);
}

#[test]
fn node_restarts_pods_without_server() {
    let dir = tempfile::tempdir().unwrap();
    let server_dir = dir.path().join("server");
    let worker = dir.path().join("worker");
    let (process, url) = start_server(&server_dir, &[]);
    let token = agent_token(&server_dir);
    let started_at = k8s_openapi::jiff::Timestamp::now();
    let agent = spawn_agent(&worker, "edge", "127.0.0.10", &["--server", &url, "--token", &token]);
    wait_until_ready(&server_dir, started_at);

    let map = json!({"metadata": {"name": "words"}, "data": {"greeting": "still here"}});
    let message =
        json!({"name": "HOSTNAME", "valueFrom": {"configMapKeyRef": {"name": "words", "key": "greeting"}}});
    let pod = json!({"metadata": {"name": "door"}, "spec": {"containers": [{
        "name": "c", "image": "coracle.local/samples/hello:latest", "env": [message],
        "ports": [{"containerPort": 8080, "hostPort": 18082}]}]}});
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let client = client_of(&server_dir).await;
        let params = PostParams::default();
        let maps: Api<ConfigMap> = Api::default_namespaced(client);
        maps.create(&params, &serde_json::from_value(map).unwrap()).await.unwrap();
        create_pod(&server_dir, pod).await;
    });
    let wait_for_greeting = || wait_for_response("127.0.0.10:18082", &|text| text.contains("still here"));
    wait_for_greeting();
    tokio::runtime::Runtime::new().unwrap().block_on(wait_for_pod(&server_dir, "door"));

    // Lose the server first, then simulate a power loss.
    drop(process);
    wait_for_greeting();
    drop(agent);
    let _agent = spawn_agent(&worker, "edge", "127.0.0.10", &[]);
    wait_for_greeting();
}

#[test]
fn node_status_reports_hung_runtime() {
    let dir = tempfile::tempdir().unwrap();
    let server_dir = dir.path().join("server");
    let worker = dir.path().join("worker");
    let (_server, url) = start_server(&server_dir, &[]);
    let token = agent_token(&server_dir);
    let (runtime, socket) = start_runtime(dir.path(), &server_dir, "127.0.0.11");
    let started_at = k8s_openapi::jiff::Timestamp::now();
    let join = ["--container-runtime-endpoint", &socket, "--server", &url, "--token", &token];
    let _agent = spawn_agent(&worker, "edge", "127.0.0.11", &join);
    wait_until_ready(&server_dir, started_at);
    let tunnel = "/metadata/annotations/network.coracle.dev~1tunnel-address";
    let node = wait_for_node(&server_dir, &|node| node.pointer(tunnel).is_some());
    assert!(node.pointer(tunnel).unwrap().as_str().unwrap().starts_with("127.0.0.11:"));

    runtime.signal(Signal::STOP);
    let hung = wait_for_node(&server_dir, &|node| ready_condition(node)["status"] == "False");
    runtime.signal(Signal::CONT);
    let message = ready_condition(&hung)["message"].as_str().unwrap();
    assert!(message.contains("container runtime is down: no response within 5s"), "{message}");
    wait_until_ready(&server_dir, k8s_openapi::jiff::Timestamp::now());
}
