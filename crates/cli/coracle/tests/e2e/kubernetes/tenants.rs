//! A namespace cannot take the hosts, certificates or ports of another, or of Coracle.

use std::net::{SocketAddr, TcpListener};

use anyhow::{Context as _, Result, ensure};
use coracle_testkit::eventually;
use k8s_openapi::api::core::v1::{Event, Secret};
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use kube::Api;
use kube::api::{ListParams, Patch, PatchParams};
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::harness::Cluster;

/// Creates the namespaces `a` and `b`, and waits for the IngressClass.
async fn set_up(cluster: &Cluster) -> Result<()> {
    for name in ["a", "b"] {
        cluster.apply(&format!("{{apiVersion: v1, kind: Namespace, metadata: {{name: {name}}}}}")).await?;
    }
    let classes = Api::<IngressClass>::all(cluster.client());
    eventually("the IngressClass", || async { Ok(classes.get("coracle").await?) }).await.map(drop)
}

/// An Ingress that is named after its namespace, redirects to that name, and requests a certificate. It claims
/// to have had its host forever.
fn ingress(namespace: &str, host: &str, path: &str) -> String {
    let annotations = json!({
        "nginx.ingress.kubernetes.io/temporal-redirect": format!("https://owner/{namespace}"),
        "nginx.ingress.kubernetes.io/ssl-redirect": "false",
        "gateway.coracle.dev/issuer": "cluster",
        "gateway.coracle.dev/claimed-at": json!({"": 0, host: 0}).to_string(),
    });
    let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
    let rule =
        json!({"host": host, "http": {"paths": [{"path": path, "pathType": "Prefix", "backend": backend}]}});
    let metadata = json!({"namespace": namespace, "name": namespace, "annotations": annotations});
    let spec = json!({"tls": [{"hosts": [host], "secretName": host}], "rules": [rule]});
    json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": metadata, "spec": spec})
        .to_string()
}

/// The namespace that serves `/login` of a host; `None` if there is no such route.
async fn owner(gateway: SocketAddr, host: &str) -> Result<Option<String>> {
    let mut stream = TcpStream::connect(gateway).await?;
    let mut response = String::new();
    stream
        .write_all(format!("GET /login HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n\r\n").as_bytes())
        .await?;
    stream.read_to_string(&mut response).await?;
    Ok(response.lines().find_map(|line| line.strip_prefix("location: https://owner/")).map(str::to_owned))
}

async fn wait_for_owner(gateway: SocketAddr, host: &str, expected: Option<&str>) -> Result<()> {
    eventually(&format!("{expected:?} to serve {host}"), || async {
        let found = owner(gateway, host).await?;
        ensure!(found.as_deref() == expected, "{found:?}");
        Ok(())
    })
    .await
}

async fn wait_for_event(cluster: &Cluster, text: &str) -> Result<()> {
    eventually(text, || async {
        let events = Api::<Event>::all(cluster.client()).list(&ListParams::default()).await?.items;
        let mut messages = events.into_iter().filter_map(|event| event.message);
        messages.find(|message| message.contains(text)).map(drop).context("not reported yet")
    })
    .await
}

/// The gateway's HTTP address, from the status of the Ingress in `b`.
async fn gateway(cluster: &Cluster) -> Result<SocketAddr> {
    eventually("the gateway's address", || async {
        let status = Api::<Ingress>::namespaced(cluster.client(), "b").get("b").await?.status;
        let node = status.and_then(|status| status.load_balancer?.ingress?.pop()).context("no address")?;
        Ok(format!("{}:{}", node.ip.unwrap_or_default(), node.ports.unwrap_or_default()[0].port).parse()?)
    })
    .await
}

// Threat model: Host ownership
#[tokio::test]
async fn hosts_and_certificates_stay_with_the_first_namespace() -> Result<()> {
    let cluster = Cluster::start().free_gateway_ports().await?;
    set_up(&cluster).await?;
    cluster.apply(&ingress("a", "own.test", "/")).await?;
    cluster.apply(&ingress("b", "shop.test", "/")).await?;
    let gateway = gateway(&cluster).await?;
    wait_for_owner(gateway, "own.test", Some("a")).await?;

    cluster.apply(&ingress("a", "shop.test", "/login")).await?;
    wait_for_owner(gateway, "own.test", None).await?;
    ensure!(owner(gateway, "shop.test").await?.as_deref() == Some("b"));
    wait_for_event(&cluster, "Host shop.test is not served").await?;
    wait_for_event(&cluster, "Failed to issue a certificate for shop.test").await?;
    let secrets = |namespace| Api::<Secret>::namespaced(cluster.client(), namespace);
    ensure!(secrets("a").get_opt("shop.test").await?.is_none());
    eventually("the owner's certificate", || async { Ok(secrets("b").get("shop.test").await?) }).await?;

    let annotate = async |annotations| {
        let patch = Patch::Merge(json!({"metadata": {"annotations": annotations}}));
        Api::<IngressClass>::all(cluster.client()).patch("coracle", &PatchParams::default(), &patch).await
    };
    annotate(json!({"gateway.coracle.dev/shared-domains": "shop.test"})).await?;
    wait_for_owner(gateway, "shop.test", Some("a")).await?;
    eventually("the shared certificate", || async { Ok(secrets("a").get("shop.test").await?) }).await?;
    annotate(json!({"gateway.coracle.dev/domain-namespaces": "shop.test=b"})).await?;
    wait_for_owner(gateway, "shop.test", Some("b")).await?;
    Ok(())
}

// Threat model: Port ownership
#[tokio::test]
async fn services_cannot_take_the_gateways_port() -> Result<()> {
    let port = TcpListener::bind("0.0.0.0:0")?.local_addr()?.port();
    let cluster =
        Cluster::start().flags(&[&format!("--gateway-http-port={port}"), "--gateway-https-port=0"]).await?;
    set_up(&cluster).await?;
    // The gateway has not opened its port yet, as just after a restart.
    let spec = format!("{{type: LoadBalancer, ports: [{{port: {port}}}]}}");
    cluster
        .apply(&format!(
            "{{apiVersion: v1, kind: Service, metadata: {{namespace: a, name: s}}, spec: {spec}}}"
        ))
        .await?;
    wait_for_event(&cluster, "reserved for the gateway").await?;
    cluster.apply(&ingress("b", "shop.test", "/")).await?;
    wait_for_owner(gateway(&cluster).await?, "shop.test", Some("b")).await?;
    Ok(())
}
