//! Benchmarks the loss of one of three servers: time until all agents reconnect, and API latency meanwhile.
//!
//! `CORACLE_BENCH_AGENTS` (5,000) simulated agents run in this process. Each loads the servers like a real
//! one, with its own certificate and uplink, the node directory, two clients and five watches. None has a
//! kubelet.
#![allow(clippy::unwrap_used, reason = "benchmarks panic on failure")]

mod up;

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use coracle_client::{ApiServers, Informers};
use coracle_pki::{Pki, tls};
use coracle_uplink::{Port, Uplink};
use futures::{StreamExt as _, stream};
use k8s_openapi::api::core::v1::{ConfigMap, Node, Pod, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use kube::Api;
use serde_json::json;
use tokio_util::sync::CancellationToken;

/// Maximum number of agents starting concurrently.
const STARTS_MAX: usize = 32;

/// A server process, killed on drop.
struct Server(Child);

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[tokio::main]
async fn main() {
    tls::install();
    let dir = tempfile::tempdir().unwrap();
    let count = up::number("CORACLE_BENCH_AGENTS", 5000);
    let first = dir.path().join("0");
    let (mut servers, urls): (Vec<_>, Vec<_>) = (0..3).map(|index| server(dir.path(), index)).unzip();
    let admin = coracle_client::remote(&dir.path().join("2/kubeconfig"), "bench").await.unwrap();
    let nodes: Api<Node> = Api::all(admin.clone());
    let create = async |index: usize| {
        let spec = json!({"podCIDR": format!("10.{}.{}.0/24", 128 + index / 256, index % 256)});
        let node = serde_json::from_value(json!({"metadata": {"name": name(index)}, "spec": spec})).unwrap();
        nodes.create(&Default::default(), &node).await.unwrap();
    };
    stream::iter(0..count).for_each_concurrent(STARTS_MAX, create).await;

    let pki = Pki::load_or_create(Some(&first.join("pki"))).unwrap();
    let started_at = Instant::now();
    let agents = stream::iter(0..count).map(|index| agent(&pki, name(index), urls.clone()));
    let agents: Vec<(Uplink, kube::Client)> = agents.buffer_unordered(STARTS_MAX).collect().await;
    let at = |url: &String| agents.iter().filter(|(uplink, _)| uplink.server().as_ref() == Some(url)).count();
    println!(
        "{count} agents in {:.1?}; by server: {:?}",
        started_at.elapsed(),
        urls.iter().map(at).collect::<Vec<_>>()
    );
    let cpu_s = |servers: &[Server]| servers.iter().map(|server| up::cpu_s(server.0.id())).sum::<f64>();
    let before = cpu_s(&servers);
    tokio::time::sleep(Duration::from_secs(20)).await;
    println!("idle CPU of all servers: {:.0} % of a core", (cpu_s(&servers) - before) * 5.0);

    let homes: Vec<_> = agents.iter().map(|(uplink, _)| uplink.server()).collect();
    let (lost, others): (Vec<_>, Vec<_>) =
        agents.iter().zip(&homes).partition(|(_, home)| home.as_ref() == Some(&urls[0]));
    drop(servers.remove(0));
    let started_at = Instant::now();
    let mut writes = Vec::new();
    let is_back = async |(uplink, client): &(Uplink, kube::Client)| {
        while uplink.server().is_none_or(|url| url == urls[0]) || client.apiserver_version().await.is_err() {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    tokio::select! {
        () = tokio::time::sleep(Duration::from_secs(300)) => panic!("some agents did not reconnect within five minutes"),
        _ = futures::future::join_all(lost.iter().map(|(agent, _)| is_back(agent))) => {}
        () = write_steadily(admin, &mut writes) => {}
    }
    println!("{} agents lost their server and reconnected in {:.1?}", lost.len(), started_at.elapsed());
    let moved = others.iter().filter(|((uplink, _), home)| uplink.server() != **home).count();
    println!("{moved} other agents disconnected from a healthy server");
    let Some((first, later)) = writes.split_first() else { return };
    let longest = later.iter().copied().fold(0.0, f64::max);
    println!(
        "first write (includes the election): {first:.0} ms; later writes: median {:.1} ms, max {longest:.0} ms",
        up::median(later.to_vec())
    );
}

fn name(index: usize) -> String {
    format!("device-{index}")
}

fn server(dir: &Path, index: usize) -> (Server, String) {
    let url = |index: usize| {
        let kubeconfig =
            kube::config::Kubeconfig::read_from(dir.join(format!("{index}/kubeconfig"))).unwrap();
        kubeconfig.clusters.into_iter().find_map(|named| named.cluster?.server).unwrap()
    };
    let mut server = up::program();
    server.args(["server", "--port", "0", "--peer-port", "0", "--data-dir"]).arg(dir.join(index.to_string()));
    server.arg("--cluster-cidr=10.128.0.0/9");
    if index > 0 {
        let token =
            up::program().args(["join-token", "--data-dir"]).arg(dir.join("0")).output().unwrap().stdout;
        server.args(["--join", &url(0), "--token", String::from_utf8(token).unwrap().trim()]);
    }
    let mut child = server.stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().starts_with("kubeconfig: ")), "a server did not start");
    std::thread::spawn(move || lines.for_each(drop));
    (Server(child), url(index))
}

async fn agent(pki: &Pki, name: String, servers: Vec<String>) -> (Uplink, kube::Client) {
    let credential = coracle_bootstrap::credentials::node_credential(pki, &name).unwrap();
    let tls = tls::client(Some(&credential), pki.ca_pem()).unwrap();
    let never = CancellationToken::new();
    let config = coracle_uplink::Config {
        name: name.clone(),
        servers: Arc::new(move || servers.clone()),
        tls: tls.clone(),
        ports: vec![Port::Kubelet, Port::Network],
        heartbeat: Duration::from_secs(8),
    };
    let uplink = Uplink::start(config, never.clone());
    let servers = ApiServers::via_uplink(uplink.relay());
    let follower = uplink.clone();
    tokio::spawn(async move { follower.watch_directory(|_| {}).await });
    let node = coracle_client::remote_with_tls(&servers, tls.clone(), None, "bench").unwrap();
    let proxy = coracle_client::remote_impersonating(&servers, tls, "system:kube-proxy", "bench").unwrap();
    let own = Informers::new(node.clone(), never.clone());
    let routing = Informers::new(proxy, never);
    let object = own.get_filtered::<Node>(None, Some(&format!("metadata.name={name}")));
    let pods = own.get_filtered::<Pod>(None, Some(&format!("spec.nodeName={name}")));
    let services = routing.get::<Service>();
    let slices = routing.get::<EndpointSlice>();
    let policies = routing.get::<NetworkPolicy>();
    tokio::join!(object.synced(), pods.synced(), services.synced(), slices.synced(), policies.synced());
    (uplink, node)
}

/// Writes continuously and records each latency in milliseconds, including retries.
async fn write_steadily(client: kube::Client, times: &mut Vec<f64>) {
    let maps: Api<ConfigMap> = Api::default_namespaced(client);
    let map = serde_json::from_value(json!({"metadata": {"generateName": "load-"}})).unwrap();
    loop {
        let started_at = Instant::now();
        while maps.create(&Default::default(), &map).await.is_err() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        times.push(started_at.elapsed().as_secs_f64() * 1e3);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
