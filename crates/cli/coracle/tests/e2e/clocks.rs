//! Tests of servers and devices with wrong clocks, simulated by libfaketime.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Result, ensure};
use coracle_pki::tls;
use coracle_testkit::eventually;
use jiff::Timestamp;
use serde_json::Value;

use crate::harness::{Cluster, Process, coracle, send_json};

const HOUR_S: i64 = 3600;
const YEAR_S: i64 = 365 * 24 * HOUR_S;
const POD: &str = "{apiVersion: v1, kind: Pod, metadata: {name: web}, spec: {containers: [{name: c, image: coracle.local/samples/hello}]}}";

/// The wall clock of one machine, which can be set while its processes run.
struct FakeClock {
    library: PathBuf,
    file: PathBuf,
}

impl FakeClock {
    /// Records a skip and returns `None` if libfaketime is missing.
    fn new(cluster: &Cluster, machine: &str, offset_s: i64) -> Option<Self> {
        let dirs = fs::read_dir("/usr/lib").into_iter().flatten().flatten().map(|entry| entry.path());
        let library = dirs.map(|dir| dir.join("faketime/libfaketimeMT.so.1")).find(|path| path.exists());
        if library.is_none() {
            coracle_test_support::skip("libfaketime", "libfaketime is not installed");
        }
        let clock = Self { library: library?, file: cluster.path(&format!("{machine}.clock")) };
        clock.set(offset_s);
        Some(clock)
    }

    fn set(&self, offset_s: i64) {
        coracle_util::durable::write(&self.file, format!("{offset_s:+}\n")).unwrap();
    }

    fn apply(&self, mut command: Command) -> Command {
        command.env("LD_PRELOAD", &self.library).env("FAKETIME_TIMESTAMP_FILE", &self.file);
        command.envs([("FAKETIME_CACHE_DURATION", "1"), ("FAKETIME_DONT_FAKE_MONOTONIC", "1")]);
        command.envs([("FAKETIME_FORCE_MONOTONIC_FIX", "0"), ("NO_FAKE_STAT", "1")]);
        command
    }
}

/// Waits until the pod's log can be read, which needs every certificate of the server and the node.
async fn wait_for_logs(cluster: &Cluster) -> Result<()> {
    eventually("the pod's log", || async {
        let path = "/api/v1/namespaces/default/pods/web/log";
        let (code, body) = send_json(&cluster.client(), "GET", path, &Value::Null).await?;
        ensure!(code == 200, "{body}");
        Ok(())
    })
    .await
}

async fn wait_for_event(cluster: &Cluster, reason: &str, text: &str) -> Result<()> {
    let path = format!("/api/v1/events?fieldSelector=involvedObject.name=edge,reason={reason}");
    cluster.until_object(&path, |list| list["items"].to_string().contains(text)).await.map(drop)
}

#[tokio::test]
async fn device_that_is_years_behind_stays_connected_and_is_reported() -> Result<()> {
    let cluster = Cluster::machines();
    let Some(clock) = FakeClock::new(&cluster, "edge", -3 * YEAR_S) else { return Ok(()) };
    let server = cluster.launch_server(&[]);
    let join = ["--server", &cluster.url(), "--token", &cluster.token()];
    let _agent = Process::try_start(clock.apply(cluster.agent_command("edge", &[])).args(join))?;
    cluster.apply_eventually(POD).await?;
    wait_for_logs(&cluster).await?;
    wait_for_event(&cluster, "ClockSkew", "behind the server's").await?;

    // A restarted server has new certificates.
    drop(server);
    let _server = cluster.launch_server(&[]);
    wait_for_logs(&cluster).await?;

    clock.set(0);
    wait_for_event(&cluster, "ClockSynchronized", "matches").await?;
    clock.set(5 * HOUR_S + 1800);
    wait_for_event(&cluster, "ClockSkew", "ahead of the server's").await?;
    wait_for_logs(&cluster).await
}

#[tokio::test]
async fn cluster_born_in_1970_works_once_the_clocks_are_set() -> Result<()> {
    recovers_from(3 * HOUR_S - Timestamp::now().as_second()).await
}

#[tokio::test]
async fn cluster_born_in_the_future_works_once_the_clocks_are_set() -> Result<()> {
    recovers_from(15 * YEAR_S).await
}

#[tokio::test]
async fn admin_kubeconfig_is_renewed_without_a_restart() -> Result<()> {
    let cluster = Cluster::machines();
    let Some(clock) = FakeClock::new(&cluster, "server", -YEAR_S - 120 * HOUR_S) else { return Ok(()) };
    let _server = Process::try_start(&mut clock.apply(cluster.server_command("server-1", &[])))?;
    clock.set(0);
    eventually("the kubeconfig to work", || async { Ok(cluster.client().apiserver_version().await?) })
        .await?;
    cluster.token();
    Ok(())
}

#[tokio::test]
async fn agent_restarts_after_its_kubeconfig_has_expired() -> Result<()> {
    let cluster = Cluster::machines();
    let Some(clock) = FakeClock::new(&cluster, "site", -YEAR_S - 120 * HOUR_S) else { return Ok(()) };
    let _server = Process::try_start(&mut clock.apply(cluster.server_command("server-1", &[])))?;
    let generate = coracle(&cluster.data("server-1"), &["admin", "kubeconfig", "--node", "edge"]);
    let kubeconfig = cluster.path("edge.kubeconfig");
    fs::write(&kubeconfig, clock.apply(generate).output()?.stdout)?;
    let start = || {
        Process::try_start(
            clock.apply(cluster.agent_command("edge", &[])).arg("--kubeconfig").arg(&kubeconfig),
        )
    };
    let agent = start()?;

    clock.set(-YEAR_S / 12);
    let is_renewed = || async {
        ensure!(["client.crt", "serving.crt"].iter().all(|file| cluster.key_file("edge", file).exists()));
        Ok(())
    };
    eventually("the node to renew its certificates", is_renewed).await?;
    agent.stop();
    clock.set(0);
    let _agent = start()?;
    eventually("the kubeconfig to work", || async { Ok(cluster.client().apiserver_version().await?) })
        .await?;
    cluster.apply_eventually(POD).await?;
    wait_for_logs(&cluster).await
}

/// Creates a cluster while both machines are off by `offset_s`, and corrects them while they run.
async fn recovers_from(offset_s: i64) -> Result<()> {
    let cluster = Cluster::machines();
    let Some(clock) = FakeClock::new(&cluster, "site", offset_s) else { return Ok(()) };
    let on_server = |arguments: &[&str]| clock.apply(coracle(&cluster.data("server-1"), arguments)).output();
    let server = Process::try_start(&mut clock.apply(cluster.server_command("server-1", &[])))?;
    let token = String::from_utf8(on_server(&["join-token", "create", "--agent"])?.stdout)?;
    let join = ["--server", &cluster.url(), "--token", token.trim()];
    let _agent = Process::try_start(clock.apply(cluster.agent_command("edge", &[])).args(join))?;
    eventually("the node to become ready", || async {
        // A node has its pod CIDR only once it is registered.
        ensure!(cluster.data("edge").join("edge/kubelet/pod-cidr.json").exists());
        Ok(())
    })
    .await?;

    clock.set(0);
    // Unlike rustls, kubectl also checks the validity of the CA.
    let is_valid = |pem: &str| {
        tls::validity(pem).is_ok_and(|(from, to)| (from..to).contains(&Timestamp::now().as_second()))
    };
    ensure!(is_valid(&fs::read_to_string(cluster.data("server-1").join("pki/ca.crt"))?));
    eventually("the node to renew its certificate", || async {
        ensure!(is_valid(&cluster.credential("edge").cert_pem), "{}", server.output());
        Ok(())
    })
    .await?;

    server.stop();
    let _server = cluster.launch_server(&[]);
    cluster.apply_eventually(POD).await?;
    wait_for_logs(&cluster).await
}
