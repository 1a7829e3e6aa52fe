//! Benchmarks API requests: server CPU time and client latency.
//!
//! `cargo bench -p coracle --bench api` starts the real binary without nodes, five times
//! (`CORACLE_BENCH_RUNS`), and generates load on the same cores. `CORACLE_BENCH_OBJECTS=100000` first creates
//! that many 1 KiB ConfigMaps, to measure their memory use and their effect on request cost.
#![allow(clippy::unwrap_used, reason = "benchmarks panic on failure")]

mod up;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use http::Request;
use http_body_util::BodyExt as _;
use kube::Client;
use kube::client::Body;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use up::{Measurements, Up, medians};

/// Number of concurrent requests.
const IN_FLIGHT: usize = 32;
const CREATES: usize = 4_000;
const GETS: usize = 20_000;
const LISTS: usize = 20;
const WATCHERS: usize = 400;
const CHANGES: usize = 200;
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
const PODS: &str = "/api/v1/namespaces/default/pods";

fn main() {
    medians(|| {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        let (_, up) = Up::start(&data, &["--agents", "0"]);
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
        let measurements = runtime.block_on(Bench::new(up, &data.join("kubeconfig")).run());
        drop(runtime);
        measurements
    });
}

struct Bench {
    up: Up,
    kubeconfig: std::path::PathBuf,
    measurements: Measurements,
}

impl Bench {
    fn new(up: Up, kubeconfig: &Path) -> Self {
        Self { up, kubeconfig: kubeconfig.to_owned(), measurements: Measurements::new() }
    }

    async fn client(&self) -> Client {
        coracle_pki::tls::install();
        coracle_client::remote(&self.kubeconfig, "bench").await.unwrap()
    }

    async fn run(mut self) -> Measurements {
        let client = self.client().await;
        let objects = std::env::var("CORACLE_BENCH_OBJECTS").map_or(0, |n| n.parse().unwrap());
        if objects > 0 {
            let before = self.up.rss_mb();
            send_concurrently(&client, objects, |n| {
                post(CONFIG_MAPS, &config_map(&format!("many-{n}"), 1_024))
            })
            .await;
            tokio::time::sleep(Duration::from_secs(10)).await;
            let more = self.up.rss_mb() - before;
            self.measurements.push((format!("memory for {objects} ConfigMaps of 1 KiB (MB)"), more));
        }
        self.measure("create ConfigMap", CREATES, &client, |n| {
            post(CONFIG_MAPS, &config_map(&format!("c-{n}"), 600))
        })
        .await;
        self.measure("get ConfigMap", GETS, &client, |n| {
            request("GET", &format!("{CONFIG_MAPS}/c-{}", n % CREATES), "", "")
        })
        .await;
        self.measure("merge patch of a ConfigMap", CREATES, &client, |n| {
            let patch = json!({"metadata": {"annotations": {"n": n.to_string()}}}).to_string();
            request("PATCH", &format!("{CONFIG_MAPS}/c-{n}"), "application/merge-patch+json", &patch)
        })
        .await;
        self.measure("create Pod", CREATES / 2, &client, |n| post(PODS, &pod(n))).await;
        if objects == 0 {
            self.lists(&client).await;
        }
        self.watches().await;
        self.up.stop();
        self.measurements
    }

    /// Measures server CPU time and latency per request.
    async fn measure(
        &mut self,
        name: &str,
        count: usize,
        client: &Client,
        make: impl Fn(usize) -> Request<Vec<u8>> + Send + Sync + 'static,
    ) {
        let (cpu, started_at) = (self.up.cpu_s(), Instant::now());
        let times = send_concurrently(client, count, make).await;
        let (cpu, elapsed) = (self.up.cpu_s() - cpu, started_at.elapsed().as_secs_f64());
        let mut add = |what: &str, value: f64| self.measurements.push((format!("{name}: {what}"), value));
        add("server CPU (us)", cpu * 1e6 / count as f64);
        add("per second", count as f64 / elapsed);
        add("p50 (ms)", times[times.len() / 2]);
        add("p99 (ms)", times[times.len() * 99 / 100]);
    }

    async fn lists(&mut self, client: &Client) {
        let size = client.request_text(request("GET", CONFIG_MAPS, "", "")).await.unwrap().len();
        let cpu = self.up.cpu_s();
        for _ in 0..LISTS {
            client.request_text(request("GET", CONFIG_MAPS, "", "")).await.unwrap();
        }
        let megabytes = (size * LISTS) as f64 / 1e6;
        self.measurements
            .push(("list: server CPU per MB (us)".into(), (self.up.cpu_s() - cpu) * 1e6 / megabytes));
    }

    /// Measures watch fan-out: updates one object that has many watchers.
    async fn watches(&mut self) {
        let client = self.client().await;
        client.request_text(post(CONFIG_MAPS, &config_map("watched", 600))).await.unwrap();
        let change = |n: usize| {
            let patch = json!({"metadata": {"annotations": {"n": n.to_string()}}}).to_string();
            request("PATCH", &format!("{CONFIG_MAPS}/watched"), "application/merge-patch+json", &patch)
        };
        let alone = self.up.cpu_s();
        for n in 0..CHANGES {
            client.request_text(change(n)).await.unwrap();
        }
        let alone = self.up.cpu_s() - alone;
        let selected =
            format!("{CONFIG_MAPS}?watch=1&fieldSelector=metadata.name%3Dwatched&resourceVersion=0");
        let begun = Arc::new(AtomicUsize::new(0));
        let mut watchers = JoinSet::new();
        for _ in 0..WATCHERS {
            let (client, selected, begun) = (client.clone(), selected.clone(), begun.clone());
            watchers.spawn(async move {
                let (parts, body) = request("GET", &selected, "", "").into_parts();
                let response = client.send(Request::from_parts(parts, Body::from(body))).await.unwrap();
                let (mut body, mut lines) = (response.into_body(), 0);
                while lines <= CHANGES {
                    let frame = body.frame().await.expect("the watch ended early").unwrap();
                    let found = frame.data_ref().map_or(0, |d| d.iter().filter(|b| **b == b'\n').count());
                    if lines == 0 && found > 0 {
                        begun.fetch_add(1, Ordering::Relaxed);
                    }
                    lines += found;
                }
            });
        }
        while begun.load(Ordering::Relaxed) < WATCHERS {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let cpu = self.up.cpu_s();
        for n in 0..CHANGES {
            client.request_text(change(CHANGES + n)).await.unwrap();
        }
        while watchers.join_next().await.is_some() {}
        let cpu = self.up.cpu_s() - cpu - alone;
        let name = format!("event to each of {WATCHERS} watchers: server CPU (us)");
        self.measurements.push((name, cpu * 1e6 / (CHANGES * WATCHERS) as f64));
    }
}

/// Sends `count` requests, [`IN_FLIGHT`] at a time. Returns the sorted latencies in milliseconds.
async fn send_concurrently(
    client: &Client,
    count: usize,
    make: impl Fn(usize) -> Request<Vec<u8>> + Send + Sync + 'static,
) -> Vec<f64> {
    let (next, make) = (Arc::new(AtomicUsize::new(0)), Arc::new(make));
    let mut workers = JoinSet::new();
    for _ in 0..IN_FLIGHT {
        let (client, next, make) = (client.clone(), next.clone(), make.clone());
        workers.spawn(async move {
            let mut times = Vec::new();
            loop {
                let n = next.fetch_add(1, Ordering::Relaxed);
                if n >= count {
                    return times;
                }
                let started_at = Instant::now();
                client.request_text(make(n)).await.unwrap();
                times.push(started_at.elapsed().as_secs_f64() * 1e3);
            }
        });
    }
    let mut times: Vec<f64> = workers.join_all().await.into_iter().flatten().collect();
    times.sort_by(f64::total_cmp);
    times
}

fn request(method: &str, path: &str, content_type: &str, body: &str) -> Request<Vec<u8>> {
    let mut request = Request::builder().method(method).uri(path);
    if !content_type.is_empty() {
        request = request.header("content-type", content_type);
    }
    request.body(body.into()).unwrap()
}

fn post(path: &str, object: &Value) -> Request<Vec<u8>> {
    request("POST", path, "application/json", &object.to_string())
}

fn config_map(name: &str, bytes: usize) -> Value {
    json!({"metadata": {"name": name, "labels": {"app": "bench"}}, "data": {"a": "x".repeat(bytes)}})
}

/// A pod that is never scheduled.
fn pod(n: usize) -> Value {
    json!({
        "metadata": {"name": format!("p-{n}"), "labels": {"app": "bench"}},
        "spec": {"schedulerName": "nobody", "containers": [{
            "name": "c",
            "image": "coracle.local/samples/hello:latest",
            "resources": {"requests": {"cpu": "10m", "memory": "16Mi"}},
        }]},
    })
}
