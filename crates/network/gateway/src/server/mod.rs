//! The listening ports and their worker threads, both started with the first route. As in nginx, a connection
//! and its upstream connections stay on one thread: a cross-thread wake-up costs more than a request.

mod accept;
mod http;
mod localhost;
#[cfg(test)]
mod tests;
#[cfg(target_os = "linux")]
mod time_slice;
mod tls;
mod workers;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use coracle_http_server::{MemoryLimits, MemoryPool};
use coracle_objects::gateway::INGRESS_PORTS;
use coracle_objects::gateway::nodes::OpenPorts;
use coracle_util::fair::{self, Gate, Limits, Share};
use futures::FutureExt as _;
use futures::future::join_all;
use tokio::net::{TcpListener, TcpSocket};
use tokio::task::JoinHandle;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use self::accept::Acceptor;
use self::workers::Workers;
use crate::proxy::{GatewayState, Port};
use crate::routing::{Bind, Router};

/// The limits on client connections, within the process's share of file descriptors. A client may be a load
/// balancer, so the only per-client limit is on connections with full buffers. Each of those holds about 250
/// KiB.
const LIMITS: Limits =
    Limits { buffering: Some(1024), buffering_per_client: 1024, ..Limits::connections(100_000) };
const BACKLOG: u32 = 4096;
/// How long in-flight requests may take at shutdown; the whole process has four seconds.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);
/// Privileged ports, each with its fallback if it cannot be bound.
pub const FALLBACK_PORTS: [(u16, u16); 2] = [(80, 8080), (443, 8443)];

/// Opens and closes ports to match the routers.
pub(crate) struct Server {
    gateway: Arc<GatewayState>,
    /// The default bind address.
    address: IpAddr,
    /// A port is closed, and its connections drain, when its guard is dropped.
    open: BTreeMap<Bind, (Arc<Port>, DropGuard)>,
    /// Routers whose ports are not open yet.
    closed: BTreeMap<Bind, Router>,
    /// The tasks that own the listening sockets. Each briefly outlives its port.
    acceptors: BTreeMap<Bind, JoinHandle<()>>,
    gate: Gate,
    /// What the HTTP/2 connections of direct clients hold.
    client_memory: MemoryPool,
    /// The same for trusted proxies.
    proxy_memory: MemoryPool,
    connections: TaskTracker,
    workers: Option<Arc<Workers>>,
    tls: Arc<tls::Terminator>,
}

/// A port problem to report to the node's administrator.
#[derive(Debug)]
pub(crate) struct PortProblem {
    pub(crate) reason: &'static str,
    pub(crate) message: String,
}

impl Server {
    pub(crate) fn new(gateway: Arc<GatewayState>, node_ip: IpAddr) -> Self {
        Self {
            address: gateway.settings.bind_address.unwrap_or(node_ip),
            gateway,
            open: BTreeMap::new(),
            closed: BTreeMap::new(),
            acceptors: BTreeMap::new(),
            gate: Gate::new(LIMITS),
            client_memory: MemoryPool::new(MemoryLimits::GATEWAY),
            proxy_memory: MemoryPool::new(MemoryLimits::GATEWAY_PROXIES),
            connections: TaskTracker::new(),
            workers: None,
            tls: Arc::default(),
        }
    }

    /// Replaces the routers. Remaining ports keep their connections; new ones are opened by
    /// [`Self::open_ports`].
    pub(crate) fn set_routers(&mut self, mut routers: BTreeMap<Bind, Router>) {
        self.open.retain(|bind, (port, _)| match routers.entry(*bind) {
            Entry::Occupied(router) if router.get().has_tls == port.router.load().has_tls => {
                port.router.store(Arc::new(router.remove()));
                true
            }
            _ => false,
        });
        self.closed = routers;
    }

    /// The router of the HTTP port, if that is open and serves Ingresses.
    pub(crate) fn ingress_router(&self) -> Option<Arc<Router>> {
        let (port, _) = self.open.get(&(None, INGRESS_PORTS[0]))?;
        Some(port.router.load_full()).filter(|router| router.has_ingresses())
    }

    /// Tries to open the ports that are still closed.
    pub(crate) fn open_ports(&mut self) -> Vec<PortProblem> {
        let mut problems = Vec::new();
        self.acceptors.retain(|_, acceptor| !acceptor.is_finished());
        for (bind, router) in std::mem::take(&mut self.closed) {
            // Our own closing socket would look like a conflict, and the fallback port would be used
            // permanently.
            if self.acceptors.contains_key(&bind) {
                self.closed.insert(bind, router);
                continue;
            }
            match socket_share(bind).and_then(|share| Ok((share, self.listen(bind, &mut problems)?))) {
                Ok((share, (listener, workers))) => self.serve(bind, router, (listener, share), workers),
                Err(error) => {
                    // Do not report a Gateway address that belongs to another node.
                    if bind.0.is_none() || error.kind() != io::ErrorKind::AddrNotAvailable {
                        let message = format!("gateway failed to listen on port {}: {error}", bind.1);
                        problems.push(PortProblem { reason: "GatewayPortUnavailable", message });
                    }
                    self.closed.insert(bind, router);
                }
            }
        }
        let closed = self
            .closed
            .keys()
            .filter(|bind| bind.0.is_none() && !self.acceptors.contains_key(bind))
            .map(|(_, number)| (*number, None));
        let open = self.open.values().rev().map(|(port, _)| (port.number, Some(port.bound_port)));
        let localhost = self.open.values().filter_map(|(port, _)| Some((port.number, port.localhost_port?)));
        let ports = OpenPorts { node: open.chain(closed).collect(), localhost: localhost.collect() };
        self.gateway.open_ports.store(Arc::new(ports));
        let address = |((ip, _), (port, _)): (&Bind, &(Arc<Port>, _))| {
            SocketAddr::new(ip.unwrap_or(self.address), port.bound_port)
        };
        self.gateway.network.set_ports(&self.open.iter().map(address).collect::<Vec<_>>());
        problems
    }

    pub(crate) fn has_closed_ports(&self) -> bool {
        !self.closed.is_empty()
    }

    /// Closes all ports, and waits for their connections to end.
    pub(crate) async fn drain(mut self) {
        self.open.clear();
        self.connections.close();
        // Remaining connections are dropped with the worker threads.
        let _ = tokio::time::timeout(DRAIN_TIMEOUT, self.connections.wait()).await;
    }

    fn listen(
        &mut self,
        (address, number): Bind,
        problems: &mut Vec<PortProblem>,
    ) -> io::Result<(TcpListener, Arc<Workers>)> {
        let workers = match &self.workers {
            Some(workers) => Arc::clone(workers),
            None => Arc::clone(self.workers.insert(Arc::new(Workers::start()?))),
        };
        // Another node on this machine serves the Gateway's address. Do not take the fallback port: one of
        // its listeners may need it.
        let is_served = |error: &io::Error| address.is_some() && error.kind() == io::ErrorKind::AddrInUse;
        let address = address.unwrap_or(self.address);
        let settings = &self.gateway.settings;
        let bind = |port| self.bind_checked(SocketAddr::new(address, port), &workers);
        let configured = [(80, settings.http_port), (443, settings.https_port)]
            .into_iter()
            .find(|mapping| mapping.0 == number);
        let fallback = FALLBACK_PORTS.into_iter().find(|mapping| mapping.0 == number);
        let listener = match (configured.and_then(|mapping| mapping.1), fallback) {
            // The node announces one port for all its addresses, so reuse the first one chosen.
            (Some(0), _) => {
                let chosen = self.open.values().find(|(port, _)| port.number == number);
                bind(chosen.map_or(0, |(port, _)| port.bound_port))
            }
            (Some(port), _) => bind(port),
            (None, Some((_, fallback))) => bind(number).or_else(|error| {
                if is_served(&error) {
                    return Err(error);
                }
                let listener = bind(fallback)?;
                let message = format!(
                    "gateway is using fallback port {fallback}: failed to listen on port {number}: \
                     {error}"
                );
                problems.push(PortProblem { reason: "GatewayPortReplaced", message });
                Ok(listener)
            }),
            (None, None) => bind(number),
        };
        Ok((listener?, workers))
    }

    fn bind_checked(&self, address: SocketAddr, workers: &Workers) -> io::Result<TcpListener> {
        self.gateway.network.check_port(address).and_then(|()| workers.in_runtime(|| bind(address)))
    }

    /// A failure is only logged, because the gateway's own port still serves.
    fn listen_on_localhost(&self, (address, number): Bind, workers: &Workers) -> Option<TcpListener> {
        let [preferred, any] = localhost::candidates(self.address, number).filter(|_| address.is_none())?;
        let listener = self.bind_checked(preferred, workers).or_else(|_| self.bind_checked(any, workers));
        listener.inspect_err(|error| tracing::warn!(%error, "gateway failed to listen on localhost")).ok()
    }

    fn serve(
        &mut self,
        bind: Bind,
        router: Router,
        (listener, share): (TcpListener, Option<Share>),
        workers: Arc<Workers>,
    ) {
        let bound_port = listener.local_addr().map_or(bind.1, |address| address.port());
        let local = self.listen_on_localhost(bind, &workers);
        let localhost_port =
            local.as_ref().and_then(|listener| listener.local_addr().ok()).map(|address| address.port());
        let port = Arc::new(Port {
            number: bind.1,
            bound_port,
            localhost_port,
            router: ArcSwap::from_pointee(router),
        });
        let stop = CancellationToken::new();
        self.open.insert(bind, (Arc::clone(&port), stop.clone().drop_guard()));
        let gateway = Arc::clone(&self.gateway);
        let tls = Arc::clone(&self.tls);
        let gate = self.gate.clone();
        let connections = self.connections.clone();
        let acceptor = Arc::new(Acceptor {
            gateway,
            port,
            tls,
            gate,
            client_memory: self.client_memory.clone(),
            proxy_memory: self.proxy_memory.clone(),
            connections,
            _share: share,
            workers: workers.handles(),
            stop,
        });
        let accepting =
            join_all(local.into_iter().chain([listener]).map(|listener| Arc::clone(&acceptor).run(listener)));
        self.acceptors.insert(bind, workers.in_runtime(|| tokio::spawn(accepting.map(drop))));
    }
}

/// Counts the port of a Gateway's listener. The two ports for Ingresses are always available.
fn socket_share((address, number): Bind) -> io::Result<Option<Share>> {
    let is_for_ingresses = address.is_none() && INGRESS_PORTS.contains(&number);
    (!is_for_ingresses).then(|| fair::listening_socket("the gateway")).transpose()
}

fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.set_reuseaddr(true)?;
    // Accepted connections inherit it.
    socket.set_nodelay(true)?;
    coracle_util::listen::prepare(&socket, address);
    socket.bind(address).map_err(|error| io::Error::new(error.kind(), format!("{address}: {error}")))?;
    socket.listen(BACKLOG)
}
