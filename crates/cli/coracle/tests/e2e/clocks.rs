//! Tests of servers and devices with wrong clocks, simulated by libfaketime.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Result, ensure};
use coracle_pki::tls;
use coracle_testkit::eventually;
use jiff::Timestamp;
use serde_json::Value;

use crate::harness::{Process, Testbed, coracle, send_json};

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
    fn new(testbed: &Testbed, machine: &str, offset_s: i64) -> Option<Self> {
        let dirs = fs::read_dir("/usr/lib").into_iter().flatten().flatten().map(|entry| entry.path());
        let library = dirs.map(|dir| dir.join("faketime/libfaketimeMT.so.1")).find(|path| path.exists());
        if library.is_none() {
            coracle_test_support::skip("libfaketime", "libfaketime is not installed");
        }
        let clock = Self { library: library?, file: testbed.data(&format!("{machine}.clock")) };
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
async fn wait_for_logs(testbed: &Testbed) -> Result<()> {
    eventually("the pod's log", || async {
        let path = "/api/v1/namespaces/default/pods/web/log";
        let (code, body) = send_json(&testbed.admin().await, "GET", path, &Value::Null).await?;
        ensure!(code == 200, "{body}");
        Ok(())
    })
    .await
}

async fn wait_for_event(testbed: &Testbed, reason: &str, text: &str) -> Result<()> {
    let path = format!("/api/v1/events?fieldSelector=involvedObject.name=edge,reason={reason}");
    testbed.until(&path, |list| list["items"].to_string().contains(text)).await.map(drop)
}

#[tokio::test]
async fn device_that_is_years_behind_stays_connected_and_is_reported() -> Result<()> {
    let testbed = Testbed::new();
    let Some(clock) = FakeClock::new(&testbed, "edge", -3 * YEAR_S) else { return Ok(()) };
    let server = testbed.start_server();
    let join = ["--server", &testbed.url(), "--token", &testbed.token()];
    let _agent = Process::try_start(clock.apply(testbed.agent_command("edge", 1)).args(join))?;
    testbed.apply(POD).await?;
    wait_for_logs(&testbed).await?;
    wait_for_event(&testbed, "ClockSkew", "behind the server's").await?;

    // A restarted server has new certificates.
    drop(server);
    let _server = testbed.start_server();
    wait_for_logs(&testbed).await?;

    clock.set(0);
    wait_for_event(&testbed, "ClockSynchronized", "matches").await?;
    clock.set(5 * HOUR_S + 1800);
    wait_for_event(&testbed, "ClockSkew", "ahead of the server's").await?;
    wait_for_logs(&testbed).await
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
    let testbed = Testbed::new();
    let Some(clock) = FakeClock::new(&testbed, "server", -YEAR_S - 120 * HOUR_S) else { return Ok(()) };
    let _server = Process::try_start(&mut clock.apply(testbed.server_command()))?;
    clock.set(0);
    eventually("the kubeconfig to work", || async { Ok(testbed.admin().await.apiserver_version().await?) })
        .await?;
    testbed.token();
    Ok(())
}

#[tokio::test]
async fn agent_restarts_after_its_kubeconfig_has_expired() -> Result<()> {
    let testbed = Testbed::new();
    let Some(clock) = FakeClock::new(&testbed, "site", -YEAR_S - 120 * HOUR_S) else { return Ok(()) };
    let _server = Process::try_start(&mut clock.apply(testbed.server_command()))?;
    let generate = coracle(&testbed.data("server"), &["admin", "kubeconfig", "--node", "edge"]);
    let kubeconfig = testbed.data("edge.kubeconfig");
    fs::write(&kubeconfig, clock.apply(generate).output()?.stdout)?;
    let start = || {
        Process::try_start(clock.apply(testbed.agent_command("edge", 1)).arg("--kubeconfig").arg(&kubeconfig))
    };
    let agent = start()?;

    clock.set(-YEAR_S / 12);
    let is_renewed = || async {
        ensure!(["client.crt", "serving.crt"].iter().all(|file| testbed.key_file("edge", file).exists()));
        Ok(())
    };
    eventually("the node to renew its certificates", is_renewed).await?;
    agent.stop();
    clock.set(0);
    let _agent = start()?;
    eventually("the kubeconfig to work", || async { Ok(testbed.admin().await.apiserver_version().await?) })
        .await?;
    testbed.apply(POD).await?;
    wait_for_logs(&testbed).await
}

/// Creates a cluster while both machines are off by `offset_s`, and corrects them while they run.
async fn recovers_from(offset_s: i64) -> Result<()> {
    let testbed = Testbed::new();
    let Some(clock) = FakeClock::new(&testbed, "site", offset_s) else { return Ok(()) };
    let on_server = |arguments: &[&str]| clock.apply(coracle(&testbed.data("server"), arguments)).output();
    let server = Process::try_start(&mut clock.apply(testbed.server_command()))?;
    let token = String::from_utf8(on_server(&["join-token", "create", "--agent"])?.stdout)?;
    let join = ["--server", &testbed.url(), "--token", token.trim()];
    let _agent = Process::try_start(clock.apply(testbed.agent_command("edge", 1)).args(join))?;
    eventually("the node to become ready", || async {
        // A node has its pod CIDR only once it is registered.
        ensure!(testbed.data("edge/edge/kubelet/pod-cidr.json").exists());
        Ok(())
    })
    .await?;

    clock.set(0);
    // Unlike rustls, kubectl also checks the validity of the CA.
    let is_valid = |pem: &str| {
        tls::validity(pem).is_ok_and(|(from, to)| (from..to).contains(&Timestamp::now().as_second()))
    };
    ensure!(is_valid(&fs::read_to_string(testbed.data("server/pki/ca.crt"))?));
    eventually("the node to renew its certificate", || async {
        ensure!(is_valid(&testbed.credential("edge").cert_pem), "{}", server.output());
        Ok(())
    })
    .await?;

    server.stop();
    let _server = testbed.start_server();
    testbed.apply(POD).await?;
    wait_for_logs(&testbed).await
}
