//! Tests of a device on a metered link.

use std::fs;

use anyhow::{Result, ensure};
use coracle_testkit::eventually;
use k8s_openapi::api::apps::v1::DaemonSet;
use kube::api::DeleteParams;
use tokio::net::TcpStream;

use crate::harness::{Cluster, get_web};

const POD: &str = r"
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec: {enableServiceLinks: false, containers: [{name: c, image: coracle.local/samples/hello, env: [{name: URL, value: 'http://standby/'}], readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 1}}]}
";

/// A Service without a selector, so that the device has no reason to watch it in advance.
const SERVICE: &str = r"
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: NAME, labels: {kubernetes.io/service-name: NAME}}
addressType: IPv4
ports: [{port: 8080}]
endpoints: [{addresses: [ADDRESS], hostname: NAME-host}]
---
{apiVersion: v1, kind: Service, metadata: {name: NAME}, spec: {SPEC}}
";

const ROUTES: &str = r"
{apiVersion: v1, kind: Service, metadata: {name: selecting}, spec: {selector: {app: web}, ports: [{port: 80}]}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: web}, spec: {defaultBackend: {service: {name: routed, port: {number: 80}}}}}
";

/// The shell variables keep the device from loading these Services in advance.
const CLIENT: &str = r"
apiVersion: v1
kind: Pod
metadata: {name: client}
spec:
  enableServiceLinks: false
  restartPolicy: Never
  containers:
  - name: c
    image: busybox
    command: [sh, -c, 'a=named; b=77; c=headless; wget -q -O - http://$a/ && wget -q -O - http://10.47.0.$b/ && nslookup $c.default.svc.cluster.local.']
";

#[tokio::test]
async fn device_loads_services_on_first_use() -> Result<()> {
    let cluster = Cluster::machines();
    let _server = cluster.launch_server(&[]);
    let flags =
        ["--autonomous", "--heartbeat-interval=5m", "--gateway-http-port=18080", "--gateway-https-port=0"];
    let _agent = cluster.launch_agent("edge", &cluster.device_token(&[]), &flags);
    cluster.untaint("edge").await?;
    cluster.apply_eventually(POD).await?;
    let pod = cluster.ready("/api/v1/namespaces/default/pods/web").await?;
    let service = SERVICE.replace("ADDRESS", pod["status"]["podIP"].as_str().unwrap_or_default());
    for (name, spec) in [
        ("numbered", "clusterIP: 10.47.0.77, ports: [{port: 80}]"),
        ("unrelated", "ports: [{port: 80}]"),
        ("named", "ports: [{port: 80}]"),
        ("standby", "ports: [{port: 80}]"),
        ("routed", "ports: [{port: 80}]"),
        ("headless", "clusterIP: None, ports: [{port: 80}]"),
        ("idle", "type: NodePort, ports: [{port: 80, nodePort: 30071}]"),
        ("busy", "type: NodePort, ports: [{port: 80, nodePort: 30072}]"),
    ] {
        cluster.apply_eventually(&service.replace("NAME", name).replace("SPEC", spec)).await?;
    }
    cluster.apply_eventually(&format!("{ROUTES}---{CLIENT}")).await?;

    // Each first use succeeds without a retry.
    let client = cluster
        .until_object("/api/v1/namespaces/default/pods/client", |pod| {
            matches!(pod["status"]["phase"].as_str(), Some("Succeeded" | "Failed"))
        })
        .await?;
    ensure!(client["status"]["phase"] == "Succeeded", "{client}");
    let dir = cluster.data("edge").join("edge");
    eventually("the gateway's route", || async {
        ensure!(fs::read_to_string(dir.join("gateway.json"))?.contains("routed"));
        Ok(())
    })
    .await?;
    for port in [30072, 18080] {
        let stream =
            eventually("the port", || async { Ok(TcpStream::connect((cluster.ip("edge"), port)).await?) })
                .await?;
        get_web(stream, "web.test").await?;
    }

    eventually("only the used Services to be saved", || async {
        ensure!(fs::read_to_string(dir.join("used-services.json"))?.contains("busy"));
        let routes = fs::read_to_string(dir.join("routing.json"))?;
        ensure!(
            ["busy-host", "headless-host", "selecting"].iter().all(|name| routes.contains(name)),
            "{routes}"
        );
        ensure!(routes.contains("standby-host"), "a Service in a variable is missing: {routes}");
        ensure!(!routes.contains("idle-host") && !routes.contains("unrelated"), "{routes}");
        Ok(())
    })
    .await
}

/// A DaemonSet behind a node port, and the endpoint of another device, which is never ready.
const FLEET: &str = r"
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      nodeSelector: {kubernetes.io/hostname: edge}
      containers: [{name: c, image: coracle.local/samples/hello, readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 1}}]
---
{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {type: NodePort, selector: {app: web}, ports: [{port: 8080, nodePort: 30073}]}}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: fleet, labels: {kubernetes.io/service-name: web}}
addressType: IPv4
ports: [{port: 8080}]
endpoints: [{addresses: [10.200.0.2], hostname: fleet-host, conditions: {ready: false}}]
";

#[tokio::test]
async fn device_loads_the_endpoints_of_a_daemon_set_only_without_a_local_pod() -> Result<()> {
    let cluster = Cluster::machines();
    let _server = cluster.launch_server(&[]);
    let flags = ["--autonomous", "--disable-gateway"];
    let _edge = cluster.launch_agent("edge", &cluster.device_token(&[]), &flags);
    cluster.untaint("edge").await?;
    cluster.apply_eventually(FLEET).await?;
    eventually("the local pod to respond", || async {
        get_web(TcpStream::connect((cluster.ip("edge"), 30073)).await?, "web.test").await
    })
    .await?;

    let dir = cluster.data("edge").join("edge");
    eventually("the remote endpoints to be absent", || async {
        let routes = fs::read_to_string(dir.join("routing.json"))?;
        ensure!(routes.contains("30073") && !routes.contains("fleet-host"), "{routes}");
        Ok(())
    })
    .await?;

    let daemon_sets = kube::Api::<DaemonSet>::namespaced(cluster.client(), "default");
    daemon_sets.delete("web", &DeleteParams::default()).await?;
    eventually("a client to load the remote endpoints", || async {
        drop(TcpStream::connect((cluster.ip("edge"), 30073)).await?);
        ensure!(fs::read_to_string(dir.join("routing.json"))?.contains("fleet-host"));
        Ok(())
    })
    .await
}
