//! Secure by default: requests without credentials are denied.

use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use coracle_pki::{CertRequest, Pki, Usage, tls};
use coracle_test_support::tool;
use coracle_testkit::eventually;
use http::Request;
use http::header::AUTHORIZATION;
use http::request::Parts;
use k8s_openapi::api::core::v1::{Secret, ServiceAccount};
use kube::Api;
use kube::api::DeleteParams;
use serde_json::{Value, json};

use crate::harness::Cluster;
use crate::kubernetes::stub_server::serve;

async fn curl(cluster: &Cluster, arguments: &[&str]) -> Result<Option<(u16, String)>> {
    let Some(program) = tool("curl") else { return Ok(None) };
    let mut all = vec!["-sk", "-w", "\n%{http_code}"];
    all.extend_from_slice(arguments);
    let output = cluster.run(&program, &all).await?;
    let (body, code) = output.rsplit_once('\n').unwrap_or(("", "0"));
    Ok(Some((code.parse()?, body.to_owned())))
}

// Threat model: Anonymous API access
#[tokio::test]
async fn anonymous_user_reads_only_health_and_version() -> Result<()> {
    let cluster = Cluster::shared();
    let server = cluster.url();
    for (path, wanted) in [
        ("/version", 200),
        ("/healthz", 200),
        ("/readyz", 200),
        ("/api/v1/namespaces", 401),
        ("/api/v1/secrets", 401),
        ("/metrics", 401),
        ("/statusz", 401),
        ("/flagz", 401),
        ("/apis", 401),
    ] {
        let Some((code, body)) = curl(&cluster, &[&format!("{server}{path}")]).await? else { return Ok(()) };
        ensure!(code == wanted || (wanted == 401 && code == 403), "{path}: {code} {body}");
    }
    Ok(())
}

// Threat model: Forged credentials
#[tokio::test]
async fn rejects_invalid_tokens_and_ignores_identity_headers() -> Result<()> {
    let cluster = Cluster::shared();
    let url = format!("{}/api/v1/namespaces", cluster.url());
    for header in [
        "Authorization: Bearer nonsense",
        "Authorization: Bearer eyJhbGciOiJub25lIn0.e30.",
        "X-Remote-User: kubernetes-admin",
        "Impersonate-User: kubernetes-admin",
    ] {
        let Some((code, body)) = curl(&cluster, &["-H", header, &url]).await? else { return Ok(()) };
        ensure!(code == 401 || code == 403, "{header}: {code} {body}");
        let status: Value = serde_json::from_str(&body)?;
        ensure!(status["kind"] == "Status", "{body}");
    }
    Ok(())
}

// Threat model: Other local users
#[tokio::test]
async fn files_have_owner_only_permissions() -> Result<()> {
    use std::os::unix::fs::PermissionsExt as _;
    let cluster = Cluster::shared();
    let mode = std::fs::metadata(cluster.data_dir().join("kubeconfig"))?.permissions().mode();
    ensure!(mode & 0o777 == 0o600, "{mode:o}");
    let mode = std::fs::metadata(cluster.data_dir())?.permissions().mode();
    ensure!(mode & 0o777 == 0o700, "{mode:o}");
    Ok(())
}

/// An authentication and authorization webhook: the user of the token `sesame` may list ConfigMaps and
/// impersonate bob. Callers must present the webhook's own token.
fn auth_webhook(request: &Parts, review: &Value) -> Value {
    let presented = request.headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok());
    if presented != Some("Bearer of-the-server") {
        return json!({});
    }
    let spec = &review["spec"];
    let status = match request.uri.path() {
        "/who" if spec["token"] == "sesame" => json!({"authenticated": true,
            "user": {"username": "ann", "uid": "7", "groups": ["weavers"], "extra": {"loom": ["a"]}}}),
        "/may" => {
            let is_ann = spec["user"] == "ann" && spec["uid"] == "7" && spec["extra"]["loom"][0] == "a";
            let what = &spec["resourceAttributes"];
            let is_granted = (what["resource"] == "configmaps" && what["verb"] == "list")
                || (what["resource"] == "users" && what["verb"] == "impersonate" && what["name"] == "bob");
            json!({"allowed": is_ann && is_granted})
        }
        _ => json!({"authenticated": false}),
    };
    json!({"kind": review["kind"], "apiVersion": review["apiVersion"], "status": status})
}

#[tokio::test]
async fn webhooks_authenticate_and_authorize() -> Result<()> {
    let pki = Pki::load_or_create(None)?;
    let certificate = CertRequest {
        usage: Usage::Server,
        sans: vec!["127.0.0.1".to_owned()],
        ..CertRequest::client("oracle", None)
    };
    let port = serve(tls::server(&pki.issue(&certificate)?, None)?, auth_webhook).await?;
    let dir = tempfile::tempdir()?;
    let kubeconfig = |path: &str| -> Result<PathBuf> {
        let ca = STANDARD.encode(pki.ca_pem());
        let cluster =
            json!({"server": format!("https://127.0.0.1:{port}/{path}"), "certificate-authority-data": ca});
        let config = json!({"kind": "Config", "apiVersion": "v1", "current-context": "a",
            "clusters": [{"name": "a", "cluster": cluster}], "users": [{"name": "a", "user": {"token": "of-the-server"}}],
            "contexts": [{"name": "a", "context": {"cluster": "a", "user": "a"}}]});
        let file = dir.path().join(path);
        std::fs::write(&file, config.to_string())?;
        Ok(file)
    };
    let who = kubeconfig("who")?;
    let may = kubeconfig("may")?;
    let cluster = Cluster::start()
        .agents(0)
        .path_flag("--authentication-token-webhook-config-file", &who)
        .path_flag("--authorization-webhook-config-file", &may)
        .await?;
    let base = format!("{}/api/v1/namespaces/default", cluster.url());
    for (token, path, wanted) in [
        ("sesame", "/configmaps", 200),
        ("sesame", "/configmaps/kube-root-ca.crt", 403),
        ("sesame", "/secrets", 403),
        ("poppy", "/configmaps", 401),
    ] {
        let header = format!("Authorization: Bearer {token}");
        let Some((code, body)) = curl(&cluster, &["-H", &header, &format!("{base}{path}")]).await? else {
            return Ok(());
        };
        ensure!(code == wanted, "{token} {path}: {code} {body}");
    }
    for (who, told) in [("bob", "User \\\"bob\\\" cannot list"), ("eve", "cannot impersonate")] {
        let header = format!("Impersonate-User: {who}");
        let url = format!("{base}/configmaps");
        let request = curl(&cluster, &["-H", "Authorization: Bearer sesame", "-H", &header, &url]).await?;
        let Some((code, body)) = request else { return Ok(()) };
        ensure!(code == 403 && body.contains(told), "{who}: {code} {body}");
    }
    Ok(())
}

#[tokio::test]
async fn populates_service_account_token_secret() -> Result<()> {
    let cluster = Cluster::shared();
    let namespace = cluster.namespace();
    let secrets: Api<Secret> = Api::default_namespaced(cluster.client());
    let secret = |name: &str| {
        format!(
            "apiVersion: v1
kind: Secret
metadata: {{name: {name}, annotations: {{kubernetes.io/service-account.name: deployer}}}}
type: kubernetes.io/service-account-token
"
        )
    };
    let account = "{apiVersion: v1, kind: ServiceAccount, metadata: {name: deployer}}";
    cluster.apply(&format!("{account}\n---\n{}---\n{}", secret("first"), secret("second"))).await?;
    let data = eventually("the Secret to be populated", || async {
        let data = secrets.get("first").await?.data.unwrap_or_default();
        ensure!(data.len() == 3, "{:?}", data.keys());
        Ok(data)
    })
    .await?;
    ensure!(
        data["namespace"].0 == namespace.as_bytes()
            && data["ca.crt"].0.starts_with(b"-----BEGIN CERTIFICATE")
    );
    let token = String::from_utf8(data["token"].0.clone())?;
    let review =
        json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": {"token": token}});
    let ask = async || -> Result<Value> {
        let request = Request::post("/apis/authentication.k8s.io/v1/tokenreviews");
        let request =
            request.header("Content-Type", "application/json").body(serde_json::to_vec(&review)?)?;
        Ok(cluster.client().request::<Value>(request).await?["status"].clone())
    };
    let status = ask().await?;
    ensure!(status["user"]["username"] == format!("system:serviceaccount:{namespace}:deployer"), "{status}");
    secrets.delete("first", &DeleteParams::default()).await?;
    eventually("the token to be rejected", || async {
        let status = ask().await?;
        ensure!(status["authenticated"] != true, "{status}");
        Ok(())
    })
    .await?;

    let accounts: Api<ServiceAccount> = Api::default_namespaced(cluster.client());
    accounts.delete("deployer", &DeleteParams::default()).await?;
    eventually("the other Secret to be deleted with its ServiceAccount", || async {
        ensure!(secrets.get_opt("second").await?.is_none());
        Ok(())
    })
    .await?;
    Ok(())
}

#[tokio::test]
async fn flagz_reports_always_allow() -> Result<()> {
    // `coracle up` has no flag for the authorization mode.
    let patch = json!({"kind": "ClusterConfiguration", "apiServer": {"extraArgs": {"authorization-mode": "AlwaysAllow"}}});
    let config = json!({"kind": "Cluster", "apiVersion": "kind.x-k8s.io/v1alpha4", "kubeadmConfigPatches": [patch.to_string()]});
    let builder = Cluster::start().file("kind.yaml", &config.to_string()).flag("--kind-config=kind.yaml");
    let cluster = builder.omit("--servers").omit("--agents").await?;
    let flags = cluster.client().request_text(Request::get("/flagz").body(Vec::new())?).await?;
    ensure!(flags.contains("authorization-mode=[AlwaysAllow]"), "{flags}");
    Ok(())
}

/// The fabric8 Java client needs both.
#[tokio::test]
async fn kubeconfig_has_a_sec1_key_and_a_namespace() -> Result<()> {
    let cluster = Cluster::shared();
    let config =
        serde_json::to_value(kube::config::Kubeconfig::read_from(cluster.data_dir().join("kubeconfig"))?)?;
    ensure!(config["contexts"][0]["context"]["namespace"] == "default");

    let key = config["users"][0]["user"]["client-key-data"].as_str().context("no key")?;
    let key = coracle_api::encoding::decode_base64(key)?;
    ensure!(key.starts_with(b"-----BEGIN EC PRIVATE KEY-----"));
    Ok(())
}
