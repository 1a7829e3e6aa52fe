//! Certificates for routes: from the cluster CA, and by ACME from Pebble, which validates every challenge.

use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context as _, Result, ensure};
use coracle_controllers::account_secret_name;
use coracle_pki::{CertRequest, Pki, Usage, tls};
use coracle_test_support::{captured, tool};
use coracle_testkit::eventually;
use http_body_util::{BodyExt as _, Full};
use hyper_util::client::legacy::Client;
use hyper_util::rt::{TokioExecutor, TokioIo};
use k8s_openapi::api::core::v1::{Event, Secret};
use kube::Api;
use kube::api::{DeleteParams, ListParams, PostParams};
use rustls::ClientConfig;
use serde_json::{Value, json};
use tokio::process::{Child, Command};

use crate::harness::Cluster;
use crate::kubernetes::gateway_api::{address, apply, fetch, wait_for_response, web};

/// An Ingress to `web` for a host, whose Secret has the Ingress' name.
fn ingress(name: &str, host: &str, annotations: Value) -> String {
    let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
    let rule =
        json!({"host": host, "http": {"paths": [{"path": "/", "pathType": "Prefix", "backend": backend}]}});
    json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": name, "annotations": annotations},
        "spec": {"ingressClassName": "coracle", "tls": [{"hosts": [host], "secretName": name}], "rules": [rule]},
    })
    .to_string()
}

fn text(secret: &Secret, key: &str) -> Result<String> {
    Ok(String::from_utf8(
        secret.data.as_ref().and_then(|data| data.get(key)).context("no such key")?.0.clone(),
    )?)
}

#[tokio::test]
async fn cluster_ca_signs_only_for_development() -> Result<()> {
    let cluster = Cluster::shared();
    let host = cluster.unique_host("localhost");
    let asks = || json!({"gateway.coracle.dev/issuer": "cluster"});
    let manifests = [
        web(cluster.namespace()),
        "{apiVersion: v1, kind: Secret, metadata: {name: own}, stringData: {tls.crt: mine}}".to_owned(),
        ingress("own", &cluster.unique_host("own.test"), asks()),
        ingress("forged", "kubernetes.default.svc", asks()),
        ingress("app", &host, asks()),
    ];
    cluster.apply(&manifests.join("\n---\n")).await?;
    let secrets = Api::<Secret>::default_namespaced(cluster.client());
    let issued = || eventually("a certificate", || async { Ok(secrets.get("app").await?) });
    let first = issued().await?;
    ensure!(first.type_.as_deref() == Some("kubernetes.io/tls"));
    wait_for_response(
        &cluster,
        &format!("{host}/"),
        Some(&tls::client(None, &text(&first, "ca.crt")?)?),
        "Hello from",
    )
    .await?;

    secrets.delete("app", &DeleteParams::default()).await?;
    ensure!(text(&issued().await?, "tls.key")? != text(&first, "tls.key")?);
    ensure!(cluster.event("forged", "CannotIssue").await?.contains("only names under"));
    ensure!(secrets.get_opt("forged").await?.is_none());
    cluster.event("own", "SecretNotOwned").await?;
    ensure!(text(&secrets.get("own").await?, "tls.crt")? == "mine");
    Ok(())
}

#[tokio::test]
async fn broken_tls_entries_have_separate_events_and_block_no_others() -> Result<()> {
    let with_hosts = |namespace: &str, hosts: &[String]| {
        let annotations = json!({"gateway.coracle.dev/issuer": "cluster"});
        let mut object: Value = serde_json::from_str(&ingress("app", "", annotations)).expect("valid JSON");
        let http = object["spec"]["rules"][0]["http"].take();
        object["metadata"]["namespace"] = namespace.into();
        object["spec"]["rules"] = hosts.iter().map(|host| json!({"host": host, "http": http})).collect();
        object["spec"]["tls"] =
            hosts.iter().map(|host| json!({"hosts": [host], "secretName": host})).collect();
        object.to_string()
    };
    let cluster = Cluster::shared();
    let namespace = cluster.namespace();
    let first = cluster.add_namespace("first").await?;
    let hosts = ["a.example.com", "b.test", "c.test", "d.localhost"].map(|name| cluster.unique_host(name));
    let [_, _, _, local] = &hosts;
    cluster.apply(&with_hosts(&first, &hosts[1..3])).await?;
    cluster.apply(&web(namespace)).await?;
    cluster.apply(&with_hosts(namespace, &hosts)).await?;

    let secrets = Api::<Secret>::default_namespaced(cluster.client());
    let issued = eventually("a certificate", || async { Ok(secrets.get(local).await?) }).await?;
    let client = tls::client(None, &text(&issued, "ca.crt")?)?;
    wait_for_response(&cluster, &format!("{local}/"), Some(&client), "Hello from").await?;

    let events = Api::<Event>::default_namespaced(cluster.client());
    eventually("an event for each entry", || async {
        let selected = ListParams::default().fields("involvedObject.kind=Ingress,source=gateway-issuer");
        let mut found = Vec::new();
        for event in events.list(&selected).await? {
            let field_path = event.involved_object.field_path.unwrap_or_default();
            let field_path = field_path.replace(&format!("{namespace}."), "");
            found.push(format!("{field_path} {}", event.reason.unwrap_or_default()));
        }
        found.sort();

        // A conflict is reported for both the route and the certificate.
        let expected = [
            "spec.tls{a.example.com} CannotIssue",
            "spec.tls{b.test} HostConflict",
            "spec.tls{b.test} HostConflict",
            "spec.tls{c.test} HostConflict",
            "spec.tls{c.test} HostConflict",
            "spec.tls{d.localhost} Issued",
        ];
        ensure!(found == expected, "{found:?}");
        Ok(())
    })
    .await?;
    Ok(())
}

/// A cluster and a Pebble ACME server that resolves every name to its node.
struct Fixture {
    cluster: Cluster,
    directory: String,
    /// Trusts certificates issued by Pebble.
    client_tls: ClientConfig,
    _programs: [Child; 2],
    _dir: tempfile::TempDir,
}

impl Fixture {
    /// Without `has_port_80`, Pebble tries HTTP-01 on a closed port. Returns `None` if Pebble is not
    /// installed.
    async fn start(has_port_80: bool) -> Result<Option<Self>> {
        let (Some(pebble), Some(name_server)) = (tool("pebble"), tool("pebble-challtestsrv")) else {
            return Ok(None);
        };
        let dir = tempfile::tempdir()?;
        let pki = Pki::load_or_create(None)?;
        let own = pki.issue(&CertRequest {
            cn: "pebble".into(),
            org: None,
            sans: vec!["localhost".into()],
            usage: Usage::Server,
        })?;
        let file = |name: &str, text: &str| {
            std::fs::write(dir.path().join(name), text).map(|()| dir.path().join(name))
        };
        let ca_file = file("ca.crt", pki.ca_pem())?;
        let held = [(); 5].map(|()| TcpListener::bind("127.0.0.1:0"));
        let free: Vec<_> = held.iter().flatten().map(TcpListener::local_addr).collect::<Result<_, _>>()?;
        let [acme, management, dns, dns_management, nowhere] = free[..] else {
            anyhow::bail!("no free ports")
        };
        let directory = format!("https://localhost:{}/dir", acme.port());
        let webhook = dns_webhook(dns_management).await?;
        let cluster = Cluster::start()
            .flags(&["--acme-directory", &directory, "--acme-dns-webhook", &webhook])
            .flag("--acme-email=ann@example.com")
            .path_flag("--acme-ca-file", &ca_file)
            .await?;
        // This Ingress keeps the gateway's ports open, since Pebble needs their numbers.
        cluster
            .apply(&format!("{}\n---\n{}", web("default"), ingress("plain", "plain.example.com", json!({}))))
            .await?;
        let http = address(&cluster, 80).await?;
        let https = address(&cluster, 443).await?;
        let config = json!({"pebble": {
            "listenAddress": acme, "managementListenAddress": management,
            "certificate": file("tls.crt", &own.cert_pem)?, "privateKey": file("tls.key", &own.key_pem)?,
            "httpPort": if has_port_80 { http.port() } else { nowhere.port() },
            "tlsPort": if has_port_80 { nowhere.port() } else { https.port() },
        }});
        let config = file("pebble.json", &config.to_string())?;
        drop(held);
        let off = "-http01= -https01= -tlsalpn01= -defaultIPv6=";
        let programs = [
            spawn(
                &name_server,
                &format!("{off} -dns01={dns} -management={dns_management} -defaultIPv4={}", http.ip()),
            )?,
            spawn(&pebble, &format!("-strict -dnsserver={dns} -config={}", config.display()))?,
        ];
        let trusting = tls::client(None, pki.ca_pem())?;
        let root = eventually("Pebble", || async {
            fetch(dns_management, "localhost/", None).await?;
            fetch(acme, "localhost/dir", Some(&trusting)).await?;
            fetch(management, "localhost/roots/0", Some(&trusting)).await
        });
        let client_tls = tls::client(None, &root.await?)?;
        Ok(Some(Self { cluster, directory, client_tls, _programs: programs, _dir: dir }))
    }
}

fn spawn(program: &Path, arguments: &str) -> Result<Child> {
    let environment = [("PEBBLE_VA_NOSLEEP", "1"), ("PEBBLE_WFE_NONCEREJECT", "0")];
    let mut command = Command::new(program);
    Ok(command
        .args(arguments.split(' '))
        .envs(environment)
        .stdout(Stdio::null())
        .stderr(captured())
        .kill_on_drop(true)
        .spawn()?)
}

/// Serves a webhook that sets records in Pebble's DNS server. Returns its URL.
async fn dns_webhook(name_server: SocketAddr) -> Result<String> {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}/hook", listener.local_addr()?);
    let relay = hyper::service::service_fn(move |request: http::Request<hyper::body::Incoming>| async move {
        let action = if request.uri() == "/hook/present" { "set-txt" } else { "clear-txt" };
        let record: Value = serde_json::from_slice(&request.into_body().collect().await?.to_bytes())?;
        let body = Full::<hyper::body::Bytes>::from(
            json!({"host": record["fqdn"], "value": record["value"]}).to_string(),
        );
        let request = http::Request::post(format!("http://{name_server}/{action}")).body(body)?;
        anyhow::Ok(Client::builder(TokioExecutor::new()).build_http().request(request).await?)
    });
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            tokio::spawn(
                hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(socket), relay),
            );
        }
    });
    Ok(url)
}

#[tokio::test]
async fn acme_uses_http01_and_dns01_for_wildcards() -> Result<()> {
    let Some(fixture) = Fixture::start(true).await? else { return Ok(()) };
    let cluster = &fixture.cluster;
    let client_tls = Some(&fixture.client_tls);
    cluster
        .apply(&ingress("shop", "shop.example.com", json!({"cert-manager.io/cluster-issuer": "letsencrypt"})))
        .await?;
    wait_for_response(cluster, "shop.example.com/", client_tls, "Hello from").await?;

    let gateway = "gatewayClassName: coracle, listeners: [
        {name: all, port: 443, protocol: HTTPS, hostname: '*.example.org', tls: {certificateRefs: [{name: org}]}},
        {name: apex, port: 443, protocol: HTTPS, hostname: example.org, tls: {certificateRefs: [{name: org}]}}]";
    apply(cluster, "Gateway", "name: g, annotations: {gateway.coracle.dev/issuer: acme}", gateway).await?;
    apply(
        cluster,
        "HTTPRoute",
        "name: r",
        "parentRefs: [{name: g}], rules: [{backendRefs: [{name: web, port: 80}]}]",
    )
    .await?;
    wait_for_response(cluster, "any.example.org/", client_tls, "Hello from").await?;
    wait_for_response(cluster, "example.org/", client_tls, "Hello from").await?;

    let distributed =
        Api::<Secret>::namespaced(cluster.client(), "coracle-gateway").list(&ListParams::default()).await?;
    ensure!(
        distributed.items.len() == 2,
        "gateways should get both certificates, but no challenge or account: {distributed:?}"
    );
    Ok(())
}

#[tokio::test]
async fn acme_backs_off_after_a_failure_and_then_tries_tls_alpn() -> Result<()> {
    let Some(fixture) = Fixture::start(false).await? else { return Ok(()) };
    let cluster = &fixture.cluster;
    // Any change to an Ingress triggers a reconcile.
    let touched = |round: &str| {
        ingress("shop", "shop.example.com", json!({"gateway.coracle.dev/issuer": "acme", "round": round}))
    };
    cluster.apply(&touched("1")).await?;
    ensure!(cluster.event("shop", "IssuingFailed").await?.contains("connection"));
    cluster.apply(&touched("2")).await?;
    cluster.event("shop", "OrderDelayed").await?;

    let accounts = Api::<Secret>::namespaced(cluster.client(), "kube-system");
    let name = account_secret_name(&fixture.directory);
    let mut account = accounts.get(&name).await?;
    let mut orders: Vec<Value> = serde_json::from_str(&text(&account, "orders.json")?)?;
    ensure!(orders.len() == 1, "{orders:?}");
    orders[0]["retryAt"] = 0.into();
    account.string_data = Some([("orders.json".to_owned(), json!(orders).to_string())].into());
    accounts.replace(&name, &PostParams::default(), &account).await?;
    cluster.apply(&touched("3")).await?;
    wait_for_response(cluster, "shop.example.com/", Some(&fixture.client_tls), "Hello from").await?;
    Ok(())
}
