//! Replaces the binary of a running cluster, one machine at a time.
//!
//! Set `CORACLE_PREVIOUS_BINARY` to the absolute path of a version with the previous data format. By default, the
//! cluster starts with this version, and the test lowers the recorded formats.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use coracle_test_support::tool;
use coracle_testkit::eventually;
use coracle_util::datadir::{self, FORMAT};
use serde_json::{Value, json};

use crate::harness::{AGENTS, Cluster, GUEST_P2, GUEST_P3, SERVERS, TIMEOUT, retry_within, send_json};

const HELLO: &str = concat!(env!("CORACLE_ROOT"), "wasm-samples/prebuilt/hello.wasm");
const GATEWAY: &str = "--gateway-http-port 18080 --gateway-https-port 18443";
const ETCD: &str = "http://192.0.2.1:2379";
const SET_PASSWORD: &str = "echo secret | coracle app password set ann --app shop";
const NAMESPACE: &str = "/api/v1/namespaces/default";
const RUNS: &str = "/coracle/v1/namespaces/default/runs";
/// The shortest pause between two reads of a machine's format.
const FORMAT_PAUSE: Duration = Duration::from_millis(100);

/// Asserts that every server accepts writes and image pushes, reads the others' writes, and reaches the pod.
async fn assert_works(machines: &Cluster, step: &str) {
    for (writer, server) in SERVERS.iter().enumerate() {
        let reader = (writer + 1) % SERVERS.len();
        let name = format!("{step}-{server}");
        let secret = json!({"metadata": {"name": name}, "stringData": {"a": "b"}});
        // A failed attempt can have created it.
        request(machines, writer, "POST secrets", &secret, &[201, 409]).await.unwrap();
        machines.retry(server, &format!("coracle image push {HELLO} team/{name}")).await;

        // A Secret that is missing must not be waited for.
        let read = format!("GET secrets/{name}");
        let found = request(machines, reader, &read, &Value::Null, &[200, 404]).await.unwrap();
        assert_eq!(serde_json::from_str::<Value>(&found).unwrap()["data"]["a"], "Yg==", "{found}");
        request(machines, reader, "GET pods/web/log", &Value::Null, &[200]).await.unwrap();
    }
}

/// Repeats a request, given as a method and a path in the namespace, until the server at `index` responds with one of
/// `codes`. Returns the body.
async fn request(
    machines: &Cluster,
    index: usize,
    line: &str,
    body: &Value,
    codes: &[u16],
) -> Result<String> {
    let (method, path) = line.split_once(' ').unwrap();
    let path = format!("{NAMESPACE}/{path}");
    eventually(line, || async {
        let (code, text) = send_json(&machines.client_of(index), method, &path, body).await?;
        ensure!(codes.contains(&code), "{code} {text}");
        Ok(text)
    })
    .await
}

/// The command that creates a module's run as format 2 stored it. Its output is too long for the Run itself.
fn create_old_run(name: &str, node: &str) -> String {
    let container = json!({"name": "module", "image": "coracle.local/samples/cli", "args": ["lines:5000"]});
    let selector = json!({"kubernetes.io/hostname": node});
    let pod = json!({"containers": [container], "nodeSelector": selector, "restartPolicy": "Never"});
    let job = json!({
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {"name": name, "labels": {"apps.coracle.dev/run": "module"}},
        "spec": {"backoffLimit": 0, "ttlSecondsAfterFinished": 3600, "template": {"spec": pod}},
    });
    format!("echo '{job}' | kubectl create -f -")
}

/// Asserts that the run `finished` has kept its output, and that the run `waiting` can still be canceled.
async fn assert_runs_are_converted(machines: &Cluster, output: &str) {
    let has_reason = |name: &str, reason: &str| {
        format!("kubectl get run {name} -o 'jsonpath={{.status.reason}}' | grep {reason}")
    };
    machines.retry("server-2", &has_reason("finished", "Exited")).await;
    let stored = machines.retry("server-2", &format!("kubectl get --raw {RUNS}/finished/stdout")).await;
    assert_eq!(stored, output);

    machines.sh_on("server-2", "kubectl get job/waiting run/waiting");
    machines.sh_on("server-2", &format!("kubectl create --raw {RUNS}/waiting/cancel -f /dev/null"));
    machines.retry("server-2", &has_reason("waiting", "Canceled")).await;
    machines.retry("server-2", r#"test -z "$(kubectl get jobs -o name)""#).await;
}

fn format_of(machines: &Cluster, machine: &str) -> u32 {
    datadir::format(&machines.data(machine)).unwrap()
}

/// Waits until a machine that was upgraded after `upgrade_start` has recorded the current format.
///
/// An agent doubles the pause between its requests for the cluster's format, so it can notice the migration as much
/// later as it has already waited.
fn wait_for_commit(machines: &Cluster, machine: &str, upgrade_start: Instant) {
    let what = format!("{machine} to commit its data directory");
    retry_within(upgrade_start.elapsed() + TIMEOUT, FORMAT_PAUSE, &what, &mut || {
        let version = fs::read_to_string(machines.data(machine).join("VERSION"))?;
        ensure!(version.lines().any(|line| line == format!("format={FORMAT}")), "{version}");
        Ok(())
    });
}

#[tokio::test]
async fn cluster_keeps_working_while_its_binaries_are_replaced() {
    let (Some(mut machines), Some(_)) = (Cluster::machines_with_kubectl(), tool("etcdctl")) else { return };
    let previous = std::env::var("CORACLE_PREVIOUS_BINARY").ok();
    for (machine, previous) in
        SERVERS.iter().chain(&AGENTS).filter_map(|name| Some((name, previous.as_ref()?)))
    {
        fs::create_dir(machines.bin_dir(machine)).unwrap();
        std::os::unix::fs::symlink(previous, machines.bin_dir(machine).join("coracle")).unwrap();
    }
    machines.start_servers(&format!("--etcd-listen {ETCD}"));
    let join = format!("{} {GATEWAY}", machines.agent_join_flags());
    AGENTS.iter().for_each(|agent| machines.start_agent(agent, &join));
    machines.retry("server-1", "kubectl wait --for condition=Ready node/agent-1 node/agent-2").await;
    machines.sh_on("server-1", &format!("coracle image push {HELLO} default/app:v1"));
    machines.retry("server-1", &Cluster::run_pod("web", "coracle.local/default/app:v1", "agent-1")).await;

    machines.sh_on("server-1", &create_old_run("finished", "agent-1"));
    machines.sh_on("server-1", &create_old_run("waiting", "absent"));

    fs::write(machines.home("server-1").join("old.wasm"), GUEST_P2).unwrap();
    fs::write(machines.home("server-1").join("app.wasm"), GUEST_P3).unwrap();
    machines.sh_on(
        "server-1",
        "coracle app secret set -a shop KEY=secret
         coracle deploy old.wasm --name shop --volume 10Mi --host shop.test --drain-timeout 1s
         coracle admin token create ci --role deploy --app shop > token",
    );
    let gateway = machines.ip("agent-1");
    let get = |query: &str| format!("curl -fsS -m 30 -H 'Host: shop.test' 'http://{gateway}:18080/?{query}'");
    // This inserts a row and returns the number of rows.
    assert_eq!(machines.retry("server-1", &get("sqlite,default")).await, "1");
    machines.retry("server-1", "kubectl wait --for condition=Complete job/finished").await;
    let output = machines.retry("server-1", "kubectl logs job/finished --tail -1").await;
    machines.sh_on("server-1", &format!("etcdctl --endpoints {ETCD} del /coracle/format"));

    let upgrade_start = Instant::now();
    // Nodes may not be ahead of the servers, but one that is must not commit before them.
    for machine in ["server-1", "server-2", "agent-1", "server-3", "agent-2"] {
        if machine == "server-3" {
            machines.retry("server-2", "coracle upgrade 2>&1 | grep 'these servers: server-3$'").await;
            let error = machines.failure("server-2", SET_PASSWORD);
            assert!(error.contains("a password until the cluster's upgrade is complete"), "{error}");
            machines.sh_on("server-2", "coracle app secret set -a shop OTHER=secret");
            for upgraded in ["server-1", "server-2", "agent-1"] {
                assert_eq!(format_of(&machines, upgraded), FORMAT - 1, "{upgraded}");
            }
        }
        // Unlike an old server, this version remembers the deleted format, and would report it to the agent.
        let to_stop: &[&str] = match (machine, &previous) {
            ("agent-1", None) => &["server-3", "agent-1"],
            ("server-3", None) => &[],
            _ => &[machine],
        };
        for name in to_stop {
            machines.stop_machine(name);
        }
        match previous {
            Some(_) => fs::remove_dir_all(machines.bin_dir(machine)).unwrap(),
            None => datadir::set_format(&machines.data(machine), FORMAT - 1).unwrap(),
        }
        if SERVERS.contains(&machine) {
            machines.start_server(machine, "");
            assert_works(&machines, machine).await;
        } else {
            machines.start_agent(machine, GATEWAY);
        }
    }
    // An agent commits only after the cluster's data has been migrated.
    for machine in SERVERS.iter().chain(&["agent-2"]) {
        wait_for_commit(&machines, machine, upgrade_start);
    }
    machines.retry("server-2", &Cluster::run_pod("new", "coracle.local/default/app:v1", "agent-2")).await;
    machines.retry("server-3", "kubectl wait --for condition=Ready pod/web && kubectl logs web").await;
    machines.sh_on("server-3", "coracle backup verify $(coracle backup create)");

    // The command of the production guide.
    machines.sh_on(
        "server-1",
        r#"curl -fsS --cacert .local/share/coracle/pki/ca.crt -T app.wasm -H "Authorization: Bearer $(cat token)" \
             'https://192.0.2.1:6443/coracle/v1/namespaces/default/apps/shop?wait=true'"#,
    );
    assert_eq!(machines.retry("server-1", &get("env,KEY")).await, "secret");
    assert_eq!(machines.retry("server-1", &get("sqlite,default")).await, "2");
    machines.sh_on("server-2", SET_PASSWORD);

    let request = r#"{"name": "old", "peerAddress": "192.0.2.4:2380"}"#;
    let error = machines
        .failure("server-1", &format!("echo '{request}' | kubectl create --raw /coracle/v1/members -f -"));
    assert!(error.contains("upgrade the server before it joins"), "{error}");

    assert_runs_are_converted(&machines, &output).await;

    // This agent has the longest pause by now, which the other checks have overlapped.
    wait_for_commit(&machines, "agent-1", upgrade_start);
}
