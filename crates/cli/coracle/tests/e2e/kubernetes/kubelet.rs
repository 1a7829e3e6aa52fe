//! Kubelet behavior: environment, volumes, probes, restarts, statuses, logs.

use anyhow::{Context as _, Result, bail, ensure};
use coracle_testkit::eventually;
use k8s_openapi::api::core::v1::{ContainerStatus, Event, Pod};
use kube::Api;
use kube::api::{DeleteParams, ListParams, LogParams};

use crate::harness::Cluster;

fn cli(name: &str, args: &str, extra: &str) -> String {
    format!(
        "apiVersion: v1
kind: Pod
metadata: {{name: {name}, labels: {{role: test}}}}
spec:
  restartPolicy: Never
  containers:
  - name: c
    image: coracle.local/samples/cli:latest
    args: [{args}]
{extra}"
    )
}

fn container(pod: &Pod) -> Option<&ContainerStatus> {
    pod.status.as_ref()?.container_statuses.as_ref()?.first()
}

/// Waits for the pod's container to exit, and returns the exit code and reason.
async fn wait_for_exit(cluster: &Cluster, name: &str) -> Result<(i32, String, String)> {
    let pods: Api<Pod> = Api::default_namespaced(cluster.client());
    eventually(&format!("{name} to exit"), || async {
        let pod = pods.get(name).await?;
        let state = container(&pod).and_then(|c| c.state.as_ref()?.terminated.clone());
        match state {
            Some(t) => Ok((t.exit_code, t.reason.unwrap_or_default(), t.message.unwrap_or_default())),
            None => bail!("{}", serde_json::to_string(&pod.status)?),
        }
    })
    .await
}

/// Waits for a waiting reason, and returns its message.
async fn waiting(cluster: &Cluster, name: &str, reason: &str) -> Result<String> {
    let pods: Api<Pod> = Api::default_namespaced(cluster.client());
    eventually(&format!("{name} to be in {reason}"), || async {
        let pod = pods.get(name).await?;
        let state = container(&pod).and_then(|c| c.state.as_ref()?.waiting.clone());
        match state {
            Some(w) if w.reason.as_deref() == Some(reason) => Ok(w.message.unwrap_or_default()),
            _ => bail!("{}", serde_json::to_string(&pod.status)?),
        }
    })
    .await
}

#[tokio::test]
async fn arguments_environment_and_files_reach_the_guest() -> Result<()> {
    let cluster = Cluster::shared();
    cluster
        .apply(
            "apiVersion: v1
kind: ConfigMap
metadata: {name: settings}
data: {colour: blue, motd.txt: 'hello from a file'}
---
apiVersion: v1
kind: Secret
metadata: {name: keys}
stringData: {token: s3cret}
",
        )
        .await?;
    let extra = "    workingDir: /work
    env:
    - {name: PLAIN, value: 'v-$(COLOUR)'}
    - {name: COLOUR, valueFrom: {configMapKeyRef: {name: settings, key: colour}}}
    - {name: AGAIN, value: 'v-$(COLOUR)'}
    - {name: TOKEN, valueFrom: {secretKeyRef: {name: keys, key: token}}}
    - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
    - {name: MEM, valueFrom: {resourceFieldRef: {resource: limits.memory}}}
    resources: {limits: {memory: 64Mi}}
    volumeMounts:
    - {name: cm, mountPath: /etc/settings, readOnly: true}
    - {name: scratch, mountPath: /work}
  volumes:
  - {name: cm, configMap: {name: settings}}
  - {name: scratch, emptyDir: {}}
";
    let args = "args, env, 'cat:/etc/settings/motd.txt', 'write:/work/a=written', 'cat:/work/a', 'exit:7'";
    cluster.apply(&cli("show", args, extra)).await?;
    ensure!(wait_for_exit(&cluster, "show").await?.0 == 7);
    let pods: Api<Pod> = Api::default_namespaced(cluster.client());
    let log = pods.logs("show", &LogParams::default()).await?;
    for wanted in [
        "exit:7\n",
        "PLAIN=v-$(COLOUR)\n",
        "COLOUR=blue\n",
        "AGAIN=v-blue\n",
        "TOKEN=s3cret\n",
        "POD=show\n",
        "MEM=67108864\n",
        "HOSTNAME=show\n",
        "KUBERNETES_SERVICE_HOST=10.47.0.1\n",
        "hello from a file",
        "written",
    ] {
        ensure!(log.contains(wanted), "{wanted:?} is not in:\n{log}");
    }
    ensure!(!log.contains("CARGO") && !log.contains("PATH=/"), "the host's environment leaked:\n{log}");
    Ok(())
}

#[tokio::test]
async fn a_service_account_token_is_mounted_and_works() -> Result<()> {
    let cluster = Cluster::shared();
    let args = "'cat:/var/run/secrets/kubernetes.io/serviceaccount/token'";
    cluster.apply(&cli("tok", args, "")).await?;
    ensure!(wait_for_exit(&cluster, "tok").await?.0 == 0);
    let pods: Api<Pod> = Api::default_namespaced(cluster.client());
    let token = pods.logs("tok", &LogParams::default()).await?;
    ensure!(token.trim().split('.').count() == 3, "{token}");
    Ok(())
}

#[tokio::test]
async fn termination_reasons_match_kubernetes() -> Result<()> {
    let cluster = Cluster::shared();
    cluster.apply(&cli("ok", "'exit:0'", "")).await?;
    cluster.apply(&cli("err", "'exit:3'", "")).await?;
    ensure!(wait_for_exit(&cluster, "ok").await? == (0, "Completed".into(), String::new()));
    let (code, reason, _) = wait_for_exit(&cluster, "err").await?;
    ensure!((code, reason.as_str()) == (3, "Error"));

    let hog =
        cli("hog", "", "    resources: {limits: {memory: 32Mi}}\n").replace("samples/cli", "samples/memhog");
    cluster.apply(&hog).await?;
    let (code, reason, _) = wait_for_exit(&cluster, "hog").await?;
    ensure!((code, reason.as_str()) == (137, "OOMKilled"));

    cluster.apply(&cli("trap", "", "").replace("samples/cli", "samples/crash")).await?;
    let (code, reason, message) = wait_for_exit(&cluster, "trap").await?;
    ensure!(reason == "Error" && code > 128 && message.contains("unreachable"), "{code} {reason} {message}");

    let pods: Api<Pod> = Api::default_namespaced(cluster.client());
    let phase = |p: Pod| p.status.and_then(|s| s.phase).unwrap_or_default();
    eventually("phases", || async {
        let phases = [phase(pods.get("ok").await?), phase(pods.get("err").await?)];
        ensure!(phases == ["Succeeded", "Failed"], "{phases:?}");
        Ok(())
    })
    .await?;
    for name in ["ok", "err"] {
        let address = pods.get(name).await?.status.and_then(|status| status.pod_ip);
        ensure!(address.is_some(), "{name} exited without a pod IP");
    }
    Ok(())
}

#[tokio::test]
async fn reports_termination_message() -> Result<()> {
    let cluster = Cluster::shared();
    for (name, command, expected) in [
        ("says", "echo -n done > /dev/termination-log; echo more", (0, "done")),
        ("fails", "echo it broke; exit 3", (3, "it broke\n")),
    ] {
        cluster
            .apply(&format!(
                "apiVersion: v1
kind: Pod
metadata: {{name: {name}}}
spec:
  restartPolicy: Never
  containers:
  - name: c
    image: coracle.local/samples/toolbox:latest
    command: [sh, -c, '{command}']
    terminationMessagePolicy: FallbackToLogsOnError
"
            ))
            .await?;
        let (code, _, message) = wait_for_exit(&cluster, name).await?;
        ensure!((code, message.as_str()) == expected, "{code} {message}");
    }
    Ok(())
}

#[tokio::test]
async fn a_crashing_container_is_restarted_with_back_off() -> Result<()> {
    let cluster = Cluster::shared();
    let pod = cli("loop", "'echo:once more', 'exit:1'", "")
        .replace("restartPolicy: Never", "restartPolicy: Always");
    cluster.apply(&pod).await?;
    let message = waiting(&cluster, "loop", "CrashLoopBackOff").await?;
    ensure!(message.contains("back-off"), "{message}");
    let pods: Api<Pod> = Api::default_namespaced(cluster.client());
    let pod = pods.get("loop").await?;
    let status = container(&pod).context("no status")?;
    let last = status.last_state.as_ref().and_then(|s| s.terminated.as_ref()).map(|t| t.exit_code);
    ensure!(last == Some(1) && status.restart_count >= 1, "{status:?}");
    let previous = pods.logs("loop", &LogParams { previous: true, ..LogParams::default() }).await?;
    ensure!(previous.contains("once more"), "{previous}");
    Ok(())
}

// Threat model: Runaway guests
#[tokio::test]
async fn kills_spinning_guest_without_affecting_others() -> Result<()> {
    let cluster = Cluster::start().await?;
    let spin = cli("spin", "", "  terminationGracePeriodSeconds: 1\n").replace("samples/cli", "samples/spin");
    cluster.apply(&spin).await?;
    cluster.ready_pod("default", "spin").await?;
    cluster.apply(&cli("beside", "'exit:0'", "")).await?;
    ensure!(wait_for_exit(&cluster, "beside").await?.0 == 0);
    let pods: Api<Pod> = Api::default_namespaced(cluster.client());
    pods.delete("spin", &DeleteParams::default()).await?;
    eventually("the spinning pod to be deleted", || async {
        ensure!(pods.get_opt("spin").await?.is_none());
        Ok(())
    })
    .await?;
    Ok(())
}

#[tokio::test]
async fn probes_gate_readiness_and_restart_unhealthy_containers() -> Result<()> {
    let cluster = Cluster::shared();
    cluster
        .apply(
            "apiVersion: v1
kind: Pod
metadata: {name: sick}
spec:
  containers:
  - name: c
    image: coracle.local/samples/hello:latest
    ports: [{containerPort: 8080}]
    readinessProbe: {httpGet: {path: /, port: 9999}, periodSeconds: 1}
    livenessProbe: {httpGet: {path: /, port: 9999}, periodSeconds: 1, failureThreshold: 2, terminationGracePeriodSeconds: 1}
",
        )
        .await?;
    let pods: Api<Pod> = Api::default_namespaced(cluster.client());
    eventually("a restart by the liveness probe", || async {
        let pod = pods.get("sick").await?;
        let status = container(&pod).context("no status")?;
        ensure!(status.restart_count >= 1 && !status.ready, "{status:?}");
        Ok(())
    })
    .await?;
    let events: Api<Event> = Api::default_namespaced(cluster.client());
    let seen = events.list(&ListParams::default()).await?;
    ensure!(seen.items.iter().any(|e| e.reason.as_deref() == Some("Unhealthy")));
    Ok(())
}

#[tokio::test]
async fn init_containers_run_first() -> Result<()> {
    let cluster = Cluster::shared();
    cluster
        .apply(
            "apiVersion: v1
kind: Pod
metadata: {name: staged}
spec:
  restartPolicy: Never
  initContainers:
  - {name: first, image: 'coracle.local/samples/cli:latest', args: ['write:/shared/a=prepared'], volumeMounts: [{name: v, mountPath: /shared}]}
  containers:
  - {name: c, image: 'coracle.local/samples/cli:latest', args: ['cat:/shared/a'], volumeMounts: [{name: v, mountPath: /shared}]}
  volumes: [{name: v, emptyDir: {}}]
",
        )
        .await?;
    ensure!(wait_for_exit(&cluster, "staged").await?.0 == 0);
    let pods: Api<Pod> = Api::default_namespaced(cluster.client());
    ensure!(pods.logs("staged", &LogParams::default()).await?.contains("prepared"));
    Ok(())
}

/// `web` stays alive once the init container has run twice.
const RESTARTING: &str = "apiVersion: v1
kind: Pod
metadata: {name: again}
spec:
  restartPolicy: Never
  initContainers:
  - name: count
    image: busybox
    command: [sh, -c, 'if test -e /data/one; then touch /data/two; else touch /data/one; fi']
    volumeMounts: [{name: data, mountPath: /data}]
  containers:
  - name: web
    image: busybox
    command: [sh, -c, 'test -e /data/two || exit 42; sleep 3600']
    volumeMounts: [{name: data, mountPath: /data}]
    restartPolicy: Never
    restartPolicyRules: [{action: RestartAllContainers, exitCodes: {operator: In, values: [42]}}]
  - {name: other, image: busybox, command: [sleep, '3600']}
  volumes: [{name: data, emptyDir: {}}]
";

#[tokio::test]
async fn an_exit_code_restarts_all_containers_in_place() -> Result<()> {
    let cluster = Cluster::shared();
    cluster.apply(RESTARTING).await?;
    let pods: Api<Pod> = Api::default_namespaced(cluster.client());
    eventually("all containers to run again", || async {
        let status = pods.get("again").await?.status.unwrap_or_default();
        let init = status.init_container_statuses.iter().flatten();
        let all: Vec<_> = init.chain(status.container_statuses.iter().flatten()).collect();
        let restarted = all.iter().filter(|one| one.restart_count == 1 && one.ready).count();
        ensure!(restarted == 3, "{}", serde_json::to_string(&status)?);
        ensure!(status.phase.as_deref() == Some("Running"));
        let before = |name: &str| {
            let own = all.iter().find(|one| one.name == name)?;
            own.last_state.as_ref()?.terminated.as_ref()?.reason.clone()
        };
        let reported = (before("web"), before("other"));
        ensure!(reported == (Some("Error".into()), Some("RestartingAllContainers".into())), "{reported:?}");
        Ok(())
    })
    .await?;
    Ok(())
}

#[tokio::test]
async fn reports_missing_pod_dependencies() -> Result<()> {
    let cluster = Cluster::shared();
    let missing_map = "    env:\n    - {name: X, valueFrom: {configMapKeyRef: {name: nowhere, key: k}}}\n";
    cluster.apply(&cli("nomap", "'exit:0'", missing_map)).await?;
    let message = waiting(&cluster, "nomap", "CreateContainerConfigError").await?;
    ensure!(message.contains("nowhere"), "{message}");

    cluster.apply(&cli("noimage", "'exit:0'", "").replace("samples/cli:latest", "samples/none:v1")).await?;
    let pods: Api<Pod> = Api::default_namespaced(cluster.client());
    eventually("the image to be reported missing", || async {
        let pod = pods.get("noimage").await?;
        let state = container(&pod).and_then(|c| c.state.as_ref()?.waiting.clone()).unwrap_or_default();
        let reason = state.reason.unwrap_or_default();
        ensure!(["ErrImagePull", "ImagePullBackOff"].contains(&reason.as_str()), "{reason}");
        let message = state.message.unwrap_or_default();
        ensure!(message.contains("samples/none:v1"), "{message}");
        Ok(())
    })
    .await?;
    Ok(())
}

#[tokio::test]
async fn rejects_pod_bound_to_full_node() -> Result<()> {
    let cluster = Cluster::start().await?;
    let pod = |name: &str, cpu: &str| {
        format!(
            "{{apiVersion: v1, kind: Pod, metadata: {{name: {name}}}, spec: {{nodeName: node-1, containers: [\
             {{name: c, image: 'coracle.local/samples/hello:latest', resources: {{requests: {{cpu: {cpu}}}}}}}]}}}}"
        )
    };
    cluster.apply(&format!("{}\n---\n{}", pod("big", "1000"), pod("small", "10m"))).await?;
    cluster.ready_pod("default", "small").await?;
    let pods: Api<Pod> = Api::default_namespaced(cluster.client());
    eventually("the big pod to fail", || async {
        let status = pods.get("big").await?.status.unwrap_or_default();
        let reason = (status.phase.as_deref(), status.reason.as_deref());
        ensure!(reason == (Some("Failed"), Some("OutOfcpu")), "{status:?}");
        ensure!(status.container_statuses.is_none(), "{status:?}");
        Ok(())
    })
    .await?;
    Ok(())
}
