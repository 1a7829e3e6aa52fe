//! Detects two agents that use one node's identity, typically because a disk was cloned.
//!
//! Each agent process has a random instance number. A new instance is either a restart or a clone, and the
//! two look alike while the old connection has not timed out. So the server offers the old instance a stream:
//! if it responds, it keeps the node and the newcomer is rejected. The other servers are asked to do the same.

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::sync::broadcast;
use tokio::time::timeout;

use super::{Attached, Hub};
use crate::wire::Port;

/// How long the connected instance has to respond. After a power loss, the node reconnects this much later.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

impl Hub {
    /// Subscribes to the names of nodes for which a second agent is rejected.
    #[must_use]
    pub fn duplicates(&self) -> broadcast::Receiver<String> {
        self.0.duplicates.subscribe()
    }

    pub(super) fn report_duplicate(&self, node: &str) {
        // Fails only if there is no subscriber.
        let _ = self.0.duplicates.send(node.to_owned());
    }

    /// Whether another instance serves the node's port at this server, and is alive.
    pub(super) async fn is_taken_here(&self, node: &str, port: Port, instance: u64) -> bool {
        let attached = self.0.nodes.borrow().get(&(node.to_owned(), port)).cloned();
        let Some(Attached::Remote(holder)) = attached else { return false };
        holder.instance() != instance
            && timeout(PROBE_TIMEOUT, holder.request_stream(port)).await.is_ok_and(|stream| stream.is_some())
    }

    /// The same at any other server that responds.
    pub(super) async fn is_taken_elsewhere(&self, node: &str, port: Port, instance: u64) -> bool {
        let peers = self.peers();
        let answers: FuturesUnordered<_> =
            peers.iter().map(|peer| peer.is_taken(node, port, instance)).collect();
        answers.any(std::future::ready).await
    }
}
