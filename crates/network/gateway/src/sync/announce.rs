//! Annotates the Node, so that controllers know that a gateway runs here and which ports are open.

use std::time::Duration;

use coracle_objects::gateway::nodes::{OpenPorts, PORTS};
use coracle_objects::object;
use k8s_openapi::api::core::v1::Node;
use serde_json::json;
use tokio::sync::watch;

use crate::Clients;

/// Delay after a failed patch.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Keeps the annotation in sync with `ports` until the informer ends. `None` removes it.
pub(super) async fn run(node_name: &str, clients: &Clients, mut ports: watch::Receiver<Option<OpenPorts>>) {
    let name = node_name.to_owned();
    let nodes = clients.informers.get::<Node>().filtered(move |node| object::name(&node.metadata) == name);
    let mut changes = nodes.subscribe();
    loop {
        let desired = ports.borrow_and_update().as_ref().map(OpenPorts::to_string);
        let node = nodes.get(None, node_name);
        if node.is_some_and(|node| object::annotation(&node.metadata, PORTS) != desired.as_deref())
            && let Err(error) = patch(&clients.node, node_name, desired).await
        {
            tracing::debug!(%error, "failed to annotate Node");
            tokio::time::sleep(RETRY_DELAY).await;
            continue;
        }
        tokio::select! {
            change = changes.next() => if change.is_none() { return },
            Ok(()) = ports.changed() => {}
        }
    }
}

async fn patch(client: &kube::Client, node_name: &str, ports: Option<String>) -> Result<(), kube::Error> {
    let patch = json!({"metadata": {"annotations": {PORTS: ports}}});
    let request = http::Request::patch(format!("/api/v1/nodes/{node_name}?fieldManager=gateway"))
        .header(http::header::CONTENT_TYPE, "application/merge-patch+json")
        .body(patch.to_string().into_bytes())
        .map_err(kube::Error::HttpError)?;
    coracle_client::send(client, request).await
}
