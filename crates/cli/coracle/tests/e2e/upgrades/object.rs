//! The Upgrade object: its independence from the command line, its window, and what a device can do with it.

use anyhow::{Result, ensure};
use coracle_test_support::tool;
use coracle_util::datadir::FORMAT;
use jiff::{Timestamp, ToSpan as _};
use serde_json::{Value, json};

use super::{MACHINES, Signer, UPGRADES, exec_coracle, reports, upgrade, version};
use crate::harness::{Process, Testbed, coracle, output, send_json};

#[tokio::test]
async fn an_upgrade_waits_for_its_window_and_survives_server_restarts() -> Result<()> {
    let Some(_) = tool("minisign") else { return Ok(()) };
    let testbed = Testbed::new();
    let signer = Signer::new(testbed.data("signer"))?;
    ["server", "a"].into_iter().try_for_each(|name| signer.install_public_key(&testbed.data(name)))?;
    let server = testbed.start_server();
    let _a = testbed.start_agent("a", 1, &testbed.device_token(&[]), &["--autonomous"]);
    reports(&testbed, "server-m", "Idle").await?;
    reports(&testbed, "node-a", "Idle").await?;

    let new = version(1);
    let release = signer.release(&new, FORMAT, &exec_coracle())?;
    let [start, end] = [2, 3].map(|hours| (Timestamp::now() + hours.hours()).strftime("%H:%M").to_string());
    let window = format!("--window={start}-{end}");
    let printed = output(&testbed.data("server"), &upgrade(&["--from", &release, &window]));
    ensure!(printed.starts_with("waiting for the maintenance window"), "{printed}");
    ensure!(reports(&testbed, "server-m", "Downloaded").await?["status"]["version"] == version(0));

    // No command runs from here on. The server loses power, and later restarts for its own upgrade.
    drop(server);
    let _server = testbed.start_server();
    let list = testbed.until(UPGRADES, |_| true).await?;
    let path = format!("{UPGRADES}/{}", list["items"][0]["metadata"]["name"].as_str().unwrap());
    let admin = testbed.admin().await;
    let (code, body) = send_json(&admin, "PATCH", &path, &json!({"spec": {"version": version(2)}})).await?;
    ensure!(code == 422, "{body}");
    let always = json!({"spec": {"window": {"start": "00:00", "end": "00:00"}}});
    ensure!(send_json(&admin, "PATCH", &path, &always).await?.0 == 200);

    let finished = testbed.until(&path, |object| object["status"]["phase"] == "Complete").await?;
    ensure!(finished["status"]["done"] == 2, "{finished}");
    ensure!(reports(&testbed, "node-a", "Done").await?["status"]["version"] == new);
    Ok(())
}

#[tokio::test]
async fn the_controller_upgrades_its_own_server_and_the_others() -> Result<()> {
    let Some(_) = tool("minisign") else { return Ok(()) };
    let testbed = Testbed::new();
    let signer = Signer::new(testbed.data("signer"))?;
    let data = testbed.data("server");
    let mut servers = vec![testbed.start_server()];
    signer.install_public_key(&data)?;
    let token = output(&data, &["join-token", "create"]);
    for (index, name) in [(1, "n"), (2, "o")] {
        let mut server =
            coracle(&testbed.data(name), &["server", "--name", name, "--bind-address", &testbed.ip(index)]);
        servers.push(Process::start(server.args(["--join", &testbed.url(), "--token", &token])));
        signer.install_public_key(&testbed.data(name))?;
    }
    for machine in ["server-m", "server-n", "server-o"] {
        reports(&testbed, machine, "Idle").await?;
    }

    let new = version(1);
    let printed = output(&data, &upgrade(&["--from", &signer.release(&new, FORMAT, &exec_coracle())?]));
    ensure!(printed == format!("server/m runs {new}\nserver/n runs {new}\nserver/o runs {new}"), "{printed}");
    Ok(())
}

#[tokio::test]
async fn a_device_reads_and_reports_only_its_own_upgrade() -> Result<()> {
    let testbed = Testbed::new();
    let _server = testbed.start_server();
    let agent = testbed.start_agent("a", 1, &testbed.device_token(&[]), &[]);
    reports(&testbed, "node-a", "Idle").await?;
    drop(agent);
    let device = testbed.client(Some(&testbed.credential("a")), None);
    let admin = testbed.admin().await;

    let own = format!("{MACHINES}/node-a");
    let own_status = format!("{own}/status");
    let forged = |name: &str| {
        json!({
            "apiVersion": "upgrade.coracle.dev/v1alpha1",
            "kind": "MachineUpgrade",
            "metadata": {"name": name, "finalizers": ["example.com/stay"]},
            "spec": {"order": {"step": "Restart"}},
        })
    };
    for (method, path, body, expected) in [
        ("GET", own.as_str(), Value::Null, 200),
        ("GET", MACHINES, Value::Null, 403),
        ("GET", UPGRADES, Value::Null, 403),
        ("GET", &format!("{MACHINES}/server-m"), Value::Null, 403),
        ("PATCH", &format!("{MACHINES}/node-b/status"), json!({}), 403),
        ("POST", MACHINES, forged("server-a"), 403),
        ("DELETE", &own, json!({}), 403),
        ("PATCH", &own, forged("node-a"), 403),
        ("PATCH", &own_status, forged("node-a"), 200),
        ("PATCH", &own_status, json!({"status": {"message": "x".repeat(2001)}}), 422),
    ] {
        let (code, answer) = send_json(&device, method, path, &body).await?;
        ensure!(code == expected, "{method} {path}: {code} {answer}");
    }
    let is_clean =
        |object: &Value| object["spec"]["order"].is_null() && object["metadata"]["finalizers"].is_null();
    testbed.until(&own, is_clean).await?;

    ensure!(send_json(&admin, "DELETE", &own, &json!({})).await?.0 == 200);
    ensure!(send_json(&device, "POST", MACHINES, &forged("node-a")).await?.0 == 201);
    testbed.until(&own, is_clean).await?;
    ensure!(send_json(&admin, "DELETE", "/api/v1/nodes/a", &json!({})).await?.0 == 200);
    testbed.until(MACHINES, |list| !list.to_string().contains("node-a")).await.map(drop)
}
