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

    // A quota rejects the request itself.
    cluster.sh("kubectl create quota small --hard limits.memory=32Mi");
    cluster.until("kubectl get quota small -o jsonpath='{.status.hard}'", "32Mi").await;
    api.expect(403, "POST runs", "-T trap.wasm");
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
    let slow = api.expect(202, "POST apps/echo/runs?arg=echo:started&arg=sleep:600000&retention=10s", "");
    let path = format!("apps/echo/runs/{}", slow["name"].as_str().unwrap());
    cluster.until(&api.curl(&format!("GET {path}/stdout"), ""), "started").await;
    let canceled = api.expect(200, &format!("POST {path}/cancel?wait=true"), "");
    assert_eq!(json!([canceled["reason"], canceled["stdout"]]), json!(["Canceled", "started\n"]));

    let retried = api.expect(201, "POST apps/echo/runs?wait=true&arg=exit:1&retries=1", "");
    assert_eq!(json!([retried["state"], retried["attempts"]]), json!(["Failed", 2]));
    cluster.until(&api.curl(&format!("GET {path}"), ""), "NotFound").await;

    // Runs that no node can take accumulate only up to a limit.
    cluster.sh("kubectl cordon -l kubernetes.io/hostname");
    let start = api.curl("POST apps/echo/runs", "-o /dev/null -w '%{http_code}\\n'");
    let codes = cluster.sh(&format!("for i in $(seq 65); do {start}; done | uniq"));
    assert_eq!(codes, "202\n429");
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
