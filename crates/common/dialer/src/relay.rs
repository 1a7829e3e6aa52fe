//! The interface of a node's uplink, so that its users need not depend on the protocol.

use std::{fmt, io};

use coracle_util::io::BoxIo;
use futures::future::BoxFuture;
use tokio::sync::mpsc;

/// Opens streams through a node's connection to the servers. `coracle_uplink::Uplink` implements it.
pub trait Relay: fmt::Debug + Send + Sync {
    /// Whether the node runs in a server's process, and so reaches the API server without a relay.
    fn is_local(&self) -> bool;

    /// Opens a stream to the API server.
    ///
    /// # Errors
    /// If the node is offline or local, or the server rejects the stream.
    fn open_api(&self) -> BoxFuture<'_, io::Result<BoxIo>>;

    /// Opens a stream to the pod network of another node.
    ///
    /// # Errors
    /// If either node is offline, or the server rejects the stream.
    fn open_tunnel<'a>(&'a self, node: &'a str) -> BoxFuture<'a, io::Result<BoxIo>>;

    /// Receives the streams that other nodes open to this node's pod network, replacing any earlier receiver.
    fn accept_tunnels(&self) -> mpsc::Receiver<BoxIo>;
}
