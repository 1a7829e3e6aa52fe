//! The server's side of all uplinks: tracks connected nodes and routes streams to them.
//!
//! Node locations are not stored. If a node is not connected here, or is slow to respond, the server asks all
//! other servers over its own uplinks to them; they do not forward the request further.

mod connection;
mod duplicates;

use std::collections::HashMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use coracle_util::io::BoxIo;
use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, broadcast, watch};
use tokio_util::sync::{CancellationToken, DropGuard};

use self::connection::Attachment;
use crate::agent::{Config, Listeners, Uplink};
use crate::directory::PublishedDirectory;
use crate::error::Error;
use crate::wire::Port;

/// Maximum concurrent relays per server; further ones are rejected. A pair of nodes needs one for all their
/// pods. Each holds at most a window and two buffers per direction, and almost nothing while both ends keep
/// up.
const RELAYS_MAX: usize = 8192;
/// How long to wait for a node connected here before also asking other servers: it may have moved.
const HEAD_START: Duration = Duration::from_secs(1);
/// Time between the heartbeats of one server to another.
const PEER_HEARTBEAT: Duration = Duration::from_secs(2);
/// Reports of duplicate nodes that a subscriber may lag behind; it misses older ones.
const DUPLICATES_QUEUED_MAX: usize = 64;
/// Buffer size per direction of a stream to an in-process node.
const LOCAL_BUFFER_BYTES: usize = 64 * 1024;

/// The client's identity, according to its certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Caller {
    /// The node of this name.
    Node(String),
    /// Another server.
    Server,
    /// A client that is not allowed an uplink, with the reason.
    Refused(String),
}

/// A server's end of all uplinks. Cheap to clone.
#[derive(Clone)]
pub struct Hub(Arc<Inner>);

struct Inner {
    nodes: watch::Sender<HashMap<(String, Port), Attached>>,
    /// The other servers. The uplink to one is dialed when it is first needed.
    peers: Mutex<HashMap<SocketAddr, Option<(Uplink, DropGuard)>>>,
    peer_tls: rustls::ClientConfig,
    ready: watch::Sender<bool>,
    directory: watch::Sender<PublishedDirectory>,
    relays: Arc<Semaphore>,
    duplicates: broadcast::Sender<String>,
}

/// How a port of a node is reached from here.
#[derive(Clone)]
enum Attached {
    Remote(Arc<Attachment>),
    Local(Listeners),
}

impl fmt::Debug for Hub {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Hub")
    }
}

impl Hub {
    /// Creates an empty hub. `peer_tls` must authenticate it to other servers as a [`Caller::Server`].
    #[must_use]
    pub fn new(peer_tls: rustls::ClientConfig) -> Self {
        Self(Arc::new(Inner {
            nodes: watch::Sender::default(),
            peers: Mutex::default(),
            peer_tls,
            ready: watch::Sender::new(true),
            directory: watch::Sender::default(),
            relays: Arc::new(Semaphore::new(RELAYS_MAX)),
            duplicates: broadcast::Sender::new(DUPLICATES_QUEUED_MAX),
        }))
    }

    /// Serves a connection that has chosen [`ALPN`](crate::ALPN), until it ends. `api` gets the streams for the API
    /// server.
    pub fn serve(
        &self,
        socket: BoxIo,
        caller: Caller,
        api: Box<dyn Fn(BoxIo) + Send + Sync>,
    ) -> BoxFuture<'static, ()> {
        Box::pin(connection::serve(self.clone(), socket, caller, api))
    }

    /// Creates the uplink of an in-process node, for its network port only.
    #[must_use]
    pub fn attach_local_node(&self, node: &str) -> Uplink {
        let listeners = Listeners::default();
        self.0.nodes.send_modify(|nodes| {
            nodes.insert((node.to_owned(), Port::Network), Attached::Local(listeners.clone()));
        });
        let hub = self.clone();
        let open = move |node: String, port| -> BoxFuture<'static, _> {
            let hub = hub.clone();
            Box::pin(async move { hub.open(&node, port).await })
        };
        Uplink::local(Arc::new(open), listeners)
    }

    /// A stream to a port of a node, whichever server has its uplink.
    ///
    /// # Errors
    /// [`Error::NotConnected`], [`Error::Unresponsive`]; [`Error::Refused`] if a server is at its relay limit.
    pub fn open<'a>(&'a self, node: &'a str, port: Port) -> BoxFuture<'a, Result<BoxIo, Error>> {
        Box::pin(self.open_inner(node, port))
    }

    async fn open_inner(&self, node: &str, port: Port) -> Result<BoxIo, Error> {
        let mut here = Box::pin(self.open_here(node, port));
        let mut failure = Error::NotConnected { node: node.to_owned() };
        let mut attempts = FuturesUnordered::<BoxFuture<'_, _>>::new();
        match tokio::time::timeout(HEAD_START, &mut here).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => failure = error,
            Err(_) => attempts.push(here),
        }
        for peer in self.peers() {
            attempts.push(Box::pin(async move { peer.open(node, port).await }));
        }
        while let Some(attempt) = attempts.next().await {
            match attempt {
                Ok(stream) => return Ok(stream),
                Err(error @ (Error::Unresponsive { .. } | Error::Refused { .. })) => failure = error,
                // The node is not connected to that server, or the server is down.
                Err(_) => {}
            }
        }
        Err(failure)
    }

    async fn open_here(&self, node: &str, port: Port) -> Result<BoxIo, Error> {
        let attached = self.0.nodes.borrow().get(&(node.to_owned(), port)).cloned();
        let unresponsive = || Error::Unresponsive { node: node.to_owned() };
        match attached {
            None => Err(Error::NotConnected { node: node.to_owned() }),
            Some(Attached::Remote(attachment)) => {
                attachment.request_stream(port).await.ok_or_else(unresponsive)
            }
            Some(Attached::Local(listeners)) => {
                let (near, far) = tokio::io::duplex(LOCAL_BUFFER_BYTES);
                if listeners.deliver(port, Box::new(far)) { Ok(Box::new(near)) } else { Err(unresponsive()) }
            }
        }
    }

    /// Sets the addresses of the other servers.
    pub fn set_peers(&self, addresses: &[SocketAddr]) {
        let mut peers = self.0.peers.lock();
        peers.retain(|address, _| addresses.contains(address));
        for address in addresses {
            peers.entry(*address).or_default();
        }
    }

    /// The addresses of the other servers, as last set.
    #[must_use]
    pub fn peer_addresses(&self) -> Vec<SocketAddr> {
        self.0.peers.lock().keys().copied().collect()
    }

    fn peers(&self) -> Vec<Uplink> {
        let dial = |address: SocketAddr| {
            let config = Config {
                name: String::new(),
                servers: Arc::new(move || vec![format!("https://{address}")]),
                tls: self.0.peer_tls.clone(),
                ports: Vec::new(),
                heartbeat: PEER_HEARTBEAT,
            };
            let stop = CancellationToken::new();
            (Uplink::start(config, stop.clone()), stop.drop_guard())
        };
        let mut peers = self.0.peers.lock();
        peers.iter_mut().map(|(address, peer)| peer.get_or_insert_with(|| dial(*address)).0.clone()).collect()
    }

    /// Sets whether this server's store accepts writes. While it does not, nodes look for another server.
    pub fn set_ready(&self, is_ready: bool) {
        self.0.ready.send_if_modified(|known| std::mem::replace(known, is_ready) != is_ready);
    }

    /// Waits until this server has the uplink of some node in another process.
    pub async fn wait_for_remote_node(&self) {
        let mut nodes = self.0.nodes.subscribe();
        // `self` keeps the sender alive.
        let _ = nodes
            .wait_for(|nodes| nodes.values().any(|attached| matches!(attached, Attached::Remote(_))))
            .await;
    }

    /// The nodes whose kubelet is connected to this server, with a heartbeat no older than `within`. A
    /// heartbeat interval above [`HEARTBEAT_DEFAULT`](crate::HEARTBEAT_DEFAULT) extends that by the difference.
    #[must_use]
    pub fn connected_kubelets(&self, within: Duration) -> Vec<String> {
        let nodes = self.0.nodes.borrow();
        let heard = nodes.iter().filter_map(|((node, port), attached)| match attached {
            Attached::Remote(remote) if *port == Port::Kubelet && remote.since_heartbeat() <= within => {
                Some(node.clone())
            }
            _ => None,
        });
        heard.collect()
    }

    /// Sets or removes a node's directory line. A line with a newline, or of 4 kB or more, counts as `None`.
    /// With an `alias`, the node is listed on request; see [`Interest`](crate::Interest).
    pub fn publish_node_entry(&self, node: &str, line: Option<String>, alias: Option<String>) {
        self.0.directory.send_if_modified(|published| published.set(node, line, alias));
    }

    /// Marks the directory as fully loaded. Agents receive it only from then on.
    pub fn mark_directory_loaded(&self) {
        self.0.directory.send_modify(|published| published.is_complete = true);
    }

    /// Closes the connections of a node, and with them all that they carry.
    pub fn disconnect(&self, node: &str) {
        for port in [Port::Kubelet, Port::Network] {
            if let Some(Attached::Remote(attachment)) = self.0.nodes.borrow().get(&(node.to_owned(), port)) {
                attachment.close();
            }
        }
    }

    /// Routes these ports of `node` to a connection. Closes the previous one, which the node has abandoned.
    fn register(&self, node: &str, ports: &[Port], attachment: &Arc<Attachment>) {
        self.0.nodes.send_modify(|nodes| {
            for port in ports {
                let earlier = nodes.insert((node.to_owned(), *port), Attached::Remote(attachment.clone()));
                if let Some(Attached::Remote(earlier)) = earlier.filter(|attached| !attached.is(attachment)) {
                    earlier.close();
                }
            }
        });
    }

    fn holds_network_port(&self, node: &str, attachment: &Arc<Attachment>) -> bool {
        self.0
            .nodes
            .borrow()
            .get(&(node.to_owned(), Port::Network))
            .is_some_and(|attached| attached.is(attachment))
    }

    fn unregister(&self, node: &str, attachment: &Arc<Attachment>) {
        self.0.nodes.send_modify(|nodes| {
            for key in [Port::Kubelet, Port::Network].map(|port| (node.to_owned(), port)) {
                if nodes.get(&key).is_some_and(|attached| attached.is(attachment)) {
                    nodes.remove(&key);
                }
            }
        });
    }
}

impl Attached {
    fn is(&self, attachment: &Arc<Attachment>) -> bool {
        matches!(self, Self::Remote(own) if Arc::ptr_eq(own, attachment))
    }
}
