//! An offline device: the commands of `docs/operations/troubleshooting.md`, key-value stores, and log export.

use std::sync::{Arc, Mutex};

use anyhow::{Result, ensure};
use axum::Router;
use bytes::Bytes;
use coracle_testkit::eventually;
use tokio::net::TcpListener;

use crate::harness::{Cluster, Process, Steps, coracle, failure, output, try_stdout};

const PODS: &str = "
apiVersion: v1
kind: Pod
metadata: {name: sensor, annotations: {keyvalue.coracle.dev/store: node}}
spec:
  nodeName: edge
  terminationGracePeriodSeconds: 0
  containers:
  - {name: web, image: coracle.local/samples/hello}
  - {name: counter, image: coracle.local/samples/counter, env: [{name: GREETING, value: reading}]}
---
apiVersion: v1
kind: Pod
metadata: {name: shared}
spec: {nodeName: edge, containers: [{name: counter, image: coracle.local/samples/counter}]}
";

#[tokio::test]
async fn offline_device_is_operated_locally_and_exports_its_logs_later() -> Result<()> {
    let cluster = Cluster::machines();
    let server = cluster.launch_server(&[]);
    let data = cluster.data("edge");
    let collector = format!("{}:4318", cluster.ip("server-1"));
    let mut command = cluster.agent_command("edge", &[]);
    command.args(["--autonomous", "--server", &cluster.url(), "--token", &cluster.device_token(&[])]);
    command
        .env("OTEL_LOGS_EXPORTER", "otlp")
        .env("OTEL_EXPORTER_OTLP_LOGS_ENDPOINT", format!("http://{collector}"));
    let agent = Process::start(&mut command);
    cluster.untaint("edge").await?;
    cluster.apply_eventually(PODS).await?;
    let prints = async |line: &str, expected: &str| {
        eventually(line, || async {
            let printed = coracle(&data, &line.split(' ').collect::<Vec<_>>()).output()?;
            ensure!(String::from_utf8_lossy(&printed.stdout).contains(expected), "{printed:?}");
            Ok(())
        })
        .await
    };
    prints("device logs sensor -c counter", "reading").await?;
    prints("device logs shared", "runs/so far").await?;
    prints("doctor", "node edge is connected").await?;

    drop(server);
    prints("doctor", "node edge is offline").await?;
    let mut steps = Steps::read("troubleshooting.md", "Inspect containers on a device");
    for block in &[steps.next(), steps.next(), steps.next()] {
        let arguments: Vec<_> = block.split_whitespace().skip(1).collect();
        eventually(block, || async { try_stdout(&mut coracle(&data, &arguments)) }).await?;
    }
    assert!(failure(&data, &["device", "restart", "sensor"]).contains("--container"));
    assert!(failure(&data, &["device", "delete-stores", "sensor"]).contains("still uses"));
    output(&data, &["device", "restart", "shared"]);
    prints("device logs shared", "the node is offline").await?;
    // The kubelet deletes the log of the first run.
    for _ in 0..3 {
        output(&data, &["device", "restart", "sensor", "-c", "counter"]);
        prints("device logs sensor -c counter", "runs/so far").await?;
    }

    drop(agent);
    let received = Arc::new(Mutex::new(String::new()));
    let sink = Arc::clone(&received);
    let router: Router = Router::new().fallback(move |body: Bytes| {
        sink.lock().unwrap().push_str(&String::from_utf8_lossy(&body));
        std::future::ready(())
    });
    tokio::spawn(axum::serve(TcpListener::bind(&collector).await?, router).into_future());
    let _agent = Process::start(&mut command);
    eventually("the lines from the outage", || async {
        let text = received.lock().unwrap().clone();
        ensure!((1..=3).all(|run| text.contains(&format!("reading {run}"))), "{text}");
        Ok(())
    })
    .await?;
    Ok(())
}
