//! The console backend, as used by a browser on loopback.

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use coracle_pki::{CertRequest, Pki, Usage, tls};
use coracle_testkit::eventually;
use http::request::{Builder, Parts};
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::{Bytes, Incoming};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::net::TcpStream;

use crate::harness::Cluster;
use crate::kubernetes::stub_server;

const HELLO: &[u8] = include_bytes!(concat!(env!("CORACLE_ROOT"), "wasm-samples/prebuilt/hello.wasm"));
const WHOAMI: &str = "/apis/authentication.k8s.io/v1/selfsubjectreviews";

/// `ann` may edit the namespace `team`, and nothing else.
const TEAM: &str = "
{apiVersion: v1, kind: Namespace, metadata: {name: team}}
---
{apiVersion: v1, kind: ServiceAccount, metadata: {name: ann, namespace: team}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: ann, namespace: team}
rules: [{apiGroups: ['*'], resources: ['*'], verbs: ['*']}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: ann, namespace: team}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: ann}
subjects: [{kind: ServiceAccount, name: ann, namespace: team}]
";

/// A browser tab: its server's address and its token.
#[derive(Clone)]
struct Browser {
    address: String,
    token: String,
}

impl Browser {
    fn at(cluster: &Cluster, server: usize, token: &str) -> Self {
        Self { address: cluster.url_of(server).replace("https://", ""), token: token.to_owned() }
    }

    /// Signed in as the administrator of the kubeconfig, who has a certificate.
    async fn admin(cluster: &Cluster, server: usize) -> Result<Self> {
        let code: Value = cluster.client().request(Request::post("/ui/api/codes").body(Vec::new())?).await?;
        Self::at(cluster, server, "").redeem(&code).await
    }

    /// Signed in as the ServiceAccount of [`TEAM`], with `team` as the name of its namespace.
    async fn ann(cluster: &Cluster, team: &str) -> Result<Self> {
        cluster.apply(&TEAM.replace("team", team)).await?;
        let request = Request::post(format!("/api/v1/namespaces/{team}/serviceaccounts/ann/token"));
        let request = request.header("content-type", "application/json").body(b"{\"spec\": {}}".to_vec())?;
        let response: Value = cluster.client().request(request).await?;
        let ann = Self::at(cluster, 0, response["status"]["token"].as_str().context("no token")?);
        eventually("the role to take effect", || {
            ann.ok(Request::get(format!("/api/v1/namespaces/{team}/pods")), json!(null))
        })
        .await?;
        Ok(ann)
    }

    async fn redeem(&self, code: &Value) -> Result<Self> {
        let response = self.ok(Request::post("/ui/api/session"), code.clone()).await?;
        Ok(Self { token: response["token"].as_str().context("no token")?.to_owned(), ..self.clone() })
    }

    async fn send(&self, mut request: Builder, body: impl Into<Bytes>) -> Result<Response<Incoming>> {
        let stream = TokioIo::new(TcpStream::connect(&self.address).await?);
        let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await?;
        tokio::spawn(connection.with_upgrades());
        let headers = request.headers_mut().context("no request")?;
        headers.entry("host").or_insert(self.address.parse()?);
        headers.insert("content-type", "application/json".parse()?);
        if !self.token.is_empty() {
            headers.insert("authorization", format!("Bearer {}", self.token).parse()?);
        }
        Ok(sender.send_request(request.body(Full::new(body.into()))?).await?)
    }

    async fn status(&self, request: Builder, body: Value) -> Result<u16> {
        Ok(self.send(request, body.to_string()).await?.status().as_u16())
    }

    /// Repeats a request until its token is no longer cached, and it gets 503.
    async fn wait_for_503(&self, method: &str, path: &str, body: Value) -> Result<()> {
        eventually(path, || async {
            let code = self.status(Request::builder().method(method).uri(path), body.clone()).await?;
            ensure!(code == 503, "{method} {path}: {code}");
            Ok(())
        })
        .await
    }

    async fn ok(&self, request: Builder, body: Value) -> Result<Value> {
        json_of(self.send(request, if body.is_null() { String::new() } else { body.to_string() }).await?)
            .await
    }

    async fn name(&self) -> Result<Value> {
        Ok(self.ok(Request::post(WHOAMI), json!({})).await?["status"]["userInfo"]["username"].take())
    }

    /// Reads history lines up to the first one that satisfies `is_last`.
    async fn history(&self, query: &str, is_last: impl Fn(&Value) -> bool) -> Result<Vec<Value>> {
        let mut body = self.send(Request::get(format!("/ui/api/history?{query}")), "").await?.into_body();
        let mut text = String::new();
        loop {
            let frame = tokio::time::timeout(std::time::Duration::from_secs(60), body.frame()).await?;
            let frame = frame.with_context(|| format!("the stream ends after {text}"))??;
            text += std::str::from_utf8(frame.data_ref().context("trailers")?)?;
            let lines: Vec<Value> = text.lines().map_while(|line| serde_json::from_str(line).ok()).collect();
            if lines.iter().any(&is_last) {
                return Ok(lines);
            }
        }
    }
}

async fn text_of(response: Response<Incoming>) -> Result<String> {
    let status = response.status();
    let text = String::from_utf8(response.into_body().collect().await?.to_bytes().into())?;
    ensure!(status.is_success(), "{status}: {text}");
    Ok(text)
}

async fn json_of(response: Response<Incoming>) -> Result<Value> {
    Ok(serde_json::from_str(&text_of(response).await?)?)
}

/// A pod `web` behind the host `<namespace>.example`.
async fn deploy(cluster: &Cluster, namespace: &str, image: &str) -> Result<()> {
    let metadata = format!("metadata: {{name: web, namespace: {namespace}, labels: {{app: web}}}}");
    let backend = "{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 8080}}}}";
    let manifest = format!(
        "{{apiVersion: v1, kind: Pod, {metadata}, spec: {{containers: [{{name: app, image: '{image}',
            ports: [{{containerPort: 8080}}]}}]}}}}
---
{{apiVersion: v1, kind: Service, {metadata}, spec: {{selector: {{app: web}}, ports: [{{port: 8080}}]}}}}
---
{{apiVersion: networking.k8s.io/v1, kind: Ingress, {metadata},
  spec: {{ingressClassName: {}, rules: [{{host: {namespace}.example, http: {{paths: [{backend}]}}}}]}}}}",
        coracle_objects::gateway::CLASS
    );
    eventually("the namespace to accept pods", || cluster.apply(&manifest)).await?;
    cluster.ready_pod(namespace, "web").await.map(drop)
}

#[tokio::test]
async fn server_status_needs_permission_but_no_quorum() -> Result<()> {
    let mut cluster = Cluster::start().separate().servers(2).agents(0).await?;
    let admin = Browser::admin(&cluster, 0).await?;
    let ann = Browser::ann(&cluster, "team").await?;
    let get = async |path: &str| admin.ok(Request::get(path), json!(null)).await;
    for path in ["/coracle/v1/server", "/coracle/v1/servers"] {
        ensure!(ann.status(Request::get(path), json!({})).await? == 403, "{path}");
    }
    let members = get("/coracle/v1/members").await?;
    eventually("both servers to report", || async {
        let status = get("/coracle/v1/servers").await?;
        for member in members["members"].as_array().context("no members")? {
            let mut servers = status["servers"].as_array().into_iter().flatten();
            let server = servers.find(|server| server["memberId"] == member["memberId"]);
            let server = server.with_context(|| format!("{member} is not in {status}"))?;
            ensure!(server["datastoreAvailable"] == true && server["backups"].is_null(), "{server}");
            let expiry = |name: &str| server["certificates"][name].as_i64().context("no expiry time");
            ensure!(expiry("apiserver")?.max(expiry("peer")?) < expiry("ca")?, "{server}");
        }
        Ok(())
    })
    .await?;

    cluster.stop_machine("server-2");
    eventually("the session to show the lost quorum", || async {
        let status = get("/coracle/v1/servers").await?;
        ensure!(status["servers"][0]["datastoreAvailable"] == false, "{status}");
        Ok(())
    })
    .await?;

    // A token that cannot be checked is not reported as invalid, which would sign its user out.
    let joining = Browser::at(&cluster, 0, "abcdef.0123456789abcdef");
    let review = json!({"spec": {"token": ann.token}});
    tokio::try_join!(
        ann.wait_for_503("POST", WHOAMI, json!({})),
        ann.wait_for_503("GET", "/coracle/v1/namespaces/team/apps", json!({})),
        ann.wait_for_503("GET", "/v2/", json!({})),
        ann.wait_for_503("POST", "/ui/api/codes", json!({})),
        joining.wait_for_503("POST", WHOAMI, json!({})),
        admin.wait_for_503("POST", "/apis/authentication.k8s.io/v1/tokenreviews", review),
    )?;
    ensure!(Browser::at(&cluster, 0, "invalid").status(Request::post(WHOAMI), json!({})).await? == 401);
    Ok(())
}

// Threat model: Console sessions
#[tokio::test]
async fn login_code_is_single_use_across_servers_and_cannot_escalate() -> Result<()> {
    let cluster = Cluster::start().servers(2).agents(0).await?;
    let anonymous = Browser::at(&cluster, 1, "");
    let admin = Browser::admin(&cluster, 1).await?;
    let at_first = Browser::at(&cluster, 0, &admin.token);
    ensure!(at_first.name().await? == "kubernetes-admin");
    let codes = || Request::post("/ui/api/codes");
    ensure!(anonymous.status(codes(), json!({})).await? == 401);
    ensure!(
        anonymous.status(Request::get("/version"), json!({})).await? == 401,
        "plain HTTP is never anonymous"
    );
    ensure!(admin.status(codes().header("impersonate-user", "bob"), json!({})).await? == 403);
    ensure!(admin.status(codes().header("sec-fetch-site", "cross-site"), json!({})).await? == 403);

    // A code yields the same token, so a session can neither extend itself nor outlive a ServiceAccount.
    for creator in [&at_first, &Browser::ann(&cluster, "team").await?] {
        let code = creator.ok(codes(), json!({})).await?;
        ensure!(anonymous.redeem(&code).await?.token == creator.token);
        ensure!(anonymous.status(Request::post("/ui/api/session"), code).await? == 401);
    }

    let socket = |token: &str| {
        let bearer = format!("base64url.bearer.authorization.k8s.io.{}", URL_SAFE_NO_PAD.encode(token));
        let request = Request::get("/api/v1/namespaces?watch=true").header("connection", "upgrade");
        let request = request.header("upgrade", "websocket").header("sec-websocket-version", "13");
        let request = request.header("sec-websocket-key", STANDARD.encode([0; 16]));
        anonymous.send(request.header("sec-websocket-protocol", format!("{bearer}, binary.k8s.io")), "")
    };
    let opened = socket(&admin.token).await?;
    ensure!(opened.status() == 101 && opened.headers()["sec-websocket-protocol"] == "binary.k8s.io");

    ensure!(admin.status(Request::delete("/ui/api/session"), json!({})).await? == 204);
    ensure!(at_first.status(Request::post(WHOAMI), json!({})).await? == 401);
    ensure!(socket(&admin.token).await?.status() == 401);
    Ok(())
}

#[tokio::test]
async fn namespace_user_deploys_file_without_access_to_other_namespaces() -> Result<()> {
    let cluster = Cluster::start().await?;
    let admin = Browser::admin(&cluster, 0).await?;
    let ann = Browser::ann(&cluster, "team").await?;
    let put = |namespace: &str| Request::put(format!("/coracle/v1/namespaces/{namespace}/apps/pushed"));
    let inspect =
        |namespace: &str| Request::post(format!("/coracle/v1/namespaces/{namespace}/modules/a/inspect"));
    for request in [put, inspect] {
        ensure!(ann.send(request("default"), "").await?.status() == 403);
        ensure!(ann.send(request("team"), "#!/bin/sh").await?.status() == 422);
    }
    let module = json_of(ann.send(inspect("team"), HELLO).await?).await?;
    ensure!(module["httpHandler"] == true && module["problem"].is_null(), "{module}");
    let pushed = json_of(ann.send(put("team"), HELLO).await?).await?;
    deploy(&cluster, "team", pushed["image"].as_str().context("no image")?).await?;
    deploy(&cluster, "default", "coracle.local/samples/hello").await?;

    let proxy = "/api/v1/namespaces/team/pods/web:8080/proxy/";
    text_of(ann.send(Request::get(proxy), "").await?).await?;
    let modules = |namespace: &str| Request::get(format!("/ui/api/namespaces/{namespace}/pods/web/modules"));
    let about = &ann.ok(modules("team"), json!(null)).await?["containers"][0];
    ensure!(about["module"] == module && about["module"]["kind"] == "component", "{about}");
    ensure!(about["name"] == "app" && about["coldStarts"] == 1 && about["memoryPeakBytes"] != 0, "{about}");
    ensure!(ann.status(modules("default"), json!({})).await? == 403);

    let has_points = |line: &Value| line["points"].as_array().is_some_and(|points| !points.is_empty());
    let all = json!(admin.history("", has_points).await?).to_string();
    ensure!(["\"node-1\"", "\"default\"", "\"team\""].iter().all(|name| all.contains(name)), "{all}");
    let own = ann.history("namespace=team", has_points).await?;
    ensure!(own[0]["kinds"] == json!(["namespace", "pod", "route"]), "{own:?}");
    let own = json!(own).to_string();
    ensure!(own.contains("\"web\"") && !own.contains("default") && !own.contains("node-1"), "{own}");
    for query in ["", "namespace=default", "namespace=team&kinds=node"] {
        ensure!(
            ann.status(Request::get(format!("/ui/api/history?{query}")), json!({})).await? == 403,
            "{query}"
        );
    }
    Ok(())
}

#[tokio::test]
async fn gateway_requests_appear_in_route_history() -> Result<()> {
    let cluster = Cluster::shared();
    let namespace = cluster.namespace();
    deploy(&cluster, namespace, "coracle.local/samples/hello").await?;
    let admin = Browser::admin(&cluster, 0).await?;
    admin.history("kinds=node", |line| line["time"].is_i64()).await?;
    eventually("the route to respond", || async {
        let ingress =
            Request::get(format!("/apis/networking.k8s.io/v1/namespaces/{namespace}/ingresses/web"));
        let port = &admin.ok(ingress, json!(null)).await?["status"]["loadBalancer"]["ingress"][0]["ports"][0]
            ["port"];
        let visitor = Browser { address: format!("{}:{port}", cluster.node_ip(0)), token: String::new() };
        text_of(visitor.send(Request::get("/").header("host", format!("{namespace}.example")), "").await?)
            .await
    })
    .await?;
    let is_timed =
        |line: &Value| line["points"][0][1].as_f64() > Some(0.0) && line["points"][0][5].is_number();
    let lines = admin.history(&format!("namespace={namespace}&kinds=route&name=web"), is_timed).await?;
    let route = json!({"id": 0, "kind": "route", "namespace": namespace, "name": "web", "routeKind": "Ingress", "service": "web"});
    ensure!(lines.iter().any(|line| line["series"][0] == route), "{lines:?}");
    Ok(())
}

// Threat model: Console sessions
#[tokio::test]
async fn pod_content_never_shares_console_origin() -> Result<()> {
    let cluster = Cluster::shared();
    let namespace = cluster.namespace();
    let admin = Browser::admin(&cluster, 0).await?;
    let ann = Browser::ann(&cluster, &cluster.add_namespace("team").await?).await?;
    deploy(&cluster, namespace, "coracle.local/samples/hello").await?;
    let anonymous = Browser::at(&cluster, 0, "");
    let origin = format!("http://{}", admin.address);
    let page = json!({"namespace": namespace, "resource": "pods", "name": "web", "port": "8080"});
    ensure!(ann.status(Request::post("/ui/api/pages"), page.clone()).await? == 403);
    let open = async |origin: &str| -> Result<http::Uri> {
        let opened = admin.ok(Request::post("/ui/api/pages").header("origin", origin), page.clone()).await?;
        Ok(opened["url"].as_str().context("no url")?.parse()?)
    };

    // On the ticket's host, all paths go to the pod, including API paths.
    let own = open(&origin).await?;
    let at_host = |path: &str| {
        Request::get(path).header("host", own.authority().map_or("", |authority| authority.as_str()))
    };
    for path in ["/api/v1/secrets", "/ui/api/config"] {
        let response = anonymous.send(at_host(path).header("impersonate-user", "nobody"), "").await?;
        ensure!(!response.headers().contains_key("content-security-policy"));
        ensure!(text_of(response).await?.contains(&format!("GET {path}")));
    }
    ensure!(anonymous.status(at_host("/%2e%2e/exec"), json!({})).await? == 400);

    let sandboxed = open("https://elsewhere.example").await?;
    let pod_proxy = format!("/api/v1/namespaces/{namespace}/pods/web:8080/proxy/");
    let proxies = [pod_proxy.as_str(), "/api/v1/nodes/node-1/proxy/healthz"];
    for (browser, path) in [(&anonymous, sandboxed.path()), (&admin, proxies[0]), (&admin, proxies[1])] {
        let response = browser.send(Request::get(path), "").await?;
        let policy = response.headers()["content-security-policy"].to_str()?;
        ensure!(
            response.status() == 200 && policy.starts_with("sandbox ") && !policy.contains("same-origin")
        );
        let script =
            Request::get(path).header("sec-fetch-dest", "script").header("sec-fetch-site", "same-origin");
        ensure!(browser.status(script, json!({})).await? == 403, "{path}");
    }

    admin.status(Request::delete("/ui/api/session"), json!({})).await?;
    ensure!(anonymous.status(at_host("/"), json!({})).await? == 410, "a page should expire with its session");
    Ok(())
}

/// A fake OIDC issuer and Prometheus, which echo the request in the ID token and in the series.
fn fake_upstreams(parts: &Parts, body: &Value) -> Value {
    let header =
        |name: &str| parts.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let url = format!("https://{}", header("host"));
    let form = body.as_str().unwrap_or_default();
    match parts.uri.path() {
        "/.well-known/openid-configuration" => json!({
            "issuer": url, "authorization_endpoint": format!("{url}/authorize"),
            "token_endpoint": format!("{url}/token"), "scopes_supported": ["openid", "email"],
        }),
        "/token" if form.contains("code=good") => {
            json!({"id_token": format!("{} {form}", header("authorization"))})
        }
        "/api/v1/query_range" if form.contains("namespace%3D%22team%22") => {
            let value = if form.contains("memory") { "2048" } else { "0.5" };
            let row =
                |namespace| json!({"metric": {"namespace": namespace, "pod": "web"}, "values": [[7, value]]});
            json!({"data": {"result": [row("team"), row("other")]}})
        }
        _ => json!({"error": "invalid_grant"}),
    }
}

#[tokio::test]
async fn server_queries_issuer_and_prometheus_for_console() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let pki = Pki::load_or_create(None)?;
    let request =
        CertRequest { cn: "others".into(), org: None, sans: vec!["127.0.0.1".into()], usage: Usage::Server };
    let url = format!(
        "https://127.0.0.1:{}",
        stub_server::serve(tls::server(&pki.issue(&request)?, None)?, fake_upstreams).await?
    );
    let file =
        |name: &str, text: &str| std::fs::write(dir.path().join(name), text).map(|()| dir.path().join(name));
    let issuer =
        json!({"url": url, "audiences": ["kubectl", "console"], "certificateAuthority": pki.ca_pem()});
    let authentication = json!({
        "apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthenticationConfiguration", "anonymous": {"enabled": false},
        "jwt": [{"issuer": issuer, "claimMappings": {"username": {"claim": "sub", "prefix": "oidc:"}}}],
    });
    let authentication = file("authentication", &authentication.to_string())?;
    let cluster = Cluster::start()
        .agents(0)
        .path_flag("--authentication-config", &authentication)
        .flags(&["--console-oidc-client-id=console", "--console-prometheus-url", &url])
        .path_flag("--console-oidc-client-secret-file", &file("secret", "s3cret\n")?)
        .path_flag("--console-prometheus-ca-file", &file("ca", pki.ca_pem())?)
        .await?;
    let anonymous = Browser::at(&cluster, 0, "");
    let config = anonymous.ok(Request::get("/ui/api/config"), json!(null)).await?;
    ensure!(config["oidc"] == true && config["prometheus"] == true, "{config}");

    let back = format!("http://{}/ui/oidc/callback", anonymous.address);
    let first = json!({"redirectUri": back, "state": "a&b", "codeChallenge": "c"});
    let go = anonymous.ok(Request::post("/ui/api/oidc/authorize"), first).await?["url"].to_string();
    let parts =
        ["/authorize?response_type=code&client_id=console", "scope=openid+email&state=a%26b", "method=S256"];
    ensure!(parts.iter().all(|part| go.contains(part)), "{go}");
    let token = || Request::post("/ui/api/oidc/token");
    let second = |back: &str, code: &str| json!({"redirectUri": back, "code": code, "codeVerifier": "v"});
    let requested = anonymous.ok(token(), second(&back, "good")).await?["token"].to_string();
    ensure!(
        requested.contains(&STANDARD.encode("console:s3cret")) && requested.contains("code_verifier=v"),
        "{requested}"
    );
    ensure!(anonymous.status(token(), second(&back, "bad")).await? == 401);
    ensure!(anonymous.status(token(), second("https://evil.example/ui/oidc/callback", "good")).await? == 400);

    let ann = Browser::ann(&cluster, "team").await?;
    let lines = ann.history("namespace=team&kinds=pod&range=86400", |line| line["synced"] == true).await?;
    ensure!(
        lines[1]["points"] == json!([[0, 0.5, 2048]]) && lines[1]["series"][0]["namespace"] == "team",
        "{lines:?}"
    );
    Ok(())
}
