//! Anonymous clients that make a worker hold as much memory as they can.

use anyhow::{Result, ensure};
use coracle_images::media;
use coracle_testkit::eventually;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use crate::harness::{Cluster, get_ok, worker_of};
use crate::hostile_images::inputs::Tenant;

/// More than a container accepts. With full buffers, they would take more than its worker's limit.
const CONNECTIONS: usize = 1200;

/// With a copy of the body each, this many responses would take more than the worker's limit.
const UNREAD_RESPONSES: usize = 100;

/// Leaves unfinished requests and unread responses with servers in a separate namespace, whose limits are small.
/// Returns their connections.
pub(super) async fn flood(cluster: &Cluster) -> Result<Vec<TcpStream>> {
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile);
    rustix::process::setrlimit(
        rustix::process::Resource::Nofile,
        rustix::process::Rlimit { current: limit.maximum, ..limit },
    )?;

    let flooded = Tenant::create(cluster, "flooded").await?;
    let address = flooded.serve_hello(&cluster.node_ip(0).to_string()).await?;
    let worker = worker_of(cluster.process(), flooded.namespace)?;
    let mut connections = Vec::new();

    let image = flooded.push_image(media::SPIN_APPLICATION, large_static_response()).await?;
    let spin = flooded.serve("spin", &image, 80, &cluster.node_ip(0).to_string()).await?;
    for _ in 0..UNREAD_RESPONSES {
        let mut connection = TcpStream::connect(&spin).await?;
        connection.write_all(b"GET / HTTP/1.1\r\nhost: x\r\n\r\n").await?;
        connections.push(connection);
    }

    let request = format!("GET / HTTP/1.1\r\nhost: x\r\nx: {}", "x".repeat(120_000));
    for _ in 0..CONNECTIONS {
        let mut connection = TcpStream::connect(&address).await?;
        // The server may close the connection instead of reading it.
        let _ = connection.write_all(request.as_bytes()).await;
        connections.push(connection);
    }

    for address in [address, spin] {
        eventually("the server to accept another client", || get_ok(&address)).await?;
    }
    ensure!(worker_of(cluster.process(), flooded.namespace)? == worker, "the worker was killed");
    for pod in ["pods/web", "pods/spin"] {
        let pod: Value = serde_json::from_str(&flooded.wait_for(pod, "running").await?)?;
        ensure!(pod["status"]["containerStatuses"][0]["restartCount"] == 0, "{pod}");
    }
    Ok(connections)
}

/// A locked Spin application whose only route responds with almost the largest possible body.
fn large_static_response() -> Vec<u8> {
    let route = json!({"route": "/", "static_response": {"status_code": 200, "body": "x".repeat(4_000_000)}});
    let triggers = json!([{"id": "large", "trigger_type": "http", "trigger_config": route}]);
    json!({"spin_lock_version": 1, "metadata": {"name": "large"}, "triggers": triggers, "components": []})
        .to_string()
        .into_bytes()
}
