//! Publishes each node's pod CIDRs and tunnel address to agents over their uplinks.

use anyhow::Result;
use coracle_client::{Delta, Informers};
use coracle_routing::services;
use coracle_routing::services::directory::{alias, format_line};
use coracle_uplink::Hub;
use k8s_openapi::api::core::v1 as core;
use tokio_util::sync::CancellationToken;

/// Keeps a server's directory in sync with the Nodes, from the first uplink until `stop`.
pub(crate) async fn publish(hub: Hub, informers: Informers, stop: CancellationToken) -> Result<()> {
    let publishing = async {
        hub.wait_for_remote_node().await;
        let nodes = informers.get::<core::Node>();
        nodes.synced().await;
        let mut changes = nodes.subscribe();
        let apply = |change: Delta<core::Node>| {
            let node =
                services::node_routing(change.object()).filter(|_| !matches!(change, Delta::Deleted(_)));
            let name = change.object().metadata.name.as_deref().unwrap_or_default();
            hub.publish_node_entry(name, node.as_ref().map(format_line), node.as_ref().and_then(alias));
            if is_removed(&change) {
                hub.disconnect(name);
            }
        };
        while let Some(change) = changes.try_next() {
            apply(change);
        }
        hub.mark_directory_loaded();
        while let Some(change) = changes.next().await {
            apply(change);
        }
        stop.cancelled().await;
    };
    stop.run_until_cancelled(publishing).await;
    Ok(())
}

/// Whether the Node was deleted or replaced, or is terminating. Its uplink must then reauthenticate.
fn is_removed(change: &Delta<core::Node>) -> bool {
    let current = &change.object().metadata;
    let is_replaced = change.old().is_some_and(|old| old.metadata.uid != current.uid);
    matches!(change, Delta::Deleted(_)) || current.deletion_timestamp.is_some() || is_replaced
}
