//! Benchmarks a large cluster of fake nodes: cost per idle node, and scheduling throughput.
//!
//! `CORACLE_BENCH_NODES` (5,000) and `CORACLE_BENCH_PODS` (10,000) set the sizes. Each workload gets its own
//! cluster: plain pods, pods spread over zones, and pods with host anti-affinity, in groups of
//! `CORACLE_BENCH_GROUP` (1,000). Throughput is measured from the first create to the last binding, while the
//! server also starts the pods and this process creates them. The idle cluster is measured for
//! `CORACLE_BENCH_IDLE_S` (30).
#![allow(clippy::unwrap_used, reason = "benchmarks panic on failure")]

mod up;

use std::path::Path;
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use http::Request;
use kube::Client;
use serde_json::{Value, json};

use up::{Measurements, Up, medians, number};

/// Number of concurrent creates.
const IN_FLIGHT: usize = 64;
/// Time allowed for a new cluster to finish writing its events.
const SETTLE: Duration = Duration::from_secs(10);
const PODS: &str = "/api/v1/namespaces/default/pods";

fn main() {
    coracle_pki::tls::install();
    medians(one_run);
}

fn one_run() -> Measurements {
    let (nodes, pods) = (number("CORACLE_BENCH_NODES", 5000), number("CORACLE_BENCH_PODS", 10_000));
    let mut measurements = idle(nodes);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    for workload in ["plain", "topology spread", "anti-affinity"] {
        let (_, up, kubeconfig) = Up::ephemeral(&["--fake-nodes", &nodes.to_string()]);
        std::thread::sleep(SETTLE);
        let before = up.cpu_s();
        let (bound_s, running_s) = runtime.block_on(schedule_pods(&kubeconfig, workload, pods, nodes));
        measurements.push((format!("{workload}: bound (pods/s)"), pods as f64 / bound_s));
        measurements.push((format!("{workload}: Running (pods/s)"), pods as f64 / running_s));
        measurements
            .push((format!("{workload}: CPU per pod (ms)"), (up.cpu_s() - before) * 1e3 / pods as f64));
        measurements.push((format!("{workload}: RSS (MB)"), up.rss_mb()));
        up.stop();
    }
    measurements
}

fn idle(nodes: usize) -> Measurements {
    let (_, empty, _) = Up::ephemeral(&["--fake-nodes", "1"]);
    let (ready_ms, up, _) = Up::ephemeral(&["--fake-nodes", &nodes.to_string()]);
    std::thread::sleep(SETTLE);
    let (watched, before) = (Duration::from_secs(number("CORACLE_BENCH_IDLE_S", 30) as u64), up.cpu_s());
    std::thread::sleep(watched);
    let measurements = vec![
        ("all nodes Ready (ms)".to_owned(), ready_ms),
        ("idle: CPU (% of a core)".to_owned(), (up.cpu_s() - before) / watched.as_secs_f64() * 100.0),
        ("idle: RSS per node (KB)".to_owned(), (up.rss_mb() - empty.rss_mb()) * 1e3 / nodes as f64),
    ];
    up.stop();
    empty.stop();
    measurements
}

/// Seconds until all pods are bound, and until all are Running.
async fn schedule_pods(kubeconfig: &Path, workload: &str, pods: usize, nodes: usize) -> (f64, f64) {
    let client = coracle_client::remote(kubeconfig, "bench").await.unwrap();
    let groups = pods.div_ceil(number("CORACLE_BENCH_GROUP", 1000).min(nodes));
    let started_at = Instant::now();
    let create = async |index: usize| {
        let body = pod(workload, index, index % groups).to_string().into_bytes();
        let request = Request::post(PODS).header("content-type", "application/json").body(body);
        client.request_text(request.unwrap()).await.unwrap();
    };
    futures::stream::iter(0..pods).for_each_concurrent(IN_FLIGHT, create).await;
    until_none(&client, "spec.nodeName%3D").await;
    let bound_s = started_at.elapsed().as_secs_f64();
    until_none(&client, "status.phase%3DPending").await;
    (bound_s, started_at.elapsed().as_secs_f64())
}

/// Polls until no pod matches the field selector. A watch would cost more than polling.
async fn until_none(client: &Client, fields: &str) {
    loop {
        let request = Request::get(format!("{PODS}?limit=1&fieldSelector={fields}")).body(Vec::new());
        let list: Value = client.request(request.unwrap()).await.unwrap();
        if list["items"].as_array().unwrap().is_empty() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

fn pod(workload: &str, index: usize, group: usize) -> Value {
    let labels = json!({"app": format!("app-{group}")});
    let requests = json!({"cpu": "100m", "memory": "100Mi"});
    let mut spec =
        json!({"containers": [{"name": "c", "image": "app:v1", "resources": {"requests": requests}}]});
    if workload == "topology spread" {
        spec["topologySpreadConstraints"] = json!([{
            "maxSkew": 1, "topologyKey": "topology.kubernetes.io/zone", "whenUnsatisfiable": "DoNotSchedule",
            "labelSelector": {"matchLabels": labels},
        }]);
    } else if workload == "anti-affinity" {
        let term = json!({"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": labels}});
        spec["affinity"] =
            json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}});
    }
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": format!("p-{index}"), "labels": labels}, "spec": spec})
}
