//! Benchmarks a fleet on servers with default settings: their memory per device, and after the loss of one of them,
//! the time until all agents reconnect and the API latency meanwhile.
//!
//! `CORACLE_BENCH_AGENTS` (5,000) simulated devices run in this process. Each loads the servers like an autonomous
//! one, with its own certificate and uplink, the node directory, two clients and 13 watches. None has a kubelet.
//! With `CORACLE_BENCH_SERVERS=1` (default 3), there is no failover.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use coracle_client::{ApiServers, Informers, Selection};
use coracle_objects::cluster_defaults::CLUSTER_CIDR;
use coracle_pki::{Pki, tls};
use coracle_upgrade_types::MachineUpgrade;
use coracle_uplink::{Interest, Port, Uplink};
use futures::{StreamExt as _, stream};
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Node, Pod, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::{Ingress, NetworkPolicy};
use kube::Api;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::json;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::up;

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
pub async fn run() {
    tls::install();
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files }).unwrap();
    let server_count = up::number("CORACLE_BENCH_SERVERS", 3);
    let dir = tempfile::tempdir().unwrap();
    let count = up::number("CORACLE_BENCH_AGENTS", 5000);
    let first = dir.path().join("0");
    let (mut servers, urls): (Vec<_>, Vec<_>) =
        (0..server_count).map(|index| server(dir.path(), index)).unzip();
    let kubeconfig = dir.path().join(format!("{}/kubeconfig", server_count - 1));
    let admin = coracle_client::remote(&kubeconfig, "bench").await.unwrap();
    let nodes: Api<Node> = Api::all(admin.clone());
    let ranges: Vec<_> = CLUSTER_CIDR.subnets(24).unwrap().collect();
    assert!(count <= ranges.len(), "the default pod range is too small");
    let empty_bytes = heap_bytes(&servers);
    let create = async |index: usize| {
        let labels = json!({"coracle.dev/device": "true", "coracle.dev/autonomous": "true"});
        let metadata = json!({"name": name(index), "labels": labels});
        let spec = json!({"podCIDR": ranges[index].to_string()});
        let node = serde_json::from_value(json!({"metadata": metadata, "spec": spec})).unwrap();
        nodes.create(&Default::default(), &node).await.unwrap();
    };
    stream::iter(0..count).for_each_concurrent(STARTS_MAX, create).await;

    let registered_bytes = heap_bytes(&servers);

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
    let connected_bytes = heap_bytes(&servers);
    let per_device_kb = |before: f64| (connected_bytes - before) / count as f64 / 1e3;
    println!(
        "server memory per device: {:.0} KB for its connection, {:.0} KB including its Node",
        per_device_kb(registered_bytes),
        per_device_kb(empty_bytes)
    );
    let connected: usize = urls.iter().map(at).sum();
    assert_eq!(connected, count, "some agents have lost their connection");
    if server_count < 3 {
        return;
    }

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

/// The anonymous resident memory of all servers, which excludes the binary and the store's files.
fn heap_bytes(servers: &[Server]) -> f64 {
    let of_server = |server: &Server| {
        let status = std::fs::read_to_string(format!("/proc/{}/status", server.0.id())).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
        line.trim().trim_end_matches(" kB").parse::<f64>().unwrap() * 1024.0
    };
    servers.iter().map(of_server).sum()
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
    let (_, interest) = watch::channel(Interest::Only(BTreeSet::from([name.clone()])));
    tokio::spawn(async move { follower.watch_directory(interest, |_| {}).await });
    let node = coracle_client::remote_with_tls(&servers, tls.clone(), None, "bench").unwrap();
    let proxy = coracle_client::remote_impersonating(&servers, tls, "system:kube-proxy", "bench").unwrap();
    let own = Informers::quiet(node.clone(), never.clone());
    let routing = Informers::quiet(proxy, never);
    let object = own.get_filtered::<Node>(None, Some(&format!("metadata.name={name}")));
    let pods = own.get_filtered::<Pod>(None, Some(&format!("spec.nodeName={name}")));
    let upgrade = own.get_filtered::<MachineUpgrade>(None, Some(&format!("metadata.name=node-{name}")));
    let routed_node = routing.get_filtered::<Node>(None, Some(&format!("metadata.name={name}")));
    let exposed = routing.get_filtered::<Service>(None, Some("coracle.dev/audience=all"));
    let namespaces = routing.get::<Namespace>();
    let policies = routing.get::<NetworkPolicy>();
    let ingresses = routing.get::<Ingress>();
    tokio::join!(object.synced(), pods.synced(), upgrade.synced(), routed_node.synced(), exposed.synced());
    tokio::join!(namespaces.synced(), policies.synced(), ingresses.synced());
    routing.get_in::<Service>("default").synced().await;
    for (namespace, service) in [("default", "kubernetes"), ("kube-system", "kube-dns")] {
        let within = Selection { namespace: Some(namespace.to_owned()), ..Selection::default() };
        let named = Selection { fields: Some(format!("metadata.name={service}")), ..within.clone() };
        let labeled = Selection { labels: Some(format!("kubernetes.io/service-name={service}")), ..within };
        routing.select::<Service>(named).synced().await;
        routing.select::<EndpointSlice>(labeled).synced().await;
    }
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
