//! Guests run in one confined worker process per namespace, whose failure affects only that namespace.

use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use coracle_confinement::{Level, Support};
use coracle_testkit::eventually;
use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use kube::api::{AttachParams, AttachedProcess, DeleteParams};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::harness::{
    AGENTS, Cluster, GUEST_P2, Process, SERVERS, Steps, children_of, get_ok, send_json, spawn_until_line,
    stat_field, worker_of,
};

/// Less than the node waits for a ping, so that a request fails if a hung worker blocks it.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(25);
/// A worker counts as hung once a trivial command takes this long.
const HANG_TIME: Duration = Duration::from_secs(3);
/// A worker counts as spinning once it has used this many clock ticks of user time.
const SPIN_TICKS: u64 = 50;

/// Each run of the init container adds a line to a file in memory, and to one on disk.
const PREPARED_POD: &str = "
apiVersion: v1
kind: Pod
metadata: {name: prepared}
spec:
  volumes: [{name: memory, emptyDir: {medium: Memory}}, {name: disk, emptyDir: {}}]
  initContainers:
  - name: init
    image: coracle.local/samples/toolbox
    command: [sh, -c, 'echo memory >> /memory/runs; echo disk >> /disk/runs']
    volumeMounts: &mounts [{name: memory, mountPath: /memory}, {name: disk, mountPath: /disk}]
  containers:
  - name: c
    image: coracle.local/samples/toolbox
    command: [sh, -c, 'echo found $(cat /memory/runs /disk/runs); read line; echo read $line']
    stdin: true
    stdinOnce: true
    volumeMounts: *mounts
";

// Threat model: Other worker memory; Worker faults
#[tokio::test]
async fn worker_faults_affect_only_their_namespace() -> Result<()> {
    let cluster = Cluster::machines();
    let _server = cluster.launch_server(&[]);
    let join = ["--server", &cluster.url(), "--token", &cluster.token()];
    let agent =
        Process::try_start(cluster.agent_command("node", &[]).args(join).env("CORACLE_TEST_FAULTS", "1"))?;
    let application = cluster.serve_hello("node", "default").await?;
    let admin = cluster.client();
    let worker = worker_of(&agent, "default")?;

    let check = || async {
        get_ok(&application).await.context("the application lost a request")?;
        let log = send_json(&admin, "GET", "/api/v1/namespaces/default/pods/web/log", &Value::Null).await?;
        ensure!(log.0 == 200, "the API is unavailable: {log:?}");
        anyhow::Ok(())
    };
    eventually("the pod's log", check).await?;
    let requests = async {
        loop {
            timeout(RESPONSE_TIMEOUT, check()).await.context("a request stalled")??;
            tokio::time::sleep(Duration::from_millis(250)).await;
        }
    };
    let faults = async {
        tokio::try_join!(
            restarts_after(&cluster, "abort", "WorkerCrashed"),
            restarts_after(&cluster, "allocate", "OOMKilled"),
            restarts_after(&cluster, "garbage", "WorkerProtocolError"),
            restarts_after(&cluster, "hang", "WorkerUnresponsive"),
            is_deleted_during(&cluster, &agent, "spin"),
            is_deleted_during(&cluster, &agent, "hang"),
        )
    };
    let outcome: Result<()> = tokio::select! {
        lost = requests => lost,
        done = Box::pin(faults) => done.map(drop),
    };
    outcome?;
    ensure!(worker_of(&agent, "default")? == worker, "the application's worker was replaced");
    Ok(())
}

// Threat model: Worker confinement
#[tokio::test]
async fn workers_are_confined_start_on_demand_and_exit_with_the_node() -> Result<()> {
    let Some(cluster) = Cluster::local(&[], &[("NODE_SECRET", "hunter2")]) else { return Ok(()) };
    let node = cluster.process();
    cluster.sh("for name in running stopped unused; do kubectl create namespace $name; done");
    ensure!(children_of(node, "coracle-worker").is_empty(), "a node without pods has a worker");
    for pod in ["a -n running", "b -n running", "a -n stopped", "a -n unused"] {
        cluster.until(&format!("kubectl run {pod} --image coracle.local/samples/hello"), "created").await;
    }
    cluster.sh("kubectl wait --for condition=Ready pods --all -A --timeout 120s");
    let running = worker_of(node, "running")?;
    let stopped = worker_of(node, "stopped")?;
    let unused = worker_of(node, "unused")?;
    assert_eq!(children_of(node, "coracle-worker").len(), 3);

    for thread in fs::read_dir(format!("/proc/{running}/task"))? {
        let Ok(status) = fs::read_to_string(thread?.path().join("status")) else { continue };
        ensure!(status.contains("Seccomp:\t2\n") && status.contains("NoNewPrivs:\t1\n"), "{status}");
    }
    let read = |pid: i32, file: &str| fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap();
    let oom_score = |pid| read(pid, "oom_score_adj").trim().parse::<i32>().unwrap();
    assert!(oom_score(running) > oom_score(node.pid().as_raw_pid()));
    assert!(!read(running, "environ").contains("hunter2"));

    cluster.sh("kubectl delete pod a -n unused; kubectl delete pod b -n running");
    wait_for_exit(unused).await?;
    assert_eq!(worker_of(node, "running")?, running);

    // A stopped worker cannot notice that its channels are closed.
    signal(stopped, Signal::STOP);
    node.signal(Signal::KILL);
    wait_for_exit(stopped).await.inspect_err(|_| signal(stopped, Signal::KILL))?;
    wait_for_exit(running).await
}

#[tokio::test]
async fn state_and_streams_work_after_a_worker_is_killed() -> Result<()> {
    let Some(cluster) = Cluster::local(&[], &[]) else { return Ok(()) };
    fs::write(cluster.path("web.wasm"), GUEST_P2)?;
    let url = cluster.deploy("coracle deploy web.wasm --volume 10Mi");
    cluster.kubectl_apply(PREPARED_POD);
    let count = |url: &str| {
        ["sqlite,default", "increment,default,n"].map(|call| cluster.get(&format!("{url}/?{call}")))
    };
    assert_eq!(count(&url), ["1", "1"]);
    cluster.until("kubectl logs prepared", "found memory disk").await;

    signal(worker_of(cluster.process(), "default")?, Signal::KILL);
    // The memory volume is lost with the worker, so the init container runs again.
    cluster.until("kubectl logs prepared", "found memory disk disk").await;
    let restarts =
        "kubectl get pods -o 'jsonpath={range ..containerStatuses[*]}{.restartCount} {.ready},{end}'";
    cluster.until(restarts, "1 true,1 true,").await;
    let forward = cluster.kubectl("port-forward --address 127.0.0.1 deployment/web :8080");
    let (_forward, line) = spawn_until_line(forward, "Forwarding from ");
    assert_eq!(count(&format!("http://{}", line.trim_end_matches(" -> 8080"))), ["2", "2"]);

    // The input exceeds the buffers between the node and the worker.
    cluster.sh("seq 200000 > input; kubectl exec -i prepared -- cat < input | cmp - input");
    let failing = "kubectl exec prepared -c c -- sh -c 'echo oops >&2; exit 3' 2>&1 >/dev/null || true";
    assert_eq!(cluster.sh(failing), "oops\ncommand terminated with exit code 3");
    assert!(cluster.sh("echo typed | kubectl attach -i prepared").ends_with("read typed"));
    Ok(())
}

#[tokio::test]
async fn guide_checks_requires_and_turns_off_isolation() {
    let Some(mut machines) = Cluster::machines_with_kubectl() else { return };
    let server = SERVERS[0];
    let agent = AGENTS[0];
    let level = Support::detect().level();
    let section = |heading: &str| Steps::read("workload-isolation.md", heading);
    machines.start_server(server, "");
    let flags = format!("--node-ip {} {}", machines.ip(agent), machines.agent_join_flags());

    let require = format!("{} {flags}", section("Require full confinement").next());
    if level == Level::Full {
        machines.start_command(agent, &require);
    } else {
        let error = machines.failure(agent, &format!("{require} --node-name {agent}"));
        assert!(error.contains("full confinement of workloads is required"), "{error}");
        machines.start_command(agent, &format!("coracle agent {flags}"));
    }
    let mut check = section("Check the confinement level");
    let levels = check.next();
    machines.retry(server, &format!("{levels} | grep {level:?}")).await;
    // Unrelated findings, such as a full disk, also fail the command.
    assert!(machines.sh_on(server, &format!("{} || true", check.next())).contains("confinement"));

    machines.stop_machine(agent);
    machines.start_command(agent, &format!("{} {flags}", section("Turn off isolation").next()));
    machines.retry(server, &format!("{levels} | grep InProcess")).await;
    machines.sh_on(server, &section("Diagnose a worker exit").next());
}

/// Checks that a fault is reported with `reason`, and that the container restarts.
async fn restarts_after(cluster: &Cluster, fault: &str, reason: &str) -> Result<()> {
    let pods = start_victim(cluster, fault).await?;
    let _exec = trigger(&pods, fault).await;
    let namespace = format!("/api/v1/namespaces/{fault}");
    let events = format!("{namespace}/events?fieldSelector=involvedObject.name=victim,reason={reason}");
    cluster.until_object(&events, |list| list["items"][0]["type"] == "Warning").await?;

    let status = |pod: &Value| pod["status"]["containerStatuses"][0].clone();
    let has_restarted = |pod: &Value| status(pod)["restartCount"] == 1 && status(pod)["ready"] == true;
    let pod = cluster.until_object(&format!("{namespace}/pods/victim"), has_restarted).await?;
    let exit = status(&pod)["lastState"]["terminated"].take();
    let names_worker = exit["message"].as_str().is_some_and(|text| text.starts_with("the worker process "));
    ensure!(exit["reason"] == reason && exit["exitCode"] != 0 && names_worker, "{fault}: {exit}");
    ensure!(reason != "OOMKilled" || exit["exitCode"] == 137, "{exit}");
    run_command(&pods).await?;
    delete_victim(&pods).await
}

/// Checks that deleting the pod also stops a worker that spins or hangs.
async fn is_deleted_during(cluster: &Cluster, agent: &Process, fault: &str) -> Result<()> {
    let namespace = format!("{fault}-deleted");
    let pods = start_victim(cluster, &namespace).await?;
    let worker = worker_of(agent, &namespace)?;
    let user_ticks = || stat_field::<u64>(worker, 14).context("the worker has exited");
    let ticks_before = user_ticks()?;
    let _exec = trigger(&pods, fault).await;
    eventually(&format!("the worker to {fault}"), || async {
        match fault {
            "spin" => ensure!(user_ticks()? >= ticks_before + SPIN_TICKS),
            _ => ensure!(!matches!(timeout(HANG_TIME, run_command(&pods)).await, Ok(Ok(())))),
        }
        Ok(())
    })
    .await?;
    delete_victim(&pods).await.with_context(|| namespace.clone())?;
    wait_for_exit(worker).await.context(namespace)
}

/// Starts the pod `victim` in a new namespace.
async fn start_victim(cluster: &Cluster, namespace: &str) -> Result<Api<Pod>> {
    let container = json!({
        "name": "c", "image": "coracle.local/samples/toolbox", "command": ["sleep", "infinity"],
        "resources": {"limits": {"memory": "32Mi"}},
    });
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"namespace": namespace, "name": "victim"},
        "spec": {"terminationGracePeriodSeconds": 1, "containers": [container]},
    });
    cluster
        .apply_eventually(&format!("{{apiVersion: v1, kind: Namespace, metadata: {{name: {namespace}}}}}"))
        .await?;
    cluster.apply_eventually(&pod.to_string()).await?;
    cluster.ready(&format!("/api/v1/namespaces/{namespace}/pods/victim")).await?;
    let pods = Api::namespaced(cluster.client(), namespace);
    run_command(&pods).await?;
    Ok(pods)
}

/// Returns the exec session, unless the fault has already made it fail.
async fn trigger(pods: &Api<Pod>, fault: &str) -> Option<AttachedProcess> {
    pods.exec("victim", ["coracle-fault", fault], &AttachParams::default()).await.ok()
}

async fn run_command(pods: &Api<Pod>) -> Result<()> {
    let mut exec = pods.exec("victim", ["sh", "-c", ":"], &AttachParams::default()).await?;
    let status = json!(exec.take_status().unwrap().await);
    ensure!(status["status"] == "Success", "{status}");
    Ok(())
}

async fn delete_victim(pods: &Api<Pod>) -> Result<()> {
    pods.delete("victim", &DeleteParams::default()).await?;
    eventually("the pod to be deleted", || async {
        ensure!(pods.get_opt("victim").await?.is_none());
        Ok(())
    })
    .await
}

async fn wait_for_exit(worker: i32) -> Result<()> {
    eventually("the worker to exit", || async {
        // A container's init process might not reap orphans.
        let state = stat_field::<char>(worker, 3);
        ensure!(matches!(state, None | Some('Z')), "process {worker} is in state {state:?}");
        Ok(())
    })
    .await
}

fn signal(worker: i32, signal: Signal) {
    kill_process(Pid::from_raw(worker).unwrap(), signal).unwrap();
}
