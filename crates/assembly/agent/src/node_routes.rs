//! Receives the other nodes' pod CIDRs and tunnel addresses from a server over the uplink.

use coracle_client::{Delta, Informers};
use coracle_kube_proxy::NodeDirectory;
use coracle_routing::services;
use coracle_routing::services::NodeRouting;
use coracle_routing::services::directory::parse_line;
use coracle_uplink::{Interest, Uplink};
use k8s_openapi::api::core::v1 as core;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Maintains an agent's copy until `stop`. If the servers offer no directory, watches all Nodes through
/// `client` instead.
pub(crate) fn subscribe(
    uplink: Uplink,
    interest: watch::Receiver<Interest>,
    client: kube::Client,
    stop: CancellationToken,
) -> NodeDirectory {
    let (sender, directory) = watch::channel(None);
    let update = move |mut nodes: Vec<NodeRouting>| {
        nodes.sort_by(|a, b| a.name.cmp(&b.name));
        sender.send_replace(Some(nodes));
    };
    tokio::spawn(stop.run_until_cancelled_owned(async move {
        loop {
            uplink
                .watch_directory(interest.clone(), |directory| {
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
