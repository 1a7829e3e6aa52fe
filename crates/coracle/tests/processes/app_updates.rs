//! Tests of application updates on an autonomous device.

use anyhow::{Result, ensure};
use coracle_testkit::eventually;
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::harness::Testbed;

const PODS: &str = "/api/v1/namespaces/default/pods";
const DAEMON_SET: &str = "
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: web, annotations: {coracle.dev/update-deadline-seconds: 'DEADLINE'}}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      hostname: NAME
      terminationGracePeriodSeconds: 1
      containers:
      - name: c
        image: coracle.local/samples/hello
        ports: [{containerPort: 8080, hostPort: 18080}]
        readinessProbe: {httpGet: {port: PROBED}, periodSeconds: 1}
";

fn version(name: &str, probed_port: &str, deadline: &str) -> String {
    DAEMON_SET.replace("NAME", name).replace("PROBED", probed_port).replace("DEADLINE", deadline)
}

fn pods(list: &Value) -> impl Iterator<Item = &Value> {
    list["items"].as_array().into_iter().flatten()
}

async fn wait_for_version(testbed: &Testbed, name: &str) -> Result<()> {
    eventually(name, || async {
        let mut stream = TcpStream::connect((testbed.ip(1), 18080)).await?;
        stream.write_all(b"GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n").await?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await?;
        ensure!(response.contains(name), "{response}");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn device_rolls_back_offline_and_reports_it_later() -> Result<()> {
    let testbed = Testbed::new();
    let server = testbed.start_server();
    let token = testbed.token();
    let start = || testbed.start_agent("edge", 1, &token, &["--autonomous"]);
    let agent = start();
    testbed.apply(&version("web-first", "8080", "60")).await?;
    wait_for_version(&testbed, "web-first").await?;
    testbed.apply(&version("web-unready", "1", "4")).await?;
    wait_for_version(&testbed, "web-unready").await?;

    drop((agent, server));
    let _agent = start();
    wait_for_version(&testbed, "web-first").await?;

    let _server = testbed.start_server();
    let list =
        testbed.until(PODS, |list| pods(list).any(|pod| pod["status"]["reason"] == "UpdateFailed")).await?;
    ensure!(pods(&list).count() == 2, "{list}");
    testbed.apply(&version("web-fixed", "8080", "60")).await?;
    testbed.until(PODS, |list| pods(list).all(|pod| pod["spec"]["hostname"] == "web-fixed")).await?;
    wait_for_version(&testbed, "web-fixed").await
}
