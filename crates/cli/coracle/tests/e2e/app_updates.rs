//! Tests of application updates on an autonomous device, with the commands of `docs/guides/edge/application-updates.md`.

use anyhow::{Result, ensure};
use coracle_testkit::eventually;
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::harness::{Cluster, Steps, expect_exit, ready_condition};

const GUIDE: &str = "../guides/edge/application-updates.md";
const GRACEFUL: &[u8] = include_bytes!("../../../../../wasm-samples/prebuilt/graceful.wasm");
const CRASH: &[u8] = include_bytes!("../../../../../wasm-samples/prebuilt/crash.wasm");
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
      tolerations: [{key: coracle.dev/device, operator: Exists}]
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

async fn wait_for_version(cluster: &Cluster, name: &str) -> Result<()> {
    eventually(name, || async {
        let mut stream = TcpStream::connect((cluster.ip("edge"), 18080)).await?;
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
    let cluster = Cluster::machines();
    let server = cluster.launch_server(&[]);
    let token = cluster.device_token(&[]);
    let start = || cluster.launch_agent("edge", &token, &["--autonomous", "--shutdown-grace-period=5s"]);
    let agent = start();
    cluster.apply_eventually(&version("web-first", "8080", "60")).await?;
    wait_for_version(&cluster, "web-first").await?;
    cluster.apply_eventually(&version("web-unready", "1", "4")).await?;
    wait_for_version(&cluster, "web-unready").await?;

    drop((agent, server));
    let agent = start();
    wait_for_version(&cluster, "web-first").await?;

    let server = cluster.launch_server(&[]);
    let list = cluster
        .until_object(PODS, |list| pods(list).any(|pod| pod["status"]["reason"] == "UpdateFailed"))
        .await?;
    ensure!(pods(&list).count() == 2, "{list}");
    cluster.apply_eventually(&version("web-fixed", "8080", "60")).await?;
    cluster.until_object(PODS, |list| pods(list).all(|pod| pod["spec"]["hostname"] == "web-fixed")).await?;
    if coracle_test_support::tool("kubectl").is_some() {
        follow_guide(&cluster);
    }

    // A graceful shutdown must leave the device something to run offline.
    ensure!(agent.stop().success());
    cluster
        .until_object(PODS, |list| pods(list).any(|pod| ready_condition(pod)["status"] == "False"))
        .await?;
    drop(server);
    let _agent = start();
    wait_for_version(&cluster, "web-fixed").await
}

#[tokio::test]
async fn device_reports_crashes_but_not_reboots() -> Result<()> {
    let cluster = Cluster::machines();
    let _server = cluster.launch_server(&[]);
    let token = cluster.device_token(&[]);
    let start = || cluster.launch_agent("edge", &token, &["--autonomous", "--shutdown-grace-period=5s"]);
    let has_crashed = |pod: &Value| {
        let mut conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
        conditions.any(|condition| condition["type"] == "coracle.dev/Crashed")
    };
    let is_ready_after = |list: &Value, restarts: u64| {
        pods(list).any(|pod| {
            let container = &pod["status"]["containerStatuses"][0];
            container["ready"] == true && container["restartCount"] == restarts
        })
    };
    let agent = start();
    let good = version("web", "8080", "60");
    cluster.apply_eventually(&good).await?;
    cluster.until_object(PODS, |list| is_ready_after(list, 0)).await?;

    ensure!(agent.stop().success());
    let agent = start();
    cluster.until_object(PODS, |list| is_ready_after(list, 1)).await?;
    drop(agent);
    let _agent = start();
    let list = cluster.until_object(PODS, |list| is_ready_after(list, 2)).await?;
    ensure!(!pods(&list).any(has_crashed), "{list}");

    cluster.apply_eventually(&good.replace("samples/hello", "samples/crash")).await?;
    let list = cluster.until_object(PODS, |list| pods(list).any(has_crashed)).await?;
    ensure!(pods(&list).filter(|pod| has_crashed(pod)).count() == 1, "{list}");
    Ok(())
}

#[tokio::test]
async fn fleet_guide_deploys_a_worker_and_rejects_a_bad_release() -> Result<()> {
    let Some(cluster) = Cluster::machines_with_kubectl() else { return Ok(()) };
    let _server = cluster.launch_server(&[]);
    let flags = ["--autonomous", "--allow-host-path", "--device=serial=/dev/zero"];
    let _agent = cluster.launch_agent("edge-1", &cluster.device_token(&[]), &flags);
    cluster.ready("/api/v1/nodes/edge-1").await?;

    std::fs::write(cluster.path("reader.wasm"), GRACEFUL)?;
    let mut steps = Steps::read(GUIDE, "Deploy to a fleet");
    cluster.sh(&steps.next());
    cluster.sh(&steps.next());
    assert!(cluster.sh(&steps.next()).contains("1 updated"));
    let update = steps.next();

    let directory = cluster.path("readings");
    let with_data = Steps::read(GUIDE, "Devices and node-local data").next();
    cluster.sh(&with_data.replace("/var/lib/reader", directory.to_str().unwrap()));
    assert!(directory.is_dir());

    std::fs::write(cluster.path("reader.wasm"), CRASH)?;
    let (_, error) = expect_exit(1, &mut cluster.script(&update));
    assert!(error.contains("on node edge-1"), "{error}");
    let status = "kubectl get app reader -o jsonpath='{.status.servingRelease} {.status.nodes.failed}'";
    cluster.until(status, "2 1").await;
    Ok(())
}

/// Releases a version that crashes, and withdraws it.
fn follow_guide(cluster: &Cluster) {
    let mut steps = Steps::read(GUIDE, "Update a DaemonSet");
    let blocks = [steps.next(), steps.next(), steps.next(), Steps::read(GUIDE, "Automatic rollback").next()];
    let [update, status, undo, set_deadline] = blocks.map(|block| block.replace("NAME", "web"));
    let status = format!("{status} --timeout=1m");
    cluster.sh(&set_deadline.replace("300", "1"));
    cluster.sh(&update.replace("CONTAINER=IMAGE", "c=coracle.local/samples/crash"));
    let (table, _) = expect_exit(1, &mut cluster.script(&status));
    assert!(table.contains("Returned to the previous version"), "{table}");
    cluster.sh(&undo);
    assert!(cluster.sh(&status).contains("1 updated"));
}
