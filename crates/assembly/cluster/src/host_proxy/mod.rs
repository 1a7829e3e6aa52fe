//! The proxy through which processes on the host reach cluster IPs, pod IPs and cluster DNS names. One loopback
//! port serves HTTP and SOCKS5, and both require the password that is generated at startup.
//!
//! Connections leave through a node's network. Like those of pods, they can reach other hosts, but not this
//! host's loopback or link-local addresses. The proxy holds no credentials of the cluster.

mod http;
mod socks;

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use coracle_pod_network::{Fabric, Stream};
use coracle_util::fair::accept;
use coracle_util::proxy_url::ProxyUrl;
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

/// Maximum concurrent connections, each of which takes up to two sockets. Further ones wait in the listener's
/// backlog.
const CONNECTIONS_MAX: usize = 512;
/// How long a client may take to send a request's headers or its SOCKS handshake before it is disconnected.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);

/// A bound proxy that does not accept connections yet.
pub(crate) struct Service {
    listener: TcpListener,
    handle: Handle,
}

/// The proxy's address and the networks that it connects through. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Handle {
    url: Arc<ProxyUrl>,
    /// By the index of their node.
    networks: Arc<Mutex<BTreeMap<u32, Fabric>>>,
}

impl Service {
    /// Binds a loopback port; 0 picks a free one.
    pub(crate) async fn bind(port: u16) -> io::Result<Self> {
        let listener = TcpListener::bind(SocketAddr::from((Ipv4Addr::LOCALHOST, port))).await?;
        let url = Arc::new(ProxyUrl::generate(listener.local_addr()?));
        Ok(Self { listener, handle: Handle { url, networks: Arc::default() } })
    }

    pub(crate) fn handle(&self) -> Handle {
        self.handle.clone()
    }

    /// Serves until `shutdown`, which also closes all connections.
    pub(crate) async fn run(self, shutdown: CancellationToken) {
        let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        let accepting = async {
            while let Ok(slot) = Arc::clone(&slots).acquire_owned().await {
                let socket = accept(&self.listener).await.0;
                let handle = self.handle();
                tokio::spawn(shutdown.clone().run_until_cancelled_owned(async move {
                    if let Err(error) = serve(socket, &handle).await {
                        tracing::debug!(%error, "proxy connection failed");
                    }
                    drop(slot);
                }));
            }
        };
        shutdown.run_until_cancelled(accepting).await;
    }
}

impl Handle {
    pub(crate) fn url(&self) -> &ProxyUrl {
        &self.url
    }

    /// The proxy variables of host commands.
    ///
    /// Go sends an HTTP proxy a request's `Host` header in place of its destination, so a reverse proxy's requests
    /// would return to it. SOCKS5 preserves both. Go prefers `HTTP_PROXY`, whereas curl and Python prefer
    /// `http_proxy`.
    pub(crate) fn host_command_env(&self) -> Vec<(String, String)> {
        let variables = self.url.environment(None).into_iter().map(|(name, value)| match name {
            "HTTP_PROXY" => (name.to_owned(), value.replacen("http", "socks5", 1)),
            _ => (name.to_owned(), value),
        });
        variables.collect()
    }

    /// Records the network of a node that has started or restarted.
    pub(crate) fn set_network(&self, node_index: u32, network: Fabric) {
        self.networks.lock().insert(node_index, network);
    }

    /// Connects through the first node that is running.
    async fn dial(&self, host: &str, port: u16) -> io::Result<Stream> {
        let network = self.networks.lock().values().find(|network| !network.is_stopped()).cloned();
        let network =
            network.ok_or_else(|| io::Error::new(io::ErrorKind::NetworkDown, "no node is running"))?;
        Ok(network.dial_for_host(host, port).await?)
    }
}

/// Serves a connection in the protocol that its first byte indicates.
async fn serve(socket: TcpStream, proxy: &Handle) -> io::Result<()> {
    socket.set_nodelay(true)?;
    let mut first = [0];
    tokio::time::timeout(HANDSHAKE_TIMEOUT, socket.peek(&mut first)).await??;
    if first == [socks::VERSION] {
        socks::serve(socket, proxy).await
    } else {
        http::serve(socket, proxy).await
    }
}
