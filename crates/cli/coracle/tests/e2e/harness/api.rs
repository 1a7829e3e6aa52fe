//! API clients and requests, and waits for nodes and pods. A cluster is identified by a server's data directory.

use std::path::Path;

use anyhow::{Result, ensure};
use coracle_testkit::eventually;
use http::Request;
use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::jiff::Timestamp;
use kube::Api;
use serde_json::{Value, json};

use super::{TIMEOUT, retry};

/// Returns a client for the file `kubeconfig` in `data`.
pub(crate) async fn client_of(data: &Path) -> kube::Client {
    try_client_of(data).await.unwrap()
}

pub(crate) async fn try_client_of(data: &Path) -> Result<kube::Client> {
    coracle_pki::tls::install();
    Ok(coracle_client::remote(&data.join("kubeconfig"), "test").await?)
}

/// Creates a pod in the default namespace.
pub(crate) async fn create_pod(data: &Path, pod: Value) {
    let api = Api::<Pod>::default_namespaced(client_of(data).await);
    api.create(&Default::default(), &serde_json::from_value(pod).unwrap()).await.unwrap();
}

/// Waits until a pod of the default namespace is Ready.
pub(crate) async fn wait_for_pod(data: &Path, name: &str) {
    let pods: Api<Pod> = Api::default_namespaced(client_of(data).await);
    eventually(&format!("{name} to be Ready"), || async {
        let pod = pods.get(name).await?;
        ensure!(coracle_testkit::pod_is_ready(&pod), "{:?}", pod.status);
        Ok(())
    })
    .await
    .unwrap();
}

/// Waits until the node `edge` has reported Ready at or after `since`, to the second.
pub(crate) fn wait_until_ready(server_dir: &Path, since: Timestamp) {
    wait_for_node(server_dir, &|node| {
        let ready = ready_condition(node);
        let heartbeat = ready["lastHeartbeatTime"].as_str().map(|time| time.parse::<Timestamp>().unwrap());
        ready["status"] == "True" && heartbeat.is_some_and(|time| time.as_second() >= since.as_second())
    });
}

/// Blocks until the Node `edge` satisfies `condition`, and returns it. A failed request fails the test.
pub(crate) fn wait_for_node(server_dir: &Path, condition: &dyn Fn(&Value) -> bool) -> Value {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let nodes = Api::<Node>::all(runtime.block_on(client_of(server_dir)));
    retry("the Node", || {
        let response = runtime.block_on(async { tokio::time::timeout(TIMEOUT, nodes.get_opt("edge")).await });
        let node = json!(response?.unwrap());
        ensure!(condition(&node), "{node}");
        Ok(node)
    })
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
