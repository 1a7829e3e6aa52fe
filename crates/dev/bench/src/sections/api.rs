//! Server CPU time for API requests, lists, and watch events.
//!
//! All servers run for the whole round and are loaded in turn, so that a change in the machine's speed affects them
//! alike. CPU time between turns is counted too, since it includes deferred work such as flushes.

use std::time::Instant;

use anyhow::{Context as _, Result};
use http::Method;
use serde_json::json;
use tokio::time::sleep;

use super::Round;
use crate::client::{Api, Format, Watch, concurrently};
use crate::objects::{encoded_config_map, encoded_pod};
use crate::options::Sizes;
use crate::results::{Comparison, Subject, Unit};
use crate::servers::{Contender, Server, create_namespace};
use crate::statistics::{elapsed_ms, median};
use crate::system::System;

pub const SUMMARY: &[&str] = &[
    "ConfigMap request CPU, protobuf",
    "Pod creation CPU, protobuf",
    "First list CPU per pod, protobuf",
    "Repeated list CPU per pod, protobuf",
    "Watch event CPU, protobuf",
];

const CONFIG_MAPS: &str = "/api/v1/namespaces/bench/configmaps";
const PODS: &str = "/api/v1/namespaces/bench/pods";
const VERBS: [(&str, Method); 4] =
    [("create", Method::POST), ("get", Method::GET), ("update", Method::PUT), ("delete", Method::DELETE)];
/// Updates after which all watchers catch up. kube-apiserver may close a watch that is ten events behind.
const BURST: usize = 5;

pub async fn round(round: &Round<'_>, results: &mut Comparison) -> Result<()> {
    let sizes = round.sizes;
    let mut targets = Vec::new();
    for contender in round.order(Contender::all(round.programs, false)) {
        targets.push(Target::prepare(contender.start().await?, sizes).await?);
    }
    for format in Format::ALL {
        create_pods(&targets, format, &format!("Pod creation CPU, {format}"), sizes, results).await?;
    }
    for format in Format::ALL {
        list(&targets, format, sizes, results).await?;
    }
    for target in &targets {
        watch(target, sizes, results).await?;
    }
    for format in Format::ALL {
        config_maps(&targets, format, sizes, results).await?;
    }
    drop(targets);
    without_controllers(round, results).await
}

struct Target {
    server: Server,
    api: Api,
}

/// The resources that some operations used.
#[derive(Clone, Copy, Default)]
struct Cost {
    operations: usize,
    cpu_seconds: f64,
    seconds: f64,
}

impl Cost {
    fn cpu_us(self) -> f64 {
        self.cpu_seconds * 1e6 / self.operations as f64
    }
}

impl Target {
    /// Creates the namespace and warms up the server.
    async fn prepare(server: Server, sizes: &Sizes) -> Result<Self> {
        let target = Self { api: server.user().await?, server };
        create_namespace(&target.api, "bench").await?;
        let path = format!("{PODS}?dryRun=All");
        let format = Format::Json;
        let create =
            async |_| target.api.call(Method::POST, &path, format, encoded_pod(format, "warm-up")).await;
        concurrently(0..sizes.in_flight * 3, sizes.in_flight, create).await?;
        Ok(target)
    }

    /// Adds `work`, and the CPU time since the previous measurement, to `cost`.
    async fn measure(
        &self,
        cost: &mut Cost,
        operations: usize,
        work: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        let started_at = Instant::now();
        work.await?;
        cost.seconds += started_at.elapsed().as_secs_f64();
        cost.cpu_seconds += self.server.system.lap()?;
        cost.operations += operations;
        Ok(())
    }
}

/// Starts a measurement on every server, and returns an empty total for each.
fn begin<T: Default>(targets: &[Target]) -> Result<Vec<T>> {
    targets.iter().map(|target| target.server.system.lap().map(|_| T::default())).collect()
}

async fn create_pods(
    targets: &[Target],
    format: Format,
    name: &str,
    sizes: &Sizes,
    results: &mut Comparison,
) -> Result<()> {
    let mut costs = begin::<Cost>(targets)?;
    let count = sizes.api_pods / sizes.turns;
    for turn in 0..sizes.turns {
        for (target, cost) in targets.iter().zip(&mut costs) {
            let create = async |index| {
                target
                    .api
                    .call(Method::POST, PODS, format, encoded_pod(format, &pod_name(format, index)))
                    .await
            };
            let work = concurrently(turn * count..(turn + 1) * count, sizes.in_flight, create);
            target.measure(cost, count, work).await?;
        }
    }
    let flushes = targets.iter().zip(&mut costs).map(|(target, cost)| {
        target.measure(cost, 0, async {
            sleep(target.server.flush_time(sizes)).await;
            Ok(())
        })
    });
    futures::future::try_join_all(flushes).await?;
    for (target, cost) in targets.iter().zip(costs) {
        results.add(&target.server.subject, name, Unit::Microseconds, cost.cpu_us());
    }
    Ok(())
}

/// Measures pod creation on `coracle server apiserver`, which runs the same components as its peer.
async fn without_controllers(round: &Round<'_>, results: &mut Comparison) -> Result<()> {
    let name = "Pod creation CPU without controllers, JSON";
    let mut targets = Vec::new();
    for build in round.order(&round.programs.builds) {
        let server = Server::coracle(System::new()?, build, &["server", "apiserver"]).await?;
        targets.push(Target::prepare(server, round.sizes).await?);
    }
    create_pods(&targets, Format::Json, name, round.sizes, results).await?;
    // The peer has no controllers, so its earlier sample applies.
    let earlier = results.0.iter().find(|measure| measure.name == "Pod creation CPU, JSON");
    if let Some(&sample) = earlier.and_then(|measure| measure.peer.as_ref()?.samples.last()) {
        results.add(&Subject::KUBERNETES, name, Unit::Microseconds, sample);
    }
    Ok(())
}

fn pod_name(format: Format, index: usize) -> String {
    format!("{format}-{index}").to_lowercase()
}

async fn list(targets: &[Target], format: Format, sizes: &Sizes, results: &mut Comparison) -> Result<()> {
    let path = format!("{PODS}?resourceVersion=0");
    let pods = sizes.api_pods * Format::ALL.len();
    // Coracle encodes an object as protobuf only once, so the first list is reported separately.
    for (target, mut cost) in targets.iter().zip(begin::<Cost>(targets)?) {
        target.measure(&mut cost, pods, target.api.call(Method::GET, &path, format, Vec::new())).await?;
        let name = format!("First list CPU per pod, {format}");
        results.add(&target.server.subject, &name, Unit::Microseconds, cost.cpu_us());
    }
    let mut costs = begin::<Cost>(targets)?;
    for _ in 0..sizes.turns {
        for (target, cost) in targets.iter().zip(&mut costs) {
            let started_at = Instant::now();
            while cost.operations == 0 || started_at.elapsed() < sizes.ticks(0.3) {
                target.measure(cost, 1, target.api.call(Method::GET, &path, format, Vec::new())).await?;
            }
        }
    }
    for (Target { server, .. }, cost) in targets.iter().zip(costs) {
        let cpu_us = cost.cpu_us() / pods as f64;
        let latency_ms = cost.seconds * 1e3 / cost.operations as f64;
        results.add(
            &server.subject,
            &format!("Repeated list CPU per pod, {format}"),
            Unit::Microseconds,
            cpu_us,
        );
        results.add(
            &server.subject,
            &format!("Repeated list latency, {format}"),
            Unit::Milliseconds,
            latency_ms,
        );
    }
    Ok(())
}

/// Measures what watchers add to the cost of updating pods.
async fn watch(target: &Target, sizes: &Sizes, results: &mut Comparison) -> Result<()> {
    let subject = &target.server.subject;
    let updates = sizes.update_bursts * BURST;
    let (unwatched_seconds, latency_ms) = update_pods(target, "unwatched", &mut [], sizes).await?;
    results.add(subject, "Pod patch latency, one client", Unit::Milliseconds, latency_ms);
    for format in Format::ALL {
        let list = target.api.get(&format!("{PODS}?limit=1")).await?;
        let version = list["metadata"]["resourceVersion"].as_str().context("missing resourceVersion")?;
        let mut watches = Vec::new();
        for _ in 0..sizes.watchers {
            watches.push(target.api.watch(&format!("{PODS}?resourceVersion={version}"), format).await?);
        }
        let (seconds, _) = update_pods(target, &format.to_string(), &mut watches, sizes).await?;
        let cpu_us = (seconds - unwatched_seconds).max(0.0) * 1e6 / (updates * sizes.watchers) as f64;
        results.add(subject, &format!("Watch event CPU, {format}"), Unit::Microseconds, cpu_us);
    }
    Ok(())
}

/// Annotates pods one at a time. Returns the CPU seconds and the median latency in milliseconds.
async fn update_pods(
    target: &Target,
    value: &str,
    watches: &mut [Watch],
    sizes: &Sizes,
) -> Result<(f64, f64)> {
    let patch = json!({"metadata": {"annotations": {"phase": value}}});
    let mut latencies = Vec::new();
    target.server.system.lap()?;
    for _ in 0..sizes.update_bursts {
        for _ in 0..BURST {
            let name = pod_name(Format::Json, latencies.len());
            let started_at = Instant::now();
            target.api.patch(&format!("{PODS}/{name}"), &patch).await?;
            latencies.push(elapsed_ms(started_at));
        }
        for watch in &mut *watches {
            watch.expect("MODIFIED", BURST).await?;
        }
    }
    Ok((target.server.system.lap()?, median(&latencies)))
}

/// Repeatedly creates, reads, updates, and deletes a batch of ConfigMaps.
async fn config_maps(
    targets: &[Target],
    format: Format,
    sizes: &Sizes,
    results: &mut Comparison,
) -> Result<()> {
    let mut costs = begin::<[Cost; VERBS.len()]>(targets)?;
    for _ in 0..sizes.turns {
        for (target, costs) in targets.iter().zip(&mut costs) {
            let started_at = Instant::now();
            while costs[0].operations == 0 || started_at.elapsed() < sizes.ticks(1.0) {
                for ((_, method), cost) in VERBS.iter().zip(&mut *costs) {
                    let request = async |index| config_map_request(&target.api, method, format, index).await;
                    let work = concurrently(0..sizes.config_maps, sizes.in_flight, request);
                    target.measure(cost, sizes.config_maps, work).await?;
                }
            }
        }
    }
    for (target, costs) in targets.iter().zip(costs) {
        let mut add = |what: &str, unit, value| {
            results.add(&target.server.subject, &format!("ConfigMap {what}, {format}"), unit, value);
        };
        for ((verb, _), cost) in VERBS.iter().zip(costs) {
            add(&format!("{verb} CPU"), Unit::Microseconds, cost.cpu_us());
        }
        let sum = |value: fn(Cost) -> f64| costs.into_iter().map(value).sum::<f64>();
        let requests = sum(|cost| cost.operations as f64);
        add("request CPU", Unit::Microseconds, sum(|cost| cost.cpu_seconds) * 1e6 / requests);
        add("request throughput", Unit::PerSecond, requests / sum(|cost| cost.seconds));
    }
    Ok(())
}

async fn config_map_request(api: &Api, method: &Method, format: Format, index: usize) -> Result<()> {
    let name = format!("config-{index}");
    let path = format!("{CONFIG_MAPS}/{name}");
    match *method {
        Method::POST => {
            api.call(Method::POST, CONFIG_MAPS, format, encoded_config_map(format, &name, "a")).await
        }
        Method::PUT => api.call(Method::PUT, &path, format, encoded_config_map(format, &name, "b")).await,
        _ => api.call(method.clone(), &path, format, Vec::new()).await,
    }
}
