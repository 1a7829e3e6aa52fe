//! The Upgrade object: its independence from the command line, its window, and what a device can do with it.

use anyhow::{Result, ensure};
use coracle_test_support::tool;
use coracle_util::datadir::FORMAT;
use jiff::{Timestamp, ToSpan as _};
use serde_json::{Value, json};

use super::{MACHINES, Signer, UPGRADES, exec_coracle, reports, upgrade, version};
use crate::harness::{Cluster, Process, output, send_json};

#[tokio::test]
async fn an_upgrade_waits_for_its_window_and_survives_server_restarts() -> Result<()> {
    let Some(_) = tool("minisign") else { return Ok(()) };
    let cluster = Cluster::machines();
    let signer = Signer::new(cluster.path("signer"))?;
    ["server-1", "a"].into_iter().try_for_each(|name| signer.install_public_key(&cluster.data(name)))?;
    let server = cluster.launch_server(&[]);
    let _a = cluster.launch_agent("a", &cluster.device_token(&[]), &["--autonomous"]);
    reports(&cluster, "server-server-1", "Idle").await?;
    reports(&cluster, "node-a", "Idle").await?;

    let new = version(1);
    let release = signer.release(&new, FORMAT, &exec_coracle())?;
    let [start, end] = [2, 3].map(|hours| (Timestamp::now() + hours.hours()).strftime("%H:%M").to_string());
    let window = format!("--window={start}-{end}");
    let printed = output(&cluster.data("server-1"), &upgrade(&["--from", &release, &window]));
    ensure!(printed.starts_with("waiting for the maintenance window"), "{printed}");
    ensure!(reports(&cluster, "server-server-1", "Downloaded").await?["status"]["version"] == version(0));

    // No command runs from here on. The server loses power, and later restarts for its own upgrade.
    drop(server);
    let _server = cluster.launch_server(&[]);
    let list = cluster.until_object(UPGRADES, |_| true).await?;
    let path = format!("{UPGRADES}/{}", list["items"][0]["metadata"]["name"].as_str().unwrap());
    let admin = cluster.client();
    let (code, body) = send_json(&admin, "PATCH", &path, &json!({"spec": {"version": version(2)}})).await?;
    ensure!(code == 422, "{body}");
    let always = json!({"spec": {"window": {"start": "00:00", "end": "00:00"}}});
    ensure!(send_json(&admin, "PATCH", &path, &always).await?.0 == 200);

    let finished = cluster.until_object(&path, |object| object["status"]["phase"] == "Complete").await?;
    ensure!(finished["status"]["done"] == 2, "{finished}");
    ensure!(reports(&cluster, "node-a", "Done").await?["status"]["version"] == new);
    Ok(())
}

#[tokio::test]
async fn the_controller_upgrades_its_own_server_and_the_others() -> Result<()> {
    let Some(_) = tool("minisign") else { return Ok(()) };
    let cluster = Cluster::machines();
    let signer = Signer::new(cluster.path("signer"))?;
    let data = cluster.data("server-1");
    let mut servers = vec![cluster.launch_server(&[])];
    signer.install_public_key(&data)?;
    let token = output(&data, &["join-token", "create"]);
    for name in ["server-2", "server-3"] {
        let join = ["--join", &cluster.url(), "--token", &token];
        servers.push(Process::start(&mut cluster.server_command(name, &join)));
        signer.install_public_key(&cluster.data(name))?;
    }
    for machine in ["server-server-1", "server-server-2", "server-server-3"] {
        reports(&cluster, machine, "Idle").await?;
    }

    let new = version(1);
    let printed = output(&data, &upgrade(&["--from", &signer.release(&new, FORMAT, &exec_coracle())?]));
    let expected = [1, 2, 3].map(|number| format!("server/server-{number} runs {new}")).join("\n");
    ensure!(printed == expected, "{printed}");
    Ok(())
}

// Threat model: Upgrades
#[tokio::test]
async fn a_device_reads_and_reports_only_its_own_upgrade() -> Result<()> {
    let cluster = Cluster::machines();
    let _server = cluster.launch_server(&[]);
    let agent = cluster.launch_agent("a", &cluster.device_token(&[]), &[]);
    reports(&cluster, "node-a", "Idle").await?;
    drop(agent);
    let device = cluster.client_with(Some(&cluster.credential("a")), None);
    let admin = cluster.client();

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
        ("GET", &format!("{MACHINES}/server-server-1"), Value::Null, 403),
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
    cluster.until_object(&own, is_clean).await?;

    ensure!(send_json(&admin, "DELETE", &own, &json!({})).await?.0 == 200);
    ensure!(send_json(&device, "POST", MACHINES, &forged("node-a")).await?.0 == 201);
    cluster.until_object(&own, is_clean).await?;
    ensure!(send_json(&admin, "DELETE", "/api/v1/nodes/a", &json!({})).await?.0 == 200);
    cluster.until_object(MACHINES, |list| !list.to_string().contains("node-a")).await.map(drop)
}
