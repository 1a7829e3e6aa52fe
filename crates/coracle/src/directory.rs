//! The node directory: each node's pod CIDRs and tunnel address, which masters send to agents over their
//! uplinks. Each line is `NAME POD_CIDR[,POD_CIDR] [TUNNEL_ADDRESS] [UID_PREFIX]`, separated by single
//! spaces; extra fields are ignored.

use std::net::SocketAddr;

use anyhow::Result;
use coracle_client::{Change, Informers};
use coracle_plan::services::{self, NodeRouting};
use coracle_proxy::NodeDirectory;
use coracle_uplink::{Hub, Uplink};
use k8s_openapi::api::core::v1 as core;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Keeps a master's directory in sync with the Nodes, from the first uplink until `stop`.
pub(crate) async fn publish(hub: Hub, informers: Informers, stop: CancellationToken) -> Result<()> {
    let publishing = async {
        hub.wait_for_remote_node().await;
        let nodes = informers.get::<core::Node>();
        nodes.synced().await;
        let mut changes = nodes.subscribe();
        let apply = |change: Change<core::Node>| {
            let node =
                services::node_routing(change.object()).filter(|_| !matches!(change, Change::Deleted(_)));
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
fn is_gone(change: &Change<core::Node>) -> bool {
    let current = &change.object().metadata;
    let is_replaced = change.old().is_some_and(|old| old.metadata.uid != current.uid);
    matches!(change, Change::Deleted(_)) || current.deletion_timestamp.is_some() || is_replaced
}

/// Maintains an agent's copy until `stop`. If the masters offer no directory, watches all Nodes through
/// `client` instead.
pub(crate) fn subscribe(uplink: Uplink, client: kube::Client, stop: CancellationToken) -> NodeDirectory {
    let (sender, directory) = watch::channel(None);
    let update = move |mut nodes: Vec<NodeRouting>| {
        nodes.sort_by(|a, b| a.name.cmp(&b.name));
        sender.send_replace(Some(nodes));
    };
    coracle_task::spawn(stop.run_until_cancelled_owned(async move {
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
fn affects_directory(change: &Change<core::Node>) -> bool {
    matches!(change, Change::Deleted(_))
        || change.old().is_none_or(|old| services::affects_routing(old, change.object()))
}

fn format_line(node: &NodeRouting) -> String {
    let cidrs: Vec<String> = node.pod_cidrs.iter().map(ToString::to_string).collect();
    // Validate the address: the node writes it itself, and it goes to all other nodes.
    let address = node.tunnel_address.parse().map(|address: SocketAddr| address.to_string());
    format!("{} {} {} {}", node.name, cidrs.join(","), address.unwrap_or_default(), node.uid_prefix)
}

fn parse_line(line: &str) -> Option<NodeRouting> {
    let mut words = line.split(' ');
    let name = words.next()?.to_owned();
    let pod_cidrs = words.next()?.split(',').map(|cidr| cidr.parse().ok()).collect::<Option<_>>()?;
    let mut word = || words.next().unwrap_or_default().to_owned();
    Some(NodeRouting { name, pod_cidrs, tunnel_address: word(), uid_prefix: word() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_keep_their_form() {
        for text in ["a 10.128.0.0/18  0f3c9a1e", "b 10.128.64.0/18,fd00::/64 [2001:db8::1]:4000 7b524d6e"] {
            assert_eq!(format_line(&parse_line(text).unwrap()), text);
        }
        let newer = parse_line("a 10.128.0.0/18 192.0.2.1:1 0f later").unwrap();
        assert_eq!((&*newer.tunnel_address, &*newer.uid_prefix), ("192.0.2.1:1", "0f"));
        assert_eq!(parse_line("older 10.128.0.0/18 192.0.2.1:1").unwrap().uid_prefix, "");
        assert_eq!([parse_line("a"), parse_line("a nowhere")], [None, None]);
    }
}
