//! The time, CPU, and memory that it takes to start a pod, compared with a `wasmtime serve` process.

use std::cell::Cell;
use std::collections::HashMap;
use std::path::Path;
use std::time::Instant;

use anyhow::{Result, ensure};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use serde::Deserialize;
use tokio::time::sleep;

use super::Round;
use crate::client::{Api, Format};
use crate::objects::{HELLO, pod};
use crate::options::Sizes;
use crate::programs::Build;
use crate::results::{Comparison, Subject, Unit};
use crate::servers::{Server, create_namespace, start_wasmtime};
use crate::statistics::{elapsed_ms, median, percentile};
use crate::system::System;

pub const SUMMARY: &[&str] = &[LATENCY, MEMORY];

const LATENCY: &str = "Pod start latency";
const CPU: &str = "Pod start CPU";
const MEMORY: &str = "Memory per running pod";

pub async fn round(round: &Round<'_>, results: &mut Comparison) -> Result<()> {
    for build in round.order(&round.programs.builds) {
        coracle(build, round.sizes, results).await?;
    }
    match round.programs.peer("wasmtime") {
        Some(program) => wasmtime(program, round.sizes, results).await,
        None => Ok(()),
    }
}

async fn coracle(build: &Build, sizes: &Sizes, results: &mut Comparison) -> Result<()> {
    let (server, _) = Server::coracle_up(build).await?;
    let api = server.user().await?;
    create_namespace(&api, "bench").await?;
    // The first pod compiles the module.
    start_pods(&api, "warm-up", 1, 1).await?;
    let single = start_pods(&api, "single", sizes.single_pods, 1).await?;
    wait_for_events(&server, &api, sizes).await?;

    let before = server.system.memory()?.proportional;
    let pods = sizes.burst_pods as f64;
    server.system.lap()?;
    let started_at = Instant::now();
    let burst = start_pods(&api, "burst", sizes.burst_pods, sizes.in_flight).await?;
    let seconds = started_at.elapsed().as_secs_f64();
    wait_for_events(&server, &api, sizes).await?;

    let mut add = |name, unit, value| results.add(&build.subject, name, unit, value);
    add(LATENCY, Unit::Milliseconds, median(&single));
    add("Pod start latency in a burst, p99", Unit::Milliseconds, percentile(&burst, 99.0));
    add("Pod start throughput", Unit::PerSecond, pods / seconds);
    add(CPU, Unit::Microseconds, server.system.lap()? * 1e6 / pods);
    add(MEMORY, Unit::Kilobytes, (server.system.memory()?.proportional - before) * 1e3 / pods);
    Ok(())
}

/// Waits until no Event has been created for as long as the store takes to flush. Events are rate limited, so most
/// of them are written after their pods are Ready. This polls, because a watch would add to the cost of each write.
async fn wait_for_events(server: &Server, api: &Api, sizes: &Sizes) -> Result<()> {
    let last_count = Cell::new(None);
    let have_stopped = async || {
        let count = api.count("/api/v1/namespaces/bench/events").await?;
        let previous = last_count.replace(Some(count));
        ensure!(previous == Some(count), "the number of events has risen to {count}");
        Ok(())
    };
    server.system.wait_for("the last event", server.flush_time(sizes), have_stopped).await
}

async fn wasmtime(program: &Path, sizes: &Sizes, results: &mut Comparison) -> Result<()> {
    let mut system = System::new()?;
    let mut latencies = Vec::new();
    start_wasmtime(&mut system, program).await?;
    sleep(sizes.ticks(1.0)).await;
    let before = system.memory()?.proportional;
    let count = sizes.wasmtime_processes as f64;
    system.lap()?;
    for _ in 0..sizes.wasmtime_processes {
        let started_at = Instant::now();
        start_wasmtime(&mut system, program).await?;
        latencies.push(elapsed_ms(started_at));
    }
    let mut add = |name, unit, value| results.add(&Subject::WASMTIME, name, unit, value);
    add(LATENCY, Unit::Milliseconds, median(&latencies));
    add(CPU, Unit::Microseconds, system.lap()? * 1e6 / count);
    add(MEMORY, Unit::Kilobytes, (system.memory()?.proportional - before) * 1e3 / count);
    Ok(())
}

/// Starts `count` pods, of which at most `in_flight` are not Ready yet. Returns each pod's milliseconds from the
/// create request to the event that reports it as Ready.
async fn start_pods(api: &Api, app: &str, count: usize, in_flight: usize) -> Result<Vec<f64>> {
    let path = format!("/api/v1/namespaces/bench/pods?labelSelector=app%3D{app}&resourceVersion=0");
    let mut watch = api.watch(&path, Format::Json).await?;
    let mut starting = HashMap::new();
    let mut latencies = Vec::new();
    let mut creates = FuturesUnordered::new();
    while latencies.len() < count {
        while starting.len() < in_flight && starting.len() + latencies.len() < count {
            let name = format!("{app}-{}", starting.len() + latencies.len());
            let pod = pod(&name, app, HELLO);
            starting.insert(name, Instant::now());
            creates.push(async move { api.create(Some("bench"), &pod).await });
        }
        tokio::select! {
            Some(created) = creates.next() => drop(created?),
            event = watch.next() => {
                let Event { object: Pod { metadata, status } } = serde_json::from_slice(&event?)?;
                if status.conditions.iter().any(|condition| condition.r#type == "Ready" && condition.status == "True") {
                    latencies.extend(starting.remove(&metadata.name).map(elapsed_ms));
                }
            }
        }
    }
    Ok(latencies)
}

/// The fields of a watch event that show whether a pod is Ready.
#[derive(Deserialize)]
struct Event {
    object: Pod,
}

#[derive(Deserialize)]
struct Pod {
    metadata: Metadata,
    status: Status,
}

#[derive(Deserialize)]
struct Metadata {
    name: String,
}

#[derive(Deserialize)]
struct Status {
    #[serde(default)]
    conditions: Vec<Condition>,
}

#[derive(Deserialize)]
struct Condition {
    r#type: String,
    status: String,
}
