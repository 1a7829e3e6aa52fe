//! Tests of `coracle deploy` and `coracle app` with jobs and workers, and of restarting, stopping and starting.

use anyhow::{Result, ensure};

use crate::harness::{Cluster, expect_exit, ready_condition};

const HELLO: &str = "coracle.local/samples/hello";
/// Pauses for a second, and starts over.
const REPEAT: &str = "(i64.store (i32.const 88) (i64.const 1000000000))
    (drop (call $poll (i32.const 64) (i32.const 128) (i32.const 1) (i32.const 16)))
    (br $again)";
const FAIL: &str = "(call $exit (i32.const 3))";

/// Writes `task.wasm`, a command that prints `working` and then runs these instructions.
fn write_task(cluster: &Cluster, then: &str) {
    let text = format!(
        r#"(module
        (import "wasi_snapshot_preview1" "fd_write" (func $write (param i32 i32 i32 i32) (result i32)))
        (import "wasi_snapshot_preview1" "poll_oneoff" (func $poll (param i32 i32 i32 i32) (result i32)))
        (import "wasi_snapshot_preview1" "proc_exit" (func $exit (param i32)))
        (memory (export "memory") 1)
        (data (i32.const 0) "\08\00\00\00\08\00\00\00working\n")
        (func (export "_start") (loop $again
            (drop (call $write (i32.const 1) (i32.const 0) (i32.const 1) (i32.const 16)))
            {then})))"#
    );
    std::fs::write(cluster.path("task.wasm"), wat::parse_str(text).unwrap()).unwrap();
}

/// The output of `coracle app status`, with single spaces.
fn status(cluster: &Cluster, name: &str) -> String {
    cluster.sh(&format!("coracle app status {name}")).split_whitespace().collect::<Vec<_>>().join(" ")
}

#[track_caller]
fn assert_contains(text: &str, expected: &[&str]) {
    for expected in expected {
        assert!(text.contains(expected), "{expected}: {text}");
    }
}

#[tokio::test]
async fn job_runs_on_request_and_on_a_schedule() {
    let Some(cluster) = Cluster::shared_with_tools() else { return };
    write_task(&cluster, "");
    cluster.sh("mkdir -p project/data project/sql/init; cp task.wasm project; cd project
        echo seed > data/seed.txt; echo 'SELECT 1' > sql/init/up.sql");
    for (flags, expected) in [
        ("--file data --volume 1Gi", "would hide the uploaded files"),
        ("--migrations sql", "subdirectories"),
    ] {
        let mut deploy = cluster.script(&format!("cd project; coracle deploy task.wasm --type job {flags}"));
        assert_contains(&expect_exit(1, &mut deploy).1, &[expected]);
    }
    let printed = cluster.sh("coracle deploy task.wasm --type job");
    assert_eq!(printed, "task is deployed as a job that runs on request");
    assert_eq!(cluster.sh("kubectl get pods,services,ingresses -l apps.coracle.dev/app -o name"), "");

    assert_eq!(cluster.sh("coracle run -a task"), "working");
    let run = cluster.sh("coracle run -a task --detach");
    assert_eq!(cluster.sh(&format!("coracle app runs show -a task {run}")), "working");
    assert_contains(&cluster.sh("coracle app runs list -a task"), &[&run, "Succeeded"]);
    assert_eq!(cluster.sh("coracle app exec -a task task"), "working");

    write_task(&cluster, FAIL);
    cluster.sh("coracle deploy task.wasm");
    assert_eq!(expect_exit(3, &mut cluster.script("coracle run -a task")).0, "working\n");
    expect_exit(3, &mut cluster.script("coracle app exec -a task task"));

    cluster.sh("coracle deploy task.wasm --schedule '@every 2s'");
    cluster.until("coracle app status task", "@every 2s: Failed").await;
    assert_contains(&status(&cluster, "task"), &["Type: Job", "Serving release: 2", "Last run: "]);

    let error = expect_exit(1, &mut cluster.script("coracle app scale task --replicas 2")).1;
    assert_contains(&error, &[r#"invalid --replicas "2": expected no value"#]);
    cluster.sh("coracle app stop task");
    assert_contains(&expect_exit(1, &mut cluster.script("coracle run -a task")).1, &["is stopped"]);
}

#[tokio::test]
async fn worker_is_inferred_and_must_keep_running() {
    let Some(cluster) = Cluster::local(&[], &[]) else { return };
    write_task(&cluster, REPEAT);
    let printed = cluster.sh("coracle deploy task.wasm --drain-timeout 1s");
    assert_eq!(printed, "task is running as a worker in 1 pod");
    assert_eq!(cluster.sh("kubectl get services,ingresses -l apps.coracle.dev/app -o name"), "");
    assert_contains(&status(&cluster, "task"), &["Type: Worker", "(Running)", "Ready pods: 1/1"]);
    assert_contains(&expect_exit(1, &mut cluster.script("coracle run -a task")).1, &["is not a job"]);

    write_task(&cluster, "");
    let error = expect_exit(1, &mut cluster.script("coracle deploy task.wasm")).1;
    assert_contains(&error, &["] working\n", "set the type to job", "release 1 is still serving"]);

    write_task(&cluster, REPEAT);
    cluster.sh("kubectl label nodes --all role=sensor");
    let printed = cluster.sh("coracle deploy task.wasm --each-node role=sensor");
    assert_eq!(printed, "task is running as a worker\nup to date on 1 node");
    assert_contains(&status(&cluster, "task"), &["Nodes: 1 updated, 0 pending, 0 failed, 0 offline"]);

    write_task(&cluster, FAIL);
    let error = expect_exit(1, &mut cluster.script("coracle deploy task.wasm")).1;
    assert_contains(&error, &["] working\n", "release 4 failed: on node ", "release 3 is still serving"]);
    cluster.until("coracle app status task", "1 failed").await;

    assert_eq!(cluster.sh("coracle app stop task"), "task is stopped");
    assert_contains(&status(&cluster, "task"), &["Latest release: 4 (Stopped) Message: on node "]);
}

#[tokio::test]
async fn release_waits_for_an_offline_device() -> Result<()> {
    const NODE: &str = "/api/v1/nodes/edge-1";
    let cluster = Cluster::machines();
    let _server = cluster.launch_server(&[]);
    let token = cluster.device_token(&["--node-label=role=sensor"]);
    let start = || cluster.launch_agent("edge-1", &token, &["--autonomous"]);
    let agent = start();
    cluster.ready(NODE).await?;
    ensure!(agent.stop().success());
    cluster.until_object(NODE, |node| ready_condition(node)["status"] != "True").await?;

    let run = format!("coracle deploy {HELLO} --type worker --each-node role=sensor");
    let error = expect_exit(1, &mut cluster.script(&format!("{run} --timeout 10s"))).1;
    assert_contains(
        &error,
        &["timed out: waiting for 1 offline", "release 1 continues when a node reconnects"],
    );
    assert_contains(&cluster.sh("coracle app status hello"), &["0 updated, 0 pending, 0 failed, 1 offline"]);

    let _agent = start();
    assert_eq!(cluster.sh(&run), "hello is running as a worker\nup to date on 1 node");
    Ok(())
}

#[test]
fn restart_stop_and_start_create_no_release() {
    let Some(cluster) = Cluster::shared_with_tools() else { return };
    let host = cluster.unique_host("localhost");
    let url = cluster.deploy(&format!("coracle deploy {HELLO} --name resumed"));
    let first = cluster.get(&url);
    assert_contains(&cluster.sh("coracle app restart resumed"), &["resumed is available at"]);
    let second = cluster.get(&url);
    assert!(second.starts_with("Hello from resumed-") && second != first, "{first} {second}");

    assert_eq!(cluster.sh("coracle app stop resumed"), "resumed is stopped");
    assert_contains(&status(&cluster, "resumed"), &["(Stopped)", "Ready pods: 0/0"]);
    assert_eq!(cluster.sh("coracle app scale resumed --replicas 2"), "resumed is stopped");
    assert_contains(&cluster.sh("coracle app start resumed"), &["resumed is available at"]);
    assert_contains(&cluster.get(&url), &["Hello from resumed-"]);

    cluster.sh(&format!("coracle app host add -a resumed {host}"));
    let expected =
        ["Latest release: 1 (Serving)", "Ready pods: 2/2", "Restarts: 0", &format!("{host} (Ready)")];
    assert_contains(&status(&cluster, "resumed"), &expected);
    cluster.sh("coracle app scale resumed --target-cpu 250m --max-replicas 3");
    assert_eq!(cluster.sh("kubectl get hpa resumed -o jsonpath={.spec.maxReplicas}"), "3");

    // A release waits until the application is started.
    cluster.sh("coracle app stop resumed");
    assert_eq!(cluster.sh("coracle app env set -a resumed MODE=live"), "resumed is stopped");
    cluster.sh("coracle app start resumed");
    assert_contains(&status(&cluster, "resumed"), &["Latest release: 2 (Serving)"]);
}

#[test]
fn broken_host_is_reported_and_blocks_nothing() {
    let Some(cluster) = Cluster::local(&[], &[]) else { return };
    cluster.sh(&format!("coracle deploy {HELLO} --name web"));
    let run = format!("coracle deploy {HELLO} --name other --host other.localhost --host web.localhost");
    let (output, warnings) = expect_exit(0, &mut cluster.script(&run));
    assert!(output.contains("//other.localhost:") && !output.contains("//web.localhost:"), "{output}");
    assert_contains(&warnings, &["warning: ", "web.localhost"]);
    assert_contains(
        &status(&cluster, "other"),
        &["other.localhost (Ready)", "web.localhost (HostConflict: "],
    );

    // A Gateway of another namespace owns a host for as long as it exists.
    let listener = "{name: http, port: 80, protocol: HTTP, hostname: routed.localhost}";
    let gateway = format!(
        "{{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {{name: web, namespace: kube-public}}, \
         spec: {{gatewayClassName: coracle, listeners: [{listener}]}}}}"
    );
    // kubectl 1.32 reads a file that starts with a brace as JSON.
    std::fs::write(cluster.path("gateway.yaml"), format!("---\n{gateway}")).unwrap();
    cluster
        .sh("kubectl wait --for create gatewayclass/coracle --timeout 2m && kubectl create -f gateway.yaml");
    cluster.sh(r#"kubectl patch app other --type merge --patch '{"spec": {"hosts": ["routed.localhost"]}}'"#);
    let wait_for = |reason: &str| {
        cluster.sh(&format!(
            "kubectl wait app/other --timeout 2m --for jsonpath='{{.status.hosts[0].conditions[0].reason}}'={reason}"
        ))
    };
    wait_for("HostConflict");
    cluster.sh("kubectl delete -f gateway.yaml");
    wait_for("Ready");

    // No ACME server is configured.
    let run = format!("coracle deploy {HELLO} --name web --host shop.example.com --issuer acme");
    assert_contains(&expect_exit(0, &mut cluster.script(&run)).1, &["warning: "]);
    assert_contains(&status(&cluster, "web"), &["(Serving)", "shop.example.com (CannotIssue: "]);
}
