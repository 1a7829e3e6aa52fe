//! API clients and requests.

use std::collections::HashMap;
use std::path::Path;
use std::sync::Mutex;

use anyhow::{Context as _, Result};
use futures::FutureExt as _;
use http::Request;
use http::header::USER_AGENT;
use kube::config::{KubeConfigOptions, Kubeconfig};
use serde_json::Value;
use tokio::runtime::{self, Handle};

/// Reuses clients, and with them their connections. A client is valid only in the runtime that created it, and until a
/// server rewrites the kubeconfig.
#[derive(Default)]
pub(super) struct Clients(Mutex<HashMap<(runtime::Id, String), kube::Client>>);

impl Clients {
    pub(super) fn get(&self, kubeconfig: &Path) -> kube::Client {
        let key = (Handle::current().id(), std::fs::read_to_string(kubeconfig).unwrap());
        let mut clients = self.0.lock().unwrap();
        clients.entry(key).or_insert_with_key(|(_, text)| connect(text).unwrap()).clone()
    }
}

/// Uses kube's own stack. The pings of Coracle's client would time out on a busy machine.
fn connect(kubeconfig: &str) -> Result<kube::Client> {
    let options = KubeConfigOptions::default();
    let loading = kube::Config::from_custom_kubeconfig(Kubeconfig::from_yaml(kubeconfig)?, &options);
    let mut config = loading.now_or_never().context("loading the kubeconfig would block")??;

    config.proxy_url = None;
    config.default_retry = false;
    config.headers.push((USER_AGENT, "test".parse()?));
    Ok(kube::Client::try_from(config)?)
}

/// Returns Coracle's own client for the file `kubeconfig` in `data`. It detects dead connections.
pub(crate) async fn client_of(data: &Path) -> kube::Client {
    try_client_of(data).await.unwrap()
}

pub(crate) async fn try_client_of(data: &Path) -> Result<kube::Client> {
    coracle_pki::tls::install();
    Ok(coracle_client::remote(&data.join("kubeconfig"), "test").await?)
}

/// Returns the URL of the server whose data directory is `data`.
pub(crate) fn url_of(data: &Path) -> String {
    let kubeconfig = std::fs::read_to_string(data.join("kubeconfig")).unwrap();
    let url = kubeconfig.lines().find_map(|line| line.trim().strip_prefix("server: ")).unwrap();
    url.trim_matches('"').to_owned()
}

/// The Ready condition of a Node or a pod, or null.
pub(crate) fn ready_condition(object: &Value) -> &Value {
    let mut conditions = object["status"]["conditions"].as_array().into_iter().flatten();
    conditions.find(|one| one["type"] == "Ready").unwrap_or(&Value::Null)
}

/// Sends a request and returns the status code and body. A `PATCH` is sent as a merge patch.
pub(crate) async fn send_json(
    client: &kube::Client,
    method: &str,
    path: &str,
    body: &Value,
) -> Result<(u16, String)> {
    let form = if method == "PATCH" { "application/merge-patch+json" } else { "application/json" };
    let body = if body.is_null() { Vec::new() } else { serde_json::to_vec(body)? };
    send(client, Request::builder().method(method).uri(path).header("content-type", form).body(body)?).await
}

pub(crate) async fn send(client: &kube::Client, request: Request<Vec<u8>>) -> Result<(u16, String)> {
    let response = client.send(request.map(Into::into)).await?;
    let code = response.status().as_u16();
    Ok((code, String::from_utf8_lossy(&response.into_body().collect_bytes().await?).into_owned()))
}
