//! Services: from a guest by name, from the host by node port, on and off the pod's node.

use anyhow::{Context as _, Result, ensure};
use coracle_testkit::eventually;
use k8s_openapi::api::core::v1::{Event, Pod};
use kube::Api;
use kube::api::{ListParams, LogParams};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::harness::Cluster;

const WEB: &str = "apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec:
  containers:
  - {name: c, image: 'coracle.local/samples/hello:latest', ports: [{containerPort: 8080}]}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  type: NodePort
  selector: {app: web}
  ports: [{port: 80, targetPort: 8080}]
";

#[tokio::test]
async fn service_is_reachable_from_either_node() -> Result<()> {
    let cluster = Cluster::start().agents(2).await?;
    cluster.apply(WEB).await?;
    cluster.ready_pod("default", "web").await?;
    let port = cluster.node_port("default", "web").await?;
    for node in 0..2 {
        let body = eventually(&format!("node {node} to respond"), || async {
            let (code, body) = cluster.http_get(cluster.node_ip(node), port, "/").await?;
            ensure!(code == 200);
            Ok(body)
        })
        .await?;
        ensure!(body.contains("web"), "{body}");
    }
    Ok(())
}

#[tokio::test]
async fn selectorless_service_routes_to_its_endpoints() -> Result<()> {
    let cluster = Cluster::shared();
    cluster.apply(WEB).await?;
    cluster.ready_pod(cluster.namespace(), "web").await?;
    let pods: Api<Pod> = Api::default_namespaced(cluster.client());
    let ip = pods.get("web").await?.status.and_then(|status| status.pod_ip).context("no address")?;
    cluster
        .apply(&format!(
            "apiVersion: v1
kind: Service
metadata: {{name: kept}}
spec: {{type: NodePort, ports: [{{port: 80}}]}}
---
apiVersion: v1
kind: Endpoints
metadata: {{name: kept}}
subsets: [{{addresses: [{{ip: {ip}}}], ports: [{{port: 8080}}]}}]
"
        ))
        .await?;
    let port = cluster.node_port(cluster.namespace(), "kept").await?;
    let body = eventually("the endpoint to respond", || async {
        let (code, body) = cluster.http_get(cluster.node_ip(0), port, "/").await?;
        ensure!(code == 200);
        Ok(body)
    })
    .await?;
    ensure!(body.contains("web"), "{body}");
    Ok(())
}

#[tokio::test]
async fn api_server_proxies_to_pods_and_services() -> Result<()> {
    let cluster = Cluster::shared();
    let namespace = cluster.namespace();
    cluster.apply(WEB).await?;
    cluster.ready_pod(namespace, "web").await?;
    for target in ["pods/web:8080", "pods/web", "services/web:80", "services/http:web:"] {
        let path = format!("/api/v1/namespaces/{namespace}/{target}/proxy/some/where?x=1");
        let body = eventually(&format!("{target} to respond"), || async {
            Ok(cluster.client().request_text(http::Request::get(&path).body(Vec::new())?).await?)
        })
        .await?;
        ensure!(body.contains("web"), "{target}: {body}");
    }
    let no_endpoints = format!("/api/v1/namespaces/{namespace}/services/none/proxy/");
    let refused = cluster.client().request_text(http::Request::get(no_endpoints).body(Vec::new())?).await;
    ensure!(refused.is_err_and(|error| error.to_string().contains("not found")));
    Ok(())
}

#[tokio::test]
async fn a_guest_calls_a_service_by_name_from_every_node() -> Result<()> {
    let cluster = Cluster::start().agents(2).await?;
    // An external IP routes to the Service too.
    let web = WEB.replace("type: NodePort", "type: NodePort\n  externalIPs: [192.0.2.7]");
    cluster.apply(&web).await?;
    cluster.ready_pod("default", "web").await?;
    let pods: Api<Pod> = Api::default_namespaced(cluster.client());
    let home = pods.get("web").await?.spec.and_then(|s| s.node_name).context("no node")?;
    for (index, name) in ["node-1", "node-2"].into_iter().enumerate() {
        cluster
            .apply(&format!(
                "apiVersion: v1
kind: Pod
metadata: {{name: caller-{index}, labels: {{app: caller-{index}}}}}
spec:
  nodeName: {name}
  containers:
  - name: c
    image: coracle.local/samples/caller:latest
    env: [{{name: TARGET_URL, value: 'http://web.default.svc.cluster.local/'}}]
    ports: [{{containerPort: 8080}}]
---
apiVersion: v1
kind: Service
metadata: {{name: caller-{index}}}
spec:
  type: NodePort
  selector: {{app: caller-{index}}}
  ports: [{{port: 80, targetPort: 8080}}]
"
            ))
            .await?;
        cluster.ready_pod("default", &format!("caller-{index}")).await?;
        let port = cluster.node_port("default", &format!("caller-{index}")).await?;
        let body = eventually(&format!("the caller on {name} (web is on {home})"), || async {
            let (code, body) = cluster.http_get(cluster.node_ip(0), port, "/").await?;
            ensure!(code == 200 && body.contains("web"), "{code} {body}");
            Ok(body)
        })
        .await?;
        ensure!(body.contains("web"), "{body}");
        let outside = "/?url=http://192.0.2.7/";
        let (code, body) = cluster.http_get(cluster.node_ip(0), port, outside).await?;
        ensure!(code == 200 && body.contains("web"), "{code} {body}");
    }
    Ok(())
}

/// A pod that resolves `kube-dns.kube-system.svc.cluster.local` over UDP and TCP, and prints the last four
/// bytes of each response.
const DNS_CLIENT: &str = r#"apiVersion: v1
kind: Pod
metadata: {name: asker}
spec:
  containers:
  - name: c
    image: coracle.local/samples/toolbox:latest
    command:
    - sh
    - -c
    - |
      cat /etc/resolv.conf
      query='AA\001\000\000\001\000\000\000\000\000\000\010kube-dns\013kube-system\003svc\007cluster\005local\000\000\001\000\001'
      length='\000\070'
      while true; do
        echo udp
        printf "$query" | nc -u -w 1 10.47.0.10 53 | tail -c 4 | hexdump -C
        echo tcp
        printf "$length$query" | nc 10.47.0.10 53 | tail -c 4 | hexdump -C
        sleep 1
      done
"#;

#[tokio::test]
async fn guest_sends_raw_dns_queries() -> Result<()> {
    let cluster = Cluster::shared();
    cluster.apply(DNS_CLIENT).await?;
    cluster.ready_pod(cluster.namespace(), "asker").await?;
    let pods: Api<Pod> = Api::default_namespaced(cluster.client());
    let log = eventually("the responses", || async {
        let log = pods.logs("asker", &LogParams::default()).await?;
        for transport in ["udp", "tcp"] {
            ensure!(log.contains(&format!("{transport}\n00000000  0a 2f 00 0a ")), "{log}");
        }
        Ok(log)
    })
    .await?;
    ensure!(log.contains("\nnameserver 10.47.0.10\n"), "{log}");
    Ok(())
}

#[tokio::test]
async fn a_guest_serves_raw_tcp() -> Result<()> {
    let cluster = Cluster::shared();
    cluster
        .apply(
            "apiVersion: v1
kind: Pod
metadata: {name: echo, labels: {app: echo}}
spec:
  containers:
  - {name: c, image: 'coracle.local/samples/tcp-echo:latest', ports: [{containerPort: 7}]}
---
apiVersion: v1
kind: Service
metadata: {name: echo}
spec:
  type: NodePort
  selector: {app: echo}
  ports: [{port: 7}]
",
        )
        .await?;
    cluster.ready_pod(cluster.namespace(), "echo").await?;
    let port = cluster.node_port(cluster.namespace(), "echo").await?;
    let output = eventually("the echo", || async {
        let mut stream = tokio::net::TcpStream::connect((cluster.node_ip(0), port)).await?;
        stream.write_all(b"ahoy\n").await?;
        let mut reply = [0; 5];
        stream.read_exact(&mut reply).await?;
        Ok(reply)
    })
    .await?;
    ensure!(&output == b"ahoy\n");
    Ok(())
}

#[tokio::test]
async fn node_port_conflict_emits_event() -> Result<()> {
    let cluster = Cluster::start().await?;
    let taken = tokio::net::TcpListener::bind((cluster.node_ip(0), 30123)).await?;
    cluster.apply(&WEB.replace("targetPort: 8080}", "targetPort: 8080, nodePort: 30123}")).await?;
    let events: Api<Event> = Api::default_namespaced(cluster.client());
    eventually("an event on the Service", || async {
        let all = events.list(&ListParams::default()).await?;
        let found = all.items.iter().any(|e| {
            e.involved_object.kind.as_deref() == Some("Service")
                && e.message.as_deref().is_some_and(|m| m.contains("30123"))
        });
        ensure!(found, "{} events", all.items.len());
        Ok(())
    })
    .await?;
    drop(taken);
    Ok(())
}

// Threat model: Service proxy
#[tokio::test]
async fn service_proxy_cannot_reach_host_loopback() -> Result<()> {
    let cluster = Cluster::shared();
    let namespace = cluster.namespace();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let port = listener.local_addr()?.port();
    let service = |name: &str, spec: &str| {
        format!("apiVersion: v1\nkind: Service\nmetadata: {{name: {name}}}\nspec: {{{spec}}}\n")
    };
    for (name, host) in [("named", "localhost"), ("literal", "127.0.0.1"), ("unspecified", "0.0.0.0")] {
        cluster.apply(&service(name, &format!("type: ExternalName, externalName: '{host}'"))).await?;
    }
    for (name, node) in [("direct", "missing"), ("relayed", "node-1")] {
        cluster.apply(&service(name, &format!("ports: [{{port: {port}}}]"))).await?;
        let slice = format!(
            "apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {{name: {name}, labels: {{kubernetes.io/service-name: {name}}}}}
addressType: IPv4
ports: [{{port: {port}}}]
endpoints: [{{addresses: [127.0.0.1], nodeName: {node}, targetRef: {{kind: Pod, name: p}}}}]
"
        );
        cluster.apply(&slice).await?;
    }
    for name in ["named", "literal", "unspecified", "direct", "relayed"] {
        let path = format!("/api/v1/namespaces/{namespace}/services/{name}:{port}/proxy/");
        let denied = eventually("the proxy to deny the connection", || async {
            let response = cluster.client().request_text(http::Request::get(&path).body(Vec::new())?).await;
            let error = response.err().context("the request succeeded")?.to_string();
            ensure!(error.contains("address not allowed") || error.contains("loopback"), "{name}: {error}");
            Ok(())
        });
        tokio::select! {
        denied = denied => denied?,
        _ = listener.accept() => anyhow::bail!("Service {name} reached the host's loopback"),
        }
    }
    Ok(())
}
