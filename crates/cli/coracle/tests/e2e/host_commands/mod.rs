//! Image rules that run host commands as containers.

mod guide;

use std::path::Path;
use std::process::Stdio;

use anyhow::ensure;
use coracle_test_support::{python_client, tool};
use coracle_testkit::eventually;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::harness::{Cluster, Process, coracle};

/// Runs `sh` with different options, depending on the image.
const SHELL_RULES: &str = "rules:
  - {images: [shell], namespaces: [default], hostCommand: {command: [/bin/sh], paths: [/run/app]}}
  - {images: [debug], namespaces: [default], hostCommand: {command: [/bin/sh], allowExec: true}}
  - {images: [client], namespaces: [default], hostCommand: {command: [/bin/sh], inClusterConfig: true}}
  - {images: [missing], namespaces: [default], hostCommand: {command: [./missing]}}";

/// Starts an ephemeral cluster with image rules. Returns `None` if kubectl is missing.
fn start(rules: &str, flags: &[&str]) -> Option<Cluster> {
    tool("kubectl")?;
    let builder =
        Cluster::start().ephemeral_defaults().file("rules.yaml", rules).flag("--image-rules=rules.yaml");
    let mut cluster = builder.flags(flags).env("RUNNER_SECRET", "of-the-runner").launch().unwrap();
    cluster.shell.is_strict = true;
    let node_ip = cluster.node_ip(0).to_string();
    cluster.shell.export("CORACLE_NODE_IP", node_ip);
    Some(cluster)
}

async fn apply(cluster: &Cluster, object: &Value) {
    // A pod needs the ServiceAccount of its namespace.
    cluster.apply_eventually(&object.to_string()).await.unwrap();
}

/// Waits until the field of the pod's first container status at the JSON `pointer` contains `expected`.
async fn container_status(cluster: &Cluster, pod: &str, pointer: &str, expected: &str) {
    let path = format!("/api/v1/namespaces/default/pods/{pod}");
    let contains = |pod: &Value| {
        let field = pod["status"]["containerStatuses"][0].pointer(pointer);
        field.is_some_and(|field| field.to_string().contains(expected))
    };
    cluster.until_object(&path, contains).await.unwrap();
}

/// A pod that runs a shell script once.
fn pod(name: &str, image: &str, script: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": name}}, "spec": {
        "restartPolicy": "Never",
        "containers": [{"name": "main", "image": image, "command": ["/entrypoint", "-c", script]}],
    }})
}

fn is_running(pid: &str) -> bool {
    let stat = std::fs::read_to_string(Path::new("/proc").join(pid).join("stat"));
    stat.is_ok_and(|stat| !stat.contains(") Z "))
}

// Threat model: Host command environment
#[tokio::test]
async fn commands_get_the_pods_environment_and_volumes_but_not_the_runners() {
    let Some(cluster) = start(SHELL_RULES, &[]) else { return };
    cluster.sh("kubectl create configmap settings --from-literal key=of-the-map");
    let script = r#"env; cat /etc/app/key "$FILE" "$TMPDIR/nested/key"; touch /run/app/x /cache/x || exit; echo bye >&2
        printf 'last words' > /dev/termination-log; exit 42"#;
    let mut object = pod("app", "shell", script);
    let variables = [("WORD", "of-the-pod"), ("FILE", "/single"), ("LD_PRELOAD", "evil"), ("PATH", "evil")];
    let container = &mut object["spec"]["containers"][0];
    container["env"] = variables.iter().map(|(name, value)| json!({"name": name, "value": value})).collect();
    container["volumeMounts"] = json!([
        {"name": "settings", "mountPath": "/etc/app"},
        {"name": "settings", "mountPath": "/single", "subPath": "key"},
        {"name": "settings", "mountPath": "/tmp/nested"},
        {"name": "scratch", "mountPath": "/tmp"},
        {"name": "cache", "mountPath": "/cache"},
    ]);
    object["spec"]["volumes"] = json!([
        {"name": "settings", "configMap": {"name": "settings"}},
        {"name": "scratch", "emptyDir": {}},
        {"name": "cache", "emptyDir": {"medium": "Memory"}},
    ]);
    apply(&cluster, &object).await;
    container_status(&cluster, "app", "/state/terminated/exitCode", "42").await;
    container_status(&cluster, "app", "/state/terminated/message", "last words").await;
    let log = cluster.sh("kubectl logs app");
    for expected in
        ["WORD=of-the-pod", &"of-the-map".repeat(3), "bye", "HTTPS_PROXY=http://", "HTTP_PROXY=socks5://"]
    {
        assert!(log.contains(expected), "{expected} is not in {log}");
    }
    assert!(!log.contains("evil") && !log.contains("of-the-runner"), "{log}");

    apply(&cluster, &pod("missing", "missing", "")).await;
    container_status(&cluster, "missing", "/state/terminated/message", "failed to start host command").await;
}

#[tokio::test]
async fn the_service_accounts_files_are_readable_at_their_usual_path() {
    let Some(cluster) = start(SHELL_RULES, &[]) else { return };
    // In two parts, or the path in the argument would be mapped.
    let script = "dir=/var/run; dir=$dir/secrets/kubernetes.io/serviceaccount; ls $dir; stat -c %s $dir/namespace
        test -s $dir/token -a -r $dir/token -a ! -e $dir/other && ! touch $dir/other 2>&- && cat $dir/namespace";
    apply(&cluster, &pod("app", "client", script)).await;
    container_status(&cluster, "app", "/state", "terminated").await;
    assert_eq!(cluster.sh("kubectl logs app"), "ca.crt\nnamespace\ntoken\n7\ndefault");
}

// Threat model: Host command rules
#[tokio::test]
async fn other_namespaces_cannot_run_the_command() {
    let Some(cluster) = start(SHELL_RULES, &[]) else { return };
    let marker = cluster.path("marker");
    let mut object = pod("app", "shell", &format!("touch {}", marker.display()));
    object["metadata"]["namespace"] = json!("kube-public");
    object["metadata"]["annotations"] = json!({coracle_cri::HOST_COMMAND_RULE: "0"});
    object["spec"]["containers"][0]["imagePullPolicy"] = json!("Never");
    apply(&cluster, &object).await;
    let is_rejected = |pod: &Value| {
        pod["status"]["containerStatuses"][0]["state"]["waiting"]["reason"] == "ErrImageNeverPull"
    };
    cluster.until_object("/api/v1/namespaces/kube-public/pods/app", is_rejected).await.unwrap();
    assert!(!marker.exists());
}

// Threat model: Host command rules
#[test]
fn only_ephemeral_clusters_on_loopback_run_commands() {
    let dir = tempfile::tempdir().unwrap();
    let rules = dir.path().join("rules.yaml");
    std::fs::write(&rules, SHELL_RULES).unwrap();
    for flags in
        [&[][..], &["--ephemeral", "--bind-address=0.0.0.0"], &["--ephemeral", "--node-ip=192.0.2.1"]]
    {
        let up = [&["up", "--port=0", "--exit-with-stdin", "--image-rules", rules.to_str().unwrap()], flags]
            .concat();
        let up = Process::spawn(coracle(&dir.path().join("data"), &up).stdin(Stdio::piped()));
        assert!(!up.has_started().unwrap(), "{flags:?}");
        let error = up.output();
        assert!(error.contains("host commands require"), "{flags:?}: {error}");
    }
}

// Threat model: Host command rules
#[tokio::test]
async fn exec_probes_hooks_and_input_require_an_opt_in() {
    let Some(cluster) = start(SHELL_RULES, &[]) else { return };
    let touch = |name: &str| json!({"exec": {"command": ["touch", cluster.path(name)]}});
    for image in ["shell", "debug"] {
        let mut object = pod(image, image, "read line; echo \"input: $line.\"; sleep 600");
        let container = &mut object["spec"]["containers"][0];
        container["stdin"] = json!(true);
        container["readinessProbe"] = touch(&format!("{image}-probe"));
        container["readinessProbe"]["timeoutSeconds"] = json!(60);
        container["lifecycle"] = json!({"preStop": touch(&format!("{image}-hook"))});
        container["volumeMounts"] = json!([{"name": "data", "mountPath": "/example"}]);
        object["spec"]["volumes"] = json!([{"name": "data", "emptyDir": {}}]);
        apply(&cluster, &object).await;
    }
    container_status(&cluster, "debug", "/ready", "true").await;
    assert_eq!(cluster.sh("echo piped | kubectl exec -i debug -- cat"), "piped");
    let copy = "echo copied >in; kubectl cp in debug:/example; kubectl cp debug:/example out; cat out/in";
    assert_eq!(cluster.sh(copy), "copied");
    assert_eq!(cluster.sh("kubectl exec debug -- /entrypoint -c 'exit 7' || echo $?"), "7");
    let error = cluster.try_sh("kubectl exec debug -- coracle:profile").unwrap_err().to_string();
    assert!(error.contains("the container is a host command"), "{error}");
    cluster.sh("echo typed | kubectl attach -i debug");
    cluster.until("kubectl logs debug", "input: typed.").await;

    cluster.until("kubectl logs shell", "input: .").await;
    cluster.until("kubectl get events --field-selector involvedObject.name=shell", "allowExec").await;
    assert!(cluster.try_sh("kubectl exec shell -- true").unwrap_err().to_string().contains("allowExec"));
    cluster.sh("kubectl delete pod shell debug");
    assert_eq!(cluster.sh("echo *-hook *-probe"), "debug-hook debug-probe");
}

#[tokio::test]
async fn commands_restart_and_get_sigterm_before_sigkill() {
    let Some(cluster) = start(SHELL_RULES, &[]) else { return };
    let mut crashing = pod("crashing", "shell", "kill -SEGV $$$$");
    crashing["spec"]["restartPolicy"] = json!("Always");
    apply(&cluster, &crashing).await;
    container_status(&cluster, "crashing", "/lastState/terminated/exitCode", "139").await;

    // The main process ignores the signal, and its child reports it.
    let marker = cluster.path("marker");
    let child = format!("trap 'touch {}' TERM; echo started; sleep 600 & wait", marker.display());
    apply(&cluster, &pod("stubborn", "shell", &format!("({child}) & trap '' TERM; sleep 600"))).await;
    cluster.until("kubectl logs stubborn", "started").await;
    cluster.sh("kubectl delete pod stubborn --grace-period 600 --wait=false");
    cluster.until("ls", "marker").await;
    container_status(&cluster, "stubborn", "/state", "running").await;
    cluster.sh("kubectl delete pod stubborn --grace-period 1 --timeout 2m");
}

// Threat model: Host command descendants
#[tokio::test]
async fn no_descendant_outlives_its_container_or_a_killed_cluster() {
    let Some(cluster) = start(SHELL_RULES, &[]) else { return };
    // A child, and a daemon that has left the process group and been orphaned.
    let script = "sleep 600 & echo $!; (setsid sleep 600 & echo $!); echo started";
    apply(&cluster, &pod("exits", "shell", script)).await;
    apply(&cluster, &pod("stays", "shell", &format!("echo $PPID $$$$; {script}; wait"))).await;
    let pids =
        |log: String| log.replace("started", "").split_whitespace().map(str::to_owned).collect::<Vec<_>>();

    container_status(&cluster, "exits", "/state/terminated/reason", "Completed").await;
    let exited = pids(cluster.sh("kubectl logs exits"));
    assert!(exited.len() == 2 && !exited.iter().any(|pid| is_running(pid)), "{exited:?}");

    let running = pids(cluster.until("kubectl logs stays", "started").await);
    assert!(running.len() == 4 && running.iter().all(|pid| is_running(pid)), "{running:?}");
    cluster.process().signal(Signal::KILL);
    let have_exited = || async {
        ensure!(!running.iter().any(|pid| is_running(pid)), "{running:?}");
        Ok(())
    };
    eventually("the processes to exit", have_exited).await.unwrap();
}

// Threat model: Host command ports
#[tokio::test]
async fn the_pod_network_reaches_only_the_commands_own_ports() {
    let (Some(python), Some(_)) = (python_client(), tool("curl")) else { return };
    let rules = json!({"rules": [
        {"images": ["python"], "namespaces": ["default"], "hostCommand": {"command": [python]}},
    ]});
    let Some(cluster) = start(&rules.to_string(), &[]) else { return };
    let unrelated = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let unrelated_port = unrelated.local_addr().unwrap().port();
    let script = "import http.server as h; open('index.html', 'w').write('served by the host')
server = h.ThreadingHTTPServer(('127.0.0.1', 0), h.SimpleHTTPRequestHandler)
print(server.server_port, 'is open', flush=True); server.serve_forever()";
    let mut server = pod("server", "python", script);
    server["spec"]["containers"][0]["ports"] = json!([{"containerPort": unrelated_port}]);
    apply(&cluster, &server).await;
    let log = cluster.until("kubectl logs server", "is open").await;
    let port = log.split(' ').next().unwrap();
    cluster.sh(&format!("kubectl expose pod server --port 80 --target-port {port}"));
    cluster
        .until("kubectl get --raw /api/v1/namespaces/default/services/server:80/proxy/", "served by the host")
        .await;

    // The gateway leaves ports 8080 and 8443 to host commands.
    cluster.sh("kubectl create ingress server --rule '/*=server:80'");
    cluster.until("curl -sS --noproxy '*' http://$CORACLE_NODE_IP:65080/", "served by the host").await;

    let request = format!("kubectl get --raw /api/v1/namespaces/default/pods/server:{unrelated_port}/proxy/");
    let error = cluster.try_sh(&format!("{request} --request-timeout 1m")).unwrap_err().to_string();
    assert!(error.contains("refused"), "{error}");

    let script = "import urllib.request as r; print(r.urlopen('http://server.default.svc').read())";
    let mut client = pod("client", "python", script);
    client["spec"]["restartPolicy"] = json!("OnFailure");
    apply(&cluster, &client).await;
    cluster.until("kubectl logs client", "served by the host").await;
}
