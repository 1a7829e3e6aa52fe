//! The last hour of an application's traffic, summed over the gateways of all nodes.

use std::net::SocketAddr;

use anyhow::{Context as _, Result, ensure};
use coracle_objects::gateway::nodes::{GatewayNode, PORTS};
use coracle_testkit::eventually;
use http::Request;
use k8s_openapi::api::core::v1::Node;
use kube::Api;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::harness::Cluster;

const APPS: &str = "/coracle/v1/namespaces/default/apps";
/// The permission of the user `ann` to get the App `web`, and nothing else.
const VIEWER: &str = "
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: web}
rules: [{apiGroups: [apps.coracle.dev], resources: [apps], resourceNames: [web], verbs: [get]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: web}
roleRef: {kind: Role, name: web}
subjects: [{kind: User, name: ann}]
";

// Threat model: Log and traffic privacy
#[tokio::test]
async fn sums_gateways_and_reveals_only_the_applications_own_requests() -> Result<()> {
    let cluster = Cluster::start().agents(2).free_gateway_ports().await?;
    cluster.apply(VIEWER).await?;
    deploy(&cluster).await?;
    for node in ["node-1", "node-2"] {
        // These probes do not count as traffic.
        let probe = || visit(&cluster, node, "OPTIONS /", "max-forwards: 0", 204);
        eventually("the gateway to have the route", probe).await?;
        visit(&cluster, node, "GET /", "accept: */*", 200).await?;
    }
    visit(&cluster, "node-2", "GET /trap?token=hunter2", "authorization: Bearer hunter2", 500).await?;

    let traffic = eventually("the requests to be recorded", || async {
        let traffic = read_as_ann(&cluster, "web").await?;
        ensure!(traffic["total"]["requests"] == 3, "{traffic}");
        Ok(traffic)
    })
    .await?;
    ensure!(
        traffic["total"]["serverErrors"] == 1 && traffic["total"]["latency"]["p99"].is_number(),
        "{traffic}"
    );
    ensure!(traffic["gateways"] == 2 && traffic["gaps"] == json!([]), "{traffic}");
    ensure!(
        traffic["failures"][0]["path"] == "/trap" && traffic["failures"][0]["status"] == 500,
        "{traffic}"
    );
    ensure!(!traffic.to_string().contains("hunter2"), "{traffic}");
    let denied = read_as_ann(&cluster, "other").await.err().context("read another application")?;
    ensure!(
        matches!(denied.downcast_ref(), Some(kube::Error::Api(status)) if status.code == 403),
        "{denied}"
    );

    // A new application with the same name starts without a history.
    let _: Value = cluster.client().request(Request::delete(format!("{APPS}/web")).body(Vec::new())?).await?;
    eventually("the name to be free", || deploy(&cluster)).await?;
    let absent = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "absent", "annotations": {PORTS: "80=80"}}});
    cluster.apply(&absent.to_string()).await?;
    let traffic = read_as_ann(&cluster, "web").await?;
    ensure!(traffic["total"]["requests"] == 0 && traffic["failures"] == json!([]), "{traffic}");
    ensure!(traffic["incompleteGateways"] == 1 && traffic["gaps"][0]["node"] == "absent", "{traffic}");
    Ok(())
}

async fn deploy(cluster: &Cluster) -> Result<Value> {
    let path = format!("{APPS}/web?wait=true&host=web.test&image=coracle.local/samples/hello");
    Ok(cluster.client().request(Request::put(path).body(Vec::new())?).await?)
}

async fn read_as_ann(cluster: &Cluster, app: &str) -> Result<Value> {
    let request = Request::get(format!("{APPS}/{app}/traffic")).header("impersonate-user", "ann");
    Ok(cluster.client().request(request.body(Vec::new())?).await?)
}

/// Sends one request to a node's gateway, and checks the status of the response.
async fn visit(cluster: &Cluster, node: &str, line: &str, header: &str, status: u16) -> Result<()> {
    let node = Api::<Node>::all(cluster.client()).get(node).await?;
    let gateway = GatewayNode::of(&node).context("no gateway")?;
    let port = gateway.ports.node.get(&80).copied().flatten().context("no open port")?;

    let mut stream = TcpStream::connect(SocketAddr::new(gateway.address, port)).await?;
    let request = format!("{line} HTTP/1.1\r\nhost: web.test\r\n{header}\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    ensure!(response.starts_with(&format!("HTTP/1.1 {status}")), "{response}");
    Ok(())
}
