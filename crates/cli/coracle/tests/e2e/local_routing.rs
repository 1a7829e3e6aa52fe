//! Tests that an offline device routes by its own kubelet's readiness.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use coracle_testkit::eventually;
use tokio::net::TcpStream;

use crate::harness::{Cluster, get_web};

const NODE_PORT: u16 = 30080;
const GATEWAY_PORT: u16 = 18080;

/// `web` always responds, but is ready only while its volume has the file `open`.
const WORKLOAD: &str = r"
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: NodePort, selector: {app: web}, ports: [{port: 80, targetPort: 8080, nodePort: 30080}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec: {rules: [{http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]}
---
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec:
  volumes: [{name: gate, emptyDir: {}}]
  containers:
  - {name: web, image: coracle.local/samples/hello}
  - name: gate
    image: coracle.local/samples/cli
    args: ['sleep:3600000']
    volumeMounts: [{name: gate, mountPath: /gate}]
    readinessProbe: {exec: {command: [cli, 'cat:/gate/open']}, periodSeconds: 1, failureThreshold: 1}
";

#[tokio::test]
async fn endpoints_follow_readiness_after_an_offline_restart() -> Result<()> {
    let cluster = Cluster::machines();
    let server = cluster.launch_server(&[]);
    let token = cluster.device_token(&[]);
    let gateway = format!("--gateway-http-port={GATEWAY_PORT}");
    let start = || cluster.launch_agent("edge", &token, &["--autonomous", &gateway]);
    let agent = start();
    cluster.untaint("edge").await?;
    let node = cluster.ready("/api/v1/nodes/edge").await?;
    cluster.apply_eventually(WORKLOAD).await?;
    let pod = cluster
        .until_object("/api/v1/namespaces/default/pods/web", |pod| pod["status"]["phase"] == "Running")
        .await?;
    let node_dir = cluster.data("edge").join("edge");
    let pod_dir = node_dir.join("kubelet/pods").join(pod["metadata"]["uid"].as_str().context("no uid")?);
    eventually("the checkpoints", || async {
        for file in [node_dir.join("routing.json"), node_dir.join("gateway.json"), pod_dir.join("pod.json")] {
            ensure!(fs::read_to_string(&file)?.contains(r#""app":"web""#), "{}", file.display());
        }
        Ok(())
    })
    .await?;
    drop(server);
    ensure!(agent.stop().success());

    let gate = pod_dir.join("kubernetes.io~empty-dir~gate/open");
    fs::write(&gate, "")?;
    let _agent = start();
    wait_for_routes(&cluster, true).await?;
    fs::remove_file(&gate)?;
    wait_for_routes(&cluster, false).await?;

    let tunnel = node["metadata"]["annotations"]["network.coracle.dev/tunnel-address"].as_str();
    TcpStream::connect(tunnel.context("no tunnel address")?).await.context("the tunnel port has changed")?;
    Ok(())
}

async fn wait_for_routes(cluster: &Cluster, is_ready: bool) -> Result<()> {
    eventually("the node port and the gateway to follow readiness", || async {
        for port in [NODE_PORT, GATEWAY_PORT] {
            let result =
                async { get_web(TcpStream::connect((cluster.ip("edge"), port)).await?, "a.test").await }
                    .await;
            ensure!(result.is_ok() == is_ready, "port {port}: {result:?}");
        }
        Ok(())
    })
    .await
}
