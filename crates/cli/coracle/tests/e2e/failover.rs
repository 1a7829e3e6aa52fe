//! Tests that nodes, pods and controllers survive lost servers and links that silently drop packets.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use coracle_testkit::eventually;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{ConfigMap, Event, Node, Pod};
use kube::Api;
use kube::api::{ListParams, PostParams};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::harness::{
    Cluster, Process, SERVERS, TIMEOUT, client_of, coracle, in_own_network, output, spawn_until_line, url_of,
};

/// Delay between two writes of the background load.
const WRITE_INTERVAL: Duration = Duration::from_millis(50);

/// How long a server is partitioned from its nodes: 10 s of continued Lease renewals, the 50 s grace period,
/// one monitor pass, and time for any evictions.
const PARTITION_DURATION: Duration = Duration::from_secs(78);

const NODES: [&str; 2] = ["a", "b"];

/// Runs a pod that serves HTTP on each of [`NODES`].
async fn run_pods(cluster: &Cluster, tolerations: &Value) {
    for node in NODES {
        let container = json!({"name": "c", "image": "coracle.local/samples/hello:latest"});
        let spec = json!({"nodeName": node, "containers": [container], "tolerations": tolerations});
        let name = format!("on-{node}");
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec});
        cluster.apply_eventually(&pod.to_string()).await.unwrap();
        cluster.ready_pod("default", &name).await.unwrap();
    }
}

/// Drops every packet of the connections to `port` that are open now; new ones work.
fn drop_connections_to(port: &str) {
    let table = std::fs::read_to_string("/proc/self/net/tcp").unwrap();
    let own_port = |address: &str| u16::from_str_radix(address.split_once(':')?.1, 16).ok();
    let to: u16 = port.parse().unwrap();
    let open = table.lines().skip(1).filter_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        // 01 is ESTABLISHED.
        let is_open = fields[3] == "01" && own_port(fields[2]) == Some(to);
        is_open.then(|| own_port(fields[1]).unwrap().to_string())
    });
    let ports = open.collect::<Vec<_>>().join(", ");
    assert!(!ports.is_empty(), "no connection to port {port}");
    let rules = format!(
        "add table ip lost; add chain ip lost in {{ type filter hook input priority 0; }}; \
         add rule ip lost in tcp dport {port} tcp sport {{ {ports} }} drop; \
         add rule ip lost in tcp sport {port} tcp dport {{ {ports} }} drop"
    );
    assert!(Command::new("nft").arg(rules).status().unwrap().success());
}

/// Waits until the metrics of a standalone component at `HOST:PORT/PATH` contain `expected`.
async fn wait_for_metric(url: &str, expected: &str) {
    let (address, path) = url.split_once('/').unwrap();
    let scrape = || async {
        let mut stream = TcpStream::connect(address)?;
        stream.write_all(format!("GET /{path} HTTP/1.0\r\n\r\n").as_bytes())?;
        let text = std::io::read_to_string(stream)?;
        anyhow::ensure!(text.contains(expected) && text.contains("\nkubernetes_build_info{"), "{text}");
        Ok(())
    };
    eventually(expected, scrape).await.unwrap();
}

/// Controllers, scheduler and node run as separate processes whose API connections go dead. Without
/// keepalives, detecting that would take minutes. Also checks that each standalone component serves metrics.
#[test]
fn replaces_dead_connections() {
    if !in_own_network("failover::replaces_dead_connections") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let server_dir = dir.path().join("server");
    let worker = dir.path().join("worker");
    let mut command = coracle(&server_dir, &["server", "apiserver", "--port", "0", "--peer-port", "0"]);
    let _server = Process::start(&mut command);
    let kubeconfig = server_dir.join("kubeconfig");
    let start = |role: &str, component: &str, flags: &[&str]| {
        let mut command =
            coracle(&dir.path().join(component), &[role, component, "--metrics-bind-address=127.0.0.1:0"]);
        command.args(flags);
        spawn_until_line(command, "metrics: http://")
    };
    let remote = ["--kubeconfig", kubeconfig.to_str().unwrap()];
    let (_controllers, controllers_url) = start("server", "controller-manager", &remote);
    let (_scheduler, scheduler_url) = start("server", "scheduler", &remote);
    let credential = dir.path().join("edge.kubeconfig");
    std::fs::write(&credential, output(&server_dir, &["admin", "kubeconfig", "--node", "edge"])).unwrap();
    let agent = ["agent", "--node-name", "edge", "--kubeconfig", credential.to_str().unwrap()];
    let _agent = Process::spawn(&mut coracle(&worker, &agent));

    let runtime = tokio::runtime::Runtime::new().unwrap();
    let deploy = async |name: &str| {
        let labels = json!({"app": name});
        let template = json!({"metadata": {"labels": labels}, "spec": {"containers": [
            {"name": "c", "image": "coracle.local/samples/hello:latest"}]}});
        let deployment: Deployment = serde_json::from_value(json!({
            "metadata": {"name": name},
            "spec": {"selector": {"matchLabels": labels}, "template": template},
        }))
        .unwrap();
        let deployments: Api<Deployment> = Api::default_namespaced(client_of(&server_dir).await);
        deployments.create(&PostParams::default(), &deployment).await.unwrap();
        eventually(&format!("{name} to be available"), || async {
            let status = deployments.get(name).await?.status.unwrap_or_default();
            anyhow::ensure!(status.available_replicas == Some(1), "{status:?}");
            Ok(())
        })
        .await
        .unwrap();
    };
    runtime.block_on(deploy("before"));
    drop_connections_to(url_of(&server_dir).rsplit_once(':').unwrap().1);
    runtime.block_on(deploy("after"));

    runtime.block_on(wait_for_metric(&controllers_url, r#"workqueue_adds_total{name="deployment"}"#));
    runtime.block_on(wait_for_metric(&scheduler_url, r#"result="scheduled""#));
    let node = [&remote[..], &["--node-name=absent", "--network-endpoint=unix:///absent.sock"]].concat();
    for (component, flags, expected) in [
        ("proxy", &node[..], "\nkubeproxy_sync_proxy_rules_service_changes_total "),
        ("gateway", &node[..], "\nrest_client_requests_total{"),
        ("runtime", &["--node-name=n"][..], "\ncoracle_runtime_"),
    ] {
        let (_process, url) = start("agent", component, flags);
        runtime.block_on(wait_for_metric(&url, expected));
    }
}

/// If all nodes appear dead, the server's own link is the more likely cause.
#[tokio::test]
async fn partitioned_server_evicts_no_pods() {
    if !in_own_network("failover::partitioned_server_evicts_no_pods") {
        return;
    }
    let cluster = Cluster::machines();
    let _server = cluster.launch_server(&[]);
    let data = cluster.data_dir();
    let token = cluster.token();
    let _agents = NODES.map(|name| cluster.launch_agent(name, &token, &[]));
    // With this toleration a pod is evicted as soon as its node is tainted unreachable.
    let tolerations = json!([{"key": "node.kubernetes.io/unreachable", "operator": "Exists",
        "effect": "NoExecute", "tolerationSeconds": 0}]);
    run_pods(&cluster, &tolerations).await;
    let before = pod_restarts(data).await.unwrap();

    let url = cluster.url();
    let port = url.rsplit_once(':').unwrap().1;
    let rules = format!(
        "add table ip cut; add chain ip cut in {{ type filter hook input priority 0; }}; \
         add rule ip cut in tcp dport {port} drop; add rule ip cut in tcp sport {port} drop"
    );
    assert!(Command::new("nft").arg(rules).status().unwrap().success());
    tokio::time::sleep(PARTITION_DURATION).await;
    assert!(Command::new("nft").arg("delete table ip cut").status().unwrap().success());

    tokio::join!(wait_for_heartbeat(data, "a"), wait_for_heartbeat(data, "b"));
    let events: Api<Event> = Api::default_namespaced(client_of(data).await);
    let events = events.list(&ListParams::default()).await.unwrap();
    let reasons: BTreeSet<_> = events.into_iter().filter_map(|event| event.reason).collect();
    assert!(reasons.contains("EvictionsStopped"), "{reasons:?}");
    assert_eq!(pod_restarts(data).await.unwrap(), before);
}

/// Creates ConfigMaps round-robin across the servers, retrying each until one accepts it. Returns the names
/// created.
async fn write_steadily(servers: &[PathBuf], stop: &AtomicBool) -> Vec<String> {
    let mut names = Vec::new();
    let mut clients = Vec::new();
    for data in servers {
        clients.push(Api::<ConfigMap>::default_namespaced(client_of(data).await));
    }
    while !stop.load(Ordering::Acquire) {
        let name = format!("load-{}", names.len());
        let map: ConfigMap = serde_json::from_value(json!({"metadata": {"name": name}})).unwrap();
        let started_at = Instant::now();
        for maps in clients.iter().cycle().skip(names.len()) {
            match maps.create(&PostParams::default(), &map).await {
                Ok(_) => break,
                // An earlier attempt succeeded, but its response was lost.
                Err(kube::Error::Api(status)) if status.code == 409 => break,
                Err(error) => assert!(started_at.elapsed() < TIMEOUT, "{name}: {error}"),
            }
            tokio::time::sleep(WRITE_INTERVAL).await;
        }
        names.push(name);
        tokio::time::sleep(WRITE_INTERVAL).await;
    }
    names
}

/// Returns when each node became Ready, and each pod's restarts.
async fn cluster_state(data: &Path) -> anyhow::Result<BTreeMap<String, String>> {
    let client = client_of(data).await;
    let mut all = BTreeMap::new();
    for node in Api::<Node>::all(client).list(&ListParams::default()).await? {
        let conditions = node.status.and_then(|status| status.conditions).unwrap_or_default();
        let ready = conditions.into_iter().find(|one| one.type_ == "Ready");
        let ready = ready.map(|ready| format!("{} since {:?}", ready.status, ready.last_transition_time));
        all.insert(node.metadata.name.unwrap_or_default(), ready.unwrap_or_default());
    }
    all.extend(pod_restarts(data).await?);
    Ok(all)
}

/// Returns the restarts of each pod that is not terminating.
async fn pod_restarts(data: &Path) -> anyhow::Result<BTreeMap<String, String>> {
    let pods: Api<Pod> = Api::default_namespaced(client_of(data).await);
    let live = pods.list(&ListParams::default()).await?.into_iter();
    let live = live.filter(|pod| pod.metadata.deletion_timestamp.is_none());
    let entries = live.map(|pod| {
        let containers = pod.status.and_then(|status| status.container_statuses).unwrap_or_default();
        let restarts: i32 = containers.iter().map(|container| container.restart_count).sum();
        let uid = pod.metadata.uid.unwrap_or_default();
        (pod.metadata.name.unwrap_or_default(), format!("{uid} restarted {restarts} times"))
    });
    Ok(entries.collect())
}

/// Waits until the node's Lease is next renewed.
async fn wait_for_heartbeat(data: &Path, node: &str) {
    let leases: Api<Lease> = Api::namespaced(client_of(data).await, "kube-node-lease");
    let started_at = k8s_openapi::jiff::Timestamp::now();
    eventually(&format!("{node} to renew its lease"), || async {
        let renewed = leases.get(node).await?.spec.and_then(|spec| spec.renew_time);
        anyhow::ensure!(renewed.as_ref().is_some_and(|time| time.0 > started_at), "{renewed:?}");
        Ok(())
    })
    .await
    .unwrap();
}

#[test]
fn survives_failure_of_each_server() {
    let cluster = Cluster::machines();
    let servers = SERVERS.map(|name| cluster.data(name));
    let start =
        |index: usize, flags: &[&str]| Process::start(&mut cluster.server_command(SERVERS[index], flags));
    let first = start(0, &[]);
    let url = cluster.url();
    let token = output(&servers[0], &["join-token"]);
    let join = ["--join", &url, "--token", &token];
    let mut processes = [first, start(1, &join), start(2, &join)];
    // Agents are configured with only one server.
    let token = cluster.token();
    let _agents = NODES.map(|name| cluster.launch_agent(name, &token, &[]));

    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(run_pods(&cluster, &json!([])));
    let before = runtime.block_on(cluster_state(&servers[0])).unwrap();
    let stop = AtomicBool::new(false);
    let written = std::thread::scope(|scope| {
        let load = scope.spawn(|| {
            let runtime = tokio::runtime::Runtime::new().unwrap();
            runtime.block_on(write_steadily(&servers, &stop))
        });
        for index in 0..servers.len() {
            processes[index].stop_with(Signal::KILL);
            let other = &servers[(index + 1) % servers.len()];
            runtime.block_on(async {
                tokio::join!(wait_for_heartbeat(other, "a"), wait_for_heartbeat(other, "b"))
            });
            assert_eq!(runtime.block_on(cluster_state(other)).unwrap(), before);
            processes[index] = start(index, &[]);
        }
        stop.store(true, Ordering::Release);
        load.join().unwrap()
    });
    runtime.block_on(async {
        let maps: Api<ConfigMap> = Api::default_namespaced(client_of(&servers[1]).await);
        for name in &written {
            maps.get(name).await.unwrap();
        }
        assert_eq!(cluster_state(&servers[0]).await.unwrap(), before);
    });
}
