//! Ingresses end to end, through the nodes' gateways. Proxying details are tested in the gateway crate.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use coracle_client::controls::{Fault, RequestFault, RequestMatch};
use coracle_pki::{CertRequest, Pki, Usage};
use coracle_testkit::eventually;
use futures::future::try_join_all;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{Pod, Secret};
use k8s_openapi::api::networking::v1::Ingress;
use kube::Api;
use kube::api::{DeleteParams, ListParams};
use serde_json::json;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::harness::Cluster;
use crate::kubernetes::node_metrics::Scrape;

/// The pause between the requests of a client that runs during rollouts.
const REQUEST_PAUSE: Duration = Duration::from_millis(10);
const COLD_STARTS: &str = "coracle_gateway_cold_start_duration_seconds_count";

fn host(cluster: &Cluster) -> String {
    cluster.unique_host("hello.test")
}

/// Pods of the hello sample behind a Service and an Ingress. A new `version` rolls them.
fn application(cluster: &Cluster, replicas: u32, version: u32, annotations: &str) -> String {
    let host = host(cluster);
    format!(
        "apiVersion: apps/v1
kind: Deployment
metadata: {{name: hello, annotations: {{{annotations}}}}}
spec:
  replicas: {replicas}
  selector: {{matchLabels: {{app: hello}}}}
  template:
    metadata: {{labels: {{app: hello, version: v{version}}}}}
    spec:
      containers:
      - {{name: hello, image: coracle.local/samples/hello, ports: [{{containerPort: 8080}}]}}
---
apiVersion: v1
kind: Service
metadata: {{name: hello}}
spec: {{selector: {{app: hello}}, ports: [{{name: http, port: 80, targetPort: 8080}}]}}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {{name: hello, annotations: {{nginx.ingress.kubernetes.io/ssl-redirect: 'false'}}}}
spec:
  tls: [{{hosts: [{host}], secretName: hello-tls}}]
  rules:
  - host: {host}
    http: {{paths: [{{path: /, pathType: Prefix, backend: {{service: {{name: hello, port: {{name: http}}}}}}}}]}}
"
    )
}

/// Applies the application, and returns each node's HTTP and HTTPS addresses from the Ingress status.
async fn serve(cluster: &Cluster, manifest: &str) -> Result<Vec<[SocketAddr; 2]>> {
    let node_count = cluster.ready_json["nodeIPs"].as_array().context("no nodes")?.len();
    cluster.apply(manifest).await?;
    let ingresses: Api<Ingress> = Api::default_namespaced(cluster.client());
    eventually("all nodes in the status", || async {
        let nodes = ingresses
            .get("hello")
            .await?
            .status
            .and_then(|status| status.load_balancer?.ingress)
            .unwrap_or_default();
        ensure!(nodes.len() == node_count, "{nodes:?}");
        let addresses = nodes.into_iter().map(|node| {
            let ip = node.ip.unwrap_or_default();
            let ports = node.ports.unwrap_or_default();
            Ok([format!("{ip}:{}", ports[0].port).parse()?, format!("{ip}:{}", ports[1].port).parse()?])
        });
        addresses.collect::<Result<_>>()
    })
    .await
}

async fn send_request(
    cluster: &Cluster,
    stream: impl AsyncRead + AsyncWrite + Unpin,
    path: &str,
) -> Result<(u16, String)> {
    send_with_headers(cluster, stream, path, "").await
}

/// Sends a GET; `headers` are whole lines.
async fn send_with_headers(
    cluster: &Cluster,
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    path: &str,
    headers: &str,
) -> Result<(u16, String)> {
    let host = host(cluster);
    stream
        .write_all(
            format!("GET {path} HTTP/1.1\r\nhost: {host}\r\n{headers}connection: close\r\n\r\n").as_bytes(),
        )
        .await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    let (head, body) = response.split_once("\r\n\r\n").context("no response")?;
    Ok((head[9..12].parse()?, body.to_owned()))
}

async fn get(cluster: &Cluster, address: SocketAddr, path: &str) -> Result<(u16, String)> {
    send_request(cluster, TcpStream::connect(address).await?, path).await
}

async fn wait_for_http_status(cluster: &Cluster, address: SocketAddr, status: u16) -> Result<String> {
    eventually(&format!("status {status}"), || async {
        let response = get(cluster, address, "/").await?;
        ensure!(response.0 == status, "{response:?}");
        Ok(response.1)
    })
    .await
}

/// Replaces the ingress-nginx annotations of an Ingress for the [`host`], which has the name of its Service.
async fn annotate(cluster: &Cluster, name: &str, annotations: &[(&str, &str)]) -> Result<()> {
    let annotation =
        |(key, value): &(&str, &str)| (format!("nginx.ingress.kubernetes.io/{key}"), json!(value));
    let annotations: serde_json::Map<_, _> = annotations.iter().map(annotation).collect();
    let backend = json!({"service": {"name": name, "port": {"number": 80}}});
    let rule = json!({"host": host(cluster), "http": {"paths": [{"path": "/", "pathType": "Prefix", "backend": backend}]}});
    let metadata = json!({"name": name, "annotations": annotations});
    let ingress = json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": metadata, "spec": {"rules": [rule]}});
    cluster.apply(&ingress.to_string()).await
}

/// A pod of the hello sample and its Service.
fn second_application(namespace: &str, name: &str) -> String {
    format!(
        "apiVersion: v1
kind: Pod
metadata: {{name: {name}, namespace: {namespace}, labels: {{app: {name}}}}}
spec: {{containers: [{{name: hello, image: coracle.local/samples/hello, ports: [{{containerPort: 8080}}]}}]}}
---
apiVersion: v1
kind: Service
metadata: {{name: {name}, namespace: {namespace}}}
spec: {{selector: {{app: {name}}}, ports: [{{port: 80, targetPort: 8080}}]}}
"
    )
}

async fn pods(cluster: &Cluster, labels: &str) -> Result<Vec<Pod>> {
    Ok(Api::default_namespaced(cluster.client()).list(&ListParams::default().labels(labels)).await?.items)
}

#[tokio::test]
async fn every_node_serves_an_ingress_until_it_is_deleted() -> Result<()> {
    let cluster = Cluster::start().agents(2).free_gateway_ports().await?;
    let nodes = serve(&cluster, &application(&cluster, 1, 1, "")).await?;
    for [http, _] in &nodes {
        ensure!(wait_for_http_status(&cluster, *http, 200).await?.starts_with("Hello from hello-"));
    }
    let request = http::Request::get("/api/v1/nodes/node-1/proxy/metrics").body(Vec::new())?;
    let metrics = cluster.client().request_text(request).await?;
    ensure!(
        metrics.contains(r#"namespace="default",ingress="hello",service="hello",status="200"} 1"#),
        "{metrics}"
    );
    Api::<Ingress>::default_namespaced(cluster.client()).delete("hello", &DeleteParams::default()).await?;
    eventually("the port to close", || async {
        TcpStream::connect(nodes[0][0]).await.err().context("the port is still open")
    })
    .await?;
    Ok(())
}

// Threat model: Gateway Secrets
#[tokio::test]
async fn new_certificate_applies_immediately_without_exposing_other_secrets() -> Result<()> {
    let cluster = Cluster::start().free_gateway_ports().await?;
    let nodes = serve(&cluster, &application(&cluster, 1, 1, "")).await?;
    ensure!(cluster.event("hello", "CertificateNotUsable").await?.contains("hello-tls does not exist"));
    wait_for_http_status(&cluster, nodes[0][0], 200).await?;
    for _ in 0..2 {
        let authority = Pki::load_or_create(None)?;
        let request =
            CertRequest { cn: host(&cluster), org: None, sans: vec![host(&cluster)], usage: Usage::Server };
        let issued = authority.issue(&request)?;
        let data = json!({"tls.crt": issued.cert_pem, "tls.key": issued.key_pem, "password": "p"});
        let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "hello-tls"}, "stringData": data});
        cluster.apply(&secret.to_string()).await?;
        let connector =
            tokio_rustls::TlsConnector::from(Arc::new(coracle_pki::tls::client(None, authority.ca_pem())?));
        let response = eventually("the certificate from this CA", || async {
            send_request(
                &cluster,
                connector.connect(host(&cluster).try_into()?, TcpStream::connect(nodes[0][1]).await?).await?,
                "/",
            )
            .await
        });
        ensure!(response.await?.0 == 200);
    }
    let copies: Api<Secret> = Api::namespaced(cluster.client(), "coracle-gateway");
    let copied = copies.list(&ListParams::default()).await?.items;
    ensure!(
        copied
            .iter()
            .flat_map(|copy| copy.data.iter().flatten())
            .map(|entry| entry.0)
            .eq(["tls.crt", "tls.key"])
    );
    Api::<Ingress>::default_namespaced(cluster.client()).delete("hello", &DeleteParams::default()).await?;
    eventually("the copy to be removed", || async {
        copies
            .list(&ListParams::default())
            .await?
            .items
            .is_empty()
            .then_some(())
            .context("the copy still exists")
    })
    .await?;
    Ok(())
}

#[tokio::test]
async fn rollouts_and_evictions_lose_no_request() -> Result<()> {
    let cluster = Cluster::start().agents(2).free_gateway_ports().await?;
    let nodes = serve(&cluster, &application(&cluster, 2, 0, "")).await?;
    let deployments: Api<Deployment> = Api::default_namespaced(cluster.client());
    let settled = async |version: u32| {
        eventually("the rollout", || async {
            let ready = pods(&cluster, &format!("version=v{version}"))
                .await?
                .into_iter()
                .filter(coracle_testkit::pod_is_ready);
            let status = deployments.get("hello").await?.status.unwrap_or_default();
            ensure!(
                ready.count() == 2
                    && status.available_replicas == Some(2)
                    && pods(&cluster, "app").await?.len() == 2
            );
            Ok(())
        })
        .await
    };
    settled(0).await?;
    try_join_all(nodes.iter().map(|[http, _]| wait_for_http_status(&cluster, *http, 200))).await?;
    let is_done = AtomicBool::new(false);
    let load = try_join_all(nodes.iter().cycle().take(4).map(async |[http, _]| {
        while !is_done.load(Ordering::Relaxed) {
            let response = get(&cluster, *http, "/").await?;
            ensure!(response.0 == 200, "{response:?}");
            tokio::time::sleep(REQUEST_PAUSE).await;
        }
        Ok(())
    }));
    let changes = async {
        for version in 1..=3 {
            cluster.apply(&application(&cluster, 2, version, "")).await?;
            settled(version).await?;
        }
        let victim = pods(&cluster, "app").await?.swap_remove(0).metadata.name.unwrap_or_default();
        Api::<Pod>::default_namespaced(cluster.client()).evict(&victim, &Default::default()).await?;
        settled(3).await?;
        is_done.store(true, Ordering::Relaxed);
        Ok(())
    };
    tokio::try_join!(load, changes)?;
    Ok(())
}

#[tokio::test]
async fn node_failure_loses_no_requests() -> Result<()> {
    let cluster = Cluster::start().agents(2).free_gateway_ports().await?;
    let on = |node: &str, replicas| {
        let placed = format!("      nodeName: {node}\n      containers:");
        let pinned = application(&cluster, replicas, 1, "").replace("      containers:", &placed);
        pinned.replacen("name: hello", &format!("name: {node}"), 1)
    };
    let nodes = serve(&cluster, &format!("{}---\n{}", on("node-1", 1), on("node-2", 6))).await?;
    let survivor = nodes
        .iter()
        .map(|[http, _]| *http)
        .find(|http| http.ip() == cluster.node_ip(0))
        .context("no node-1")?;
    let burst = async || try_join_all((0..50).map(|_| get(&cluster, survivor, "/"))).await;
    // This also fills the pools with connections that are about to break.
    eventually("responses from all pods", || async {
        let responses: BTreeSet<_> =
            burst().await?.into_iter().filter(|response| response.0 == 200).collect();
        ensure!(responses.len() == 7, "{responses:?}");
        Ok(())
    })
    .await?;
    cluster.controls().inject(Fault::NodeDown("node-2".to_owned())).await?;
    for _ in 0..5 {
        let responses = burst().await?;
        ensure!(responses.iter().all(|response| response.0 == 200), "{responses:?}");
    }
    Ok(())
}

// Threat model: Gateway policies
#[tokio::test]
async fn network_policies_apply_to_client() -> Result<()> {
    let cluster = Cluster::start().agents(2).free_gateway_ports().await?;
    let nodes = serve(&cluster, &application(&cluster, 1, 1, "")).await?;
    let all_answer = async |status| {
        try_join_all(nodes.iter().map(|[http, _]| wait_for_http_status(&cluster, *http, status))).await
    };
    all_answer(200).await?;
    for (range, status) in [("192.0.2.0/24", 502), ("127.0.0.0/8", 200)] {
        let spec = json!({"podSelector": {}, "ingress": [{"from": [{"ipBlock": {"cidr": range}}]}]});
        let policy = json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "p"}, "spec": spec});
        cluster.apply(&policy.to_string()).await?;
        all_answer(status).await?;
    }
    Ok(())
}

#[tokio::test]
async fn requests_wake_an_application_at_zero_and_probes_do_not() -> Result<()> {
    let cluster = Cluster::shared();
    let annotations = "scale.coracle.dev/idle-time: 2s, scale.coracle.dev/ignored-paths: /healthz";
    let nodes = serve(&cluster, &application(&cluster, 1, 1, annotations)).await?;
    // A PodDisruptionBudget blocks evictions, not scaling.
    let budget = "{minAvailable: 1, selector: {matchLabels: {app: hello}}}";
    cluster
        .apply(&format!(
            "apiVersion: policy/v1\nkind: PodDisruptionBudget\nmetadata: {{name: b}}\nspec: {budget}"
        ))
        .await?;
    let http = nodes[0][0];
    wait_for_http_status(&cluster, http, 200).await?;
    eventually("the workload to scale to zero despite probes", || async {
        ensure!(get(&cluster, http, "/healthz").await?.0 == 503 && pods(&cluster, "app").await?.is_empty());
        Ok(())
    })
    .await?;
    let responses = try_join_all((0..100).map(|_| get(&cluster, http, "/"))).await?;
    ensure!(responses.iter().all(|response| response.0 == 200), "{responses:?}");
    let labels = format!("namespace={} service=hello result=success", cluster.namespace());
    ensure!(Scrape::get(&cluster, "").await?.value(COLD_STARTS, &labels)? > 0.0);
    Ok(())
}

#[tokio::test]
async fn paused_workload_holds_requests_while_its_pod_terminates_and_afterward() -> Result<()> {
    let cluster = Cluster::shared();
    // The hook keeps the terminating pod serving until it is deleted by force.
    let manifest = |replicas, timeout| {
        let annotations =
            format!("scale.coracle.dev/paused: 'true', scale.coracle.dev/activation-timeout: {timeout}");
        application(&cluster, replicas, 1, &annotations)
            .replace("      containers:", "      terminationGracePeriodSeconds: 600\n      containers:")
            .replace(
                "{name: hello, image:",
                "{name: hello, lifecycle: {preStop: {sleep: {seconds: 600}}}, image:",
            )
    };
    let nodes = serve(&cluster, &manifest(1, "1s")).await?;
    let http = nodes[0][0];
    wait_for_http_status(&cluster, http, 200).await?;

    cluster.apply(&manifest(0, "1s")).await?;
    let timeout = wait_for_http_status(&cluster, http, 503).await?;
    ensure!(timeout.contains("no pod became ready in time"), "{timeout}");
    let [old] = &pods(&cluster, "app").await?[..] else { anyhow::bail!("expected only the terminating pod") };

    let old = old.metadata.name.as_deref().unwrap_or_default();
    Api::<Pod>::default_namespaced(cluster.client())
        .delete(old, &DeleteParams::default().grace_period(0))
        .await?;
    ensure!(get(&cluster, http, "/").await?.1.contains("no pod became ready in time"));
    ensure!(pods(&cluster, "app").await?.is_empty(), "a request scaled the workload up");

    // The request is either held already, or arrives before the new pod is ready.
    let scaled_up = manifest(1, "1m").replace(": 600", ": 1");
    let (response, applied) = tokio::join!(get(&cluster, http, "/"), cluster.apply(&scaled_up));
    applied?;
    ensure!(response?.0 == 200);
    Ok(())
}

#[tokio::test]
async fn request_reports_activation_failure() -> Result<()> {
    let cluster = Cluster::start().free_gateway_ports().await?;
    let annotations = "scale.coracle.dev/idle-time: 1m, scale.coracle.dev/activation-timeout: 1s";
    let nowhere = application(&cluster, 1, 1, annotations)
        .replace("      containers:", "      nodeSelector: {zone: none}\n      containers:");
    let nodes = serve(&cluster, &nowhere).await?;
    eventually("the activation failure to be reported", || async {
        let why = wait_for_http_status(&cluster, nodes[0][0], 503).await?;
        ensure!(
            why.contains("no pod became ready in time") && why.contains("node affinity/selector"),
            "{why}"
        );
        Ok(())
    })
    .await?;
    ensure!(Scrape::get(&cluster, "").await?.value(COLD_STARTS, "service=hello result=timeout")? > 0.0);
    let matching = RequestMatch { user: Some("system:kube-proxy".to_owned()), ..RequestMatch::default() };
    let rejection = RequestFault {
        matching,
        verbs: vec!["patch".to_owned()],
        status: Some(500),
        ..RequestFault::default()
    };
    cluster.controls().inject(Fault::Api(rejection)).await?;
    eventually("the API server failure to be reported", || async {
        // Two, so that the load changes and is reported.
        let reasons =
            try_join_all([(); 2].map(|()| wait_for_http_status(&cluster, nodes[0][0], 503))).await?;
        ensure!(reasons[0].contains("cannot write to the API server"), "{reasons:?}");
        Ok(())
    })
    .await?;
    Ok(())
}

#[tokio::test]
async fn older_canary_with_weight_zero_gets_only_selected_requests() -> Result<()> {
    let cluster = Cluster::shared();
    let nodes = serve(
        &cluster,
        &format!(
            "{}---\n{}",
            application(&cluster, 1, 1, ""),
            second_application(cluster.namespace(), "beta")
        ),
    )
    .await?;
    let served_by = async |headers| {
        anyhow::Ok(send_with_headers(&cluster, TcpStream::connect(nodes[0][0]).await?, "/", headers).await?.1)
    };
    // Another route keeps the gateway's port open while the host has only a canary.
    let path = "{path: /, pathType: Prefix, backend: {service: {name: none, port: {number: 80}}}}";
    let spec =
        format!("{{rules: [{{host: {}, http: {{paths: [{path}]}}}}]}}", cluster.unique_host("other.test"));
    let other =
        format!("apiVersion: networking.k8s.io/v1\nkind: Ingress\nmetadata: {{name: other}}\nspec: {spec}");
    cluster.apply(&other).await?;
    annotate(&cluster, "beta", &[("canary", "true"), ("canary-weight", "0"), ("canary-by-header", "beta")])
        .await?;
    Api::<Ingress>::default_namespaced(cluster.client()).delete("hello", &DeleteParams::default()).await?;
    cluster.event("beta", "PrimaryNotFound").await?;
    annotate(&cluster, "hello", &[]).await?;
    eventually("both versions", || async {
        ensure!(served_by("beta: always\r\n").await?.starts_with("Hello from beta"));
        ensure!(served_by("").await?.starts_with("Hello from hello-"));
        Ok(())
    })
    .await?;
    for _ in 0..20 {
        ensure!(served_by("").await?.starts_with("Hello from hello-"));
    }
    Ok(())
}

// Threat model: Gateway Secrets
#[tokio::test]
async fn basic_authentication_copies_only_hashes_and_fails_closed() -> Result<()> {
    let cluster = Cluster::start().free_gateway_ports().await?;
    let nodes = serve(&cluster, &application(&cluster, 1, 1, "")).await?;
    let http = nodes[0][0];
    wait_for_http_status(&cluster, http, 200).await?;
    annotate(&cluster, "hello", &[("auth-type", "basic"), ("auth-secret", "users")]).await?;
    ensure!(cluster.event("hello", "AuthSecretNotUsable").await?.contains("users does not exist"));
    wait_for_http_status(&cluster, http, 503).await?;
    let copies: Api<Secret> = Api::namespaced(cluster.client(), "coracle-gateway");
    for (entry, status) in [
        ("ann:$2y$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW", 200),
        ("ann:{PLAIN}changed", 401),
    ] {
        let data = json!({"auth": format!("{entry}:comment"), "tls.key": "k"});
        let secret =
            json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "users"}, "stringData": data});
        cluster.apply(&secret.to_string()).await?;
        eventually("the password to apply", || async {
            // The credentials are `ann:secret`.
            let headers = "authorization: Basic YW5uOnNlY3JldA==\r\n";
            ensure!(
                send_with_headers(&cluster, TcpStream::connect(http).await?, "/", headers).await?.0 == status
            );
            Ok(())
        })
        .await?;
        ensure!(get(&cluster, http, "/").await?.0 == 401);
        let copied =
            copies.list(&ListParams::default()).await?.items.into_iter().flat_map(|copy| copy.data).flatten();
        ensure!(copied.map(|(_, value)| value.0).eq([format!("{entry}\n").into_bytes()]));
    }
    Api::<Secret>::default_namespaced(cluster.client()).delete("users", &DeleteParams::default()).await?;
    wait_for_http_status(&cluster, http, 503).await?;
    annotate(&cluster, "hello", &[("auth-tls-secret", "default/ca")]).await?;
    ensure!(cluster.event("hello", "UnsupportedAccessControl").await?.contains("auth-tls-secret"));
    Ok(())
}

// Threat model: Gateway policies
#[tokio::test]
async fn network_policies_apply_to_auth_url() -> Result<()> {
    let cluster = Cluster::shared();
    let nodes = serve(&cluster, &application(&cluster, 1, 1, "")).await?;
    let accounts = cluster.add_namespace("accounts").await?;
    cluster.apply(&second_application(&accounts, "sso")).await?;
    let pod_ip = cluster
        .ready_pod(&accounts, "sso")
        .await?
        .status
        .and_then(|status| status.pod_ip)
        .context("no IP")?;
    for url in [format!("http://sso.{accounts}.svc.cluster.local/"), format!("http://{pod_ip}:8080/")] {
        annotate(&cluster, "hello", &[("auth-url", &url)]).await?;
        for (range, status) in [("127.0.0.0/8", 200), ("192.0.2.0/24", 500)] {
            let spec = json!({"podSelector": {}, "ingress": [{"from": [{"ipBlock": {"cidr": range}}]}]});
            let metadata = json!({"name": "p", "namespace": accounts});
            let policy = json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": metadata, "spec": spec});
            cluster.apply(&policy.to_string()).await?;
            wait_for_http_status(&cluster, nodes[0][0], status).await?;
        }
    }
    Ok(())
}
