//! Anonymous clients that make a worker hold as much memory as they can.

use anyhow::{Result, ensure};
use coracle_testkit::eventually;
use serde_json::Value;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use crate::harness::{SmallDisk, client_of, get_ok, worker_of};
use crate::hostile_images::inputs::Tenant;

/// More than a container accepts. With full buffers, they would take more than its worker's limit.
const CONNECTIONS: usize = 1200;

/// Leaves unfinished requests with a server in a namespace of its own, whose limits are small. Returns their
/// connections.
pub(super) async fn flood(cluster: &SmallDisk) -> Result<Vec<TcpStream>> {
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile);
    rustix::process::setrlimit(
        rustix::process::Resource::Nofile,
        rustix::process::Rlimit { current: limit.maximum, ..limit },
    )?;

    let flooded = Tenant::create(client_of(&cluster.data).await, "flooded").await?;
    let address = flooded.serve_hello(&cluster.node_ip).await?;
    let worker = worker_of(&cluster.process, flooded.namespace)?;
    let request = format!("GET / HTTP/1.1\r\nhost: x\r\nx: {}", "x".repeat(120_000));
    let mut connections = Vec::new();
    for _ in 0..CONNECTIONS {
        let mut connection = TcpStream::connect(&address).await?;
        // The server may close the connection instead of reading it.
        let _ = connection.write_all(request.as_bytes()).await;
        connections.push(connection);
    }

    eventually("the server to accept another client", || get_ok(&address)).await?;
    ensure!(worker_of(&cluster.process, flooded.namespace)? == worker, "the worker was killed");
    let pod: Value = serde_json::from_str(&flooded.wait_for("pods/web", "running").await?)?;
    ensure!(pod["status"]["containerStatuses"][0]["restartCount"] == 0, "{pod}");
    Ok(connections)
}
