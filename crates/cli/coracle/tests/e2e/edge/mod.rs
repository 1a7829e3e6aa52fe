//! Tests of devices without inbound connectivity: behind NAT, on lossy links, behind a proxy. They are driven
//! with kubectl.

mod disk_faults;
mod fleet;
mod kept_versions;
mod network;
mod site;

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use coracle_test_support::tool;
use serde_json::{Value, json};

use self::network::{Home, sh};
use crate::harness::{
    Cluster, Process, SERVERS, Shell, in_own_network, output, retry_within, spawn_until_line, try_stdout,
};

/// TCP doubles its retransmission timeout with each loss, so on the worst link here a request can take a
/// minute.
const TIMEOUT: Duration = Duration::from_secs(240);
const TOOLBOX: &str = "coracle.local/samples/toolbox:latest";

fn may_run(name: &str) -> bool {
    ["kubectl", "nsenter", "ss", "python3", "curl"].into_iter().all(|program| tool(program).is_some())
        && in_own_network(&format!("edge::{name}"))
}

/// Retries `attempt` until it succeeds.
fn until<T>(what: &str, mut attempt: impl FnMut() -> Result<T>) -> T {
    let started_at = Instant::now();
    let value = retry_within(TIMEOUT, Duration::from_millis(200), what, &mut attempt);
    eprintln!("{what}: {:.1?}", started_at.elapsed());
    value
}

fn containing(text: String, part: &str) -> Result<()> {
    ensure!(text.contains(part), "{text}");
    Ok(())
}

/// kubectl for the server with this data directory.
struct Kubectl(PathBuf);

impl Kubectl {
    fn command(&self, line: &str) -> Command {
        Shell::new(&self.0, &self.0.join("kubeconfig")).kubectl(line)
    }

    fn run(&self, line: &str) -> Result<String> {
        try_stdout(&mut self.command(line))
    }

    fn prints(&self, line: &str, part: &str) {
        until(line, || containing(self.run(line)?, part));
    }

    fn apply(&self, objects: &[Value]) {
        let path = self.0.join("objects.json");
        std::fs::write(&path, json!({"apiVersion": "v1", "kind": "List", "items": objects}).to_string())
            .unwrap();
        until("apply", || try_stdout(self.command("apply --validate=false -f").arg(&path)));
    }

    /// Deploys a web server and Service `web-NODE` and a toolbox `box-NODE` on each node.
    fn deploy(&self, nodes: &[&str]) {
        let module = Path::new(env!("CORACLE_ROOT")).join("wasm-samples/prebuilt/hello.wasm");
        output(&self.0, &["image", "push", module.to_str().unwrap(), "default/web:1"]);
        let for_node = |(node, node_port): (&&str, u16)| {
            let pod = |name: String, container: Value| {
                json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": name}},
                    "spec": {"nodeName": node, "containers": [container],
                        "tolerations": [{"key": "coracle.dev/device", "operator": "Exists"}]}})
            };
            let web = format!("web-{node}");
            let ports = json!([{"port": 80, "targetPort": 8080, "nodePort": node_port}]);
            [
                json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": web},
                    "spec": {"type": "NodePort", "selector": {"app": web}, "ports": ports}}),
                pod(web, json!({"name": "c", "image": "coracle.local/default/web:1"})),
                pod(
                    format!("box-{node}"),
                    json!({"name": "c", "image": TOOLBOX, "command": ["sh", "-c", "echo begun; sleep infinity"]}),
                ),
            ]
        };
        self.apply(&nodes.iter().zip(30_001..).flat_map(for_node).collect::<Vec<_>>());
        until("pods to be ready", || self.run("wait --for=condition=Ready pods --all --timeout=10s"));
    }

    /// Fetches the Service of node `to` by name from a pod on `from`. Uses exec, so it also needs the kubelet
    /// of `from`.
    fn fetch(&self, from: &str, to: &str) -> Result<()> {
        let response = self.run(&format!("exec box-{from} -- wget -q -T 15 -O - http://web-{to}/"))?;
        containing(response, &format!("web-{to}"))
    }

    fn connects(&self, from: &str, to: &str) {
        until(&format!("{from} to reach {to}"), || self.fetch(from, to));
    }

    /// Returns a pod listing that changes if a pod is replaced, terminating or restarted.
    fn pods(&self) -> String {
        let columns = ":.metadata.uid,:.metadata.deletionTimestamp,:.status.containerStatuses[0].state,\
            :.status.containerStatuses[0].restartCount";
        until("pods", || self.run(&format!("get pods -o custom-columns={columns}")))
    }
}

/// Builds the command for an agent on a home's device that joins through `url`.
///
/// It uses the shared code cache. With `--compile-on-server` and a cold one, each server would compile the toolbox, at
/// a priority so low that the pods would not start on a busy machine.
fn device(cluster: &Cluster, home: &Home, name: &str, (url, token): (&str, &str)) -> Command {
    home.device.wrap(&cluster.outbound_agent_command(name, &["--server", url, "--token", token]))
}

/// Starts servers at these addresses.
fn servers(cluster: &Cluster, addresses: &[&str], first_url: &str) -> Vec<(Process, Kubectl)> {
    let start = |(name, address): (&str, &&str)| {
        let mut server = cluster.server_command(name, &["--bind-address", address, "--port=443"]);
        if name != SERVERS[0] {
            server.args(["--join", first_url, "--token", &output(cluster.data_dir(), &["join-token"])]);
        }
        (Process::start(&mut server), Kubectl(cluster.data(name)))
    };
    SERVERS.into_iter().zip(addresses).map(start).collect()
}

// Threat model: Revoked nodes
#[test]
fn devices_behind_nat_work_as_nodes() {
    if !may_run("devices_behind_nat_work_as_nodes") {
        return;
    }
    sh("for host in 1 2 3 10; do ip address add 192.0.2.$host/32 dev lo; done");
    let cluster = Cluster::machines();
    let url = "https://192.0.2.1:443";
    let mut homes = [Home::new(1), Home::new(2)];
    let mut servers = servers(&cluster, &["192.0.2.1", "192.0.2.2", "192.0.2.3"], url);
    let token = cluster.token();
    let agents = [
        cluster.agent_command("near", &["--node-ip=192.0.2.10", "--server", url, "--token", &token]),
        device(&cluster, &homes[0], "a", (url, &token)),
        // The two devices connect to different servers.
        device(&cluster, &homes[1], "b", ("https://192.0.2.2:443", &token)),
    ];
    let _agents = agents.map(|mut agent| Process::start(&mut agent));
    let kubectl = &servers[2].1;
    kubectl.deploy(&["a", "b", "near"]);
    let pods = kubectl.pods();

    assert_kubelets_reachable(kubectl, &cluster.shell.home);
    pods_reach_each_other(kubectl, &homes);
    assert_policies_enforced(kubectl);
    assert_survives_link_faults(kubectl, &mut homes);

    let is_used = |host: usize| {
        homes[0].sockets("established").iter().any(|(_, peer)| *peer == format!("192.0.2.{}:443", host + 1))
    };
    let used = until("node a to connect to a server", || {
        (0..3).find(|host| is_used(*host)).context("no connection")
    });
    drop(servers.remove(used));
    let kubectl = &servers[0].1;
    kubectl.connects("a", "b");
    kubectl.connects("b", "a");
    assert_eq!(kubectl.pods(), pods);

    // Deleting a device's Node cuts off both its relay and the direct tunnel that it dialed.
    kubectl.connects("b", "near");
    let own_port = |port: u16| {
        let url = format!("http://127.0.0.1:{port}/");
        try_stdout(homes[1].device.command("curl").args(["-fsS", "-m", "3", &url]))
    };
    until("both node ports of node b", || own_port(30_001).and(own_port(30_003)));
    kubectl.run("delete node b").unwrap();
    until("node b to be disconnected", || {
        own_port(30_001).or(own_port(30_003)).map_or(Ok(()), |text| bail!(text))
    });
}

fn assert_kubelets_reachable(kubectl: &Kubectl, dir: &Path) {
    kubectl.prints("logs box-a", "begun");
    kubectl.prints("exec box-b -- echo inside", "inside");
    kubectl.prints("top pod web-a", "web-a");
    kubectl.prints("top node b", "Mi");
    kubectl.prints("get --raw /api/v1/namespaces/default/services/web-b:80/proxy/", "web-b");
    kubectl.prints("get --raw /api/v1/nodes/a/proxy/healthz", "ok");

    let sent = dir.join("sent");
    let back = dir.join("back");
    std::fs::write(&sent, (0..1_500_000_u32).map(|at| (at % 251) as u8).collect::<Vec<_>>()).unwrap();
    kubectl.run(&format!("cp {} box-a:/tmp/file", sent.display())).unwrap();
    kubectl.run(&format!("cp box-a:/tmp/file {}", back.display())).unwrap();
    assert!(std::fs::read(sent).unwrap() == std::fs::read(back).unwrap());

    let _forward = spawn_until_line(kubectl.command("port-forward web-b 8080"), "Forwarding from");
    containing(try_stdout(Command::new("curl").args(["-fsS", "http://127.0.0.1:8080/"])).unwrap(), "web-b")
        .unwrap();
}

fn pods_reach_each_other(kubectl: &Kubectl, homes: &[Home; 2]) {
    // API, pod and image traffic all shared one connection, and no port is listening.
    for home in homes {
        assert_eq!(home.sockets("listening"), Vec::new());
        // A device briefly has a second one while it dials another server, as it does after a late heartbeat.
        until("a single connection", || {
            let connections = home.sockets("established");
            ensure!(connections.len() == 1, "{connections:?}");
            Ok(())
        });
    }
    for (from, to) in [("a", "b"), ("b", "a"), ("near", "a"), ("b", "near")] {
        kubectl.connects(from, to);
    }
    let has_direct_tunnel =
        |home: &Home| containing(format!("{:?}", home.sockets("established")), "192.0.2.10:");
    // The first device was contacted through a server and dialed back.
    until("direct tunnels", || homes.iter().try_for_each(has_direct_tunnel));

    let curl = |url| ["-fsS", "-m", "10", url];
    until("a node port", || {
        containing(try_stdout(Command::new("curl").args(curl("http://192.0.2.10:30001/")))?, "web-a")
    });
    let own_port = || try_stdout(homes[0].device.command("curl").args(curl("http://127.0.0.1:30002/")));
    until("a device's node port", || containing(own_port()?, "web-b"));
    until("the API server's Service", || kubectl.run("exec box-a -- nc -z -w 10 kubernetes.default 443"));
}

fn assert_policies_enforced(kubectl: &Kubectl) {
    let spec = json!({"podSelector": {"matchLabels": {"app": "web-b"}},
        "ingress": [{"from": [{"podSelector": {"matchLabels": {"app": "box-a"}}}]}]});
    kubectl.apply(&[json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
        "metadata": {"name": "only-a"}, "spec": spec})]);
    let requested = || {
        try_stdout(
            kubectl.command("exec box-near -- sh -c").arg("wget -q -T 3 -O - http://web-b/ || echo refused"),
        )
    };
    until("the policy to be enforced", || containing(requested()?, "refused"));
    kubectl.connects("a", "b");
}

fn assert_survives_link_faults(kubectl: &Kubectl, homes: &mut [Home; 2]) {
    homes.iter().for_each(Home::drop_mappings);
    kubectl.connects("a", "b");
    kubectl.connects("near", "a");

    homes[1].change_addresses();
    kubectl.connects("a", "b");
    kubectl.connects("b", "near");

    homes[0].set_latency(Duration::from_millis(400));
    homes[0].set_loss(30);
    kubectl.prints("logs box-a", "begun");
    kubectl.connects("b", "a");
    homes[0].set_latency(Duration::ZERO);
    homes[0].set_loss(0);
    kubectl.connects("a", "b");
}

/// The cluster is `coracle up`, whose own node is in the server's process.
#[test]
fn device_reconnects_after_an_hour_offline() {
    if !may_run("device_reconnects_after_an_hour_offline") {
        return;
    }
    sh("ip address add 192.0.2.1/32 dev lo");
    let home = Home::new(1);
    // The node is then reachable only through the server.
    let flags = ["--bind-address=192.0.2.1", "--port=6443", "--node-ip=127.0.0.1"];
    let cluster = Cluster::start().flags(&flags).launch().unwrap();
    let kubeconfig = cluster.kubeconfig().display().to_string();
    let kubectl = Kubectl(cluster.data_dir().to_owned());
    let token = cluster.device_token(&[]);
    let mut agent = device(&cluster, &home, "a", ("https://192.0.2.1:6443", &token));
    agent.arg("--autonomous");
    let _agent = Process::start(&mut agent);
    kubectl.deploy(&["a", "node-1"]);
    kubectl.connects("a", "node-1");
    let pods = kubectl.pods();

    home.set_loss(100);
    let advance =
        |time| output(&kubectl.0, &["cluster", "clock", "--advance", time, "--kubeconfig", &kubeconfig]);
    until("the node to become NotReady", || {
        advance("5m");
        containing(kubectl.run("get node a -o jsonpath={.spec.taints}")?, "unreachable")
    });
    advance("1h");
    containing(home.device.sh("curl -fsS -m 10 http://127.0.0.1:30001/"), "web-a").unwrap();

    home.set_loss(0);
    kubectl.connects("node-1", "a");
    until("the node to be ready", || kubectl.run("wait --for=condition=Ready node/a --timeout=10s"));
    assert_eq!(kubectl.pods(), pods);
}

/// The servers have only IPv6 addresses. One agent has one too, and the device has nothing but the proxy.
#[test]
fn servers_are_reached_over_ipv6_and_through_a_proxy() {
    if !may_run("servers_are_reached_over_ipv6_and_through_a_proxy") {
        return;
    }
    sh("for host in 1 2 10; do ip address add 2001:db8::$host/128 dev lo nodad; done");
    let cluster = Cluster::machines();
    let home = Home::new(1);
    let url = "https://[2001:db8::1]:443";
    let servers = servers(&cluster, &["2001:db8::1", "2001:db8::2"], url);
    let token = cluster.token();
    let proxy = TcpListener::bind("198.51.1.1:3128").unwrap();
    std::thread::spawn(move || {
        proxy.incoming().flatten().for_each(|client| drop(std::thread::spawn(|| tunnel(client))));
    });
    let mut behind_proxy = device(&cluster, &home, "a", (url, &token));
    behind_proxy
        .env("HTTPS_PROXY", "http://device:secret@198.51.1.1:3128")
        .env_remove("NO_PROXY")
        .env_remove("no_proxy");
    let near = cluster.agent_command("near", &["--node-ip=2001:db8::10", "--server", url, "--token", &token]);
    let _agents = [behind_proxy, near].map(|mut agent| Process::start(&mut agent));
    let kubectl = &servers[1].1;
    kubectl.deploy(&["a", "near"]);
    kubectl.connects("a", "near");
    kubectl.connects("near", "a");
}

/// Serves one `CONNECT` request with basic authentication.
fn tunnel(client: TcpStream) -> std::io::Result<()> {
    let mut from_client = BufReader::new(client.try_clone()?);
    let head: Vec<String> =
        (&mut from_client).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    if !head.iter().any(|line| line.ends_with(": Basic ZGV2aWNlOnNlY3JldA==")) {
        return (&client).write_all(b"HTTP/1.1 407 Proxy Authentication Required\r\n\r\n");
    }
    let server = TcpStream::connect(head[0].split(' ').nth(1).unwrap())?;
    (&client).write_all(b"HTTP/1.1 200 OK\r\n\r\n")?;
    std::thread::scope(|scope| {
        scope.spawn(|| {
            std::io::copy(&mut from_client, &mut &server).and(server.shutdown(std::net::Shutdown::Write))
        });
        std::io::copy(&mut &server, &mut &client).and(client.shutdown(std::net::Shutdown::Write))
    })
}
