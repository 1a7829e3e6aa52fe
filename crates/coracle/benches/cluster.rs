//! Benchmarks a cluster: time to ready, idle memory and CPU, and pod latency from create to Ready.
//!
//! `cargo bench -p coracle` runs every measurement five times (`CORACLE_BENCH_RUNS`) against the real binary
//! on a fresh data directory, and prints each run and the median. It also prints the disk's fsync latency,
//! since a pod needs at least three fsyncs to become Ready.
//!
//! `CORACLE_BENCH_PODS` (200) sets the number of pods, and `CORACLE_BENCH_IN_FLIGHT` (16) how many start
//! concurrently. A tenth of them are probed every ten seconds.
#![allow(clippy::unwrap_used, reason = "benchmarks panic on failure")]

mod up;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use futures::{StreamExt as _, TryStreamExt as _};
use k8s_openapi::api::core::v1::Pod;
use kube::api::{ListParams, PostParams, WatchEvent, WatchParams};
use kube::{Api, Client};
use serde_json::json;
use tokio::sync::Semaphore;

use up::{Measurements, Up, fsync_ms, medians, number};

/// How long the idle cluster is measured.
const IDLE: Duration = Duration::from_secs(10);

fn main() {
    medians(one_run);
}

fn one_run() -> Measurements {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let mut measurements = vec![("disk: fsync of 4 KiB (ms)".to_owned(), fsync_ms(dir.path()))];

    let (cold, up) = Up::start(&data, &["--node-ip", "127.93.7.1"]);
    measurements.push(("ready, fresh data directory (ms)".into(), cold));
    std::thread::sleep(Duration::from_secs(2));
    let cpu = up.cpu_s();
    std::thread::sleep(IDLE);
    measurements.push(("idle CPU (% of a core)".into(), (up.cpu_s() - cpu) / IDLE.as_secs_f64() * 100.0));
    measurements.push(("idle RSS (MB)".into(), up.rss_mb()));

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let before = up.cpu_s();
    let started_at = Instant::now();
    let mut ready = runtime.block_on(create_pods(&data.join("kubeconfig")));
    measurements.push((
        "create to Ready, pods per second".into(),
        ready.len() as f64 / started_at.elapsed().as_secs_f64(),
    ));
    ready.sort_by(f64::total_cmp);
    measurements.push(("create to Ready, p50 (ms)".into(), ready[ready.len() / 2]));
    measurements.push(("create to Ready, p99 (ms)".into(), ready[ready.len() * 99 / 100]));
    measurements
        .push(("create to Ready, CPU per pod (ms)".into(), (up.cpu_s() - before) * 1e3 / ready.len() as f64));
    measurements.push((format!("RSS with {} pods (MB)", ready.len()), up.rss_mb()));
    std::thread::sleep(Duration::from_secs(2));
    let cpu = up.cpu_s();
    std::thread::sleep(IDLE);
    let idle = (up.cpu_s() - cpu) / IDLE.as_secs_f64() * 100.0;
    measurements.push((format!("idle CPU with {} pods (% of a core)", ready.len()), idle));
    up.stop();

    let (again, up) = Up::start(&data, &["--node-ip", "127.93.7.1"]);
    measurements.push(("ready, existing data directory (ms)".into(), again));
    up.stop();
    measurements
}

/// Returns each pod's create-to-Ready latency in milliseconds. Excludes the first pod, whose module has to be
/// compiled.
async fn create_pods(kubeconfig: &Path) -> Vec<f64> {
    coracle_pki::tls::install();
    let client = coracle_client::remote(kubeconfig, "bench").await.unwrap();
    let pods: Api<Pod> = Api::default_namespaced(client.clone());
    create(&client, "warm-up").await;
    watch_ready(&pods, 1, "0", || {}).await;

    let version = pods.list(&ListParams::default()).await.unwrap().metadata.resource_version.unwrap();
    // A permit is held from create to Ready, so it limits starting pods, not requests.
    let permits = Semaphore::new(number("CORACLE_BENCH_IN_FLIGHT", 16));
    let count = number("CORACLE_BENCH_PODS", 200);
    let creating = async {
        let mut created = BTreeMap::new();
        let mut requests = futures::stream::FuturesUnordered::new();
        for i in 0..count {
            permits.acquire().await.unwrap().forget();
            let client = client.clone();
            requests.push(tokio::spawn(async move { create(&client, &format!("bench-{i}")).await }));
        }
        while let Some(done) = requests.next().await {
            let (name, at) = done.unwrap();
            created.insert(name, at);
        }
        created
    };
    let watching = watch_ready(&pods, count, &version, || permits.add_permits(1));
    let (created, seen) = tokio::join!(creating, watching);
    created.into_iter().map(|(name, at)| (seen[&name] - at).as_secs_f64() * 1e3).collect()
}

async fn create(client: &Client, name: &str) -> (String, Instant) {
    let probe = json!({"httpGet": {"path": "/", "port": 8080}, "periodSeconds": 10});
    let probe = name.ends_with('0').then_some(probe);
    let pod: Pod = serde_json::from_value(json!({
        "metadata": {"name": name},
        "spec": {"terminationGracePeriodSeconds": 0, "containers": [{
            "name": "c",
            "image": "coracle.local/samples/hello:latest",
            "resources": {"requests": {"memory": "1Mi"}},
            "readinessProbe": probe,
        }]},
    }))
    .unwrap();
    let api: Api<Pod> = Api::default_namespaced(client.clone());
    let at = Instant::now();
    api.create(&PostParams::default(), &pod).await.unwrap();
    (name.to_owned(), at)
}

/// Returns when each of `count` pods was first seen Ready, calling `on_ready` for each.
async fn watch_ready(
    pods: &Api<Pod>,
    count: usize,
    version: &str,
    on_ready: impl Fn(),
) -> BTreeMap<String, Instant> {
    let mut seen = BTreeMap::new();
    let mut events = pods.watch(&WatchParams::default().timeout(290), version).await.unwrap().boxed();
    while seen.len() < count {
        let event = events.try_next().await.unwrap().expect("the watch ended early");
        if let WatchEvent::Added(pod) | WatchEvent::Modified(pod) = event {
            let conditions = pod.status.and_then(|s| s.conditions).unwrap_or_default();
            if conditions.iter().any(|c| c.type_ == "Ready" && c.status == "True") {
                seen.entry(pod.metadata.name.unwrap()).or_insert_with(|| {
                    on_ready();
                    Instant::now()
                });
            }
        }
    }
    seen
}
