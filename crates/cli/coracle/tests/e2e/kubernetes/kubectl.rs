//! Tests with an unmodified kubectl.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context as _, Result, ensure};
use coracle_test_support::{home_variables, tool};
use coracle_testkit::eventually;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::sync::Mutex;

use crate::harness::Cluster;

const HELLO: &str = concat!(env!("CORACLE_ROOT"), "wasm-samples/hello.yaml");
/// The directory of the session script and its manifests.
const SESSION_DIR: &str = concat!(env!("CORACLE_ROOT"), "tests/kubectl");
const SESSION: &str = include_str!(concat!(env!("CORACLE_ROOT"), "tests/kubectl/session.txt"));
/// Older and newer versions, which some machines install alongside kubectl.
const VERSIONS: [&str; 3] = ["kubectl.1.27", "kubectl.1.30", "kubectl.1.33"];

/// Returns the versioned kubectl binaries next to `program`, or just `program` if there are none.
pub(crate) fn versions(program: &Path) -> Result<Vec<PathBuf>> {
    let directory = program.canonicalize()?.parent().context("kubectl has no parent directory")?.to_owned();
    let programs: Vec<PathBuf> =
        VERSIONS.iter().map(|version| directory.join(version)).filter(|path| path.is_file()).collect();
    Ok(if programs.is_empty() { vec![program.to_owned()] } else { programs })
}

async fn kubectl(cluster: &Cluster, program: &Path, line: &str) -> Result<String> {
    let arguments: Vec<&str> = line.split(' ').collect();
    cluster.run(program, &arguments).await
}

#[tokio::test]
async fn deploys_scales_and_rolls_back() -> Result<()> {
    let Some(program) = tool("kubectl") else { return Ok(()) };
    let cluster = Cluster::start().await?;
    let run = |line: String| {
        let cluster = &cluster;
        let program = &program;
        async move { kubectl(cluster, program, &line).await }
    };

    ensure!(run("version -o json".into()).await?.contains("v1.37."));
    let applied = run(format!("apply -f {HELLO}")).await?;
    ensure!(
        applied.contains("deployment.apps/hello created") && applied.contains("service/hello created"),
        "{applied}"
    );
    let again = run(format!("apply -f {HELLO}")).await?;
    ensure!(again.contains("deployment.apps/hello unchanged"), "{again}");
    run("rollout status deployment/hello --timeout=120s".into()).await?;
    run("wait --for=condition=Available deployment/hello --timeout=120s".into()).await?;

    let pods = run("get pods -A -o wide".into()).await?;
    let header = pods.lines().next().unwrap_or_default();
    for column in ["NAMESPACE", "NAME", "READY", "STATUS", "RESTARTS", "AGE", "IP", "NODE"] {
        ensure!(header.contains(column), "{header}");
    }
    ensure!(pods.matches("1/1").count() == 3 && pods.matches("Running").count() == 3, "{pods}");
    ensure!(run("get nodes".into()).await?.contains("Ready"));
    ensure!(run("get svc,deploy,rs,ep,endpointslices".into()).await?.contains("30080"));
    ensure!(run("get deployment hello -o yaml".into()).await?.contains("replicas: 3"));
    ensure!(
        run("get pods -l app=hello -o jsonpath={.items[*].status.phase}".into()).await?
            == "Running Running Running"
    );

    run("scale deployment/hello --replicas=1".into()).await?;
    eventually("one pod", || async {
        let left = run("get pods -l app=hello --no-headers".into()).await?;
        ensure!(left.lines().count() == 1, "{left}");
        Ok(())
    })
    .await?;
    // The proxy may not have synced yet when the other pods terminate.
    let (code, _) =
        eventually("the node port to route to the pod", || cluster.http_get(cluster.node_ip(0), 30080, "/"))
            .await?;
    ensure!(code == 200);
    run("logs deployment/hello".into()).await?;
    let described = run("describe pods -l app=hello".into()).await?;
    ensure!(described.contains("Started"), "{described}");
    ensure!(run("explain deployment.spec.replicas".into()).await?.contains("<integer>"));
    ensure!(run("api-resources".into()).await?.contains("deployments"));
    run("label deployment hello tier=front".into()).await?;
    run("annotate deployment hello note=x".into()).await?;
    run("set env deployment/hello GREETING=hi".into()).await?;
    run("rollout status deployment/hello --timeout=120s".into()).await?;
    ensure!(run("rollout history deployment/hello".into()).await?.contains('2'));
    let environment = "get deployment hello -o jsonpath={.spec.template.spec.containers[0].env}";
    ensure!(run(environment.into()).await?.contains("GREETING"));
    run("rollout undo deployment/hello".into()).await?;
    run("rollout status deployment/hello --timeout=120s".into()).await?;
    ensure!(run(environment.into()).await?.is_empty(), "the previous template should be restored");
    ensure!(run("get events".into()).await?.contains("Scheduled"));
    run(format!("delete -f {HELLO}")).await?;
    eventually("all objects to be deleted", || async {
        let left = run("get pods -o name".into()).await?;
        ensure!(left.is_empty(), "{left}");
        Ok(())
    })
    .await?;
    Ok(())
}

#[tokio::test]
async fn errors_match_kubernetes() -> Result<()> {
    let Some(program) = tool("kubectl") else { return Ok(()) };
    let cluster = Cluster::start().agents(0).await?;
    for (line, wanted) in [
        ("get pod nowhere", "pods \"nowhere\" not found"),
        ("get gadgets", "the server doesn't have a resource type \"gadgets\""),
        ("delete namespace default", "forbidden"),
        ("label node nowhere a=b", "nodes \"nowhere\" not found"),
    ] {
        let arguments: Vec<&str> = line.split(' ').collect();
        let output = cluster.run_raw(&program, &arguments).await?;
        let messages = String::from_utf8_lossy(&output.stderr);
        ensure!(!output.status.success() && messages.contains(wanted), "{line}: {messages}");
    }
    let file = tempfile::NamedTempFile::new()?;
    let path = file.path().display().to_string();
    for (text, wanted) in [
        ("apiVersion: v1\nkind: Namespace\nmetadata: {name: UPPER}\n", "Invalid value: \"UPPER\""),
        (
            "apiVersion: v1\nkind: Pod\nmetadata: {name: p}\nspec: {colour: blue, containers: []}\n",
            "unknown field \"spec.colour\"",
        ),
    ] {
        std::fs::write(file.path(), text)?;
        let output = cluster.run_raw(&program, &["apply", "-f", &path]).await?;
        let messages = String::from_utf8_lossy(&output.stderr);
        ensure!(!output.status.success() && messages.contains(wanted), "{text}: {messages}");
    }
    Ok(())
}

#[tokio::test]
async fn logs_follow_a_running_container() -> Result<()> {
    let Some(program) = tool("kubectl") else { return Ok(()) };
    let cluster = Cluster::shared();
    cluster
        .apply(
            "apiVersion: v1
kind: Pod
metadata: {name: talker}
spec:
  restartPolicy: Never
  volumes: [{name: gate, emptyDir: {}}]
  containers:
  - name: c
    image: coracle.local/samples/toolbox:latest
    command: [sh, -c, 'echo first; until test -e /gate/open; do sleep 0.05; done; echo last']
    volumeMounts: [{name: gate, mountPath: /gate}]
",
        )
        .await?;
    cluster.ready_pod(cluster.namespace(), "talker").await?;

    let mut follower = tokio::process::Command::new(&program)
        .args(["logs", "-f", "talker"])
        .env("KUBECONFIG", cluster.kubeconfig())
        .envs(home_variables(&cluster.path("home")))
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let mut output = BufReader::new(follower.stdout.take().context("kubectl has no stdout")?);
    let mut all = String::new();
    output.read_line(&mut all).await?;
    ensure!(all == "first\n", "{all:?}");

    // The exit status is ignored, because the container can exit before the command does.
    cluster.run_raw(&program, &["exec", "talker", "--", "touch", "/gate/open"]).await?;
    eventually("the last log line", || async {
        ensure!(kubectl(&cluster, &program, "logs --tail=1 talker").await? == "last\n");
        Ok(())
    })
    .await?;

    output.read_to_string(&mut all).await?;
    ensure!(all == "first\nlast\n", "{all:?}");
    ensure!(follower.wait().await?.success());
    Ok(())
}

/// One command of the session script.
struct Step<'a> {
    line: &'a str,
    succeeds: bool,
    expected: Vec<&'a str>,
}

fn steps(session: &str) -> Vec<Step<'_>> {
    let mut steps: Vec<Step<'_>> = Vec::new();
    for line in session.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let command = |mark| line.strip_prefix(mark);
        match (command("$ "), command("! "), steps.last_mut()) {
            (Some(line), _, _) => steps.push(Step { line, succeeds: true, expected: Vec::new() }),
            (_, Some(line), _) => steps.push(Step { line, succeeds: false, expected: Vec::new() }),
            (_, _, Some(step)) => step.expected.push(line),
            _ => {}
        }
    }
    steps
}

/// The words of a command, split at spaces outside of single quotes.
fn words(line: &str) -> Vec<String> {
    let mut words = vec![String::new()];
    for (i, part) in line.split('\'').enumerate() {
        let mut pieces = if i % 2 == 1 { vec![part] } else { part.split(' ').collect() }.into_iter();
        if let (Some(word), Some(first)) = (words.last_mut(), pieces.next()) {
            word.push_str(first);
        }
        words.extend(pieces.map(str::to_owned));
    }
    words
}

/// Collapses each run of spaces into one, because column widths depend on values such as ages.
fn collapse_spaces(line: &str) -> String {
    let mut chars: Vec<char> = line.chars().collect();
    chars.dedup_by(|a, b| *a == ' ' && *b == ' ');
    chars.into_iter().collect()
}

/// Returns the first expected fragment that `printed` does not contain in order.
fn missing<'a>(printed: &str, expected: &[&'a str]) -> Option<&'a str> {
    let mut lines = printed.lines().map(collapse_spaces);
    expected.iter().find(|text| !lines.any(|line| line.contains(&collapse_spaces(text)))).copied()
}

#[test]
fn session_comparison_ignores_column_widths() {
    let expected = ["NAME   READY   AGE   APP", "shop   2/2"];
    for age in ["9s", "110s", "2m3s", "2m13s"] {
        let width = age.len().max(3);
        let table = format!("NAME   READY   {:width$}   APP\nshop   2/2     {age:width$}   shop", "AGE");
        assert_eq!(missing(&table, &expected), None, "{table}");
        assert_eq!(missing(&table.replace("2/2", "1/2"), &expected), Some(expected[1]));
        assert_eq!(missing(&table.replace(' ', ""), &expected), Some(expected[0]));
    }
}

/// Held by the session that changes the node's taints.
static TAINTING: Mutex<()> = Mutex::const_new(());

async fn session(cluster: &Cluster, program: &Path, namespace: &str) -> Result<()> {
    let home = cluster.path(&format!("home-{namespace}"));
    std::fs::create_dir_all(&home)?;
    let session = SESSION.replace("NS", namespace);
    for (at, step) in steps(&session).iter().enumerate() {
        let mut command = tokio::process::Command::new(program);
        command.env("KUBECONFIG", cluster.kubeconfig()).envs(home_variables(&home)).current_dir(SESSION_DIR);
        if at > 0 {
            command.args(["--namespace", namespace]);
        }
        let mut words = words(step.line).into_iter().peekable();
        while let Some((name, value)) =
            words.peek().filter(|word| word.starts_with("KUBE")).and_then(|word| word.split_once('='))
        {
            command.env(name, value);
            words.next();
        }
        // kubectl rewrites all of a node's taints, so a concurrent session's update would be lost.
        let _alone = match words.peek().is_some_and(|word| word == "taint") {
            true => Some(TAINTING.lock().await),
            false => None,
        };
        let output = command.args(words).kill_on_drop(true).output().await?;
        let printed = [output.stdout, output.stderr].concat();
        let printed = String::from_utf8_lossy(&printed);
        let wrong = missing(&printed, &step.expected);
        ensure!(
            output.status.success() == step.succeeds && wrong.is_none(),
            "{}: {}\n{}; missing is {wrong:?}; it printed:\n{printed}",
            program.display(),
            step.line,
            output.status
        );
    }
    Ok(())
}

#[tokio::test]
async fn a_long_session_with_every_version() -> Result<()> {
    let Some(program) = tool("kubectl") else { return Ok(()) };
    let programs = versions(&program)?;
    let cluster = Cluster::start().await?;
    let sessions = programs.iter().enumerate().map(|(i, program)| {
        let cluster = &cluster;
        async move { session(cluster, program, &format!("shop-{i}")).await }
    });
    futures::future::try_join_all(sessions).await?;
    Ok(())
}
