//! The applications API: deploying with one request, as the caller.
//!
//! Applications in the shared cluster have distinct names, because the name determines the default host.

use anyhow::{Context as _, Result, ensure};
use coracle_testkit::eventually;
use http::Request;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::networking::v1::Ingress;
use kube::Api;
use kube::api::ListParams;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::harness::Cluster;

const HELLO: &[u8] = include_bytes!(concat!(env!("CORACLE_ROOT"), "wasm-samples/prebuilt/hello.wasm"));
const CLI: &[u8] = include_bytes!(concat!(env!("CORACLE_ROOT"), "wasm-samples/prebuilt/cli.wasm"));
/// A module whose `_start` does nothing, and which imports `env.missing`.
const MISSING_IMPORT: &[u8] = b"\0asm\x01\0\0\0\x01\x04\x01\x60\0\0\x02\x0f\x01\x03env\x07missing\0\0\
    \x03\x02\x01\0\x07\x0a\x01\x06_start\0\x01\x0a\x04\x01\x02\0\x0b";

const APPS: &str = "/apis/apps.coracle.dev/v1alpha1/namespaces/default/apps";
/// A Secret, an Ingress, and the permission of the user `ann` to deploy the App `web`.
const ONE_APP: &str = "
{apiVersion: v1, kind: Secret, metadata: {name: keys}, stringData: {KEY: a}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: manual}, spec: {rules: [{host: '*.manual.test'}]}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: web}
rules:
- {apiGroups: [apps.coracle.dev], resources: [apps], resourceNames: [web], verbs: [get, patch]}
- {apiGroups: [registry.coracle.dev], resources: [repositories], resourceNames: [web], verbs: [update]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: web}
roleRef: {kind: Role, name: web}
subjects: [{kind: User, name: ann}]
";

/// A client of the API that sends an additional header, such as for impersonation.
#[derive(Clone)]
struct User {
    client: kube::Client,
    namespace: String,
    headers: Vec<(&'static str, &'static str)>,
}

impl User {
    fn new(cluster: &Cluster, headers: &[(&'static str, &'static str)]) -> Self {
        Self {
            client: cluster.client(),
            namespace: cluster.namespace().to_owned(),
            headers: headers.to_vec(),
        }
    }

    fn within(&self, namespace: &str) -> Self {
        Self { namespace: namespace.to_owned(), ..self.clone() }
    }

    /// Sends a request such as `GET /v2/`, or `GET apps` in the namespace. A response that is not JSON becomes a string.
    async fn send(&self, line: &str, body: &[u8]) -> Result<(u16, Value)> {
        let (method, path) = line.split_once(' ').context("no path")?;
        let prefix = if path.starts_with('/') {
            String::new()
        } else {
            format!("/coracle/v1/namespaces/{}/", self.namespace)
        };
        let request = Request::builder().method(method).uri(format!("{prefix}{path}"));
        let request =
            self.headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        let response = self.client.send(request.body(body.to_vec().into())?).await?;
        let code = response.status().as_u16();
        let body = response.into_body().collect_bytes().await?;
        Ok((code, serde_json::from_slice(&body).unwrap_or_else(|_| String::from_utf8_lossy(&body).into())))
    }

    async fn expect(&self, expected: u16, line: &str, body: &[u8]) -> Result<Value> {
        let (code, value) = self.send(line, body).await?;
        ensure!(code == expected, "{line}: {code} {value}");
        Ok(value)
    }

    /// Expects an error, and returns its message.
    async fn error(&self, expected: u16, line: &str, body: &[u8]) -> Result<String> {
        Ok(self.expect(expected, line, body).await?["message"].as_str().context("no message")?.to_owned())
    }
}

/// Sends one request to an application's URL, without retries, and returns the whole response.
async fn visit(cluster: &Cluster, app: &Value, method: &str, header: &str) -> Result<String> {
    let url: http::Uri = app["url"].as_str().context("no URL")?.parse()?;
    let host = url.host().context("no host")?;
    let address = if host.ends_with(".localhost") { [127, 0, 0, 1].into() } else { cluster.node_ip(0) };
    let mut stream = TcpStream::connect((address, url.port_u16().unwrap_or(80))).await?;
    let request = format!("{method} / HTTP/1.1\r\nhost: {host}\r\n{header}connection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    Ok(response)
}

/// The name of the pod that serves an application.
async fn serving_pod(cluster: &Cluster, app: &Value) -> Result<String> {
    let response = visit(cluster, app, "GET", "").await?;
    let pod = response.lines().find_map(|line| line.strip_prefix("Hello from "));
    Ok(pod.with_context(|| response.clone())?.to_owned())
}

/// The states of the releases of an application, newest first.
async fn release_states(user: &User, app: &str) -> Result<Vec<Value>> {
    let list = user.expect(200, &format!("GET apps/{app}/releases"), b"").await?;
    Ok(list["items"].as_array().context("no items")?.iter().map(|release| release["state"].clone()).collect())
}

/// The resource versions of all objects that belong to applications in the test's namespaces.
async fn versions(cluster: &Cluster) -> Result<Vec<Option<String>>> {
    let managed = ListParams::default().labels("app.kubernetes.io/managed-by=coracle");
    let deployments = Api::<Deployment>::all(cluster.client()).list(&managed).await?;
    let services = Api::<Service>::all(cluster.client()).list(&managed).await?;
    let ingresses = Api::<Ingress>::all(cluster.client()).list(&managed).await?;
    let all = deployments.into_iter().map(|deployment| deployment.metadata);
    let all = all
        .chain(services.into_iter().map(|service| service.metadata))
        .chain(ingresses.into_iter().map(|ingress| ingress.metadata));
    let own = all.filter(|metadata| {
        metadata.namespace.as_ref().is_some_and(|namespace| namespace.starts_with(cluster.namespace()))
    });
    Ok(own.map(|metadata| metadata.resource_version).collect())
}

#[tokio::test]
async fn deploys_updates_rolls_back_and_deletes() -> Result<()> {
    let cluster = Cluster::shared();
    let admin = User::new(&cluster, &[]);
    cluster.apply("{apiVersion: v1, kind: Secret, metadata: {name: keys}, stringData: {KEY: a}}").await?;
    admin.expect(200, "PUT apps/evolving?dryRun=All", HELLO).await?;
    admin.expect(404, "GET apps/evolving", b"").await?;

    let deploy = "PUT apps/evolving?wait=true&env=A%3Db&secret=keys&memory=64Mi&cpu=100m&arg=-v&port=81";
    let first = admin.expect(201, deploy, HELLO).await?;
    let pod = serving_pod(&cluster, &first).await?;
    let options = json!({"port": 81, "env": {"A": "b"}, "secrets": ["keys"], "args": ["-v"],
        "cpu": "100m", "memory": "64Mi"});
    ensure!(first["state"] == "Serving" && first["options"] == options, "{first}");
    let labels = cluster.ready_pod(cluster.namespace(), &pod).await?.metadata.labels.unwrap_or_default();
    ensure!(labels["app.kubernetes.io/name"] == "evolving");

    let before = versions(&cluster).await?;
    ensure!(admin.expect(200, deploy, HELLO).await? == first && versions(&cluster).await? == before);
    ensure!(admin.expect(200, "GET apps/evolving", b"").await? == first);
    ensure!(admin.expect(200, "GET apps", b"").await? == json!({"items": [first]}));
    ensure!(admin.error(404, "POST apps/evolving/rollback", b"").await?.contains("no previous release"));

    let by_image = "PUT apps/evolving?wait=true&replace=true&image=coracle.local/samples/hello";
    let second = admin.expect(200, &format!("{by_image}&replicas=2"), b"").await?;
    ensure!(second["status"]["readyReplicas"] == 2 && second["servingRelease"] == 2, "{second}");
    for _ in 0..2 {
        let restored = admin.expect(200, "POST apps/evolving/rollback?release=1&wait=true", b"").await?;
        ensure!(restored["image"] == first["image"] && restored["options"]["port"] == 81, "{restored}");
        ensure!(restored["release"] == 3 && restored["status"]["replicas"] == 2, "{restored}");
    }
    let third = admin.expect(200, by_image, b"").await?;
    ensure!(third["options"] == second["options"], "{third}");

    admin.expect(200, "DELETE apps/evolving", b"").await?;
    admin.expect(404, "DELETE apps/evolving?deleteData=true", b"").await?;
    eventually("the objects to be collected", || async {
        ensure!(versions(&cluster).await?.is_empty());
        Ok(())
    })
    .await?;
    Ok(())
}

// Threat model: Failed releases
#[tokio::test]
async fn failures_leave_the_running_version_untouched() -> Result<()> {
    let cluster = Cluster::shared();
    let admin = User::new(&cluster, &[]);
    cluster
        .apply("{apiVersion: v1, kind: Service, metadata: {name: manual}, spec: {ports: [{port: 80}]}}")
        .await?;
    let app = admin.expect(201, "PUT apps/steady?wait=true", HELLO).await?;
    let pod = serving_pod(&cluster, &app).await?;
    let before = versions(&cluster).await?;
    for (target, body, code, expected) in [
        ("apps/steady", &b""[..], 400, "no body"),
        ("apps/steady", b"(module)", 422, "magic number"),
        ("apps/steady", &HELLO[..HELLO.len() / 2], 422, "not valid WebAssembly"),
        ("apps/steady", b"\0asm\x01\0\0\0", 422, "no entry point"),
        ("apps/steady", MISSING_IMPORT, 422, "env#missing"),
        ("apps/steady?image=a", HELLO, 400, "cannot be combined"),
        ("apps/steady?replica=2", HELLO, 400, "unknown parameter"),
        ("apps/steady?env=A=b&host=Not_A_Host", HELLO, 400, "invalid host"),
        ("apps/steady?secret=absent", HELLO, 400, "invalid secret \"absent\""),
        ("apps/..%2Fweb", HELLO, 400, "invalid application name"),
        ("apps/manual", HELLO, 409, "Service manual already exists"),
        ("/coracle/v1/namespaces/nowhere/apps/steady", HELLO, 404, "nowhere"),
    ] {
        let message = admin.error(code, &format!("PUT {target}"), body).await?;
        ensure!(message.contains(expected), "{target}: {message}");
    }
    admin.expect(404, "DELETE apps/manual", b"").await?;
    ensure!(versions(&cluster).await? == before);

    let traps = "PUT apps/steady?wait=true&healthPath=/trap&healthTimeout=2s";
    ensure!(admin.error(422, traps, HELLO).await?.contains("failed its health check"));
    admin.error(504, "PUT apps/steady?wait=true&cpu=1000&timeout=100ms", HELLO).await?;
    ensure!(admin.error(409, "POST apps/steady/sql/revert", b"").await?.contains("being deployed"));
    let message =
        admin.error(422, "PUT apps/steady?wait=true&replace=true&type=service&arg=echo:bye", CLI).await?;
    ensure!(message.contains("set the type to job"), "{message}");
    eventually("the failed version's log", || async {
        let logs = admin.expect(200, "GET apps/steady/logs?tailLines=5", b"").await?;
        ensure!(
            logs.as_str().is_some_and(|text| text
                .lines()
                .any(|line| line.starts_with("[steady-") && line.ends_with("bye"))),
            "{logs}"
        );
        Ok(())
    })
    .await?;
    admin.expect(400, "GET apps/steady/logs?tailLines=-1", b"").await?;
    ensure!(serving_pod(&cluster, &app).await? == pod && versions(&cluster).await? == before);
    ensure!(release_states(&admin, "steady").await? == ["Failed", "Superseded", "Failed", "Serving"]);
    admin.expect(400, "POST apps/steady/rollback?release=2", b"").await?;
    // No release served before the one that is serving.
    admin.expect(404, "POST apps/steady/rollback", b"").await?;
    Ok(())
}

/// Returns a module that behaves like `HELLO`, but has another digest.
fn other_hello() -> Vec<u8> {
    [HELLO, b"\0\x02\x01x".as_slice()].concat()
}

/// Points a tag of `default/web` at an uploaded image.
async fn tag(user: &User, app: &Value, tag: &str) -> Result<()> {
    let manifest = user.client.request_text(Request::get(manifest_path(app)?).body(Vec::new())?).await?;
    user.expect(201, &format!("PUT /v2/default/web/manifests/{tag}"), manifest.as_bytes()).await.map(drop)
}

fn manifest_path(app: &Value) -> Result<String> {
    let (_, digest) = app["image"].as_str().and_then(|image| image.split_once('@')).context("no digest")?;
    Ok(format!("/v2/default/web/manifests/{digest}"))
}

#[tokio::test]
async fn deploying_follows_a_moved_tag_and_rollback_does_not() -> Result<()> {
    let cluster = Cluster::start().await?;
    let admin = User::new(&cluster, &[]);
    let other = other_hello();
    let old = admin.expect(201, "PUT apps/web", HELLO).await?;
    let new = admin.expect(200, "PUT apps/web", &other).await?;
    // The server resolves the tag of a pushed image, and the node that of a loaded one.
    for (name, image) in [("pushed", "coracle.local/default/web:v1"), ("loaded", "web:v1")] {
        let deploy = format!("PUT apps/{name}?wait=true&image={image}");
        let mut images = Vec::new();
        for (code, upload, module) in [(201, &old, HELLO), (200, &new, other.as_slice())] {
            match name {
                "pushed" => tag(&admin, upload, "v1").await?,
                _ => cluster.load_image(module, image)?,
            }
            images.push(admin.expect(code, &deploy, b"").await?["image"].take());
        }
        let app = admin.expect(200, &format!("POST apps/{name}/rollback?wait=true"), b"").await?;
        ensure!(images[0] != images[1] && app["image"] == images[0], "{images:?} {app}");
        let pod = cluster.ready_pod("default", &serving_pod(&cluster, &app).await?).await?;
        ensure!(json!(pod)["spec"]["containers"][0]["image"] == images[0]);
    }
    Ok(())
}

#[tokio::test]
async fn collects_only_uploaded_images_without_another_use() -> Result<()> {
    let cluster = Cluster::start().agents(0).await?;
    let admin = User::new(&cluster, &[]);
    let unused = admin.expect(201, "PUT apps/web", HELLO).await?;
    let tagged = admin.expect(200, "PUT apps/web", &other_hello()).await?;
    tag(&admin, &tagged, "mine").await?;
    let used = admin.expect(200, "PUT apps/web?type=job", CLI).await?;
    let image = used["image"].as_str().context("no image")?;
    admin.expect(201, &format!("PUT apps/other?image={image}"), b"").await?;

    // A workload without replicas counts too, in any namespace.
    let idle = admin.expect(200, "PUT apps/web", &[CLI, b"\0\x02\x01x".as_slice()].concat()).await?;
    let template = json!({
        "metadata": {"labels": {"app": "idle"}},
        "spec": {"containers": [{"name": "c", "image": idle["image"]}]},
    });
    let spec = json!({"replicas": 0, "selector": {"matchLabels": {"app": "idle"}}, "template": template});
    let deployment = json!({"metadata": {"name": "idle"}, "spec": spec});
    let deployments = Api::<Deployment>::namespaced(cluster.client(), "kube-public");
    deployments.create(&Default::default(), &serde_json::from_value(deployment)?).await?;

    let read_unused = format!("GET {}", manifest_path(&unused)?);
    admin.expect(200, &read_unused, b"").await?;
    admin.expect(200, "DELETE apps/web", b"").await?;
    eventually("the unused image to be deleted", || admin.expect(404, &read_unused, b"")).await?;
    for app in [&tagged, &used, &idle] {
        admin.expect(200, &format!("GET {}", manifest_path(app)?), b"").await?;
    }

    // The registry's garbage collection keeps the same images.
    let in_use = coracle_apps_controller::images_in_use(&cluster.client()).await?;
    for app in [&used, &idle] {
        ensure!(in_use.iter().any(|image| app["image"] == image.to_string()), "{in_use:?}");
    }
    Ok(())
}

#[tokio::test]
async fn release_with_server_errors_fails() -> Result<()> {
    let cluster = Cluster::shared();
    let admin = User::new(&cluster, &[]);
    let bad =
        "PATCH apps/erring?wait=true&image=coracle.local/samples/caller&env=TARGET_URL=x&healthTimeout=1s";
    admin.expect(422, &format!("{bad}&scaleToZero=1m"), b"").await?;
    admin.expect(200, "PUT apps/erring?wait=true&replace=true", HELLO).await?;
    ensure!(release_states(&admin, "erring").await? == ["Serving", "Failed"]);
    admin.expect(404, "POST apps/erring/rollback", b"").await?;
    let message = admin.error(422, bad, b"").await?;
    ensure!(message.contains("failed its health check"), "{message}");
    Ok(())
}

// Threat model: Failed releases
#[tokio::test]
async fn concurrent_changes_do_not_mix() -> Result<()> {
    let cluster = Cluster::shared();
    let domain = cluster.unique_host("test");
    let admin = User::new(&cluster, &[]);
    let put =
        |name| format!("PUT apps/web?image=coracle.local/samples/hello&env=V={name}&host={name}.{domain}");
    let patch = |name| format!("PATCH apps/web?env={name}=1");
    for lines in [["a", "b", "c"].map(put), ["A", "B", "C"].map(patch)] {
        let responses = futures::future::try_join_all(lines.iter().map(|line| admin.send(line, b""))).await?;
        ensure!(responses.iter().all(|response| response.0 < 300), "{responses:?}");
    }
    let app = admin.expect(200, "GET apps/web?wait=true", b"").await?;
    let env = app["options"]["env"].as_object().context("no env")?;
    let host = format!("{}.{domain}", env["V"].as_str().context("no value")?);
    ensure!(env.len() == 4 && app["hosts"] == json!([host]), "{app}");
    Ok(())
}

#[tokio::test]
async fn broken_hosts_block_nothing_else() -> Result<()> {
    let cluster = Cluster::shared();
    let [shop, taken] = ["shop.test", "taken.test"].map(|name| cluster.unique_host(name));
    let admin = User::new(&cluster, &[]);
    admin.expect(201, &format!("PUT apps/other?wait=true&host={taken}"), HELLO).await?;
    admin.expect(201, "PUT apps/moving?wait=true", HELLO).await?;
    // No ACME server is configured.
    let change = format!("PATCH apps/moving?wait=true&issuer=acme&host={shop}&host={taken}&env=A=b");
    let app = admin.expect(200, &change, b"").await?;
    let hosts = &app["status"]["hosts"];
    ensure!(app["state"] == "Serving" && app["servingRelease"] == 2, "{app}");
    ensure!(
        hosts[0]["conditions"][0]["status"] == "True" && hosts[0]["conditions"][1]["status"] == "False",
        "{app}"
    );
    ensure!(hosts[1]["conditions"][0]["reason"] == "HostConflict", "{app}");

    let app = admin.expect(200, "POST apps/moving/rollback?wait=true", b"").await?;
    ensure!(app["hosts"] == json!([shop, taken]), "{app}");
    let app =
        admin.expect(200, &format!("PUT apps/moving?wait=true&host={taken}&unset=issuer"), HELLO).await?;
    ensure!(app["warnings"].to_string().contains(&shop), "{app}");

    admin.expect(200, "DELETE apps/other", b"").await?;
    eventually("the host to pass on", || async {
        let app = admin.expect(200, "GET apps/moving", b"").await?;
        ensure!(serving_pod(&cluster, &app).await?.starts_with("moving-"));
        Ok(())
    })
    .await?;
    Ok(())
}

#[tokio::test]
async fn waiting_does_not_wake_an_idle_application() -> Result<()> {
    let cluster = Cluster::shared();
    let namespace = cluster.namespace();
    let admin = User::new(&cluster, &[]);
    let deploy = "PUT apps/dozing?wait=true&scaleToZero=1s&issuer=cluster";
    let app = admin.expect(201, deploy, HELLO).await?;
    ensure!(app["url"].as_str().is_some_and(|url| url.starts_with("https://dozing.localhost")), "{app}");
    eventually("the application to be idle", || async {
        ensure!(admin.expect(200, "GET apps/dozing", b"").await?["state"] == "Idle");
        Ok(())
    })
    .await?;
    ensure!(admin.expect(200, deploy, HELLO).await?["state"] == "Idle");

    let certificate = app["status"]["hosts"][0]["secretName"].as_str().context("no Secret")?;
    let read_certificate = format!("GET /api/v1/namespaces/{namespace}/secrets/{certificate}");
    admin.expect(200, &read_certificate, b"").await?;

    let app = admin.expect(200, "PUT apps/dozing?wait=true&replace=true", HELLO).await?;
    ensure!(app["status"]["readyReplicas"] == 1, "{app}");
    let response = visit(&cluster, &app, "OPTIONS", "max-forwards: 0\r\n").await?;
    ensure!(response.starts_with("HTTP/1.1 204") && response.contains("coracle-gateway"), "{response}");
    ensure!(visit(&cluster, &app, "OPTIONS", "").await?.contains("Hello from dozing-"));
    eventually("the certificate to be deleted", || admin.expect(404, &read_certificate, b"")).await?;
    Ok(())
}

// Threat model: Log and traffic privacy
#[tokio::test]
async fn logs_outlive_pods_but_not_the_application() -> Result<()> {
    let cluster = Cluster::shared();
    let admin = User::new(&cluster, &[]);
    let failing = "PUT apps/logging?wait=true&scaleToZero=1s&image=coracle.local/samples/cli&arg=echo:";
    for word in ["first", "second"] {
        admin.expect(201, "PUT apps/logging?wait=true&scaleToZero=1s", HELLO).await?;
        admin.expect(422, &format!("{failing}{word}"), b"").await?;
        eventually("the log of the deleted pod", || async {
            let pods = Api::<k8s_openapi::api::core::v1::Pod>::default_namespaced(cluster.client());
            ensure!(pods.list(&ListParams::default()).await?.items.is_empty());
            let logs = admin.expect(200, "GET apps/logging/logs", b"").await?;
            let lines = logs.as_str().unwrap_or_default().lines();
            let lines: Vec<_> = lines.filter(|line| *line != "[logging-trial-1] GET /").collect();
            ensure!(!lines.is_empty() && lines.iter().all(|line| line.ends_with(word)), "{logs}");
            Ok(())
        })
        .await?;
        admin.expect(404, "GET apps/logging/logs?pod=other", b"").await?;
        admin.expect(200, "GET apps/logging/logs?pod=logging-trial-2", b"").await?;
        admin.expect(200, "DELETE apps/logging", b"").await?;
    }
    Ok(())
}

#[tokio::test]
async fn edits_key_value_data() -> Result<()> {
    let cluster = Cluster::shared();
    let admin = User::new(&cluster, &[]);
    let stores = "apps/storing/keyvalue";
    admin.expect(201, "PUT apps/storing?image=coracle.local/samples/hello", b"").await?;
    for path in ["a/x%2Fy", "a/z", "a0/z"] {
        admin.expect(200, &format!("PUT {stores}/{path}"), b"value").await?;
    }
    ensure!(admin.expect(200, &format!("GET {stores}"), b"").await? == json!({"items": ["a", "a0"]}));
    admin.expect(200, &format!("DELETE {stores}/a/z"), b"").await?;
    admin.expect(404, &format!("GET {stores}/a/z"), b"").await?;
    ensure!(admin.expect(200, &format!("GET {stores}/a"), b"").await? == json!({"items": ["x/y"]}));
    ensure!(admin.expect(200, &format!("GET {stores}/a/x%2Fy"), b"").await? == "value");
    Ok(())
}

// Threat model: App permissions
#[tokio::test]
async fn requests_have_only_the_callers_permissions() -> Result<()> {
    let cluster = Cluster::shared();
    let team = cluster.add_namespace("team").await?;
    let host = cluster.unique_host("shop.test");
    let rbac = "apiVersion: rbac.authorization.k8s.io/v1";
    let mut manifest = format!(
        "{{{rbac}, kind: Role, metadata: {{name: push, namespace: {team}}}, \
           rules: [{{apiGroups: [registry.coracle.dev], resources: [repositories], verbs: [update]}}]}}\n---\n\
         {{{rbac}, kind: Role, metadata: {{name: deployments, namespace: {team}}}, \
           rules: [{{apiGroups: [apps], resources: [deployments], verbs: ['*']}}]}}"
    );
    for (kind, role, subjects) in [
        ("ClusterRole", "view", "[{kind: User, name: cy}]"),
        ("Role", "deployments", "[{kind: User, name: cy}]"),
        ("ClusterRole", "edit", "[{kind: User, name: ann}, {kind: User, name: bob}]"),
        ("Role", "push", "[{kind: User, name: ann}]"),
    ] {
        manifest += &format!(
            "\n---\n{{{rbac}, kind: RoleBinding, metadata: {{name: {role}, namespace: {team}}}, \
             roleRef: {{kind: {kind}, name: {role}}}, subjects: {subjects}}}"
        );
    }
    cluster.apply(&manifest).await?;
    let [ann, bob, cy] =
        ["ann", "bob", "cy"].map(|name| User::new(&cluster, &[("impersonate-user", name)]).within(&team));
    User::new(&cluster, &[]).expect(201, &format!("PUT apps/private?wait=true&host={host}"), HELLO).await?;
    eventually("the roles to take effect", || ann.expect(200, "PUT apps/teamwork?dryRun=All", HELLO)).await?;

    let by_image = "PUT apps/teamwork?image=coracle.local/samples/hello";
    ensure!(bob.error(403, "PUT apps/teamwork", HELLO).await?.contains("repositories"));
    ensure!(cy.error(403, by_image, b"").await?.contains("apps.coracle.dev"));
    let outside = ann.within(cluster.namespace());
    for line in ["PUT ", "GET ", "DELETE ", "GET /logs", "POST /rollback"] {
        outside.expect(403, &line.replace(' ', " apps/private"), b"").await?;
    }
    outside.expect(403, "GET apps", b"").await?;
    ensure!(versions(&cluster).await?.len() == 3, "a rejected request created an object");

    serving_pod(&cluster, &ann.expect(201, "PUT apps/teamwork?wait=true", HELLO).await?).await?;
    let warnings =
        ann.expect(200, &format!("PATCH apps/teamwork?wait=true&host={host}"), b"").await?["warnings"]
            .to_string();
    ensure!(warnings.contains("shop.test is") && !warnings.contains("private"), "{warnings}");
    bob.expect(200, by_image, b"").await?;
    cy.expect(200, "GET apps/teamwork", b"").await?;
    cy.expect(403, "DELETE apps/teamwork", b"").await?;

    // Not even an administrator writes a Release.
    let release = format!("/apis/apps.coracle.dev/v1alpha1/namespaces/{team}/releases/teamwork-1");
    let admin = User::new(&cluster, &[("content-type", "application/merge-patch+json")]);
    admin.expect(422, &format!("PATCH {release}"), br#"{"spec": {"image": "other"}}"#).await?;
    admin.expect(403, &format!("PATCH {release}/status"), br#"{"status": {"phase": "Failed"}}"#).await?;
    User::new(&cluster, &[]).expect(403, &format!("DELETE {release}"), b"").await?;

    let node = [("impersonate-user", "system:node:node-1"), ("impersonate-group", "system:nodes")];
    ensure!(
        User::new(&cluster, &node).within(&team).error(403, "GET apps", b"").await?.contains("nodes may not")
    );
    User::new(&cluster, &[("impersonate-user", "system:anonymous")])
        .within(&team)
        .expect(401, "GET apps", b"")
        .await?;
    let other_site = User::new(&cluster, &[("sec-fetch-site", "cross-site")]).within(&team);
    other_site.expect(403, "POST apps/teamwork/rollback", b"").await?;
    Ok(())
}

// Threat model: App permissions
#[tokio::test]
async fn single_app_user_cannot_escalate() -> Result<()> {
    let cluster = Cluster::start().await?;
    let admin = User::new(&cluster, &[]);
    cluster.apply(ONE_APP).await?;
    let other = admin.expect(201, "PUT apps/other?wait=true&volume=1Mi&host=shop.test", HELLO).await?;
    admin.expect(200, "PATCH apps/other/secrets", br#"{"KEY": "a"}"#).await?;
    let variables =
        admin.expect(200, &format!("GET {APPS}/other"), b"").await?["spec"]["secretVariables"].take();
    admin.expect(201, "PUT apps/web?wait=true&secret=keys", HELLO).await?;

    let ann =
        User::new(&cluster, &[("impersonate-user", "ann"), ("content-type", "application/merge-patch+json")]);
    // What the App already has needs no permission.
    let ann_without_patch = User::new(&cluster, &[("impersonate-user", "ann")]);
    ann_without_patch.expect(200, "PATCH apps/web?wait=true&env=A=b", &other_hello()).await?;
    ann.expect(200, "PATCH apps/web?wait=true&unset=secret&host=mine.test", b"{}").await?;
    ensure!(
        ann.error(403, "POST apps/web/rollback?restoreSecrets=true", b"").await?.contains("adding Secret")
    );
    let releases = ann.expect(200, "GET apps/web/releases", b"").await?;
    ensure!(releases["items"][0]["author"] == "ann", "{releases}");

    let (_, digest) = other["image"].as_str().and_then(|image| image.split_once('@')).context("no digest")?;
    for (spec, code, expected) in [
        (json!({"secrets": ["keys"]}), 403, "get secrets"),
        (json!({"runtimeConfig": "keys"}), 403, "get secrets"),
        (json!({"configMaps": ["kube-root-ca.crt"]}), 403, "get configmaps"),
        (json!({"secretVariables": variables}), 422, "created for this App"),
        (json!({"image": other["image"]}), 403, "get repositories"),
        (json!({"image": "coracle.local/team/web"}), 422, "private"),
        (json!({"volumeClaim": "other-data"}), 403, "create pods"),
        (json!({"serviceAccount": "default"}), 403, "create pods"),
        (json!({"hostPath": "/"}), 403, "create pods"),
        (json!({"devices": ["serial"]}), 403, "create pods"),
        (json!({"eachNode": {"site": "a"}}), 403, "create daemonsets"),
        (json!({"hosts": ["shop.test"]}), 403, "overlaps"),
        (json!({"hosts": ["*.test"]}), 403, "overlaps"),
        (json!({"hosts": ["login.manual.test"]}), 403, "overlaps"),
        (json!({"image": digest}), 422, "with a repository"),
        (json!({"podAnnotations": {"keyvalue.coracle.dev/store": "node"}}), 422, "reserved"),
    ] {
        let body = json!({"spec": spec}).to_string();
        let message = ann.error(code, &format!("PATCH {APPS}/web"), body.as_bytes()).await?;
        ensure!(message.contains(expected), "{spec}: {message}");
    }
    let finalizer = br#"{"metadata": {"finalizers": ["example.com/keep"]}}"#;
    ensure!(ann.error(403, &format!("PATCH {APPS}/web"), finalizer).await?.contains("delete apps"));
    for path in ["", "/logs", "/secrets", "/keyvalue", "/backups"] {
        ann.expect(403, &format!("GET apps/other{path}"), b"").await?;
    }

    // Neither a token nor the App's own labels reach the pod.
    let labels =
        br#"{"metadata": {"labels": {"app.kubernetes.io/name": "other"}}, "spec": {"revision": "a"}}"#;
    ann.expect(200, &format!("PATCH {APPS}/web"), labels).await?;
    let app = ann.expect(200, "GET apps/web?wait=true", b"").await?;
    let pod = json!(cluster.ready_pod("default", &serving_pod(&cluster, &app).await?).await?);
    ensure!(
        pod["spec"]["volumes"].is_null() && pod["metadata"]["labels"]["app.kubernetes.io/name"] == "web",
        "{pod}"
    );

    // Removing the placement would move the pods, with their host access, to other nodes.
    admin.expect(200, "PATCH apps/web?eachNode=site=a", b"").await?;
    let message = ann.error(403, &format!("PATCH {APPS}/web"), br#"{"spec": {"eachNode": null}}"#).await?;
    ensure!(message.contains("create daemonsets"), "{message}");
    Ok(())
}

#[tokio::test]
async fn busy_worker_scales_on_cpu() -> Result<()> {
    let cluster = Cluster::start().await?;
    let admin = User::new(&cluster, &[]);
    let settings = "type=worker&cpu=40m&targetCpu=5m&maxReplicas=3&drainTimeout=1s";
    admin
        .expect(201, &format!("PUT apps/busy?wait=true&image=coracle.local/samples/spin&{settings}"), b"")
        .await?;
    eventually("three busy pods", || async {
        let app = admin.expect(200, "GET apps/busy", b"").await?;
        ensure!(app["status"]["readyReplicas"] == 3 && app["release"] == 1, "{app}");
        Ok(())
    })
    .await?;
    Ok(())
}

#[tokio::test]
async fn quota_rejection_appears_in_the_status() -> Result<()> {
    let cluster = Cluster::shared();
    let admin = User::new(&cluster, &[]);
    cluster
        .apply("{apiVersion: v1, kind: ResourceQuota, metadata: {name: q}, spec: {hard: {pods: '1'}}}")
        .await?;
    admin.expect(201, "PUT apps/capped?wait=true", HELLO).await?;
    // The pod is replaced in place, because two do not fit.
    admin.expect(200, "PATCH apps/capped?wait=true&env=A=b", b"").await?;
    admin.expect(200, "PATCH apps/capped?replicas=2", b"").await?;
    eventually("the rejection", || async {
        let app = admin.expect(200, "GET apps/capped", b"").await?;
        ensure!(app["message"].as_str().is_some_and(|message| message.contains("exceeded quota")), "{app}");
        Ok(())
    })
    .await?;
    Ok(())
}
