//! Network attacks: each is rejected, and the server keeps serving.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use coracle_pki::tokens::{Claims, TokenSpec};
use coracle_pki::{CertRequest, Credential, Pki, Usage, tls};
use coracle_testkit::eventually;
use futures::StreamExt as _;
use http::header::{AUTHORIZATION, HOST, ORIGIN, UPGRADE};
use http::{HeaderName, Request, Response};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use k8s_openapi::api::core::v1::Secret;
use rustls::pki_types::ServerName;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::harness::{Builder, Cluster};

const SECRETS: &str = "/api/v1/namespaces/kube-system/secrets";
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
/// Fewer than the server allows on one HTTP/2 connection.
const STREAMS_PER_CONNECTION: usize = 200;
const EVERY_USER_IS_ADMIN: &str = "
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: every-user-is-admin}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: cluster-admin}
subjects: [{apiGroup: rbac.authorization.k8s.io, kind: Group, name: 'system:authenticated'}]
";

/// A cluster and its keys, as an attacker with the data directory would have them.
struct Target {
    cluster: Cluster,
    pki: Pki,
    address: String,
}

impl Target {
    async fn start(agents: u16) -> Result<Self> {
        Self::start_with(Cluster::start().agents(agents)).await
    }

    /// Starts a cluster that authorizes every request of an authenticated user.
    async fn start_permissive(agents: u16) -> Result<Self> {
        let target = Self::start(agents).await?;
        target.cluster.apply(EVERY_USER_IS_ADMIN).await?;

        let user = target.pki.issue(&CertRequest::client("probe", None))?;
        eventually("the role binding to take effect", || async {
            let (code, _) = target.get(Some(&user), CONFIG_MAPS, &[]).await?;
            ensure!(code == 200, "{code}");
            Ok(())
        })
        .await?;
        Ok(target)
    }

    async fn start_with(builder: Builder) -> Result<Self> {
        // An ephemeral cluster does not write its keys to disk.
        let cluster = builder.persistent().await?;
        let pki = Pki::load_or_create(Some(&cluster.data_dir().join("pki")))?;
        let address = cluster.url().replace("https://", "");
        Ok(Self { cluster, pki, address })
    }

    async fn connect(&self, credential: Option<&Credential>, http2: bool) -> Result<TlsStream<TcpStream>> {
        let mut config = tls::client(credential, self.pki.ca_pem())?;
        config.alpn_protocols = vec![if http2 { b"h2".to_vec() } else { b"http/1.1".to_vec() }];
        let stream = TcpStream::connect(&self.address).await?;
        Ok(TlsConnector::from(Arc::new(config)).connect(ServerName::try_from("127.0.0.1")?, stream).await?)
    }

    /// Sends a GET with the path verbatim. Returns the status code and body.
    async fn get(
        &self,
        credential: Option<&Credential>,
        path: &str,
        headers: &[(HeaderName, &str)],
    ) -> Result<(u16, Value)> {
        let stream = TokioIo::new(self.connect(credential, false).await?);
        let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await?;
        let connection = tokio::spawn(connection);
        let mut request = Request::get(path).header(HOST, &self.address);
        for (name, value) in headers {
            request = request.header(name, *value);
        }
        let response = sender.send_request(request.body(String::new())?).await?;
        let code = response.status().as_u16();
        let body = response.into_body().collect().await?.to_bytes();
        connection.abort();
        Ok((code, serde_json::from_slice(&body).unwrap_or_default()))
    }

    async fn get_as(&self, token: &str, path: &str) -> Result<u16> {
        Ok(self.get(None, path, &[(AUTHORIZATION, &format!("Bearer {token}"))]).await?.0)
    }

    /// Requests a token for the ServiceAccount `default/default`.
    async fn token(&self, spec: Value) -> Result<String> {
        let request = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": spec});
        let uri = "/api/v1/namespaces/default/serviceaccounts/default/token";
        let request = Request::post(uri).body(serde_json::to_vec(&request)?)?;
        let response: Value = self.cluster.client().request(request).await?;
        Ok(response["status"]["token"].as_str().context("there is no token")?.to_owned())
    }

    /// Sends the head of a POST with a body of `length` bytes, and then `body`.
    async fn begin_post(
        &self,
        credential: Option<&Credential>,
        path: &str,
        length: usize,
        body: &str,
    ) -> Result<TlsStream<TcpStream>> {
        let mut stream = self.connect(credential, false).await?;
        let request = format!("POST {path} HTTP/1.1\r\nhost: x\r\ncontent-length: {length}\r\n\r\n{body}");
        stream.write_all(request.as_bytes()).await?;
        stream.flush().await?;
        Ok(stream)
    }

    async fn post(&self, credential: Option<&Credential>, path: &str, body: &str) -> Result<u16> {
        read_status(self.begin_post(credential, path, body.len(), body).await?).await
    }

    /// Sends `count` GETs without accepting any response data. Omits the responses that were aborted.
    async fn get_without_reading(
        &self,
        credential: Option<&Credential>,
        path: &str,
        count: usize,
    ) -> Result<Vec<Response<Incoming>>> {
        let mut unread = Vec::new();
        for first in (0..count).step_by(STREAMS_PER_CONNECTION) {
            let stream = self.connect(credential, true).await?;
            stream.get_ref().0.set_nodelay(true)?;
            let stream = TokioIo::new(stream);
            let mut builder = hyper::client::conn::http2::Builder::new(TokioExecutor::new());
            let (mut sender, connection) = builder.initial_stream_window_size(0).handshake(stream).await?;
            tokio::spawn(connection);
            let request = Request::get(format!("https://{}{path}", self.address)).body(String::new())?;
            let requests = futures::stream::iter(first..count.min(first + STREAMS_PER_CONNECTION));
            let mut responses = requests.map(|_| sender.send_request(request.clone())).buffered(32);
            while let Some(response) = responses.next().await {
                unread.extend(response);
            }
        }
        Ok(unread)
    }

    /// Checks that the server is still healthy.
    async fn ensure_healthy(&self) -> Result<()> {
        ensure!(self.get(None, "/healthz", &[]).await?.0 == 200);
        Ok(())
    }
}

// Threat model: Authorization bypass
#[tokio::test]
async fn crafted_paths_and_headers_grant_no_access() -> Result<()> {
    let target = Target::start(0).await?;
    for path in [
        "/version/../api/v1/namespaces/kube-system/secrets",
        "/healthz/..%2fapi/v1/secrets",
        "//api/v1/secrets",
        "/api/v1/./secrets",
        "/api/v1/namespaces/default/../kube-system/secrets",
        "/API/V1/secrets",
        "/api/v1/secrets%00",
        "/livez/%2e%2e/api/v1/secrets",
    ] {
        let (code, body) = target.get(None, path, &[]).await?;
        ensure!((400..500).contains(&code) && body.get("items").is_none(), "{path}: {code} {body}");
    }
    let own = target.token(json!({})).await?;
    let bearer = format!("Bearer {own}");
    for (name, value) in [
        ("x-remote-user", "kubernetes-admin"),
        ("x-remote-group", "system:masters"),
        ("impersonate-user", "kubernetes-admin"),
        ("impersonate-group", "system:masters"),
        ("x-original-url", "/version"),
        ("x-http-method-override", "OPTIONS"),
    ] {
        let headers = [(AUTHORIZATION, bearer.as_str()), (HeaderName::from_static(name), value)];
        let (code, _) = target.get(None, SECRETS, &headers).await?;
        ensure!((400..500).contains(&code), "{name}: {code}");
    }
    let stranger = [(UPGRADE, "websocket"), (ORIGIN, "https://evil.example")];
    ensure!(target.get(None, "/version", &stranger).await?.0 == 403);

    // Request smuggling: a request hidden in another's body must not inherit its credentials.
    let admin = target.pki.issue(&CertRequest::client("someone", None))?;
    let mut stream = target.connect(Some(&admin), false).await?;
    let hidden = format!("GET {SECRETS} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
    let first = format!(
        "POST /api/v1/namespaces HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer x\r\nContent-Length: {}\r\n\
         Transfer-Encoding: chunked\r\n\r\n0\r\n\r\n{hidden}",
        hidden.len()
    );
    stream.write_all(first.as_bytes()).await?;
    let mut responses = Vec::new();
    responses.push(tokio::time::timeout(Duration::from_secs(120), stream.read_u8()).await??);
    // The server may close the connection abruptly.
    let _ = tokio::time::timeout(Duration::from_secs(5), stream.read_to_end(&mut responses)).await;
    let responses = String::from_utf8_lossy(&responses);
    ensure!(!responses.contains(" 200 ") && responses.starts_with("HTTP/1.1 4"), "{responses}");
    target.ensure_healthy().await?;
    Ok(())
}

// Threat model: Metrics scrapes
#[tokio::test]
async fn monitoring_token_reads_only_metrics() -> Result<()> {
    let target = Target::start(1).await?;
    target
        .cluster
        .apply(include_str!(concat!(env!("CORACLE_ROOT"), "packaging/monitoring/rbac.yaml")))
        .await?;
    let annotations =
        json!({"prometheus.io/scrape": "true", "prometheus.io/port": "8080", "prometheus.io/path": "/stats"});
    for (name, annotations) in [("open", annotations), ("closed", json!({}))] {
        let pod =
            json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "annotations": annotations},
            "spec": {"containers": [{"name": "c", "image": "coracle.local/samples/hello"}]}})
            .to_string();
        eventually("the pod to be created", || target.cluster.apply(&pod)).await?;
        target.cluster.ready_pod("default", name).await?;
    }
    let secrets = kube::Api::<Secret>::namespaced(target.cluster.client(), "kube-system");
    let token = eventually("the token", || async {
        let token = secrets.get("prometheus-token").await?.data.unwrap_or_default().remove("token");
        Ok(String::from_utf8(token.context("the Secret is empty")?.0)?)
    })
    .await?;

    let node = "/api/v1/nodes/node-1/proxy";
    let pods = "/api/v1/namespaces/default/pods";
    let scrapes = [format!("{node}/metrics/cadvisor"), format!("{pods}/http:open:8080/proxy/stats")];
    let bearer = format!("Bearer {token}");
    for path in &scrapes {
        eventually(path, || async {
            let code = target.get_as(&token, path).await?;
            ensure!(code == 200, "{code}");
            Ok(())
        })
        .await?;
        let upgrade = [(AUTHORIZATION, bearer.as_str()), (UPGRADE, "websocket")];
        ensure!(target.get(None, path, &upgrade).await?.0 == 403, "{path}");
    }
    let (_, discovered) = target.get(None, "/metrics/targets/pods", &[(AUTHORIZATION, &bearer)]).await?;
    let labels = json!({"instance": "default/open", "node": "node-1", "namespace": "default", "pod": "open",
        "__metrics_path__": scrapes[1]});
    ensure!(discovered == json!([{"targets": [target.address], "labels": labels}]), "{discovered}");

    for path in [
        format!("{node}/pods"),
        format!("{node}/containerLogs/default/open/c"),
        format!("{node}/exec/default/open/c?command=sh"),
        format!("{node}/metrics/../pods"),
        format!("{node}/metrics%2f..%2fpods"),
        format!("{pods}/open:8080/proxy/"),
        format!("{pods}/open:8080/proxy/stats?reset"),
        format!("{pods}/open:8080/proxy/stats/../admin"),
        format!("{pods}/open:8081/proxy/stats"),
        format!("{pods}/closed/proxy/metrics"),
        format!("{pods}/open/log"),
        pods.to_owned(),
        SECRETS.to_owned(),
    ] {
        ensure!(target.get_as(&token, &path).await? == 403, "{path}");
    }
    let unprivileged = target.token(json!({})).await?;
    for path in scrapes.iter().map(String::as_str).chain(["/metrics/targets/pods"]) {
        ensure!(target.get_as(&unprivileged, path).await? == 403, "{path}");
    }
    Ok(())
}

// Threat model: API floods
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn floods_and_slow_clients_do_not_affect_others() -> Result<()> {
    let target = Target::start(0).await?;
    // hyper checks the 64 KiB limit between reads, so a head that arrives at once can exceed it by one read.
    let long = "x".repeat(300 * 1024);
    let response = target.get(None, "/version", &[(HeaderName::from_static("x-long"), &long)]).await;
    ensure!(response.as_ref().map_or(true, |(code, _)| *code == 431), "{response:?}");

    // Slowloris: request heads that never finish.
    let mut slow = Vec::new();
    for _ in 0..50 {
        let mut stream = target.connect(None, false).await?;
        stream.write_all(b"GET /version HTTP/1.1\r\nHost: x\r\nX-Slow: ").await?;
        slow.push(stream);
    }
    // HTTP/2 rapid reset.
    let stream = TokioIo::new(target.connect(None, true).await?);
    let (sender, connection) = hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await?;
    let connection = tokio::spawn(connection);
    for _ in 0..5_000 {
        let mut sender = sender.clone();
        let request = Request::get("https://x/version").body(String::new())?;
        // Dropping the future resets the stream once it was sent.
        let _ = tokio::time::timeout(Duration::from_micros(20), sender.send_request(request)).await;
        if connection.is_finished() {
            break;
        }
    }
    target.ensure_healthy().await?;
    let started_at = Instant::now();
    for mut stream in slow {
        let left = Duration::from_secs(60).saturating_sub(started_at.elapsed());
        let mut rest = Vec::new();
        if tokio::time::timeout(left, stream.read_to_end(&mut rest)).await.is_err() {
            bail!("a slow client was not disconnected");
        }
    }
    target.ensure_healthy().await?;
    Ok(())
}

// Threat model: Forged credentials
#[tokio::test]
async fn rejects_foreign_tokens_and_certificates() -> Result<()> {
    let target = Target::start(0).await?;
    let path = "/apis/authentication.k8s.io/v1";
    let good = target.token(json!({})).await?;
    ensure!(target.get_as(&good, path).await? == 200);

    let foreign = Pki::load_or_create(None)?;
    let issuer = "https://kubernetes.default.svc.cluster.local";
    let now = k8s_openapi::jiff::Timestamp::now().as_second();
    let [head, claims, signature] = good.split('.').collect::<Vec<_>>()[..] else { bail!("{good}") };
    let reported: Claims = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(claims)?)?;
    let signed = |pki: &Pki, now: i64| {
        let kubernetes = reported.kubernetes.clone();
        let audiences = vec![issuer.to_owned()];
        let spec = TokenSpec { kubernetes, audiences, ttl_s: 3600, id: "forged".to_owned() };
        anyhow::Ok(pki.token_signer(issuer)?.issue(spec, now)?.0)
    };
    ensure!(
        target.get_as(&signed(&target.pki, now)?, path).await? == 200,
        "a correctly signed token should be accepted"
    );
    let none = "eyJhbGciOiJub25lIiwidHlwIjoiSldUIn0";
    let cut = &signature[..signature.len() - 4];
    let node = Request::post("/api/v1/nodes").body(br#"{"metadata": {"name": "gone"}}"#.to_vec())?;
    target.cluster.client().request::<Value>(node).await?;
    let of_node =
        target.token(json!({"boundObjectRef": {"kind": "Node", "apiVersion": "v1", "name": "gone"}}));
    let of_node = of_node.await?;
    let deletion = Request::delete("/api/v1/nodes/gone").body(Vec::new())?;
    target.cluster.client().request::<Value>(deletion).await?;
    for (what, token) in [
        ("no signature", format!("{none}.{claims}.")),
        ("no algorithm", format!("{none}.{claims}.{signature}")),
        ("a corrupt signature", format!("{head}.{claims}.{cut}AAAA")),
        ("another cluster's key", signed(&foreign, now)?),
        ("expired", signed(&target.pki, now - 24 * 60 * 60)?),
        ("a token bound to a deleted node", of_node),
        ("another audience", target.token(json!({"audiences": ["vault"]})).await?),
    ] {
        let code = target.get_as(&token, path).await?;
        ensure!(code == 401, "{what}: {code}");
    }

    let admin = CertRequest::client("kubernetes-admin", Some("system:masters"));
    ensure!(target.get(Some(&target.pki.issue(&admin)?), SECRETS, &[]).await?.0 == 200);
    let (request, key_pem) = admin.to_pkcs10()?;
    let expired = Credential { cert_pem: target.pki.sign(&request, Usage::Client, -60)?, key_pem };
    for (what, credential) in [
        ("another CA", foreign.issue(&admin)?),
        ("the peer CA", target.pki.issue_peer(&admin)?),
        ("the front proxy CA", target.pki.issue_front_proxy(&admin)?),
        ("a server's certificate", target.pki.issue(&CertRequest { usage: Usage::Server, ..admin.clone() })?),
        ("expired", expired),
    ] {
        let response = target.get(Some(&credential), SECRETS, &[]).await;
        ensure!(response.is_err(), "{what}: {response:?}");
    }
    Ok(())
}

// Threat model: Pod tokens
#[tokio::test]
async fn pods_and_nodes_access_only_their_resources() -> Result<()> {
    let target = Target::start(1).await?;
    let manifest = "\
apiVersion: v1
kind: Secret
metadata: {name: used}
stringData: {a: b}
---
apiVersion: v1
kind: Secret
metadata: {name: other}
stringData: {a: b}
---
apiVersion: v1
kind: Pod
metadata: {name: web}
spec:
  containers:
  - name: web
    image: coracle.local/samples/hello:latest
    env: [{name: A, valueFrom: {secretKeyRef: {name: used, key: a}}}]
";
    target.cluster.apply(manifest).await?;
    let pod = target.cluster.ready_pod("default", "web").await?;
    let node = pod.spec.and_then(|spec| spec.node_name).context("the pod has no node")?;

    let bound = json!({"boundObjectRef": {"kind": "Pod", "apiVersion": "v1", "name": "web"}});
    let token = target.token(bound).await?;
    ensure!(target.get_as(&token, "/apis").await? == 200);
    for path in
        [SECRETS, "/api/v1/pods", "/api/v1/nodes", "/metrics", "/api/v1/namespaces/default/secrets/used"]
    {
        let code = target.get_as(&token, path).await?;
        ensure!(code == 403, "{path}: {code}");
    }

    let of_node = |name: &str| {
        let request = CertRequest::client(&format!("system:node:{name}"), Some("system:nodes"));
        target.pki.issue(&request)
    };
    let own = of_node(&node)?;
    let elsewhere = of_node("elsewhere")?;
    for (credential, path, wanted) in [
        (&own, "/api/v1/namespaces/default/secrets/used", 200),
        (&own, "/api/v1/namespaces/default/secrets/other", 403),
        (&own, "/api/v1/namespaces/default/secrets", 403),
        (&own, SECRETS, 403),
        (&own, "/api/v1/nodes", 403),
        (&elsewhere, "/api/v1/namespaces/default/secrets/used", 403),
        (&elsewhere, "/api/v1/namespaces/default/pods/web", 403),
    ] {
        let (code, body) = target.get(Some(credential), path, &[]).await?;
        ensure!(code == wanted, "{path}: {code} {body}");
    }

    let deletion =
        Request::delete("/api/v1/namespaces/default/pods/web?gracePeriodSeconds=0").body(Vec::new())?;
    target.cluster.client().request::<Value>(deletion).await?;
    eventually("the deleted pod's token to be rejected", || async {
        let code = target.get_as(&token, "/apis").await?;
        ensure!(code == 401, "{code}");
        Ok(())
    })
    .await?;
    Ok(())
}

// Threat model: Node certificates
#[tokio::test]
async fn node_certificates_do_not_pass_as_servers() -> Result<()> {
    let pki = Pki::load_or_create(None)?;
    for name in ["cluster.example.com", "coracle.local", "localhost", "127.0.0.1"] {
        let credential = coracle_bootstrap::credentials::node_credential(&pki, name)?;
        let node = tokio_rustls::TlsAcceptor::from(Arc::new(tls::server(&credential, None)?));
        let client = TlsConnector::from(Arc::new(tls::client(None, pki.ca_pem())?));
        let (near, far) = tokio::io::duplex(16 << 10);
        let (connected, _) =
            tokio::join!(client.connect(ServerName::try_from(name)?, near), node.accept(far));
        let error = connected.err().with_context(|| format!("the node passed as {name}"))?;
        ensure!(error.to_string().contains("not valid for name"), "{error}");
    }
    Ok(())
}

async fn read_status(mut stream: TlsStream<TcpStream>) -> Result<u16> {
    let mut start = [0; 12];
    stream.read_exact(&mut start).await?;
    Ok(std::str::from_utf8(&start[9..])?.parse()?)
}

// Threat model: API request bodies and responses; Slow API clients
#[tokio::test]
async fn request_bodies_are_limited_per_client() -> Result<()> {
    let target = Target::start(0).await?;
    let padded = |body: Value| format!("{body}{}", " ".repeat(100_000));
    ensure!(target.post(None, "/coracle/v1/node-certificates", &padded(json!({}))).await? == 413);

    let path = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
    let [greedy, other] = ["greedy", "other"].map(|name| target.pki.issue(&CertRequest::client(name, None)));
    let mut stalled = futures::stream::FuturesUnordered::new();
    for _ in 0..22 {
        stalled.push(read_status(target.begin_post(greedy.as_ref().ok(), path, 3 << 20, "").await?));
    }
    ensure!(stalled.next().await.transpose()? == Some(429));
    let review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"});
    ensure!(target.post(Some(&other?), path, &padded(review)).await? == 201);
    drop(stalled);
    Ok(())
}

// Threat model: API floods
#[tokio::test]
async fn connection_floods_do_not_lock_out_users_at_the_same_address() -> Result<()> {
    let builder = Cluster::start().agents(0).flag("--max-connections-per-client=4");
    let target = Target::start_with(builder).await?;
    let mut held = Vec::new();
    for _ in 0..10 {
        let mut stream = target.connect(None, false).await?;
        stream.write_all(b"GET /healthz HTTP/1.1\r\nhost: x\r\n\r\n").await?;
        // The server closes those over the limit.
        let _ = stream.read_u8().await;
        held.push(stream);
    }
    let mut silent = Vec::new();
    for _ in 0..10 {
        silent.push(TcpStream::connect(&target.address).await?);
    }
    ensure!(
        silent[0].read_u8().await.is_err_and(|error| error.kind() == std::io::ErrorKind::ConnectionReset)
    );
    for group in [Some("system:masters"), None] {
        let user = target.pki.issue(&CertRequest::client("user", group))?;
        ensure!(target.get(Some(&user), "/apis", &[]).await?.0 == 200, "{group:?}");
    }
    Ok(())
}

// Threat model: Stolen node keys
#[tokio::test]
async fn nodes_get_tokens_only_for_audiences_of_their_pods() -> Result<()> {
    let target = Target::start(0).await?;
    let volumes = "[{name: v, projected: {sources: [{serviceAccountToken: {path: t, audience: vault}}]}}]";
    let spec = format!(
        "{{nodeName: edge, automountServiceAccountToken: false, containers: [{{name: c, image: i}}], volumes: {volumes}}}"
    );
    let manifest = format!("{{apiVersion: v1, kind: Pod, metadata: {{name: p}}, spec: {spec}}}");
    eventually("the pod to be created", || target.cluster.apply(&manifest)).await?;
    let pod: Value = target
        .cluster
        .client()
        .request(Request::get("/api/v1/namespaces/default/pods/p").body(Vec::new())?)
        .await?;
    let node = target.pki.issue(&CertRequest::client("system:node:edge", Some("system:nodes")))?;
    let request = async |audiences: &[&str]| {
        let bound = json!({"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": pod["metadata"]["uid"]});
        let body = json!({"spec": {"audiences": audiences, "boundObjectRef": bound}}).to_string();
        target.post(Some(&node), "/api/v1/namespaces/default/serviceaccounts/default/token", &body).await
    };
    eventually("a token for the pod's audience", || async {
        let code = request(&["vault"]).await?;
        ensure!(code == 201, "{code}");
        Ok(())
    })
    .await?;
    for audiences in [&["elsewhere"][..], &["vault", "elsewhere"], &[]] {
        ensure!(request(audiences).await? == 403, "{audiences:?}");
    }
    Ok(())
}

// Threat model: Registry floods
#[tokio::test]
async fn stalled_registry_requests_are_limited_per_client() -> Result<()> {
    let target = Target::start_permissive(0).await?;
    let [greedy, other] = ["greedy", "other"].map(|name| target.pki.issue(&CertRequest::client(name, None)));
    let path = format!("/v2/a/x/blobs/uploads/?digest=sha256:{}", "0".repeat(64));
    let mut stalled = futures::stream::FuturesUnordered::new();
    for _ in 0..65 {
        stalled.push(read_status(target.begin_post(greedy.as_ref().ok(), &path, 1, "").await?));
    }
    ensure!(futures::StreamExt::next(&mut stalled).await.transpose()? == Some(429));
    ensure!(target.post(Some(&other?), "/v2/b/x/blobs/uploads/", "").await? == 202);
    drop(stalled);
    Ok(())
}

// Threat model: Slow API clients
#[tokio::test]
async fn long_running_requests_buffer_no_body() -> Result<()> {
    let target = Target::start_permissive(0).await?;
    let user = target.pki.issue(&CertRequest::client("user", None))?;
    for (path, expected) in [
        ("/api/v1/watch/namespaces/default/configmaps", 405),
        ("/api/v1/namespaces/default/configmaps/a/proxy", 404),
    ] {
        // The response arrives although the body never does.
        let status = read_status(target.begin_post(Some(&user), path, 3 << 20, "").await?);
        let status = tokio::time::timeout(Duration::from_secs(60), status).await??;
        ensure!(status == expected, "{path}: {status}");
    }
    Ok(())
}

// Threat model: API request bodies and responses; Slow API clients
#[tokio::test]
async fn unread_responses_are_limited_per_client() -> Result<()> {
    let target = Target::start_permissive(0).await?;
    let greedy = target.pki.issue(&CertRequest::client("greedy", None))?;
    let other = target.pki.issue(&CertRequest::client("other", None))?;
    ensure!(target.post(Some(&other), CONFIG_MAPS, &large_config_map("a").to_string()).await? == 201);
    let unread = target.get_without_reading(Some(&greedy), CONFIG_MAPS, 150).await?;
    ensure!(count_status(&unread, 200) > 100 && count_status(&unread, 429) > 0);
    let (status, list) = target.get(Some(&other), CONFIG_MAPS, &[]).await?;
    ensure!(status == 200 && list["items"][0]["data"] == large_config_map("a")["data"]);
    drop(unread);
    Ok(())
}

// Threat model: Slow API clients
#[tokio::test]
async fn unread_watches_and_writes_count_toward_the_limit() -> Result<()> {
    let target = Target::start_permissive(0).await?;
    let greedy = target.pki.issue(&CertRequest::client("greedy", None))?;
    let other = target.pki.issue(&CertRequest::client("other", None))?;
    ensure!(target.post(Some(&other), CONFIG_MAPS, &large_config_map("a").to_string()).await? == 201);
    let unread = target.get_without_reading(Some(&greedy), &format!("{CONFIG_MAPS}?watch=1"), 150).await?;
    let until_status = async |expected| {
        eventually(&format!("status {expected}"), || async {
            let (status, _) = target.get(Some(&greedy), CONFIG_MAPS, &[]).await?;
            ensure!(status == expected, "{status}");
            Ok(())
        })
        .await
    };
    until_status(429).await?;
    ensure!(target.get(Some(&greedy), "/api/v1/namespaces/default", &[]).await?.1["kind"] == "Namespace");
    ensure!(target.get(Some(&other), CONFIG_MAPS, &[]).await?.0 == 200);
    let dry_run = format!("{CONFIG_MAPS}?dryRun=All");
    let larger = large_config_map("b").to_string().replacen("xx", &"x".repeat(40_000), 1);
    ensure!(target.post(Some(&greedy), &dry_run, &larger).await? == 504);
    drop(unread);
    until_status(200).await?;
    Ok(())
}

// Threat model: Watches and streams
#[tokio::test]
async fn open_streams_are_limited_per_client() -> Result<()> {
    let target = Target::start_permissive(1).await?;
    let greedy = target.pki.issue(&CertRequest::client("greedy", None))?;
    let other = target.pki.issue(&CertRequest::client("other", None))?;
    target.cluster.load_image(
        include_bytes!(concat!(env!("CORACLE_ROOT"), "wasm-samples/prebuilt/cli.wasm")),
        "example.test/cli:v1",
    )?;
    let container = json!({"name": "c", "image": "example.test/cli:v1", "args": ["echo:1"]});
    let spec = json!({"restartPolicy": "Never", "containers": [container]});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": spec});
    target.cluster.apply(&pod.to_string()).await?;
    let log = "/api/v1/namespaces/default/pods/p/log";
    eventually("the pod to log", || async {
        let text = target.cluster.client().request_text(Request::get(log).body(Vec::new())?).await?;
        ensure!(!text.is_empty());
        Ok(())
    })
    .await?;
    let logs = target.get_without_reading(Some(&greedy), log, 1025).await?;
    let counts = (count_status(&logs, 200), count_status(&logs, 429));
    ensure!(counts == (1024, 1), "{counts:?}");
    let watch = format!("{CONFIG_MAPS}?watch=1");
    ensure!(count_status(&target.get_without_reading(Some(&greedy), &watch, 1).await?, 429) == 1);
    ensure!(count_status(&target.get_without_reading(Some(&other), log, 1).await?, 200) == 1);
    drop(logs);
    Ok(())
}

fn large_config_map(name: &str) -> Value {
    let data = json!({"a": "x".repeat(1_000_000)});
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": data})
}

fn count_status(responses: &[Response<Incoming>], status: u16) -> usize {
    responses.iter().filter(|response| response.status() == status).count()
}

// Threat model: Slow API clients
#[tokio::test]
async fn stalled_bodies_hold_no_seats() -> Result<()> {
    let target = Target::start(0).await?;
    let head = "POST /coracle/v1/node-certificates HTTP/1.1\r\nhost: x\r\ncontent-length: 2\r\n\
                expect: 100-continue\r\nconnection: close\r\n\r\n";
    let mut stalled = Vec::new();
    // More than the seats of `global-default`. The server asks for a body only after seating its request.
    for _ in 0..60 {
        let mut stream = target.connect(None, false).await?;
        stream.write_all(head.as_bytes()).await?;
        let mut interim = [0; 25];
        stream.read_exact(&mut interim).await?;
        ensure!(&interim == b"HTTP/1.1 100 Continue\r\n\r\n");
        stalled.push(stream);
    }
    let user = target.pki.issue(&CertRequest::client("user", None))?;
    ensure!(target.get(Some(&user), "/apis", &[]).await?.0 == 200);
    let mut slow = stalled.swap_remove(0);
    slow.write_all(b"{}").await?;
    ensure!(read_status(slow).await? == target.post(None, "/coracle/v1/node-certificates", "{}").await?);
    drop(stalled);
    Ok(())
}

// Threat model: Registry floods
#[tokio::test]
async fn unread_challenges_do_not_block_registry_logins() -> Result<()> {
    let target = Target::start(0).await?;
    ensure!(count_status(&target.get_without_reading(None, "/v2/", 70).await?, 401) == 70);
    Ok(())
}
