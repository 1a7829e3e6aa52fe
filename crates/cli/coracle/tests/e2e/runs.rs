//! Runs modules, jobs and commands to completion, with curl and with the CLI.

use serde_json::{Value, json};

use crate::harness::{Cluster, Process, expect_exit};

pub(crate) const CLI: &[u8] = include_bytes!("../../../../../wasm-samples/prebuilt/cli.wasm");
const TOOLBOX: &str = "coracle.local/samples/toolbox:latest";

/// Writes a command that executes these instructions.
fn write_module(cluster: &Cluster, name: &str, instructions: &str) {
    let text = format!(r#"(module (memory (export "memory") 1) (func (export "_start") {instructions}))"#);
    std::fs::write(cluster.path(name), wat::parse_str(text).unwrap()).unwrap();
}

fn outcome(run: &Value) -> Value {
    json!([run["state"], run["reason"], run["exitCode"]])
}

// Threat model: Runs
#[tokio::test]
async fn modules_run_to_completion() {
    let Some(cluster) = Cluster::local(&[], &[]) else { return };
    std::fs::write(cluster.path("cli.wasm"), CLI).unwrap();
    let api = cluster.rest("ci --role deploy");
    let run = |query: &str, flags: &str| api.expect(201, &format!("POST runs?wait=true&{query}"), flags);

    // Every byte value survives, in both directions.
    let bytes: Vec<u8> = (0..=255).cycle().take(100_000).collect();
    std::fs::write(cluster.path("input"), &bytes).unwrap();
    let copied = run("arg=stdin&arg=err:note&arg=exit:3", "-F module=@cli.wasm -F stdin=@input");
    assert_eq!(outcome(&copied), json!(["Failed", "Exited", 3]));
    assert_eq!(copied["stderr"], "note\n");
    assert!(copied["stdout"].is_null() && copied["stdoutBase64"].is_string(), "{copied}");
    let stdout = api.curl(&format!("GET runs/{}/stdout", copied["name"].as_str().unwrap()), "");
    cluster.sh(&format!("{stdout} | cmp - input"));

    let variables = run("arg=env&env=A=$(B)", "-T cli.wasm");
    assert!(variables["stdout"].as_str().unwrap().starts_with("A=$(B)\n"), "{variables}");
    assert_eq!(run("arg=ls:/var/run/secrets", "-T cli.wasm")["exitCode"], 1);

    write_module(&cluster, "trap.wasm", "unreachable");
    write_module(&cluster, "spin.wasm", "(loop $again (br $again))");
    write_module(&cluster, "grow.wasm", "(drop (memory.grow (i32.const 4096))) unreachable");
    assert_eq!(outcome(&run("", "-T trap.wasm")), json!(["Failed", "Trap", 139]));
    assert_eq!(outcome(&run("timeLimit=1s", "-T spin.wasm")), json!(["Failed", "Timeout", 137]));
    assert_eq!(outcome(&run("memory=16Mi", "-T grow.wasm")), json!(["Failed", "OutOfMemory", 137]));

    let events = cluster.sh(&api.curl("POST runs?stream=true&arg=echo:one&arg=exit:2", "-T cli.wasm"));
    let events: Vec<Value> = events.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(events[1], json!({"stdout": "one\n"}));
    assert_eq!(events[2]["run"]["exitCode"], 2);

    // The cluster's DNS name resolves, and its port is reachable, only with `network`.
    let connect =
        format!("coracle run {TOOLBOX} $FLAG -- sh -c 'nslookup kubernetes.default.svc.cluster.local'");
    cluster.sh(&format!("FLAG=--network; {connect}"));
    cluster.sh(&format!("if {connect}; then exit 1; fi"));

    // The CLI pipes more than a request or a log could hold.
    std::fs::write(cluster.path("large"), bytes.repeat(120)).unwrap();
    cluster.sh("coracle run cli.wasm -- stdin < large > copy; cmp large copy");
    let (stdout, stderr) = expect_exit(7, &mut cluster.script("coracle run cli.wasm -- echo:a err:b exit:7"));
    assert_eq!(stdout, "a\n");
    assert!(stderr.ends_with("b\n"), "{stderr}");
    assert!(expect_exit(139, &mut cluster.script("coracle run trap.wasm")).1.contains("trapped"));

    // Runs with the same limits share a pod, whatever their module and arguments, and even after the controller has
    // taken over a slow one.
    let pod = run("memory=48Mi", "-T trap.wasm")["pod"].clone();
    for step in ["sleep:1200", "pwd"] {
        assert_eq!(run(&format!("memory=48Mi&arg={step}"), "-T cli.wasm")["pod"], pod, "{step}");
    }
    assert_eq!(cluster.sh("kubectl get jobs -o name"), "");

    // A run that a quota could never admit is rejected. Others take turns.
    cluster
        .sh("kubectl create namespace small; kubectl -n small create quota small --hard limits.memory=32Mi");
    cluster.until("kubectl -n small get quota small -o jsonpath='{.status.hard}'", "32Mi").await;
    let start = "coracle run -n small cli.wasm --detach";
    assert!(expect_exit(1, &mut cluster.script(start)).1.contains("exceeded quota"));
    let first = cluster.sh(&format!("{start} --memory 32Mi -- sleep:600000"));
    cluster.until(&format!("kubectl -n small get run {first}"), "Running").await;
    let second = cluster.sh(&format!("{start} --memory 24Mi -- echo:second"));
    cluster.until(&format!("kubectl -n small get run {second} -o yaml"), "exceeded quota").await;
    cluster.sh(&format!("coracle app runs cancel {first} -n small --modules"));
    assert_eq!(cluster.sh(&format!("coracle app runs show {second} -n small --modules")), "second");
}

// Threat model: Runs
#[tokio::test]
async fn files_go_in_and_out() {
    let Some(cluster) = Cluster::shared_with_tools() else { return };
    cluster.sh("coracle deploy coracle.local/samples/cli --name files --type job");
    let api = cluster.rest("ci --role deploy");
    let run =
        |query: &str, flags: &str| api.expect(201, &format!("POST apps/files/runs?wait=true&{query}"), flags);
    let path_of = |run: &Value| format!("apps/files/runs/{}", run["name"].as_str().unwrap());

    // A small result is in the response, and a link is reported instead of followed.
    cluster.write("in.csv", "a,b");
    let steps = "arg=cat:data/in.csv&arg=write:/output/sum.txt=3&arg=symlink:/etc/hosts=/output/link";
    let small = run(steps, "-F 'file=@in.csv;filename=data/in.csv'");
    assert_eq!(small["stdout"], "a,b");
    assert_eq!(small["files"], json!([{"path": "sum.txt", "size": 1, "content": "3"}]));
    assert!(small["filesError"].as_str().unwrap().contains("link"), "{small}");
    assert_eq!(api.expect(200, &format!("GET {}", path_of(&small)), ""), small);
    api.expect(404, &format!("GET {}/files/link", path_of(&small)), "");
    assert_eq!(run("arg=cat:data/in.csv", "")["exitCode"], 1, "the next run has none of the files");

    // Large files pass through the registry if the run is stored first. A retry has its input.
    let bytes: Vec<u8> = (0..=250).cycle().take(3 << 20).collect();
    std::fs::write(cluster.path("large"), bytes).unwrap();
    let steps = "arg=cat:large&arg=rename:large=/output/copy&arg=exit:1";
    let large = run(&format!("{steps}&retries=1"), "-F file=@large");
    assert_eq!(json!([large["attempts"], large["truncated"]]), json!([2, true]), "{}", large["message"]);
    assert_eq!(large["files"], json!([{"path": "copy", "size": 3 << 20}]));

    // The result does not depend on the pod.
    cluster.sh("kubectl delete pods --all");
    for part in ["stdout", "files/copy"] {
        cluster.sh(&format!("{} | cmp - large", api.curl(&format!("GET {}/{part}", path_of(&large)), "")));
    }
    cluster.sh("coracle run -a files --file large --output-dir out -- rename:large=/output/a </dev/null; cmp large out/a");

    for form in
        ["-F 'file=@in.csv;filename=../a'", "-F file=@in.csv -F file=@in.csv", "-F file=text", "-F other=1"]
    {
        api.expect(400, "POST apps/files/runs", form);
    }
    let keyed = |code, file: &str| {
        api.expect(
            code,
            "POST apps/files/runs?wait=true",
            &format!("-H 'Idempotency-Key: a' -F 'file=@{file};filename=a'"),
        )
    };
    assert_eq!(keyed(201, "in.csv"), keyed(201, "in.csv"));
    keyed(422, "large");
}

// Threat model: Runs
#[tokio::test]
async fn a_run_outlasts_a_release_but_not_its_pod() {
    let Some(cluster) = Cluster::shared_with_tools() else { return };
    let deploy =
        "coracle deploy coracle.local/samples/cli --name slow --type job -- echo:started sleep:600000";
    cluster.sh(deploy);
    let api = cluster.rest("ci --role deploy");

    // The client stops waiting, so the run is stored and the controller follows it.
    let run = api.expect(202, "POST apps/slow/runs?wait=true&timeout=500ms", "");
    let path = format!("apps/slow/runs/{}", run["name"].as_str().unwrap());
    let mut follower =
        Process::spawn(&mut cluster.script(&api.curl(&format!("GET {path}/stdout?follow=true"), "-N")));
    follower.wait_for_line("started");

    cluster.sh(&format!("{deploy} echo:second"));
    let running = api.expect(200, &format!("GET {path}"), "");
    assert_eq!(json!([running["state"], running["stdout"]]), json!(["Running", "started\n"]));

    cluster.sh(&format!("kubectl delete pod {}", running["pod"].as_str().unwrap()));
    let ended = api.expect(200, &format!("GET {path}?wait=true"), "");
    assert_eq!(outcome(&ended), json!(["Failed", "Interrupted", null]));
    assert_eq!(json!([ended["attempts"], ended["stdout"]]), json!([1, "started\n"]));
    follower.wait();

    let change =
        format!("kubectl patch run {} --type merge -p '{{\"status\": {{\"exitCode\": 0}}}}'", run["name"]);
    expect_exit(1, &mut cluster.script(&change));
}

// Threat model: Runs
#[tokio::test]
async fn jobs_run_with_the_run_role() {
    let Some(cluster) = Cluster::local(&[], &[]) else { return };
    std::fs::write(cluster.path("cli.wasm"), CLI).unwrap();
    cluster.sh("coracle deploy cli.wasm --name echo --type job -- stdin");
    let api = cluster.rest("caller --role run --app echo");

    let run = api.expect(201, "POST apps/echo/runs?wait=true", "-d hello");
    assert_eq!(outcome(&run), json!(["Succeeded", "Exited", 0]));
    assert_eq!(run["stdout"], "hello");
    for query in
        ["arg=env", "env=A=1", "timeLimit=1s", "retries=1", "memory=1Gi", "retention=2h", "command=cli"]
    {
        api.expect(403, &format!("POST apps/echo/runs?{query}"), "");
    }
    api.expect(403, "POST runs", "-T cli.wasm");

    let keyed = |code, input: &str| {
        api.expect(
            code,
            "POST apps/echo/runs?wait=true",
            &format!("-H 'Idempotency-Key: order-1' -d {input}"),
        )
    };
    assert_eq!(keyed(201, "first"), keyed(201, "first"));
    assert_eq!(keyed(422, "second")["reason"], "IdempotencyKeyReused");
    assert_eq!(api.expect(200, "GET apps/echo/runs", "")["items"].as_array().unwrap().len(), 2);

    cluster.sh("coracle deploy cli.wasm --name echo --run-overrides");
    api.expect(403, "POST apps/echo/runs?command=cli", "");
    api.expect(403, "POST apps/echo/runs", "-F file=@cli.wasm");

    // One token can have more runs in flight than other requests.
    let start = api.curl("POST apps/echo/runs?wait=true&arg=sleep:20", "-o /dev/null -w '%{http_code}\\n'");
    let url = start.split_whitespace().find(|word| word.contains("/runs?")).unwrap();
    let burst =
        format!("{start} --parallel --parallel-max 100 {}", format!("-o /dev/null {url} ").repeat(99));
    assert_eq!(cluster.sh(&format!("{burst} | uniq")), "201");
    let slow = api.expect(202, "POST apps/echo/runs?arg=echo:started&arg=sleep:600000&retention=10s", "");
    let path = format!("apps/echo/runs/{}", slow["name"].as_str().unwrap());
    cluster.until(&api.curl(&format!("GET {path}/stdout"), ""), "started").await;
    let canceled = api.expect(200, &format!("POST {path}/cancel?wait=true"), "");
    assert_eq!(json!([canceled["reason"], canceled["stdout"]]), json!(["Canceled", "started\n"]));

    let retried = api.expect(201, "POST apps/echo/runs?wait=true&arg=exit:1&retries=1", "");
    assert_eq!(json!([retried["state"], retried["attempts"]]), json!(["Failed", 2]));
    cluster.until(&api.curl(&format!("GET {path}"), ""), "NotFound").await;

    // A run that no node can take says so, and can be canceled.
    cluster.sh("kubectl cordon -l kubernetes.io/hostname; kubectl delete pods --all");
    let waiting = api.expect(202, "POST apps/echo/runs", "");
    let path = format!("apps/echo/runs/{}", waiting["name"].as_str().unwrap());
    cluster.until(&api.curl(&format!("GET {path}"), ""), "waiting for a node").await;
    let canceled = api.expect(200, &format!("POST {path}/cancel?wait=true"), "");
    assert_eq!(json!([canceled["reason"], canceled["attempts"]]), json!(["Canceled", 0]));
}

// Threat model: Runs
#[tokio::test]
async fn commands_and_release_commands() {
    let Some(cluster) = Cluster::shared_with_tools() else { return };
    let deploy = |release_command: &str| {
        let worker = "sh -c 'echo start >> /data/log; sleep 600'";
        let flags = "--name app --type worker --volume 1Mi --health-timeout 1s --drain-timeout 1s";
        format!(
            "coracle deploy {TOOLBOX} {flags} --release-command \"sh -c '{release_command}'\" -- {worker}"
        )
    };
    cluster.sh(&deploy("echo migrate >> /data/log"));
    let log = || cluster.sh("coracle app exec -a app -- cat /data/log");
    assert_eq!(log(), "migrate\nstart\nstart");

    // A client that is killed leaves no running pod.
    let script = "exec coracle app exec -a app -- sh -c 'echo running; sleep 600'";
    let mut client = Process::spawn(&mut cluster.script(script));
    client.wait_for_line("running");
    client.stop_with(rustix::process::Signal::KILL);
    let active =
        "kubectl get pods -l apps.coracle.dev/run=command --field-selector status.phase=Running -o name";
    cluster.until(&format!("echo \"<$({active})>\""), "<>").await;

    // Commands are hidden from other roles, and their output is not logged.
    assert_eq!(cluster.rest("viewer --role view").expect(200, "GET apps/app/runs", "")["items"], json!([]));
    let request = "POST apps/app/runs?wait=true&command=echo&command=running";
    assert_eq!(cluster.rest("deployer --role deploy").expect(201, request, "")["stdout"], "running\n");
    assert!(!cluster.sh("coracle app logs app").contains("running"));

    // A release stops a command that uses its volume, and fails with its own command.
    let mut client = Process::spawn(&mut cluster.script(script));
    client.wait_for_line("running");
    let error = expect_exit(1, &mut cluster.script(&deploy("echo no such table; exit 4"))).1;
    for expected in
        ["the release command failed", "exit code 4", "no such table", "release 1 is still serving"]
    {
        assert!(error.contains(expected), "{expected}: {error}");
    }
    assert_eq!(client.wait().code(), Some(125));
}

#[tokio::test]
async fn a_restore_neither_repeats_nor_hides_a_run() {
    let Some(mut machines) = Cluster::machines_with_kubectl() else { return };
    machines.start_server("server-1", "");
    let token = machines.sh_on("server-1", "coracle join-token create --agent");
    machines.start_agent("agent-1", &format!("--server https://192.0.2.1:6443 --token {token}"));
    let start = "coracle run coracle.local/samples/cli --detach";

    // The backup has an idle pod, and a run that waits for room in its quota.
    machines.sh_on(
        "server-1",
        "kubectl create namespace small; kubectl -n small create quota small --hard pods=1",
    );
    machines
        .retry("server-1", "kubectl -n small get quota small -o jsonpath='{.status.hard}' | grep pods")
        .await;
    let first = machines.sh_on("server-1", &format!("{start} -n small -- sleep:600000"));
    machines.retry("server-1", &format!("kubectl -n small get run {first} | grep Running")).await;
    let pending = machines.sh_on("server-1", &format!("{start} -n small -- pwd"));
    machines.sh_on("server-1", &format!("coracle app runs show --modules $({start} -- pwd)"));
    machines.sh_on("server-1", "coracle backup create --output backup.tar");

    let later = machines.sh_on("server-1", &format!("{start} -- sleep:600000"));
    machines.retry("server-1", &format!("kubectl get run {later} | grep Running")).await;
    machines.stop_machine("server-1");
    // Objects have their time of creation in seconds.
    machines.sh_on("server-1", "coracle backup restore backup.tar --force; sleep 1");
    machines.start_server("server-1", "");

    machines
        .retry("server-1", &format!("kubectl -n small get run {pending} -o yaml | grep Interrupted"))
        .await;
    machines.retry("server-1", "test -z \"$(kubectl get pods -o name)\"").await;
    machines.sh_on("server-1", &format!("kubectl -n small get run {first} | grep Running"));
}
