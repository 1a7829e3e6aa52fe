//! Pods that compute in SQLite, outside of the run queue of their worker.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use coracle_images::media;
use coracle_test_support::tool;
use coracle_testkit::eventually;
use serde_json::{Value, json};

use super::objects::pod;
use crate::harness::{Cluster, send_json, stat_field, worker_of};
use crate::hostile_images::inputs::Tenant;

const ENDLESS_SQL: &str = include_str!("../../../../../runtime/cri-server/tests/cri/endless_sql.wat");
/// The length of one measurement.
const WINDOW: Duration = Duration::from_secs(3);
/// The unit of the CPU times in `/proc`.
const TICKS_PER_SECOND: f64 = 100.0;

// Threat model: Worker CPU time
#[tokio::test]
async fn requests_and_limits_hold_across_workers_and_include_sql() -> Result<()> {
    let Some(_) = tool("taskset") else { return Ok(()) };
    // With one CPU, there is contention on any machine.
    let cpu = rustix::thread::sched_getcpu().to_string();
    let cluster = Cluster::start().wrapper(&["taskset", "-c", &cpu]).await?;
    let up = cluster.process();
    let guaranteed = Tenant::create(&cluster, "guaranteed").await?;
    let limited = Tenant::create(&cluster, "limited").await?;
    let best_effort = Tenant::create(&cluster, "best-effort").await?;

    // The idle pod has no CPU limit, so a limit on the whole worker would not hold the statement back.
    start_limited_statement(&limited).await?;
    limited.post("pods", &pod("idle", "coracle.local/samples/hello", &Value::Null)).await?;
    limited.wait_for("pods/idle", "running").await?;
    let worker = worker_of(up, limited.namespace)?;
    for _ in 0..2 {
        eventually("the statement to use its limit", || async {
            let [used] = usage([worker]).await?;
            ensure!((0.02..0.1).contains(&used), "{used} cores");
            Ok(())
        })
        .await?;
    }
    send_json(&limited.client, "DELETE", &limited.path("pods"), &Value::Null).await?;
    eventually("the pods to be deleted", || async {
        ensure!(send_json(&limited.client, "GET", &limited.path("pods/sql"), &Value::Null).await?.0 == 404);
        Ok(())
    })
    .await?;
    ensure!(usage([worker]).await.map_or(true, |[used]| used < 0.02), "the statement has outlived its pod");

    let resources = json!({"resources": {"limits": {"cpu": "800m", "memory": "32Mi"}}});
    guaranteed.post("pods", &pod("spin", "coracle.local/samples/spin", &resources)).await?;
    guaranteed.wait_for("pods/spin", "running").await?;
    start_endless_statements(&best_effort).await?;
    let workers = [worker_of(up, guaranteed.namespace)?, worker_of(up, best_effort.namespace)?];
    eventually("the Guaranteed pod to get more than all BestEffort pods", || async {
        let [guaranteed, best_effort] = usage(workers).await?;
        ensure!(guaranteed > best_effort && best_effort > 0.0, "{guaranteed} and {best_effort} cores");
        Ok(())
    })
    .await
}

/// Starts the pod `sql`, whose statement is hard to hold to its limit of 50m.
pub(super) async fn start_limited_statement(tenant: &Tenant) -> Result<()> {
    let image = tenant.push_image(media::WASM, statement_without_loops()?).await?;
    let resources = json!({"resources": {"limits": {"cpu": "50m", "memory": "128Mi"}}});
    tenant.post("pods", &pod("sql", &image, &resources)).await?;
    tenant.wait_for("pods/sql", "running").await.map(drop)
}

/// Starts `BestEffort` pods whose statements never complete.
pub(super) async fn start_endless_statements(tenant: &Tenant) -> Result<()> {
    let image = tenant.push_image(media::WASM, wat::parse_str(ENDLESS_SQL)?).await?;
    let names: Vec<_> = (0..6).map(|number| format!("endless-{number}")).collect();
    for name in &names {
        tenant.post("pods", &pod(name, &image, &json!({"resources": {}}))).await?;
    }
    for name in &names {
        tenant.wait_for(&format!("pods/{name}"), "running").await?;
    }
    Ok(())
}

/// A command whose statement compares long texts for many seconds, without a point at which SQLite calls the host.
fn statement_without_loops() -> Result<Vec<u8>> {
    let branches = "WHEN a < a COLLATE NOCASE THEN 1 ".repeat(900);
    let statement = format!("SELECT CASE {branches} END FROM (SELECT hex(zeroblob(3000000)) AS a LIMIT 1)");
    let (before, rest) =
        ENDLESS_SQL.split_once("(data (i32.const 128)").context("the statement has moved")?;
    let (_, after) = rest.split_once('\n').context("the statement has moved")?;
    let after = after.replace(
        "(i32.const 128) (i32.const 82)",
        &format!("(i32.const 4096) (i32.const {})", statement.len()),
    );
    Ok(wat::parse_str(format!("{before}(data (i32.const 4096) \"{statement}\")\n{after}"))?)
}

/// The cores that processes use during one [`WINDOW`].
async fn usage<const N: usize>(pids: [i32; N]) -> Result<[f64; N]> {
    let ticks = |pid| Some(stat_field::<f64>(pid, 14)? + stat_field::<f64>(pid, 15)?);
    let started_at = Instant::now();
    let before = pids.map(ticks);
    tokio::time::sleep(WINDOW).await;
    let mut cores = [0.0; N];
    for index in 0..N {
        let (before, after) = before[index].zip(ticks(pids[index])).context("the worker has exited")?;
        cores[index] = (after - before) / TICKS_PER_SECOND / started_at.elapsed().as_secs_f64();
    }
    Ok(cores)
}
