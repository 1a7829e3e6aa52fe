//! Benchmarks authorization and admission with 1,000 roles and bindings, and startup with 100
//! CustomResourceDefinitions.
//!
//! `cargo bench -p coracle -- extend` runs five times (`CORACLE_BENCH_RUNS`) against the real binary
//! without nodes. `CORACLE_BENCH_DEFINITIONS=5000` changes the number of CRDs. Authorization and admission
//! times come from the server's metrics.

use std::path::Path;
use std::time::{Duration, Instant};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use http::Request;
use kube::Client;
use serde_json::{Value, json};

use crate::up::{Measurements, Up, medians};

const ROLES: usize = 1_000;
const REQUESTS: usize = 2_000;
const IN_FLIGHT: usize = 32;
const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1/namespaces/default";
const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

pub fn run() {
    medians(|| {
        let dir = tempfile::tempdir().unwrap();
        let mut measurements = Measurements::new();
        decisions(&dir.path().join("roles"), &mut measurements);
        definitions(&dir.path().join("definitions"), &mut measurements);
        measurements
    });
}

/// Measures requests from a user bound to one of the roles.
fn decisions(data: &Path, measurements: &mut Measurements) {
    let (_, up) = Up::start(data, &["--agents", "0"]);
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let kubeconfig = data.join("kubeconfig");
        let admin = client(&kubeconfig).await;
        let rules = json!([{"apiGroups": ["", "apps"], "resources": ["configmaps", "pods", "deployments"], "verbs": ["*"]}]);
        many(&admin, ROLES, |n| post(&format!("{RBAC}/roles"), &json!({"metadata": {"name": format!("r-{n}")}, "rules": rules}))).await;
        many(&admin, ROLES, |n| {
            let subject = json!({"kind": "ServiceAccount", "namespace": "default", "name": format!("user-{n}")});
            let role = json!({"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": format!("r-{n}")});
            let binding = json!({"metadata": {"name": format!("b-{n}")}, "subjects": [subject], "roleRef": role});
            post(&format!("{RBAC}/rolebindings"), &binding)
        })
        .await;
        let accounts = "/api/v1/namespaces/default/serviceaccounts";
        admin.request_text(post(accounts, &json!({"metadata": {"name": "user-7"}}))).await.unwrap();
        let token = post(&format!("{accounts}/user-7/token"), &json!({"spec": {}}));
        let token: Value = admin.request(token).await.unwrap();
        let as_user = data.join("as-user");
        std::fs::write(&as_user, with_token(&kubeconfig, token["status"]["token"].as_str().unwrap())).unwrap();
        let user = client(&as_user).await;
        // The RBAC cache is updated asynchronously, so the first requests may be denied.
        while user.request_text(get("/api/v1/namespaces/default/configmaps")).await.is_err() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        for (what, path, make) in [
            ("ConfigMap", "configmaps", config_map as fn(usize) -> Value),
            ("Pod", "pods", pod as fn(usize) -> Value),
        ] {
            let path = format!("/api/v1/namespaces/default/{path}");
            let before = DecisionTimes::now(&admin).await;
            many(&user, REQUESTS, |n| post(&path, &make(n))).await;
            let after = DecisionTimes::now(&admin).await;
            let each = |took: f64| took * 1e6 / REQUESTS as f64;
            measurements.push((format!("create {what}: authorization (us)"), each(after.authorization - before.authorization)));
            measurements.push((format!("create {what}: admission (us)"), each(after.admission - before.admission)));
        }
    });
    drop(runtime);
    up.stop();
}

/// Seconds spent in authorization and admission since the server started.
struct DecisionTimes {
    authorization: f64,
    admission: f64,
}

impl DecisionTimes {
    async fn now(admin: &Client) -> Self {
        let text = admin.request_text(get("/metrics")).await.unwrap();
        let sum = |name: &str| -> f64 {
            let lines = text.lines().filter(|line| line.starts_with(&format!("{name}_sum")));
            lines.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()).sum()
        };
        Self {
            authorization: sum("authorization_duration_seconds"),
            admission: sum("apiserver_admission_step_admission_duration_seconds"),
        }
    }
}

/// Measures startup on the same data directory before and after creating the CRDs.
fn definitions(data: &Path, measurements: &mut Measurements) {
    let count = std::env::var("CORACLE_BENCH_DEFINITIONS").map_or(100, |n| n.parse().unwrap());
    let (_, up) = Up::start(data, &["--agents", "0"]);
    up.stop();
    let (before_ms, before_mb, up) = measure_startup(data);
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    let started_at = Instant::now();
    runtime.block_on(async {
        let admin = client(&data.join("kubeconfig")).await;
        many(&admin, count, |n| post(DEFINITIONS, &definition(n))).await;
        measurements.push((
            format!("{count} definitions: created in (ms)"),
            started_at.elapsed().as_secs_f64() * 1e3,
        ));
        let last = format!("/apis/bench-{}.example/v1/widgets", (count - 1) % 10);
        admin.request_text(get(&last)).await.unwrap();
    });
    drop(runtime);
    up.stop();
    let (after_ms, after_mb, up) = measure_startup(data);
    up.stop();
    measurements.push((format!("{count} definitions: more time to ready (ms)"), after_ms - before_ms));
    measurements.push((format!("{count} definitions: more memory (MB)"), after_mb - before_mb));
}

/// Returns the time to ready in milliseconds, memory shortly afterward in MB, and the process.
fn measure_startup(data: &Path) -> (f64, f64, Up) {
    let mut times: Vec<f64> = (0..4)
        .map(|_| {
            let (ms, up) = Up::start(data, &["--agents", "0"]);
            up.stop();
            ms
        })
        .collect();
    let (ms, up) = Up::start(data, &["--agents", "0"]);
    times.push(ms);
    times.sort_by(f64::total_cmp);
    std::thread::sleep(Duration::from_secs(2));
    let memory = up.rss_mb();
    (times[times.len() / 2], memory, up)
}

async fn client(kubeconfig: &Path) -> Client {
    coracle_pki::tls::install();
    coracle_client::remote(kubeconfig, "bench").await.unwrap()
}

/// A kubeconfig whose user has a token instead of a certificate.
fn with_token(kubeconfig: &Path, token: &str) -> String {
    let text = std::fs::read_to_string(kubeconfig).unwrap();
    let lines = text.lines().filter(|line| !line.contains("client-key-data:")).map(|line| {
        match line.split_once("client-certificate-data:") {
            Some((indent, _)) => format!("{indent}token: {token}\n"),
            None => format!("{line}\n"),
        }
    });
    lines.collect()
}

async fn many(client: &Client, count: usize, make: impl Fn(usize) -> Request<Vec<u8>>) {
    let requests = (0..count).map(|n| client.request_text(make(n)));
    stream::iter(requests).buffer_unordered(IN_FLIGHT).try_collect::<Vec<_>>().await.unwrap();
}

fn get(path: &str) -> Request<Vec<u8>> {
    Request::get(path).body(Vec::new()).unwrap()
}

fn post(path: &str, object: &Value) -> Request<Vec<u8>> {
    Request::post(path).header("content-type", "application/json").body(object.to_string().into()).unwrap()
}

fn config_map(n: usize) -> Value {
    json!({"metadata": {"name": format!("c-{n}"), "labels": {"app": "bench"}}, "data": {"a": "x".repeat(600)}})
}

/// A pod that is never scheduled.
fn pod(n: usize) -> Value {
    let container = json!({"name": "c", "image": "coracle.local/samples/hello:latest",
        "resources": {"requests": {"cpu": "10m", "memory": "16Mi"}}});
    json!({"metadata": {"name": format!("p-{n}")}, "spec": {"schedulerName": "nobody", "containers": [container]}})
}

/// A typical operator CRD: a schema of about 200 fields with one validation rule.
fn definition(n: usize) -> Value {
    let part = |of: usize| {
        let fields = (0..18).map(|field| {
            let schema = json!({"type": "string", "maxLength": 64, "description": "What this field says about the widget."});
            (format!("field{of}x{field}"), schema)
        });
        json!({"type": "object", "properties": fields.collect::<serde_json::Map<_, _>>()})
    };
    let parts = (0..10).map(|of| (format!("part{of}"), part(of))).collect::<serde_json::Map<_, _>>();
    let spec = json!({"type": "object", "properties": parts,
        "x-kubernetes-validations": [{"rule": "!has(self.part1) || !has(self.part1.field1x1) || self.part1.field1x1 != 'no'"}]});
    let schema = json!({"type": "object", "properties": {"spec": spec, "status": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}}});
    let group = format!("bench-{}.example", n % 10);
    let plural = if n < 10 { "widgets".to_owned() } else { format!("widget{n}s") };
    json!({"metadata": {"name": format!("{plural}.{group}")}, "spec": {"group": group, "scope": "Namespaced",
        "names": {"plural": plural, "singular": format!("widget{n}"), "kind": format!("Widget{n}")},
        "versions": [{"name": "v1", "served": true, "storage": true, "subresources": {"status": {}},
            "schema": {"openAPIV3Schema": schema}}]}})
}
