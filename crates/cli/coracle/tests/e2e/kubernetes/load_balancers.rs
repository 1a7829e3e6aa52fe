//! LoadBalancer Services, exposed at node addresses or at an address from a configured range.

use std::net::Ipv4Addr;

use anyhow::{Context as _, Result, ensure};
use coracle_testkit::eventually;
use k8s_openapi::api::core::v1::Service;
use kube::Api;
use tokio::net::{TcpListener, UdpSocket};

use crate::harness::Cluster;

const PORT: u16 = 18_080;

const WEB: &str = "apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec:
  nodeName: node-1
  containers: [{name: c, image: 'coracle.local/samples/hello:latest'}]
";

fn service(name: &str, more: &str) -> String {
    format!(
        "apiVersion: v1
kind: Service
metadata: {{name: {name}}}
spec: {{type: LoadBalancer, selector: {{app: web}}, ports: [{{port: {PORT}, targetPort: 8080}}], {more}}}
"
    )
}

async fn has_addresses(cluster: &Cluster, name: &str, expected: &[Ipv4Addr]) -> Result<()> {
    let services: Api<Service> = Api::default_namespaced(cluster.client());
    eventually(&format!("{name} to have the addresses {expected:?}"), || async {
        let ingress = services.get(name).await?.status.and_then(|status| status.load_balancer?.ingress);
        let found: Vec<Ipv4Addr> =
            ingress.iter().flatten().filter_map(|ingress| ingress.ip.as_ref()?.parse().ok()).collect();
        ensure!(found == expected, "found addresses {found:?}");
        Ok(())
    })
    .await
}

async fn wait_for_response(cluster: &Cluster, address: Ipv4Addr, expected: bool) -> Result<()> {
    eventually(&format!("reachability of {address} to be {expected}"), || async {
        let response = cluster.http_get(address, PORT, "/").await;
        ensure!(response.is_ok() == expected, "{response:?}");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn the_nodes_serve_a_port_for_one_service_at_a_time() -> Result<()> {
    let cluster = Cluster::start().agents(2).await?;
    let nodes = [cluster.node_ip(0), cluster.node_ip(1)];
    cluster.apply(WEB).await?;
    cluster.apply(&service("foreign", "loadBalancerClass: example.com/other")).await?;
    cluster.apply(&service("first", "")).await?;
    has_addresses(&cluster, "first", &nodes).await?;
    for node in nodes {
        wait_for_response(&cluster, node, true).await?;
    }
    cluster.apply(&service("second", "externalTrafficPolicy: Local")).await?;
    ensure!(
        cluster.event("second", "SyncLoadBalancerFailed").await?.contains("in use by Service default/first")
    );
    cluster.apply(&service("first", "loadBalancerSourceRanges: [192.0.2.0/24]")).await?;
    wait_for_response(&cluster, nodes[0], false).await?;

    Api::<Service>::default_namespaced(cluster.client()).delete("first", &Default::default()).await?;
    has_addresses(&cluster, "second", &nodes[..1]).await?;
    wait_for_response(&cluster, nodes[0], true).await?;
    wait_for_response(&cluster, nodes[1], false).await?;
    has_addresses(&cluster, "foreign", &[]).await?;
    Ok(())
}

#[tokio::test]
async fn reports_port_used_by_another_process() -> Result<()> {
    let cluster = Cluster::start().await?;
    let _taken = TcpListener::bind((cluster.node_ip(0), PORT)).await?;
    cluster.apply(&service("web", "")).await?;
    ensure!(cluster.event("web", "LoadBalancerPortUnavailable").await?.contains("in use"));
    Ok(())
}

#[tokio::test]
async fn each_service_gets_an_address_of_the_range_for_tcp_and_udp() -> Result<()> {
    // Test nodes use addresses below 127.255.0.0.
    let address = |last| Ipv4Addr::new(127, 255, std::process::id().to_le_bytes()[0], last);
    let cluster = Cluster::start().flag(format!("--load-balancer-range={}/28", address(0))).await?;
    cluster.apply(WEB).await?;
    cluster.apply(&service("any", "")).await?;
    cluster.apply(&service("chosen", &format!("loadBalancerIP: {}", address(9)))).await?;
    for (name, last) in [("any", 1), ("chosen", 9)] {
        has_addresses(&cluster, name, &[address(last)]).await?;
        wait_for_response(&cluster, address(last), true).await?;
    }
    let echo = "apiVersion: v1
kind: Pod
metadata: {name: echo, labels: {app: echo}}
spec:
  containers: [{name: c, image: 'coracle.local/samples/toolbox:latest', command: [nc, -l, -u, -p, '5300']}]
---
apiVersion: v1
kind: Service
metadata: {name: echo}
spec: {type: LoadBalancer, selector: {app: echo}, ports: [{port: 5300, protocol: UDP}]}
";
    cluster.apply(echo).await?;
    has_addresses(&cluster, "echo", &[address(2)]).await?;
    let pods: Api<k8s_openapi::api::core::v1::Pod> = Api::default_namespaced(cluster.client());
    let socket = UdpSocket::bind("127.0.0.1:0").await?;
    eventually("a datagram to arrive", || async {
        socket.send_to(b"ping\n", (address(2), 5300)).await?;
        pods.logs("echo", &Default::default())
            .await?
            .contains("ping")
            .then_some(())
            .context("no datagram received")
    })
    .await?;
    Ok(())
}
