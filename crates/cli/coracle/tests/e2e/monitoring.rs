//! Follows `docs/operations/monitoring.md` with a real Prometheus, and checks the files in `packaging/monitoring`.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use coracle_test_support::{skip, tool};
use coracle_testkit::eventually;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use crate::harness::{AGENTS, Cluster, Process, SERVERS, Shell, Steps, send_json};

/// The machine that runs kubectl and Prometheus. Its server is never stopped.
const HOME: &str = SERVERS[0];
/// Prints the status of all pods on one line.
const POD_SUMMARY: &str = "kubectl get pods --no-headers --request-timeout 5s 2>&1 | tr -s ' \\n' ' ,'";

/// A pod that serves a metric, and a fake node with a pod that asks to be scraped.
const MANIFEST: &str = r#"
apiVersion: v1
kind: List
items:
- {apiVersion: v1, kind: ConfigMap, metadata: {name: web}, data: {metrics.txt: "web_answer 42\n"}}
- apiVersion: v1
  kind: Pod
  metadata: {name: web}
  spec:
    nodeName: agent-1
    containers:
    - name: c
      image: coracle.local/samples/nginx
      readinessProbe: {tcpSocket: {port: 80}}
      volumeMounts: [{name: v, mountPath: /usr/share/nginx/html}]
    volumes: [{name: v, configMap: {name: web}}]
- {apiVersion: v1, kind: Node, metadata: {name: fake, labels: {coracle.dev/fake: "true"}}}
- apiVersion: v1
  kind: Pod
  metadata: {name: fake, annotations: {prometheus.io/scrape: "true"}}
  spec: {nodeName: fake, containers: [{name: c, image: any}]}
"#;

#[test]
fn alert_rules_pass_their_unit_tests() {
    let Some(promtool) = tool("promtool") else { return };
    let mut command = Command::new(promtool);
    let output =
        command.args(["test", "rules", "alerts_test.yml"]).current_dir(shipped("")).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn alerts_fire_and_clear_in_a_real_prometheus() {
    let Some(mut machines) = start_cluster().await else { return };
    let prometheus = Prometheus::set_up(&machines).await;

    // Prometheus prefers server-3, so from here on, discovery and scrapes of nodes and pods need to fail over.
    let on_device = r#"--overrides '{"spec": {"nodeName": "agent-1"}}'"#;
    machines.sh_on(HOME, &format!("kubectl run crash --image crash:v1 {on_device}"));
    machines.retry(HOME, "rm -rf backups && touch backups && test -f backups").await;
    machines.kill("server-3");
    machines.kill("agent-2");
    machines.retry(HOME, &Steps::read("monitoring.md", "Scrape pods").next()).await;
    prometheus.expect(r#"web_answer{namespace="default", pod="web", node="agent-1"} == 42"#).await;
    prometheus.expect(r#"absent(count_over_time(up{node="fake"}[1h]))"#).await;
    machines.retry(HOME, "kubectl delete node/fake pod/fake --force --ignore-not-found").await;

    let alerts = [
        ("CoracleServerDown", format!(r#"instance="{}:6443""#, machines.ip("server-3"))),
        ("CoracleQuorumAtRisk", String::new()),
        ("CoracleBackupFailed", format!(r#"instance="{}:6443""#, machines.ip(HOME))),
        ("CoraclePodCrashLooping", r#"pod="crash""#.to_owned()),
        ("CoracleNodeOffline", r#"node="agent-2""#.to_owned()),
    ];
    for (name, labels) in &alerts {
        prometheus.expect(&format!(r#"ALERTS{{alertstate="firing", alertname="{name}", {labels}}}"#)).await;
    }
    prometheus.expect(r#"coracle_runtime_compilation_duration_seconds_count{node="agent-1"} > 0"#).await;
    check_endpoints(&machines).await;
    prometheus.check_dashboard().await;
    machines.retry(HOME, "kubectl delete pod crash --ignore-not-found --wait=false").await;
    machines.sh_on(HOME, "rm backups && mkdir -p backups");

    // The server cannot have this token in its cache of verified ones.
    let unused_token = machines.retry(HOME, "kubectl create token -n kube-system prometheus").await;
    machines.kill("server-2");
    prometheus.expect(r#"ALERTS{alertstate="firing", alertname="CoracleQuorumLost"}"#).await;
    machines.retry(HOME, &fetch(&unused_token, "/metrics")).await;

    machines.start_server("server-2", "");
    machines.start_server("server-3", "");
    machines.start_command("agent-2", "coracle agent");
    let names = alerts.map(|(name, _)| name).join("|");
    let cleared = format!(r#"absent(ALERTS{{alertname=~"{names}|CoracleQuorumLost"}})"#);
    // An alert also clears if its metrics can no longer be scraped.
    prometheus.expect(&format!("{cleared} and on () min(up) == 1")).await;
}

/// Starts three servers and two agents. As behind NAT, the agents accept no connections.
async fn start_cluster() -> Option<Cluster> {
    tool("prometheus")?;
    tool("promtool")?;
    let unshare = tool("unshare")?;
    if !Command::new(unshare).args(["-Urm", "true"]).status().is_ok_and(|status| status.success()) {
        skip("unshare", "this user cannot create mount namespaces");
        return None;
    }
    let mut machines = Cluster::machines_with_kubectl()?;
    // The nginx image needs the toolbox. With a cold cache, compiling both can take longer than any wait below.
    for sample in ["toolbox", "nginx"] {
        machines
            .sh_on(HOME, &format!("coracle image compile --data-dir images coracle.local/samples/{sample}"));
    }
    machines.start_servers("--backup-interval 10s --backup-retention 1 --backup-destination $PWD/backups");
    let join = machines.agent_join_flags();
    for agent in AGENTS {
        machines.start_command(agent, &format!("coracle agent {join}"));
    }
    machines.retry(HOME, "kubectl wait --for condition=Ready node/agent-1 node/agent-2").await;
    std::fs::write(machines.home(HOME).join("manifest.yaml"), MANIFEST).unwrap();
    machines.retry(HOME, "kubectl apply --validate=false -f manifest.yaml").await;
    machines
        .sh_on(HOME, r#"kubectl patch pod fake --subresource status -p '{"status": {"phase": "Running"}}'"#);
    load_crash_image(&machines);
    let is_ready = "kubectl wait --for condition=Ready pod/web";
    machines.retry(HOME, &format!("{is_ready} 2>/dev/null || {{ {POD_SUMMARY} >&2; false; }}")).await;
    Some(machines)
}

/// Loads a module that traps. It is unique, because the compiler's metrics exist only after a cache miss. It is
/// tiny, because the compiler has a low priority and gets little CPU time while other tests run.
fn load_crash_image(machines: &Cluster) {
    let nonce: i64 = rand::random();
    let start = format!(r#"(func (export "_start") (drop (i64.const {nonce})) unreachable)"#);
    let module = wat::parse_str(format!(r#"(module (memory (export "memory") 1) {start})"#)).unwrap();
    std::fs::write(machines.home("agent-1").join("crash.wasm"), module).unwrap();
    machines.sh_on("agent-1", "coracle image load crash.wasm crash:v1");
}

/// Lints the output of every endpoint, and checks that `metric_names.txt` lists its metrics.
async fn check_endpoints(machines: &Cluster) {
    let names =
        std::fs::read_to_string(concat!(env!("CORACLE_ROOT"), "crates/cli/coracle/src/metric_names.txt"))
            .unwrap();
    let node = ["", "/cadvisor", "/resource", "/probes"]
        .map(|path| format!("/api/v1/nodes/agent-1/proxy/metrics{path}"));
    for path in node.iter().map(String::as_str).chain(["/metrics", "/metrics/objects"]) {
        let text = machines.retry(HOME, &format!("{} | tee scrape.txt", fetch("$(cat token)", path))).await;
        machines.try_sh_on(HOME, "promtool check metrics < scrape.txt").expect(path);
        assert!(text.contains("# TYPE "), "{path} has no metrics");
        for name in text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next()) {
            assert!(names.contains(&format!("\n{name} ")), "{name} is not in metric_names.txt");
        }
    }
}

/// Returns a command that prints a path of the first server, with `token` as its only credential.
fn fetch(token: &str, path: &str) -> String {
    let server = "--kubeconfig /dev/null --server https://192.0.2.1:6443 --certificate-authority ca.crt";
    format!("kubectl {server} --token {token} get --raw {path}")
}

fn shipped(file: &str) -> PathBuf {
    [env!("CORACLE_ROOT"), "packaging/monitoring", file].iter().collect()
}

/// A running Prometheus.
struct Prometheus {
    client: kube::Client,
    /// On [`HOME`].
    shell: Shell,
    _process: Process,
}

impl Prometheus {
    /// Follows the guide, and waits until every server and node has been scraped.
    async fn set_up(machines: &Cluster) -> Self {
        for file in ["rbac.yaml", "prometheus.yml", "alerts.yml"] {
            std::fs::copy(shipped(file), machines.home(HOME).join(file)).unwrap();
        }
        let mut steps = Steps::read("monitoring.md", "Set up Prometheus");
        for _ in 0..3 {
            machines.retry(HOME, &steps.next()).await;
        }
        machines.sh_on(HOME, &steps.next().replace("sudo tee -a /etc/hosts", "tac > hosts"));
        machines.sh_on(HOME, "promtool check config prometheus.yml && promtool check rules alerts.yml");
        machines.sh_on(
            HOME,
            r"sed -i -E 's/(_interval|for): .*/\1: 5s/; s/\[5m\]/[20s]/' prometheus.yml alerts.yml",
        );

        // A system-wide Prometheus can occupy the default port on all addresses.
        let address = format!("{}:9091", machines.ip(HOME));
        let start = steps.next().replace("127.0.0.1:9090", &address);
        let script = format!(
            "exec unshare -Urm sh -c 'mount --bind hosts /etc/hosts && exec {start} --log.level warn'"
        );
        let process = Process::spawn(&mut machines.script_on(HOME, &script));
        let shell = Shell::new(&machines.home(HOME), &machines.data(HOME).join("kubeconfig"));
        let mut config = kube::Config::new(format!("http://{address}").parse().unwrap());
        config.proxy_url = None;
        let prometheus = Self { client: config.try_into().unwrap(), shell, _process: process };
        // Four jobs for each server, five for each node, and the object metrics.
        prometheus.expect("sum(max_over_time(up[1h])) == 4 * 3 + 5 * 2 + 1").await;
        let jobs = machines.sh_on(HOME, &steps.next().replace("127.0.0.1:9090", &address));
        assert!(jobs.contains(r#"{job="kube-apiserver"} => "#), "{jobs}");
        prometheus
    }

    /// Checks that Prometheus accepts every query of the dashboard.
    async fn check_dashboard(&self) {
        let dashboard: Value =
            serde_json::from_slice(&std::fs::read(shipped("dashboard.json")).unwrap()).unwrap();
        let panels = dashboard["panels"].as_array().unwrap();
        for target in panels.iter().filter_map(|panel| panel["targets"].as_array()).flatten() {
            let query =
                target["expr"].as_str().unwrap().replace("$__rate_interval", "1m").replace("$node", ".*");
            self.query(&query).await.unwrap();
        }
    }

    /// Waits until a query has a result.
    async fn expect(&self, query: &str) {
        let outcome = eventually(query, || async {
            ensure!(!self.query(query).await?.is_empty(), "no result");
            Ok(())
        });
        if let Err(error) = outcome.await {
            // CI can truncate the message, so the likely causes come first.
            let series = self.query("ALERTS or up").await.map(|series| series.join("\n"));
            let [pods, targets, series] =
                [self.shell.try_sh(POD_SUMMARY), self.target_summary().await, series]
                    .map(|result| result.unwrap_or_else(|error| format!("{error:#}")));
            panic!("{error}; pods: {pods}\ntargets: {targets}\n{series}");
        }
    }

    /// Describes the pod targets and then the other unhealthy ones on one line, with one error per instance.
    async fn target_summary(&self) -> Result<String> {
        let response = self.get("/api/v1/targets").await?;
        let mut pods = BTreeMap::new();
        let mut unhealthy = BTreeMap::new();
        for target in response["data"]["activeTargets"].as_array().context("no list of targets")? {
            let [instance, health, error] =
                [&target["labels"]["instance"], &target["health"], &target["lastError"]]
                    .map(|value| value.as_str().unwrap_or_default());
            if target["scrapePool"] == "kubernetes-pods" {
                pods.insert(instance, (health, error));
            } else if health != "up" {
                unhealthy.insert(instance, error);
            }
        }
        Ok(format!("pods {pods:?}, unhealthy {unhealthy:?}"))
    }

    /// Returns the series of an instant query, each as JSON.
    async fn query(&self, query: &str) -> Result<Vec<String>> {
        let path = format!("/api/v1/query?query={}", utf8_percent_encode(query, NON_ALPHANUMERIC));
        let response = self.get(&path).await.with_context(|| query.to_owned())?;
        let series = response["data"]["result"].as_array().context("no list of series")?;
        Ok(series.iter().map(Value::to_string).collect())
    }

    async fn get(&self, path: &str) -> Result<Value> {
        let (code, body) = send_json(&self.client, "GET", path, &Value::Null).await?;
        ensure!(code == 200, "{code} {body}");
        Ok(serde_json::from_str(&body)?)
    }
}
