//! The Gateway API with real traffic: routing and status reporting.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use coracle_objects::gateway::nodes::GatewayNode;
use coracle_pki::{CertRequest, Pki, Usage, tls};
use coracle_testkit::eventually;
use k8s_openapi::api::core::v1::Node;
use kube::Api;
use rustls::ClientConfig;
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::harness::Cluster;

const GROUP: &str = "/apis/gateway.networking.k8s.io/v1";

/// The pod and the Service `web` in a namespace.
pub fn web(namespace: &str) -> String {
    format!(
        "{{apiVersion: v1, kind: Namespace, metadata: {{name: {namespace}}}}}
---
{{apiVersion: v1, kind: Service, metadata: {{name: web, namespace: {namespace}}},
  spec: {{selector: {{app: web}}, ports: [{{port: 80, targetPort: 8080}}]}}}}
---
{{apiVersion: v1, kind: Pod, metadata: {{name: web-{namespace}, namespace: {namespace}, labels: {{app: web}}}},
  spec: {{containers: [{{name: web, image: 'coracle.local/samples/hello:latest', ports: [{{containerPort: 8080}}]}}]}}}}"
    )
}

/// Waits until the first node serves `port` and returns its actual address.
pub async fn address(cluster: &Cluster, port: u16) -> Result<SocketAddr> {
    eventually("the gateway to open the port", || async {
        let node = Api::<Node>::all(cluster.client()).get("node-1").await?;
        let node = GatewayNode::of(&node).context("no gateway")?;
        Ok(SocketAddr::new(node.address, node.ports.node.get(&port).copied().flatten().context("not open")?))
    })
    .await
}

/// Sends a GET for `host/path` and returns the raw response.
pub async fn fetch(address: SocketAddr, url: &str, tls: Option<&ClientConfig>) -> Result<String> {
    async fn exchange(mut io: impl AsyncRead + AsyncWrite + Unpin, request: String) -> Result<String> {
        io.write_all(request.as_bytes()).await?;
        let mut response = Vec::new();
        let end = io.read_to_end(&mut response).await;
        ensure!(!response.is_empty(), "no response: {end:?}");
        Ok(String::from_utf8(response)?)
    }
    let (host, path) = url.split_once('/').context("no path")?;
    let request = format!("GET /{path} HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n\r\n");
    let socket = TcpStream::connect(address).await?;
    let Some(mut tls) = tls.cloned() else { return exchange(socket, request).await };
    tls.alpn_protocols.clear();
    let connector = tokio_rustls::TlsConnector::from(Arc::new(tls));
    exchange(connector.connect(host.to_owned().try_into()?, socket).await?, request).await
}

/// Waits for a response that contains `text`.
pub async fn wait_for_response(
    cluster: &Cluster,
    url: &str,
    tls: Option<&ClientConfig>,
    text: &str,
) -> Result<()> {
    eventually(&format!("{url} to respond with {text:?}"), || async {
        let response = fetch(address(cluster, if tls.is_some() { 443 } else { 80 }).await?, url, tls).await?;
        ensure!(response.contains(text), "{response}");
        Ok(())
    })
    .await
}

/// Applies an object of the Gateway API. `metadata` and `spec` are YAML, without their braces.
pub async fn apply(cluster: &Cluster, kind: &str, metadata: &str, spec: &str) -> Result<()> {
    let manifest = format!(
        "{{apiVersion: gateway.networking.k8s.io/v1, kind: {kind}, metadata: {{{metadata}}}, spec: {{{spec}}}}}"
    );
    cluster.apply(&manifest).await
}

async fn get(cluster: &Cluster, path: String) -> Result<Value> {
    Ok(cluster.client().request(http::Request::get(path).body(Vec::new())?).await?)
}

/// Waits for a `Type:Reason` condition at `pointer` in the status of `plural/name`.
async fn wait_for_condition(cluster: &Cluster, object: &str, pointer: &str, condition: &str) -> Result<()> {
    let (type_, reason) = condition.split_once(':').context("no reason")?;
    eventually(&format!("{object} to report {condition}"), || async {
        let object = get(cluster, format!("{GROUP}/namespaces/default/{object}")).await?;
        let conditions = object.pointer(&format!("/status{pointer}/conditions")).and_then(Value::as_array);
        let is_current =
            |condition: &Value| condition["observedGeneration"] == object["metadata"]["generation"];
        let is_match = |condition: &Value| {
            condition["type"] == type_ && condition["reason"] == reason && is_current(condition)
        };
        ensure!(conditions.is_some_and(|all| all.iter().any(is_match)), "{}", object["status"]);
        Ok(())
    })
    .await
}

#[tokio::test]
async fn routes_reach_pods_and_require_grant_across_namespaces() -> Result<()> {
    let cluster = Cluster::start().await?;
    cluster.apply(&format!("{}\n---\n{}", web("default"), web("shop"))).await?;
    let listeners = "listeners: [{name: http, port: 80, protocol: HTTP, hostname: '*.a.test'}]";
    let gateway =
        format!("gatewayClassName: coracle, allowedListeners: {{namespaces: {{from: Same}}}}, {listeners}");
    apply(&cluster, "Gateway", "name: g", &gateway).await?;
    let set = "parentRef: {name: g}, listeners: [{name: b, port: 80, protocol: HTTP, hostname: b.test}]";
    apply(&cluster, "ListenerSet", "name: more", set).await?;
    let route = "parentRefs: [{name: g}, {kind: ListenerSet, name: more}], rules: [
        {matches: [{path: {value: /old}}], backendRefs: [{name: web, port: 80}],
         filters: [{type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /new}}}]},
        {matches: [{queryParams: [{name: to, value: shop}]}], backendRefs: [{name: web, namespace: shop, port: 80}]}]";
    apply(&cluster, "HTTPRoute", "name: r", route).await?;

    wait_for_response(&cluster, "x.a.test/old/page", None, "Hello from web-default\nGET /new/page").await?;
    wait_for_response(&cluster, "b.test/old", None, "GET /new\n").await?;
    wait_for_response(&cluster, "c.test/old", None, "HTTP/1.1 404").await?;
    wait_for_response(&cluster, "b.test/?to=shop", None, "HTTP/1.1 500").await?;
    wait_for_condition(&cluster, "gateways/g", "", "Programmed:Programmed").await?;
    wait_for_condition(&cluster, "listenersets/more", "", "Programmed:Programmed").await?;
    wait_for_condition(&cluster, "httproutes/r", "/parents/1", "ResolvedRefs:RefNotPermitted").await?;

    let grant = "from: [{group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: default}], to: [{group: '', kind: Service}]";
    apply(&cluster, "ReferenceGrant", "name: web, namespace: shop", grant).await?;
    wait_for_response(&cluster, "b.test/?to=shop", None, "Hello from web-shop").await?;
    wait_for_condition(&cluster, "httproutes/r", "/parents/1", "ResolvedRefs:ResolvedRefs").await?;

    let grant =
        http::Request::delete(format!("{GROUP}/namespaces/shop/referencegrants/web")).body(Vec::new())?;
    cluster.client().request_text(grant).await?;
    wait_for_response(&cluster, "b.test/?to=shop", None, "HTTP/1.1 500").await?;
    Ok(())
}

#[tokio::test]
async fn gateways_with_address_range_are_isolated() -> Result<()> {
    let cluster = Cluster::start().await?;
    let class = "name: own, annotations: {gateway.coracle.dev/address-range: 127.0.2.0/24}";
    apply(&cluster, "GatewayClass", class, "controllerName: coracle.dev/gateway").await?;
    for name in ["a", "b"] {
        let metadata = format!("name: {name}");
        let listeners = "listeners: [{name: l, port: 80, protocol: HTTP}]";
        apply(&cluster, "Gateway", &metadata, &format!("gatewayClassName: own, {listeners}")).await?;
        let filter = format!("{{type: RequestRedirect, requestRedirect: {{hostname: {name}.test}}}}");
        let route = format!("parentRefs: [{{name: {name}}}], rules: [{{filters: [{filter}]}}]");
        apply(&cluster, "HTTPRoute", &metadata, &route).await?;
    }
    for name in ["a", "b"] {
        eventually(&format!("Gateway {name} to respond at its address"), || async {
            let gateway = get(&cluster, format!("{GROUP}/namespaces/default/gateways/{name}")).await?;
            let ip = gateway["status"]["addresses"][0]["value"].as_str().context("no address")?.parse()?;
            let response =
                fetch(SocketAddr::new(ip, address(&cluster, 80).await?.port()), "same.test/", None).await?;
            ensure!(response.contains(&format!("location: http://{name}.test")), "{response}");
            Ok(())
        })
        .await?;
    }
    Ok(())
}

/// The API server serves as the TLS backend.
#[tokio::test]
async fn tls_termination_passthrough_and_backend_tls() -> Result<()> {
    let cluster = Cluster::start().await?;
    let gateway = "gatewayClassName: coracle,
        tls: {frontend: {default: {validation: {caCertificateRefs: [{group: '', kind: ConfigMap, name: clients}]}}}},
        listeners: [
          {name: https, port: 443, protocol: HTTPS, hostname: a.test, tls: {certificateRefs: [{name: tls}]}},
          {name: tls, port: 443, protocol: TLS, hostname: kubernetes.default.svc, tls: {mode: Passthrough}}]";
    apply(&cluster, "Gateway", "name: g", gateway).await?;
    let route = "parentRefs: [{name: g}], hostnames: [a.test, kubernetes.default.svc], rules: [{backendRefs: [{name: kubernetes, port: 443}]}]";
    apply(&cluster, "HTTPRoute", "name: r", route).await?;
    apply(&cluster, "TLSRoute", "name: r", route).await?;
    let policy = |hostname: &str| {
        format!(
            "targetRefs: [{{group: '', kind: Service, name: kubernetes}}],
             validation: {{hostname: {hostname}, caCertificateRefs: [{{group: '', kind: ConfigMap, name: kube-root-ca.crt}}]}}"
        )
    };
    apply(&cluster, "BackendTLSPolicy", "name: p", &policy("kubernetes.default.svc")).await?;
    let root = eventually("the root CA", || {
        get(&cluster, "/api/v1/namespaces/default/configmaps/kube-root-ca.crt".into())
    })
    .await?;
    let of_cluster = tls::client(None, root["data"]["ca.crt"].as_str().context("no root CA")?)?;
    wait_for_response(&cluster, "kubernetes.default.svc/version", Some(&of_cluster), "gitVersion").await?;

    let pki = Pki::load_or_create(None)?;
    let server = pki.issue(&CertRequest {
        cn: "a".into(),
        org: None,
        sans: vec!["a.test".into()],
        usage: Usage::Server,
    })?;
    let client = pki.issue(&CertRequest::client("ann", None))?;
    let secret = |key: &str| {
        let data = json!({"tls.crt": server.cert_pem, "tls.key": key});
        json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "tls"}, "stringData": data})
            .to_string()
    };
    let clients = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "clients"}, "data": {"ca.crt": pki.ca_pem()}});
    cluster.apply(&format!("{clients}\n---\n{}", secret(&server.key_pem))).await?;
    let known = tls::client(Some(&client), pki.ca_pem())?;
    wait_for_response(&cluster, "a.test/version", Some(&known), "gitVersion").await?;
    wait_for_condition(&cluster, "backendtlspolicies/p", "/ancestors/0", "Accepted:Accepted").await?;
    let stranger =
        fetch(address(&cluster, 443).await?, "a.test/version", Some(&tls::client(None, pki.ca_pem())?)).await;
    ensure!(stranger.is_err(), "{stranger:?}");

    apply(&cluster, "BackendTLSPolicy", "name: p", &policy("somebody.else")).await?;
    wait_for_response(&cluster, "a.test/version", Some(&known), "HTTP/1.1 50").await?;
    wait_for_condition(&cluster, "gateways/g", "/listeners/0", "ResolvedRefs:ResolvedRefs").await?;
    cluster.apply(&secret(&client.key_pem)).await?;
    wait_for_condition(&cluster, "gateways/g", "/listeners/0", "ResolvedRefs:InvalidCertificateRef").await?;
    Ok(())
}

#[tokio::test]
async fn crds_reject_invalid_specs() -> Result<()> {
    let cluster = Cluster::shared();
    let http =
        |more: &str| format!("gatewayClassName: c, listeners: [{{name: a, port: 80, protocol: HTTP{more}}}]");
    let prefix = "filters: [{type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /}}}]";
    let many = format!("{{matches: [{}]}},", "{},".repeat(43));
    for (kind, spec, complaint) in [
        ("Gateway", http(", tls: {mode: Passthrough}"), "must not set tls"),
        ("Gateway", http("}, {name: b, port: 80, protocol: HTTP"), "no two listeners"),
        ("HTTPRoute", "parentRefs: [{name: g}, {name: g, sectionName: a}]".into(), "a distinct sectionName"),
        ("HTTPRoute", "rules: [{backendRefs: [{name: s}]}]".into(), "port is required"),
        ("HTTPRoute", "rules: [{matches: [{path: {value: /a/../b}}]}]".into(), "empty, . or .. segments"),
        ("HTTPRoute", "rules: [{filters: [{type: CORS}]}]".into(), "the field matching its type"),
        ("HTTPRoute", "rules: [{timeouts: {request: 1s, backendRequest: 2s}}]".into(), "longer than request"),
        (
            "HTTPRoute",
            format!("rules: [{{matches: [{{path: {{type: Exact}}}}], {prefix}}}]"),
            "exactly one match",
        ),
        ("HTTPRoute", format!("rules: [{}]", many.repeat(3)), "128 matches"),
        ("GRPCRoute", "rules: [{matches: [{method: {service: a/b}}]}]".into(), "valid gRPC service name"),
        (
            "TLSRoute",
            "hostnames: [10.0.0.1], rules: [{backendRefs: [{name: s, port: 1}]}]".into(),
            "IP address",
        ),
        (
            "BackendTLSPolicy",
            "targetRefs: [{group: '', kind: Service, name: s}], validation: {hostname: a}".into(),
            "exactly one of",
        ),
    ] {
        let rejection = apply(&cluster, kind, "name: bad", &spec)
            .await
            .err()
            .with_context(|| format!("{spec} was accepted"))?;
        ensure!(format!("{rejection:#}").contains(complaint), "{spec}: {rejection:#}");
    }
    Ok(())
}
