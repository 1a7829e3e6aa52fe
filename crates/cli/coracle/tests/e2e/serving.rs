//! Real traffic through the gateways and workers of two nodes: rollouts, bursts from zero, uploads and HTTPS.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use coracle_routing::services::activation::Activation;
use coracle_testkit::{eventually, pod_is_ready};
use futures::future::try_join_all;
use k8s_openapi::api::core::v1::{Pod, Service};
use k8s_openapi::api::networking::v1::Ingress;
use kube::Api;
use kube::api::{ListParams, LogParams};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::harness::Cluster;

const GUESTS: [(&str, &[u8]); 3] = [
    ("p2", include_bytes!("../../../../runtime/cri-server/tests/serving/serving-p2.wasm")),
    ("p3", include_bytes!("../../../../runtime/cri-server/tests/serving/serving-p3.wasm")),
    ("sockets", include_bytes!("../../../../runtime/cri-server/tests/serving/serving-sockets.wasm")),
];

/// The file in which guests record the IDs of requests.
const EXECUTIONS: &str = "ids";

/// The pause after a fast request, which leaves CPU time to the rollouts.
const PAUSE: Duration = Duration::from_millis(50);

/// A Deployment, Service and Ingress for a guest, whose name is also the host.
fn application(name: &str, version: u32, workload: &Value, pod: &Value, executions: &Path) -> String {
    let labels = json!({"app": name, "version": format!("v{version}")});
    let container = json!({
        "name": "c", "image": format!("guests/{name}:v1"), "ports": [{"containerPort": 8080}],
        "volumeMounts": [{"name": "executions", "mountPath": "/executions"}],
    });
    let volume = json!({"name": "executions", "hostPath": {"path": executions}});
    let template = json!({
        "metadata": {"labels": labels, "annotations": pod}, "spec": {"containers": [container], "volumes": [volume]},
    });
    let backend = json!({"service": {"name": name, "port": {"number": 8080}}});
    let rule =
        json!({"host": name, "http": {"paths": [{"path": "/", "pathType": "Prefix", "backend": backend}]}});
    let objects = [
        (
            "apps/v1",
            "Deployment",
            json!({"replicas": 2, "selector": {"matchLabels": {"app": name}}, "template": template}),
        ),
        ("v1", "Service", json!({"selector": {"app": name}, "ports": [{"port": 8080}]})),
        ("networking.k8s.io/v1", "Ingress", json!({"rules": [rule], "tls": [{"hosts": [name]}]})),
    ];
    let object = |(version, kind, spec): (&str, &str, Value)| {
        let annotations = if kind == "Deployment" { workload } else { &Value::Null };
        let metadata = json!({"name": name, "annotations": annotations});
        json!({"apiVersion": version, "kind": kind, "metadata": metadata, "spec": spec}).to_string()
    };
    objects.map(object).join("\n---\n")
}

/// Starts two nodes with `guests`. Returns each node's HTTP and HTTPS addresses, and the directory of [`EXECUTIONS`].
async fn start(
    guests: &[(&str, &[u8])],
    workload: &Value,
    pod: &Value,
) -> Result<(Cluster, Vec<[SocketAddr; 2]>, TempDir)> {
    let executions = tempfile::tempdir()?;
    std::fs::write(executions.path().join(EXECUTIONS), "")?;
    let cluster = Cluster::start().agents(2).flag("--allow-host-path").free_gateway_ports().await?;
    for (name, wasm) in guests {
        cluster.load_image(wasm, &format!("guests/{name}:v1"))?;
        cluster.apply(&application(name, 0, workload, pod, executions.path())).await?;
    }
    let nodes = eventually("both gateways to serve all guests", || async {
        let status = Api::<Ingress>::default_namespaced(cluster.client()).get("p2").await?.status;
        let mut nodes = Vec::new();
        for node in status.and_then(|status| status.load_balancer?.ingress).unwrap_or_default() {
            let ip = node.ip.unwrap_or_default();
            let ports = node.ports.unwrap_or_default();
            nodes.push([
                format!("{ip}:{}", ports[0].port).parse()?,
                format!("{ip}:{}", ports[1].port).parse()?,
            ]);
        }
        ensure!(nodes.len() == 2);
        for ([http, _], (name, _)) in
            nodes.iter().flat_map(|node| guests.iter().map(move |guest| (node, guest)))
        {
            post(*http, name, "/", 1).await?;
        }
        Ok(nodes)
    })
    .await?;
    Ok((cluster, nodes, executions))
}

/// Sends the whole request before it reads, and returns the response.
async fn exchange(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    head: &str,
    body_bytes: usize,
) -> Result<String> {
    stream.write_all(format!("{head}\r\ncontent-length: {body_bytes}\r\n\r\n").as_bytes()).await?;
    stream.write_all(&vec![b'x'; body_bytes]).await?;
    stream.flush().await?;
    let mut response = Vec::new();
    while !response.ends_with(b"\n0\r\n\r\n") && !response.ends_with(b"path\n") {
        ensure!(stream.read_buf(&mut response).await? > 0, "cut off: {}", String::from_utf8_lossy(&response));
        ensure!(!response.starts_with(b"HTTP/1.1 5"), "{}", String::from_utf8_lossy(&response));
    }
    Ok(String::from_utf8(response)?)
}

async fn post(address: SocketAddr, host: &str, path: &str, body_bytes: usize) -> Result<String> {
    let head = format!("POST {path} HTTP/1.1\r\nhost: {host}");
    let response = exchange(TcpStream::connect(address).await?, &head, body_bytes).await?;
    ensure!(response.starts_with("HTTP/1.1 200"), "{response}");
    Ok(response)
}

async fn pods(cluster: &Cluster, labels: &str) -> Result<Vec<Pod>> {
    Ok(Api::default_namespaced(cluster.client()).list(&ListParams::default().labels(labels)).await?.items)
}

/// Each round starts from zero pods and has two rollouts. `CORACLE_SERVING_REQUESTS` adds rounds, and fast clients, until
/// that many requests have completed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mixed_traffic_survives_rollouts_and_scaling_to_zero() -> Result<()> {
    let wanted: u64 = std::env::var("CORACLE_SERVING_REQUESTS").map_or(Ok(0), |text| text.parse())?;
    let scaling = json!({
        "scale.coracle.dev/idle-time": "2s",
        "scale.coracle.dev/target-concurrency": "1",
        "scale.coracle.dev/max-replicas": "2",
    });
    let (cluster, nodes, executions) = start(&GUESTS, &scaling, &json!({})).await?;
    let mut requests = vec![("/", 10), ("/sleep/700", 10), ("/stream/700", 0), ("/", 300_000)];
    requests.extend([("/", 10)].repeat(if wanted > 0 { 16 } else { 0 }));
    let sent = AtomicU64::new(0);
    let mut versions = 1..;
    while sent.load(Ordering::Relaxed) <= wanted {
        eventually("the workloads to scale to zero", || async {
            let pods = pods(&cluster, "app").await?;
            ensure!(pods.is_empty(), "{} pods", pods.len());
            Ok(())
        })
        .await?;
        let is_done = AtomicBool::new(false);
        let clients = GUESTS.iter().flat_map(|(name, _)| requests.iter().map(|request| (*name, *request)));
        let load = try_join_all(clients.map(async |(host, (path, body_bytes))| {
            for [http, _] in nodes.iter().cycle().take_while(|_| !is_done.load(Ordering::Relaxed)) {
                let id = sent.fetch_add(1, Ordering::Relaxed);
                let target = format!("{path}?{id}");
                post(*http, host, &target, body_bytes).await.with_context(|| format!("{host} {target}"))?;
                if id.is_multiple_of(100) {
                    let head = format!("GET /stream/1000 HTTP/1.1\r\nhost: {host}\r\n\r\n");
                    let mut abandoned = TcpStream::connect(http).await?;
                    abandoned.write_all(head.as_bytes()).await?;
                    abandoned.read_u8().await?;
                }
                if wanted == 0 && path == "/" {
                    tokio::time::sleep(PAUSE).await;
                }
            }
            Ok(())
        }));
        let rollouts = async {
            wait_for_rollout(&cluster, "app").await?;
            for version in versions.by_ref().take(2) {
                for (name, _) in GUESTS {
                    cluster
                        .apply(&application(name, version, &scaling, &json!({}), executions.path()))
                        .await?;
                }
                wait_for_rollout(&cluster, &format!("version=v{version}")).await?;
            }
            is_done.store(true, Ordering::Relaxed);
            anyhow::Ok(())
        };
        tokio::try_join!(load, rollouts)?;
    }
    let ids = std::fs::read_to_string(executions.path().join(EXECUTIONS))?;
    let executed = ids.lines().count();
    let distinct = ids.lines().collect::<HashSet<_>>().len();
    println!("{sent:?} requests were sent during {} rollouts", versions.start - 1);
    ensure!(
        executed == distinct && executed as u64 == sent.into_inner(),
        "{executed} executions of {distinct} IDs"
    );
    Ok(())
}

/// Waits until each guest has two ready pods that match `labels`, and no others.
async fn wait_for_rollout(cluster: &Cluster, labels: &str) -> Result<()> {
    eventually("the rollout", || async {
        let ready = pods(cluster, labels).await?.iter().filter(|pod| pod_is_ready(pod)).count();
        let all = pods(cluster, "app").await?.len();
        ensure!([ready, all] == [2 * GUESTS.len(); 2], "{ready} of {all} pods are current and ready");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn guests_see_the_scheme_and_clients_see_early_responses() -> Result<()> {
    let (_cluster, nodes, _executions) = start(&GUESTS[..2], &json!({}), &json!({})).await?;
    let connector = tokio_rustls::TlsConnector::from(Arc::new(coracle_pki::tls::insecure_client(None)?));
    for ([http, https], name) in nodes.iter().flat_map(|node| ["p2", "p3"].map(|name| (node, name))) {
        let head = format!("POST / HTTP/1.1\r\nhost: {name}\r\nx-forwarded-proto: https");
        // The pods are on different nodes, and requests alternate between them.
        for _ in 0..2 {
            let stream = connector.connect(name.try_into()?, TcpStream::connect(https).await?).await?;
            ensure!(exchange(stream, &head, 0).await?.contains("Https)"));
        }
        ensure!(exchange(TcpStream::connect(http).await?, &head, 16_000_000).await?.contains("Http)"));
    }
    let unrouted =
        exchange(TcpStream::connect(nodes[0][0]).await?, "POST / HTTP/1.1\r\nhost: other", 16_000_000);
    ensure!(unrouted.await?.starts_with("HTTP/1.1 404"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn burst_from_zero_is_spread_over_the_pods_that_it_starts() -> Result<()> {
    let scaling = json!({"scale.coracle.dev/idle-time": "2s", "scale.coracle.dev/target-concurrency": "1"});
    let (cluster, nodes, _executions) =
        start(&GUESTS[..1], &scaling, &json!({"http.coracle.dev/concurrency": "1"})).await?;
    eventually("the workload to scale to zero", || async {
        let service = Api::<Service>::default_namespaced(cluster.client()).get("p2").await?;
        ensure!(Activation::of(&service).is_some() && pods(&cluster, "app=p2").await?.is_empty());
        Ok(())
    })
    .await?;
    // No request finishes, so each must get its own pod.
    let burst = try_join_all((0..4).map(|_| post(nodes[0][0], "p2", "/sleep/3600000", 1)));
    let spread = eventually("four pods to handle a request", || async {
        let mut busy = Vec::new();
        for name in pods(&cluster, "app=p2").await?.into_iter().filter_map(|pod| pod.metadata.name) {
            let log =
                Api::<Pod>::default_namespaced(cluster.client()).logs(&name, &LogParams::default()).await?;
            busy.extend(log.contains("start").then_some(name));
        }
        ensure!(busy.len() == 4, "{busy:?}");
        Ok(())
    });
    tokio::select! {
        ended = burst => anyhow::bail!("the requests ended: {ended:?}"),
        spread = spread => spread?,
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scale_down_removes_idle_pods() -> Result<()> {
    let scaling = json!({"scale.coracle.dev/idle-time": "3s", "scale.coracle.dev/target-concurrency": "1"});
    let (cluster, nodes, _executions) =
        start(&GUESTS[..1], &scaling, &json!({"http.coracle.dev/concurrency": "1"})).await?;
    let [http, _] = nodes[0];
    // Succeeds if there are `count` pods, and one of them is handling the slow request.
    let is_busy = async |count: usize| {
        let api = Api::<Pod>::default_namespaced(cluster.client());
        let mut logs = String::new();
        let pods = pods(&cluster, "app=p2").await?;
        ensure!(pods.len() == count, "{} pods", pods.len());
        for name in pods.into_iter().filter_map(|pod| pod.metadata.name) {
            logs += &api.logs(&name, &LogParams::default()).await?;
        }
        ensure!(logs.contains("start"), "{logs}");
        Ok(())
    };
    // Streams occupy the older pods, which a scale-down would otherwise keep.
    let mut streams = Vec::new();
    for _ in 0..3 {
        let mut stream = TcpStream::connect(http).await?;
        stream.write_all(b"GET /stream/3600000 HTTP/1.1\r\nhost: p2\r\n\r\n").await?;
        stream.read_u8().await?;
        streams.push(stream);
    }
    let scale_down = async {
        eventually("the slow request to start", || is_busy(4)).await?;
        drop(streams);
        eventually("only the busy pod to remain", || is_busy(1)).await
    };
    tokio::select! {
        ended = post(http, "p2", "/sleep/3600000", 1) => anyhow::bail!("the request ended: {ended:?}"),
        done = scale_down => done?,
    }
    Ok(())
}
