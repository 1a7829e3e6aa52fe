//! Quorum loss, cluster resets and the removal of servers.

use anyhow::{Context as _, Result};
use http::Request;
use serde_json::Value;

use super::trio::Trio;
use crate::harness::{TIMEOUT, coracle, try_client_of};

const UPGRADE_STATUS: &str = "/apis/upgrade.coracle.dev/v1alpha1/machineupgrades/server-m";
const WATCH: &str = "/api/v1/configmaps?watch=true&resourceVersion=0";

// Threat model: Cluster reset
#[tokio::test]
async fn a_survivor_reports_quorum_loss_and_is_reset() -> Result<()> {
    let mut trio = Trio::new()?;
    trio.write(1, "precious", "kept").await?;
    let third_status = format!("{UPGRADE_STATUS}3");
    trio.until(1, ("GET", &third_status, &Value::Null), &[200]).await?;
    trio.until(1, ("GET", "/readyz", &Value::Null), &[200]).await?;
    let client = try_client_of(&trio.data(1)).await?;
    let watch = client.send(Request::get(WATCH).body(Vec::<u8>::new())?.map(Into::into)).await?;
    assert_eq!(watch.status(), 200);
    trio.kill(2);
    trio.kill(3);

    // The check needs a quorum, so the very first probe fails.
    let (code, checks) = trio.send(1, "GET", "/readyz", &Value::Null).await?;
    assert!(code == 500 && checks.contains("[-]etcd failed"), "{checks}");
    assert_eq!(trio.send(1, "GET", "/livez", &Value::Null).await?.0, 200);
    coracle_testkit::eventually("the metrics to report the loss", || async {
        let (_, metrics) = trio.send(1, "GET", "/metrics", &Value::Null).await?;
        for line in ["coracle_store_quorum_available 0", "etcd_server_has_leader 0"] {
            anyhow::ensure!(metrics.lines().any(|found| found == line), "missing {line}");
        }
        Ok(())
    })
    .await?;
    assert_eq!(trio.member(1, 1)?[5], "0");
    assert_eq!(trio.member(1, 2)?[4..], ["unreachable", "-"]);
    let report = String::from_utf8(coracle(&trio.data(1), &["doctor"]).output()?.stdout)?;
    assert!(report.contains("no quorum: 1 of 3") && report.contains("--cluster-reset"), "{report}");
    tokio::time::timeout(TIMEOUT, watch.into_body().collect_bytes())
        .await
        .context("the watch is still open")??;
    assert_eq!(trio.send(1, "GET", WATCH, &Value::Null).await?.0, 503);

    trio.launch(1, &[]);
    trio.process(1).wait_for_output("coracle server --cluster-reset")?;
    trio.start(1, &["--cluster-reset"])?;
    assert_eq!(trio.read(1, "precious").await?, "kept");
    assert_eq!(trio.members(1).len(), 1);
    assert_eq!(trio.send(1, "GET", &third_status, &Value::Null).await?.0, 404);

    // The old members would be a quorum of the old cluster.
    for n in [2, 3] {
        trio.launch(n, &[]);
    }
    for n in [2, 3] {
        trio.failed(n, "the cluster was reset or restored without it")?;
    }
    std::fs::remove_dir_all(trio.data(2))?;
    trio.join(2, 1)?;
    assert_eq!(trio.read(2, "precious").await?, "kept");

    // A forgotten flag does not evict the new member.
    wait_until_recorded(&trio, 1, 2).await?;
    trio.launch(1, &["--cluster-reset"]);
    trio.failed(1, "refusing to reset the cluster again")?;
    // The fence holds even while the new cluster is unreachable.
    trio.kill(2);
    trio.launch(3, &[]);
    trio.failed(3, "the cluster was reset or restored without it")
}

/// Waits until server `n` has recorded the address of server `other`.
pub(super) async fn wait_until_recorded(trio: &Trio, n: usize, other: usize) -> Result<()> {
    coracle_testkit::eventually("the address to be recorded", || async {
        let record = std::fs::read_to_string(trio.data(n).join("server.json"))?;
        anyhow::ensure!(record.contains(&format!("{}:6443", trio.ip(other))), "{record}");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_leader_is_removed_right_after_it_dies() -> Result<()> {
    let mut trio = Trio::new()?;
    for n in 1..=3 {
        assert!(!trio.log(n).contains("ERROR"), "growing the cluster logged an error: {}", trio.log(n));
    }
    let leader = trio.leader().await?;
    let other = leader % 3 + 1;
    let status = format!("{UPGRADE_STATUS}{leader}");
    trio.until(other, ("GET", &status, &Value::Null), &[200]).await?;
    let id = trio.member(other, leader)?.remove(0);
    trio.kill(leader);
    trio.run(other, &["admin", "store", "member", "remove", &id]);
    assert_eq!(trio.members(other).len(), 2);
    assert_eq!(trio.send(other, "GET", &status, &Value::Null).await?.0, 404);
    trio.launch(leader, &[]);
    trio.failed(leader, "was removed")
}

#[tokio::test]
async fn up_explains_missing_servers_and_repairs_a_wiped_one() -> Result<()> {
    let mut trio = Trio::empty();
    let data = trio.data(1);
    let up = ["up", "--no-console", "--port", "0", "--agents", "0", "--servers", "3"];
    trio.spawn(1, &coracle(&data, &up));
    trio.process(1).wait_for_output("ready in")?;
    trio.write(1, "precious", "kept").await?;
    trio.spawn(1, &coracle(&data, &up[..6]));
    trio.process(1).wait_for_output("`coracle up --servers 3`")?;
    trio.kill(1);
    std::fs::remove_dir_all(data.join("store"))?;
    trio.spawn(1, &coracle(&data, &up));
    trio.process(1).wait_for_output("ready in")?;
    assert_eq!(trio.read(1, "precious").await?, "kept");
    Ok(())
}
