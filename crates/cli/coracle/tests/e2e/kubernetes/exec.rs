//! Exec, attach, file copy and port forwarding, with various clients.

use std::path::Path;
use std::process::{Output, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use coracle_test_support::{captured, home_variables, python_client, tool};
use coracle_testkit::eventually;
use k8s_openapi::api::core::v1::{Event, Pod};
use kube::Api;
use kube::api::{DeleteParams, ListParams, LogParams};
use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};

use crate::harness::Cluster;
use crate::kubernetes::kubectl::versions;
use crate::kubernetes::registry::{Archive, CONFIG, LAYER, tar};

const TOOLBOX: &str = include_str!(concat!(env!("CORACLE_ROOT"), "wasm-samples/toolbox.yaml"));
const HELLO: &str = "apiVersion: v1
kind: Pod
metadata: {name: web}
spec:
  containers: [{name: web, image: 'coracle.local/samples/hello:latest', ports: [{containerPort: 8080}]}]
";

const READER: &str = "apiVersion: v1
kind: Pod
metadata: {name: reader}
spec:
  containers: [{name: c, image: 'coracle.local/samples/toolbox:latest', command: [cat], stdin: true}]
";

/// Runs kubectl with `input` on stdin.
async fn with_input(cluster: &Cluster, program: &Path, args: &[&str], input: &[u8]) -> Result<Output> {
    let mut child = Command::new(program)
        .args(args)
        .env("KUBECONFIG", cluster.kubeconfig())
        .envs(home_variables(&cluster.path("home")))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let mut stdin = child.stdin.take().context("no standard input")?;
    let write = async {
        // Ignore write errors: the program may exit before reading all input.
        let _ = stdin.write_all(input).await;
        drop(stdin);
    };
    let (output, ()) = tokio::join!(child.wait_with_output(), write);
    Ok(output?)
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

async fn toolbox() -> Result<Cluster> {
    let cluster = Cluster::shared();
    cluster.apply(TOOLBOX).await?;
    cluster.ready_pod(cluster.namespace(), "toolbox").await?;
    Ok(cluster)
}

#[tokio::test]
async fn commands_have_streams_and_exit_codes() -> Result<()> {
    let Some(program) = tool("kubectl") else { return Ok(()) };
    let cluster = toolbox().await?;
    let long: Vec<u8> = (0..200_000_u32).flat_map(|n| n.to_be_bytes()).collect();
    for program in versions(&program)? {
        let exec = async |args: &[&str], input: &[u8]| {
            let args = [&["exec", "-i", "toolbox", "--"], args].concat();
            let output = with_input(&cluster, &program, &args, input).await?;
            anyhow::Ok((output.status.code(), output.stdout, text(&output.stderr)))
        };
        let (code, out, err) = exec(&["sh", "-c", "echo to $HOSTNAME; echo oops >&2; exit 7"], b"").await?;
        ensure!(
            code == Some(7) && text(&out) == "to toolbox\n" && err.starts_with("oops\n"),
            "{code:?} {err}"
        );
        let rules = "A=; echo ${A-a}${A:-b}${A:+c}${B:=d}$B; echo ${A:?is missing}; echo never";
        let (code, out, err) = exec(&["sh", "-c", rules], b"").await?;
        ensure!(code == Some(2) && text(&out) == "bdd\n" && err.contains("A: is missing"), "{code:?} {err}");
        let script =
            "F=a/b.tar.gz; case ${F##*.} in tar) ;; g[a-z] | zip) printf '%s %03d\\n' ${F%%.*} ${#F};; esac";
        let (code, out, err) = exec(&["sh", "-c", script], b"").await?;
        ensure!(code == Some(0) && text(&out) == "a/b 010\n", "{code:?} {err}");
        let (code, out, err) = exec(&["cat"], &long).await?;
        ensure!(code == Some(0) && out == long, "{} of {} bytes, {err}", out.len(), long.len());
        let (code, _, err) = exec(&["no-such-tool"], b"").await?;
        ensure!(code == Some(127) && err.contains("no-such-tool: not found"), "{code:?} {err}");

        let output = cluster.run_raw(&program, &["exec", "toolbox", "-c", "other", "--", "ls"]).await?;
        ensure!(text(&output.stderr).contains("container other is not valid for pod toolbox"), "{output:?}");
    }
    Ok(())
}

#[tokio::test]
async fn any_program_of_an_image_can_be_executed() -> Result<()> {
    let Some(program) = tool("kubectl") else { return Ok(()) };
    let cluster = Cluster::shared();
    let image = format!("example.test/{}:v1", cluster.unique_name("tools"));
    let files = [
        (
            "bin/toolbox.wasm".to_owned(),
            &include_bytes!(concat!(env!("CORACLE_ROOT"), "images/prebuilt/toolbox.wasm"))[..],
        ),
        (
            "usr/bin/cli.wasm".to_owned(),
            include_bytes!(concat!(env!("CORACLE_ROOT"), "wasm-samples/prebuilt/cli.wasm")),
        ),
    ];
    let config = json!({"os": "wasip1", "architecture": "wasm", "config": {"Entrypoint": ["toolbox", "sleep", "infinity"]}});
    let mut archive = Archive::new();
    archive.image(&image, (CONFIG, &config), &[(LAYER, tar(&files)?)]);
    archive.write(&cluster.path("tools.tar"))?;
    cluster.load_archive(&cluster.path("tools.tar"))?;
    cluster
        .apply(&format!(
            "{{apiVersion: v1, kind: Pod, metadata: {{name: tools}}, spec: {{containers: [{{name: c, image: '{image}'}}]}}}}"
        ))
        .await?;
    cluster.ready_pod(cluster.namespace(), "tools").await?;
    let exec = async |command: &[&str]| {
        cluster.run_raw(&program, &[&["exec", "tools", "--"], command].concat()).await
    };
    for name in ["cli", "cli.wasm", "/usr/bin/cli.wasm"] {
        let output = exec(&[name, "echo:from the other one", "exit:3"]).await?;
        ensure!(output.status.code() == Some(3), "{output:?}");
        ensure!(text(&output.stdout).contains("from the other one"), "{output:?}");
    }
    let output = exec(&["nothing", "x"]).await?;
    ensure!(!output.status.success() && text(&output.stderr).contains("nothing"), "{output:?}");
    Ok(())
}

#[tokio::test]
async fn files_are_copied_both_ways() -> Result<()> {
    let Some(program) = tool("kubectl") else { return Ok(()) };
    let cluster = toolbox().await?;
    let path = |name: &str| cluster.path(name).display().to_string();
    let content: Vec<u8> = (0..100_000_u32).flat_map(|n| n.wrapping_mul(n).to_le_bytes()).collect();
    std::fs::create_dir_all(path("there/deep/er"))?;
    std::fs::write(path("there/deep/er/file"), &content)?;
    std::fs::write(path(&format!("there/{}", "long".repeat(40))), "named at length")?;
    for (index, program) in versions(&program)?.iter().enumerate() {
        let there = path("there");
        let back = path(&format!("back-{index}"));
        cluster.run(program, &["cp", &there, &format!("toolbox:/data/{index}")]).await?;
        let listed =
            cluster.run(program, &["exec", "toolbox", "--", "ls", &format!("/data/{index}/deep")]).await?;
        ensure!(listed == "er\n", "{listed}");
        cluster.run(program, &["cp", &format!("toolbox:/data/{index}"), &back]).await?;
        ensure!(std::fs::read(format!("{back}/deep/er/file"))? == content);
        ensure!(std::fs::read_to_string(format!("{back}/{}", "long".repeat(40)))? == "named at length");
    }
    Ok(())
}

#[tokio::test]
async fn attaches_to_stdin_and_stdout() -> Result<()> {
    let Some(program) = tool("kubectl") else { return Ok(()) };
    let cluster = Cluster::shared();
    for (index, program) in versions(&program)?.iter().enumerate() {
        let name = format!("reader-{index}");
        cluster
            .apply(&format!(
                "apiVersion: v1
kind: Pod
metadata: {{name: {name}}}
spec:
  restartPolicy: Never
  containers:
  - {{name: c, image: 'coracle.local/samples/toolbox:latest', command: [cat], stdin: true, stdinOnce: true}}
"
            ))
            .await?;
        cluster.ready_pod(cluster.namespace(), &name).await?;
        let output = with_input(&cluster, program, &["attach", "-i", &name], b"one\ntwo\n").await?;
        ensure!(output.status.success() && output.stdout == b"one\ntwo\n", "{output:?}");
        let pods: Api<Pod> = Api::default_namespaced(cluster.client());
        eventually("the process to exit at EOF", || async {
            let phase = pods.get(&name).await?.status.and_then(|status| status.phase);
            ensure!(phase.as_deref() == Some("Succeeded"), "{phase:?}");
            Ok(())
        })
        .await?;
        ensure!(pods.logs(&name, &LogParams::default()).await? == "one\ntwo\n");
    }
    // A shared stdin stays open, and a client detaches once it has sent its input.
    cluster.apply(READER).await?;
    cluster.ready_pod(cluster.namespace(), "reader").await?;
    let pods: Api<Pod> = Api::default_namespaced(cluster.client());
    for (line, all) in [("one\n", "one\n"), ("two\n", "one\ntwo\n")] {
        let output = with_input(&cluster, &program, &["attach", "-i", "reader"], line.as_bytes()).await?;
        ensure!(output.status.success(), "{output:?}");
        eventually("the process to read the input", || async {
            let log = pods.logs("reader", &LogParams::default()).await?;
            ensure!(log == all, "{log}");
            Ok(())
        })
        .await?;
    }
    Ok(())
}

/// A `kubectl port-forward` process. It exits if its stdout is closed.
struct Forwarder {
    _kubectl: Child,
    _stdout: Lines<BufReader<ChildStdout>>,
    /// The local port that it chose.
    port: u16,
}

async fn forward(cluster: &Cluster, program: &Path, to: &str) -> Result<Forwarder> {
    let mut child = Command::new(program)
        .args(["port-forward", "pod/web", to])
        .env("KUBECONFIG", cluster.kubeconfig())
        .envs(home_variables(&cluster.path("home")))
        .stdout(Stdio::piped())
        .stderr(captured())
        .kill_on_drop(true)
        .spawn()?;
    let mut lines = BufReader::new(child.stdout.take().context("no output")?).lines();
    let line = lines.next_line().await?.context("kubectl did not report a forwarded port")?;
    let port = line.split(" -> ").next().and_then(|from| from.rsplit(':').next()?.parse().ok());
    Ok(Forwarder { _kubectl: child, _stdout: lines, port: port.context(line)? })
}

#[tokio::test]
async fn ports_are_forwarded() -> Result<()> {
    let Some(program) = tool("kubectl") else { return Ok(()) };
    let cluster = Cluster::shared();
    cluster.apply(HELLO).await?;
    cluster.ready_pod(cluster.namespace(), "web").await?;
    for program in versions(&program)? {
        let web = forward(&cluster, &program, ":8080").await?;
        for _ in 0..20 {
            let (code, body) = cluster.http_get([127, 0, 0, 1].into(), web.port, "/").await?;
            ensure!(code == 200 && !body.is_empty(), "{code} {body}");
        }
        let nobodys = forward(&cluster, &program, ":81").await?;
        ensure!(cluster.http_get([127, 0, 0, 1].into(), nobodys.port, "/").await.is_err());
    }
    Ok(())
}

#[tokio::test]
async fn the_python_clients_streams() -> Result<()> {
    let Some(python) = python_client() else { return Ok(()) };
    let cluster = toolbox().await?;
    cluster.apply(HELLO).await?;
    cluster.ready_pod(cluster.namespace(), "web").await?;
    let script = concat!(env!("CORACLE_ROOT"), "tests/python/streams.py");
    cluster.run(Path::new(&python), &[script]).await?;
    Ok(())
}

/// As in kube-apiserver, read access does not allow exec, however the stream is opened.
// Threat model: Privilege escalation
#[tokio::test]
async fn read_permission_does_not_allow_exec() -> Result<()> {
    let Some(program) = tool("kubectl") else { return Ok(()) };
    let cluster = toolbox().await?;
    let role = |verbs: &str| {
        format!(
            "apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{name: exec}}
rules:
- {{apiGroups: [''], resources: [pods], verbs: [get]}}
- {{apiGroups: [''], resources: [pods/exec], verbs: [{verbs}]}}
"
        )
    };
    cluster.apply(&role("get")).await?;
    let user = cluster.unique_name("ann");
    let binding = format!(
        "apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{name: exec}}
roleRef: {{apiGroup: rbac.authorization.k8s.io, kind: Role, name: exec}}
subjects: [{{apiGroup: rbac.authorization.k8s.io, kind: User, name: {user}}}]
"
    );
    cluster.apply(&binding).await?;
    let programs = versions(&program)?;
    let exec = ["exec", "--as", user.as_str(), "toolbox", "--", "echo", "in"];
    for program in &programs {
        let output = cluster.run_raw(program, &exec).await?;
        let messages = text(&output.stderr);
        ensure!(
            !output.status.success() && messages.contains("cannot create resource \"pods/exec\""),
            "{messages}"
        );
    }
    cluster.apply(&role("get, create")).await?;
    for program in &programs {
        eventually("the role to take effect", || async {
            ensure!(cluster.run(program, &exec).await? == "in\n");
            Ok(())
        })
        .await?;
    }
    Ok(())
}

#[tokio::test]
async fn admission_policies_apply_to_exec() -> Result<()> {
    let Some(program) = tool("kubectl") else { return Ok(()) };
    let cluster = toolbox().await?;
    let policy = "apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: NAMESPACE-no-rm}
spec:
  matchConstraints:
    namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: NAMESPACE}}
    resourceRules: [{apiGroups: [''], apiVersions: [v1], operations: [CONNECT], resources: [pods/exec]}]
  validations: [{expression: \"object.command[0] != 'rm'\", message: 'nothing is removed here'}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: NAMESPACE-no-rm}
spec: {policyName: NAMESPACE-no-rm, validationActions: [Deny]}
";
    cluster.apply(&policy.replace("NAMESPACE", cluster.namespace())).await?;
    for program in versions(&program)? {
        eventually("the policy to be accepted", || async {
            let output = cluster.run_raw(&program, &["exec", "toolbox", "--", "rm", "/data/x"]).await?;
            let messages = text(&output.stderr);
            ensure!(!output.status.success() && messages.contains("nothing is removed here"), "{messages}");
            Ok(())
        })
        .await?;
        ensure!(cluster.run(&program, &["exec", "toolbox", "--", "echo", "in"]).await? == "in\n");
    }
    Ok(())
}

#[tokio::test]
async fn probes_and_hooks_execute_commands() -> Result<()> {
    let cluster = Cluster::shared();
    cluster
        .apply(
            "apiVersion: v1
kind: Pod
metadata: {name: hooked}
spec:
  containers:
  - name: c
    image: coracle.local/samples/toolbox:latest
    command: [sh, -c, 'until test -e /data/stop; do sleep 0.05; done; cat /data/stop']
    volumeMounts: [{name: data, mountPath: /data}]
    lifecycle:
      postStart: {exec: {command: [sh, -c, 'echo begun > /data/begun']}}
      preStop: {exec: {command: [sh, -c, 'echo asked to stop > /data/stop; sleep 600']}}
    readinessProbe: {exec: {command: [grep, begun, /data/begun]}, timeoutSeconds: 60, periodSeconds: 1}
  - name: sick
    image: coracle.local/samples/toolbox:latest
    command: [sleep, infinity]
    livenessProbe: {exec: {command: [sh, -c, 'echo I am unwell; exit 3']}, timeoutSeconds: 60, periodSeconds: 1, failureThreshold: 1}
  terminationGracePeriodSeconds: 300
  volumes: [{name: data, emptyDir: {}}]
",
        )
        .await?;
    let pods: Api<Pod> = Api::default_namespaced(cluster.client());
    let events: Api<Event> = Api::default_namespaced(cluster.client());
    eventually("a ready container, and one that is restarted", || async {
        let statuses =
            pods.get("hooked").await?.status.and_then(|s| s.container_statuses).unwrap_or_default();
        let [c, sick] = statuses.as_slice() else { bail!("{statuses:?}") };
        ensure!(c.ready && sick.restart_count > 0, "{statuses:?}");
        let messages = events.list(&ListParams::default()).await?.items;
        let messages: Vec<String> = messages.into_iter().filter_map(|event| event.message).collect();
        ensure!(
            messages.iter().any(|text| text.contains("Liveness probe failed: I am unwell")),
            "{messages:?}"
        );
        Ok(())
    })
    .await?;
    let started_at = std::time::Instant::now();
    pods.delete("hooked", &DeleteParams::default()).await?;
    let mut last = String::new();
    while let Ok(log) =
        pods.logs("hooked", &LogParams { container: Some("c".into()), ..Default::default() }).await
    {
        last = log;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    // The hook told the container to stop, and the hook's sleep ended with the container.
    ensure!(last.is_empty() || last == "asked to stop\n", "{last}");
    eventually("the pod to be deleted", || async {
        ensure!(pods.get_opt("hooked").await?.is_none());
        Ok(())
    })
    .await?;
    ensure!(
        started_at.elapsed().as_secs() < 120,
        "the hook delayed pod deletion: {:?}",
        started_at.elapsed()
    );
    Ok(())
}
