//! The node directory: each node's pod CIDRs and tunnel address, which servers send to agents over their
//! uplinks.

use anyhow::Result;
use coracle_client::{Delta, Informers};
use coracle_plan::services::directory::{format_line, parse_line};
use coracle_plan::services::{self, NodeRouting};
use coracle_proxy::NodeDirectory;
use coracle_uplink::{Hub, Uplink};
use k8s_openapi::api::core::v1 as core;
use tokio::sync::watch;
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
            hub.publish_node_entry(name, node.as_ref().map(format_line));
            if is_gone(&change) {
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
fn is_gone(change: &Delta<core::Node>) -> bool {
    let current = &change.object().metadata;
    let is_replaced = change.old().is_some_and(|old| old.metadata.uid != current.uid);
    matches!(change, Delta::Deleted(_)) || current.deletion_timestamp.is_some() || is_replaced
}

/// Maintains an agent's copy until `stop`. If the servers offer no directory, watches all Nodes through
/// `client` instead.
pub(crate) fn subscribe(uplink: Uplink, client: kube::Client, stop: CancellationToken) -> NodeDirectory {
    let (sender, directory) = watch::channel(None);
    let update = move |mut nodes: Vec<NodeRouting>| {
        nodes.sort_by(|a, b| a.name.cmp(&b.name));
        sender.send_replace(Some(nodes));
    };
    tokio::spawn(stop.run_until_cancelled_owned(async move {
        loop {
            uplink
                .watch_directory(|directory| {
                    update(directory.node_entries().filter_map(parse_line).collect())
                })
                .await;
            let watching = CancellationToken::new();
            let nodes = Informers::new(client.clone(), watching.clone()).get::<core::Node>();
            let _watching = watching.drop_guard();
            let watched = async {
                nodes.synced().await;
                let mut changes = nodes.subscribe();
                loop {
                    while changes.try_next().is_some() {}
                    update(nodes.list().iter().filter_map(|node| services::node_routing(node)).collect());
                    while changes.next().await.is_some_and(|change| !affects_directory(&change)) {}
                }
            };
            tokio::select! {
                () = watched => {}
                () = uplink.wait_for_connection_state(true) => {}
            }
        }
    }));
    directory
}

/// Whether a change affects the directory. Most Node changes touch only the status.
fn affects_directory(change: &Delta<core::Node>) -> bool {
    matches!(change, Delta::Deleted(_))
        || change.old().is_none_or(|old| services::affects_routing(old, change.object()))
}
