//! Tests of a disconnected device: it restarts from its saved state and catches up on reconnecting.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use coracle_cri::runtime::v1::ListPodSandboxRequest;
use coracle_cri::runtime::v1::runtime_service_client::RuntimeServiceClient;
use coracle_pki::tls;
use coracle_testkit::eventually;
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::harness::{Cluster, output, send_json};

const PODS: &str = "/api/v1/namespaces/default/pods";
const STARTS: &str = "/api/v1/events?fieldSelector=involvedObject.name=reader,reason=Started";

const SHOP: &str = r#"
{apiVersion: v1, kind: ConfigMap, metadata: {name: words}, data: {a: of-the-map}}
---
{apiVersion: v1, kind: Secret, metadata: {name: words}, stringData: {a: of-the-secret}}
---
{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: friends}
spec: {podSelector: {matchLabels: {app: web}}, ingress: [{from: [{podSelector: {matchLabels: {role: friend}}}]}]}
---
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec: {containers: [{name: c, image: coracle.local/default/web, imagePullPolicy: Always}]}
---
apiVersion: v1
kind: Pod
metadata: {name: friend, labels: {role: friend}}
spec: {containers: [{name: c, image: coracle.local/samples/caller, ports: [{containerPort: 8080, hostPort: 18081}]}]}
---
apiVersion: v1
kind: Pod
metadata: {name: stranger}
spec: {containers: [{name: c, image: coracle.local/samples/caller, ports: [{containerPort: 8080, hostPort: 18082}]}]}
---
apiVersion: v1
kind: Pod
metadata: {name: reader}
spec:
  volumes: [{name: map, configMap: {name: words}}, {name: secret, secret: {secretName: words}}]
  containers:
  - name: c
    image: coracle.local/samples/cli
    volumeMounts: [{name: map, mountPath: /map}, {name: secret, mountPath: /secret}]
    args:
    - cat:/var/run/secrets/kubernetes.io/serviceaccount/token
    - cat:/map/a
    - cat:/secret/a
    - env
    - sleep:3600000
"#;

/// A pod that crashes once it cannot write its file. Both containers sleep before they exit, so that only the
/// runtime's events can tell the kubelet.
const WRITER: &str = r"
{apiVersion: node.k8s.io/v1, kind: RuntimeClass, metadata: {name: wasm}, handler: wasm}
---
apiVersion: v1
kind: Pod
metadata: {name: writer}
spec:
  runtimeClassName: wasm
  volumes: [{name: scratch, emptyDir: {}}]
  initContainers: [{name: init, image: coracle.local/samples/cli, args: ['sleep:500']}]
  containers:
  - name: c
    image: coracle.local/samples/cli
    volumeMounts: [{name: scratch, mountPath: /scratch}]
    args: ['sleep:500', 'write:/scratch/file=text', 'sleep:3600000']
";

/// A pod whose checkpoint is lost, so that an offline kubelet knows only its sandbox.
const ORPHAN: &str = r"
apiVersion: v1
kind: Pod
metadata: {name: orphan}
spec: {containers: [{name: c, image: coracle.local/samples/cli, args: ['sleep:3600000']}]}
";

/// Whether a node's runtime has a sandbox for the pod with this UID.
async fn has_sandbox(node_dir: &Path, uid: &str) -> Result<bool> {
    let mut runtime = RuntimeServiceClient::new(coracle_cri::connect_lazy(&node_dir.join("runtime.sock")));
    let sandboxes = runtime.list_pod_sandbox(ListPodSandboxRequest::default()).await?.into_inner().items;
    Ok(sandboxes.iter().filter_map(|sandbox| sandbox.metadata.as_ref()).any(|metadata| metadata.uid == uid))
}

/// Has the pod at this host port fetch the Service `web` by name, and returns the response.
async fn fetch_via_pod(cluster: &Cluster, port: u16) -> Result<String> {
    let mut stream = tokio::net::TcpStream::connect((cluster.ip("edge"), port)).await?;
    stream.write_all(b"GET /?url=http://web/ HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n").await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    Ok(response)
}

/// Whether the reader has printed a token, its two files and the address of a Service.
fn has_expected_output(log: &str) -> bool {
    ["eyJ", "of-the-map", "of-the-secret", "KUBERNETES_SERVICE_HOST=10.47.0.1"]
        .iter()
        .all(|text| log.contains(text))
}

/// Waits until the shop works in container attempt `run`.
async fn wait_for_shop(cluster: &Cluster, reader: &Value, run: u32) -> Result<()> {
    let uid = reader["metadata"]["uid"].as_str().context("no uid")?;
    let log = cluster.data("edge").join(format!("edge/logs/default_reader_{uid}/c/{run}.log"));
    eventually("the shop to work", || async {
        let output = fs::read_to_string(&log)?;
        ensure!(has_expected_output(&output), "{output}");
        let friend = fetch_via_pod(cluster, 18081).await?;
        ensure!(friend.starts_with("HTTP/1.1 200") && friend.contains("web"), "{friend}");
        let stranger = fetch_via_pod(cluster, 18082).await?;
        ensure!(stranger.contains("failed to fetch"), "{stranger}");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn offline_device_reboots_and_renews_expired_certificate() -> Result<()> {
    let cluster = Cluster::machines();
    let server = cluster.launch_server(&[]);
    let token = cluster.device_token(&[]);
    let start = || cluster.launch_agent("edge", &token, &["--autonomous"]);
    let agent = start();
    cluster.untaint("edge").await?;
    let node = cluster.ready("/api/v1/nodes/edge").await?;
    let hello = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../wasm-samples/prebuilt/hello.wasm");
    output(&cluster.data("server-1"), &["image", "push", hello, "default/web:latest"]);
    cluster.apply_eventually(SHOP).await?;
    cluster.apply_eventually(WRITER).await?;
    cluster.apply_eventually(ORPHAN).await?;
    let reader = cluster.ready(&format!("{PODS}/reader")).await?;
    wait_for_shop(&cluster, &reader, 0).await?;
    for pod in ["web", "friend", "stranger"] {
        cluster.ready(&format!("{PODS}/{pod}")).await?;
    }
    cluster.until_object(STARTS, |list| list["items"][0].is_object()).await?;
    let writer = cluster.ready(&format!("{PODS}/writer")).await?;
    let uid = writer["metadata"]["uid"].as_str().context("no uid")?;
    let node_dir = cluster.data("edge").join("edge");
    let file = node_dir.join(format!("kubelet/pods/{uid}/kubernetes.io~empty-dir~scratch/file"));
    eventually("the writer to create its file", || async { Ok(fs::remove_file(&file)?) }).await?;
    fs::create_dir(&file)?;
    let orphan = cluster.ready(&format!("{PODS}/orphan")).await?;
    let orphan_uid = orphan["metadata"]["uid"].as_str().context("no uid")?;
    let checkpoint = node_dir.join(format!("kubelet/pods/{orphan_uid}/pod.json"));
    eventually("the orphan's checkpoint", || async { Ok(fs::metadata(&checkpoint)?) }).await?;

    // A clean shutdown saves the routing checkpoint immediately; a running agent takes a second or two.
    drop(server);
    ensure!(agent.stop().success());
    fs::remove_file(&checkpoint)?;
    cluster.expire_certificates("edge", &node["metadata"]["uid"])?;
    let agent = start();
    wait_for_shop(&cluster, &reader, 1).await?;
    // Attempt 1 follows the init container and crashes. Attempt 2 follows the back-off.
    let log = node_dir.join(format!("logs/default_writer_{uid}/c/2.log"));
    eventually("the writer to be restarted offline", || async { Ok(fs::metadata(&log)?) }).await?;
    // The kubelet follows exits only after a relist, so it has seen the unknown sandbox.
    ensure!(has_sandbox(&node_dir, orphan_uid).await?, "the sandbox was removed without a server");
    let spool = cluster.data("edge").join("edge/kubelet/events.jsonl");
    eventually("events to be persisted", || async {
        let kept = fs::read_to_string(&spool)?;
        ensure!(kept.lines().any(|line| line.contains("reader") && line.contains("Started")), "{kept}");
        Ok(())
    })
    .await?;
    drop(agent);

    let _server = cluster.launch_server(&[]);
    let returned = k8s_openapi::jiff::Timestamp::now();
    let _agent = start();
    let restarts = |pod: &Value| pod["status"]["containerStatuses"][0]["restartCount"] == 2;
    cluster.until_object(&format!("{PODS}/reader"), restarts).await?;
    ensure!(tls::validity(&cluster.credential("edge").cert_pem)?.1 > returned.as_second());
    // The event from the offline start has been delivered, along with the other two.
    cluster
        .until_object(STARTS, |list| {
            let counts =
                list["items"].as_array().into_iter().flatten().filter_map(|event| event["count"].as_u64());
            counts.sum::<u64>() >= 3
        })
        .await?;
    // Reading logs also needs the renewed serving certificate.
    let admin = cluster.client();
    eventually("the log of the offline run", || async {
        let (_, log) =
            send_json(&admin, "GET", &format!("{PODS}/reader/log?previous=true"), &Value::Null).await?;
        ensure!(has_expected_output(&log), "{log}");
        Ok(())
    })
    .await
}
