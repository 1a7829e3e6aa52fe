//! Benchmarks test setup: starting an ephemeral cluster, restoring a snapshot, resetting a namespace, and
//! starting many clusters at once.
//!
//! The snapshot has `CORACLE_BENCH_DEFINITIONS` (50) CustomResourceDefinitions with ten objects each. The namespace
//! has a Service and thirty other objects. `CORACLE_BENCH_CLUSTERS` (100) clusters start together.

use std::path::Path;
use std::time::Instant;

use coracle_client::controls::Controls;
use kube::Client;
use serde_json::{Value, json};

use crate::up::{Measurements, Up, median, medians, number};

/// Starts and resets per run; the median is reported.
const REPEATS: usize = 9;

pub fn run() {
    coracle_pki::tls::install();
    medians(one_run);
}

fn one_run() -> Measurements {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let snapshot = dir.path().join("snapshot");
    let (_, up, kubeconfig) = Up::ephemeral(&[]);
    let mut measurements = runtime.block_on(prepare(&kubeconfig, &snapshot));
    up.stop();
    for (name, arguments) in [
        ("ready (ms)", &[][..]),
        ("ready without a node (ms)", &["--agents", "0"]),
        ("ready from a snapshot (ms)", &["--from", snapshot.to_str().unwrap()]),
    ] {
        let start = |_| {
            let (ms, up, _) = Up::ephemeral(arguments);
            up.stop();
            ms
        };
        measurements.push((name.to_owned(), median((0..REPEATS).map(start))));
    }
    let count = number("CORACLE_BENCH_CLUSTERS", 100);
    let started_at = Instant::now();
    let starting: Vec<_> = (0..count).map(|_| std::thread::spawn(|| Up::ephemeral(&[]).1)).collect();
    let all: Vec<Up> = starting.into_iter().map(|thread| thread.join().unwrap()).collect();
    measurements.push((format!("{count} at once: all ready (ms)"), started_at.elapsed().as_secs_f64() * 1e3));
    measurements.push((format!("{count} at once: PSS of each (MB)"), median(all.iter().map(Up::pss_mb))));
    all.into_iter().for_each(Up::stop);
    measurements
}

/// Times resets, then fills the cluster and takes its snapshot.
async fn prepare(kubeconfig: &Path, snapshot: &Path) -> Measurements {
    let client = coracle_client::remote(kubeconfig, "bench").await.unwrap();
    let controls = Controls::new(client.clone());
    let mut resets = Vec::new();
    for _ in 0..REPEATS {
        let service = json!({"metadata": {"name": "web"}, "spec": {"ports": [{"port": 80}]}});
        create(&client, "/api/v1/namespaces/default/services", service).await;
        for (index, plural) in
            ["configmaps", "secrets", "serviceaccounts"].iter().cycle().take(30).enumerate()
        {
            let object = json!({"metadata": {"name": format!("o-{index}")}});
            create(&client, &format!("/api/v1/namespaces/default/{plural}"), object).await;
        }
        let started_at = Instant::now();
        controls.reset_namespace("default").await.unwrap();
        resets.push(started_at.elapsed().as_secs_f64() * 1e3);
    }
    for index in 0..number("CORACLE_BENCH_DEFINITIONS", 50) {
        let group = format!("g{index}.example.com");
        create(&client, "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition(&group)).await;
        for name in 0..10 {
            let object = json!({"apiVersion": format!("{group}/v1"), "kind": "Thing", "metadata": {"name": format!("t-{name}")}});
            create(&client, &format!("/apis/{group}/v1/namespaces/default/things"), object).await;
        }
    }
    let started_at = Instant::now();
    controls.snapshot(snapshot).await.unwrap();
    let taken_ms = started_at.elapsed().as_secs_f64() * 1e3;
    vec![
        ("reset of a namespace (ms)".to_owned(), median(resets)),
        ("snapshot taken (ms)".to_owned(), taken_ms),
    ]
}

fn definition(group: &str) -> Value {
    let field = |index| {
        (format!("field{index}"), json!({"type": "string", "description": "What it is for. ".repeat(10)}))
    };
    let spec = json!({"type": "object", "properties": (0..50).map(field).collect::<serde_json::Map<_, _>>()});
    let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}});
    json!({"metadata": {"name": format!("things.{group}")}, "spec": {
        "group": group, "scope": "Namespaced", "names": {"plural": "things", "kind": "Thing"},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
    }})
}

async fn create(client: &Client, path: &str, object: Value) {
    let request = http::Request::post(path).header("content-type", "application/json");
    client.request_text(request.body(object.to_string().into_bytes()).unwrap()).await.unwrap();
}
