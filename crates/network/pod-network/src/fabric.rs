//! The fabric, a node's virtual network: the attached pods and the routing snapshot that each sync replaces.
//! A connect (routed in `connect`) reads one snapshot and takes only the pod table's read lock; data then
//! bypasses the fabric. Its tasks run on the Tokio runtime it was created in, whichever thread calls it.

mod activation;
mod admission;
mod allowlist;
mod api_server;
mod connect;
mod datagram_ports;
mod datagram_socket;
mod first_use;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod incoming;
mod lookup;
mod name_server;
mod node_ports;
mod proxy;

use std::collections::HashMap;
use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use coracle_cri::network::v1::{Protocol, SyncRequest, SyncResponse, SyncServiceRequest};
use coracle_util::fair::Quota;
use futures::future::BoxFuture;
use ipnet::{IpNet, Ipv4Net};
use parking_lot::{Mutex, RwLock};
use tokio::runtime::Handle;
use tokio::sync::mpsc::OwnedPermit;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::CancellationToken;

pub use self::admission::IngressVerdict;
use crate::address::IpAllocator;
use crate::dns::Upstream;
use crate::egress::Egress;
use crate::error::Error;
use crate::load::{LoadWatch, Loads};
use crate::peer::Peer;
use crate::pipe;
use crate::pod::{AttachSpec, Pod};
use crate::port_owners::{self, HostListener};
use crate::routes::{LocalNode, Routes};
use crate::stream::{Io, Offer, Stream};
use crate::tunnel::{TunnelConfig, Tunnels};
use crate::usage::ServiceUsage;
use admission::Originator;
pub(crate) use allowlist::Allowlist;
pub(crate) use datagram_socket::LocalDatagramSocket;
pub(crate) use lookup::lookup_without_dns;
pub use node_ports::NodePortStates;
use node_ports::NodePorts;

/// How long a connect waits for the other side before it times out.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Static configuration of a fabric.
#[derive(Debug, Clone)]
pub struct Config {
    /// The node's name, as in its Node object and certificate.
    pub node_name: String,
    /// The address of the host network on which node ports listen.
    pub node_ip: IpAddr,
    /// Node-to-node tunnel settings; `None` for a standalone node.
    pub tunnel: Option<TunnelConfig>,
    /// What guests may reach outside of the cluster.
    pub egress: Egress,
    /// The HTTP proxies for the connections that pods open to hosts outside of the cluster.
    pub proxies: coracle_dialer::Proxies,
    /// Whether `hostNetwork` pods are allowed.
    pub allow_host_network: bool,
    /// TCP ports of the host's loopback that pods reach at `host.coracle.internal`.
    pub exposed_host_ports: coracle_dialer::HostPorts,
    /// The cluster's CIDRs. Traffic to them never leaves the cluster, even without a route.
    pub cluster_ranges: Vec<IpNet>,
    /// Upstream name servers for names outside the cluster. If empty, those in the node's `/etc/resolv.conf`
    /// are used.
    pub name_servers: Vec<SocketAddr>,
    /// TCP ports that are reserved for the gateway, even while it has no routes.
    pub gateway_ports: Vec<SocketAddr>,
    /// Where the owners of host ports are saved, so that they get them back after a restart.
    pub port_owners_file: Option<PathBuf>,
}

/// A slot reserved for one connection in a listener's backlog.
#[derive(Debug)]
pub(crate) struct BacklogPermit {
    slot: OwnedPermit<Box<Stream>>,
    accepted: Option<crate::drain::Accepted>,
}

impl BacklogPermit {
    pub(crate) fn send(self, stream: Stream) {
        self.slot.send(Box::new(stream.with_drain_guard(self.accepted)));
    }
}

/// A node's virtual network. Clones share the same state.
#[derive(Clone)]
pub struct Fabric {
    inner: Arc<Inner>,
}

struct Inner {
    config: Config,
    runtime: Handle,
    stop: CancellationToken,
    pods: RwLock<PodTable>,
    routes: ArcSwap<Routes>,
    node_ports: NodePorts,
    tunnels: Option<Arc<Tunnels>>,
    /// Serializes syncs.
    sync_lock: Mutex<()>,
    /// Publishes the generation of each sync.
    syncs: watch::Sender<u64>,
    /// Limits the datagrams that wait for a sync.
    held_datagrams: Arc<Semaphore>,
    /// Limits the connections that wait for an endpoint or its node.
    held_connections: Semaphore,
    loads: Arc<Loads>,
    /// Set if the node loads endpoints on first use.
    usage: OnceLock<Arc<ServiceUsage>>,
    /// Limits in-flight upstream DNS queries.
    upstream_queries: Quota,
    /// Limits the connections to the API server through the uplink.
    api_connections: Quota,
    /// Limits the connections whose requests are forwarded to a proxy.
    forwarded_connections: Quota,
    /// Limits the clients of UDP node ports and host ports.
    datagram_sessions: Quota,
    upstream: Upstream,
    next_source_port: AtomicU16,
}

#[derive(Default)]
struct PodTable {
    allocator: Option<IpAllocator>,
    /// A pseudo-pod that owns the node's own sockets.
    node: Option<Arc<Pod>>,
    by_address: HashMap<IpAddr, Arc<Pod>>,
    by_sandbox: HashMap<String, Arc<Pod>>,
}

impl Config {
    /// A node without a tunnel and without egress, in a cluster that occupies 10.0.0.0/8.
    pub fn new(node_name: impl Into<String>, node_ip: IpAddr) -> Self {
        Self {
            node_name: node_name.into(),
            node_ip,
            tunnel: None,
            egress: Egress::default(),
            proxies: coracle_dialer::Proxies::default(),
            allow_host_network: false,
            exposed_host_ports: coracle_dialer::HostPorts::default(),
            cluster_ranges: vec![Ipv4Net::new_assert(Ipv4Addr::new(10, 0, 0, 0), 8).into()],
            name_servers: Vec::new(),
            gateway_ports: Vec::new(),
            port_owners_file: None,
        }
    }
}

impl fmt::Debug for Fabric {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Fabric({})", self.inner.config.node_name)
    }
}

impl Fabric {
    /// Creates a node's network and binds its tunnel port, so that the address is known. Connections are
    /// accepted once [`Fabric::run`] runs.
    ///
    /// # Errors
    /// [`Error::NoRuntime`] outside of a Tokio runtime, [`Error::Listen`].
    pub fn new(config: Config) -> Result<Self, Error> {
        let runtime = Handle::try_current().map_err(|_| Error::NoRuntime)?;
        let stop = CancellationToken::new();
        let listener = config.tunnel.as_ref().and_then(|tunnel| tunnel.listen).map(Tunnels::bind);
        let listener = listener.transpose()?;
        let inner = Arc::new_cyclic(|fabric: &Weak<Inner>| {
            let tunnels = config.tunnel.as_ref().map(|tunnel| {
                let fabric = fabric.clone();
                let receive = move |peer, stream| {
                    tokio::spawn(incoming::serve_peer_stream(fabric.clone(), peer, stream));
                };
                Arc::new(Tunnels::new(tunnel, listener, receive, stop.clone()))
            });
            Inner {
                node_ports: NodePorts::new(&config),
                upstream: Upstream::new(config.name_servers.clone()),
                upstream_queries: Quota::new(name_server::UPSTREAM_QUERIES_MAX),
                api_connections: Quota::new(api_server::UPLINK_CONNECTIONS_MAX),
                forwarded_connections: Quota::new(proxy::FORWARDED_CONNECTIONS_MAX),
                datagram_sessions: Quota::new(datagram_ports::SESSIONS_MAX),
                config,
                runtime,
                stop,
                pods: RwLock::default(),
                routes: ArcSwap::default(),
                tunnels,
                sync_lock: Mutex::new(()),
                syncs: watch::Sender::default(),
                held_datagrams: Arc::new(Semaphore::new(admission::HELD_MAX)),
                held_connections: Semaphore::new(activation::HELD_MAX),
                loads: Arc::default(),
                usage: OnceLock::new(),
                next_source_port: AtomicU16::new(0),
            }
        });
        Ok(Self { inner })
    }

    /// Accepts tunnels from other nodes until `shutdown`, then closes node ports and tunnels.
    ///
    /// # Errors
    /// [`Error::Listen`] when the tunnel's socket cannot be used.
    pub fn run(self, shutdown: CancellationToken) -> BoxFuture<'static, Result<(), Error>> {
        Box::pin(self.run_inner(shutdown))
    }

    async fn run_inner(self, shutdown: CancellationToken) -> Result<(), Error> {
        let served = match &self.inner.tunnels {
            Some(tunnels) => tunnels.accept(&shutdown).await,
            None => {
                shutdown.cancelled().await;
                Ok(())
            }
        };
        self.inner.stop.cancel();
        self.inner.node_ports.close();
        served
    }

    /// The address of the tunnel listener, if there is one.
    pub fn tunnel_address(&self) -> Option<SocketAddr> {
        self.inner.tunnels.as_ref().and_then(|tunnels| tunnels.address())
    }

    /// Sets the range that pod addresses come from; attached pods keep theirs.
    pub fn set_pod_cidr(&self, cidr: IpNet) {
        let cidr = cidr.trunc();
        let mut pods = self.inner.pods.write();
        if pods.allocator.as_ref().is_some_and(|allocator| allocator.cidr() == cidr) {
            return;
        }
        let mut allocator = IpAllocator::new(cidr);
        for address in pods.by_address.keys() {
            // An address outside the new CIDR needs no reservation.
            let _ = allocator.allocate(Some(*address));
        }
        let node = Pod::new(AttachSpec::default(), allocator.node_ip());
        if let Some(former) = pods.node.replace(Arc::new(node)) {
            former.datagram_ports.close();
        }
        pods.allocator = Some(allocator);
    }

    /// Replaces all routes and reconciles node ports. Ports that fail to open are reported, and retried on
    /// every later sync.
    ///
    /// # Errors
    /// [`Error::StaleGeneration`] or [`Error::InvalidRequest`]; the routes are then unchanged.
    pub fn sync(&self, request: &SyncRequest) -> Result<SyncResponse, Error> {
        let inner = &self.inner;
        let _guard = inner.sync_lock.lock();
        let current = inner.routes.load_full();
        if request.generation < current.generation {
            return Err(Error::StaleGeneration { offered: request.generation, current: current.generation });
        }
        let routes = Arc::new(Routes::build(request, self.local_node(), &current)?);
        inner.routes.store(Arc::clone(&routes));
        inner.syncs.send_replace(routes.generation);
        if let Some(tunnels) = &inner.tunnels {
            tunnels.update_routes(&routes);
        }
        let mut problems = routes.external.unsupported_node_ports.clone();
        problems.extend(inner.node_ports.reconcile(self, &routes));
        Ok(SyncResponse { generation: routes.generation, problems })
    }

    /// Adds, replaces or deletes one Service, and wakes its held connections. The cost does not depend on the
    /// number of Services. For one with node ports or external addresses, it depends on the number of those.
    ///
    /// # Errors
    /// [`Error::StaleGeneration`] if the request is not based on the applied generation, or
    /// [`Error::InvalidRequest`]; the routes are then unchanged.
    pub fn sync_service(&self, request: &SyncServiceRequest) -> Result<(), Error> {
        let inner = &self.inner;
        let _guard = inner.sync_lock.lock();
        let current = inner.routes.load_full();
        if current.generation == 0 || request.base_generation != current.generation {
            return Err(Error::StaleGeneration {
                offered: request.base_generation,
                current: current.generation,
            });
        }
        let routes = Arc::new(current.with_service(request, self.local_node())?);
        inner.routes.store(Arc::clone(&routes));
        inner.syncs.send_replace(routes.generation);
        if !Arc::ptr_eq(&routes.external, &current.external) {
            inner.node_ports.reconcile(self, &routes);
        }
        Ok(())
    }

    /// Watches the load of scale-to-zero Services. Ends any previous watch.
    pub fn watch_load(&self) -> LoadWatch {
        self.inner.loads.watch(&self.inner.stop)
    }

    /// Connects to an address of the fabric with the node as the source, as probes do.
    ///
    /// # Errors
    /// As [`PodNet::connect`](crate::PodNet::connect).
    pub async fn dial(&self, address: IpAddr, port: u16) -> Result<Stream, Error> {
        let to = SocketAddr::new(address.to_canonical(), port);
        let from = self.node_source(Peer::Kubelet);
        let (io, load) = self.open_connection(Originator::Node, from, to).await?;
        Ok(Stream::new(io, from, to, None).with_load_guard(load))
    }

    /// Connects to an address or fully qualified name on behalf of an external client, as a gateway does. The
    /// source is the node, but NetworkPolicies see the client's address, as at a node port. A host socket is
    /// moved to the caller's runtime.
    ///
    /// # Errors
    /// As [`PodNet::connect`](crate::PodNet::connect), and [`Error::NameNotFound`].
    pub async fn dial_for_client(&self, client: IpAddr, host: &str, port: u16) -> Result<Stream, Error> {
        self.dial_as(Peer::Other, client, host, port).await
    }

    /// Like [`Self::dial_for_client`], but the pod sees the connection as coming from `peer`. A gateway's writes wait
    /// until the pod has accepted the connection.
    ///
    /// # Errors
    /// As [`Self::dial_for_client`].
    pub fn dial_as<'a>(
        &'a self,
        peer: Peer,
        client: IpAddr,
        host: &'a str,
        port: u16,
    ) -> BoxFuture<'a, Result<Stream, Error>> {
        Box::pin(async move {
            let from = self.node_source(peer);
            let to = SocketAddr::new(self.lookup_for_node(host).await?.to_canonical(), port);
            let (io, load) = self.open_connection(Originator::Remote(client), from, to).await?;
            let stream = Stream::new(io, from, to, None).with_load_guard(load);
            stream
                .into_current_runtime()
                .map_err(|error| Error::Unreachable { to, reason: error.to_string() })
        })
    }

    /// Connects on behalf of a process on the host, which counts as an external client at the loopback address.
    /// Names are resolved as for a pod in the `default` namespace, and each address is tried in turn.
    ///
    /// # Errors
    /// As [`Self::dial_for_client`], for the first address.
    pub fn dial_for_host<'a>(&'a self, host: &'a str, port: u16) -> BoxFuture<'a, Result<Stream, Error>> {
        Box::pin(self.dial_for_host_inner(host, port))
    }

    async fn dial_for_host_inner(&self, host: &str, port: u16) -> Result<Stream, Error> {
        let mut failure = None;
        for address in self.lookup_for_host(host).await? {
            match self.dial_address_for_host(SocketAddr::new(address, port)).await {
                Ok(stream) => return Ok(stream),
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        Err(failure.unwrap_or_else(|| Error::NameNotFound(host.to_owned())))
    }

    /// Of the host's own ports, only the API server's and node ports are reachable, for clients that send all
    /// their connections through a proxy.
    async fn dial_address_for_host(&self, to: SocketAddr) -> Result<Stream, Error> {
        let routes = self.routes();
        let is_node_port =
            routes.node_by_ip(to.ip()).is_some() && routes.external.node_ports.contains_key(&to.port());
        if is_node_port || routes.is_host_route_target(to) {
            let io = self.connect_host(to, to).await?;
            return Ok(Stream::new(io, self.node_source(Peer::Other), to, None));
        }
        drop(routes);
        self.dial_for_client(Ipv4Addr::LOCALHOST.into(), &to.ip().to_string(), to.port()).await
    }

    /// Whether [`Self::run`] has returned.
    pub fn is_stopped(&self) -> bool {
        self.inner.stop.is_cancelled()
    }

    /// Connects to a sandbox's own loopback, as `kubectl port-forward` does.
    ///
    /// # Errors
    /// [`Error::SandboxUnknown`], [`Error::ConnectionRefused`], [`Error::TimedOut`].
    pub async fn dial_sandbox(&self, sandbox_id: &str, port: u16) -> Result<Stream, Error> {
        let pod = self.inner.pods.read().by_sandbox.get(sandbox_id).cloned();
        let pod = pod.ok_or_else(|| Error::SandboxUnknown(sandbox_id.to_owned()))?;
        let v4 = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let v6 = IpAddr::V6(Ipv6Addr::LOCALHOST);
        let only_v6 = pod.ports.listener(v4, port).is_none() && pod.ports.listener(v6, port).is_some();
        let address = if only_v6 { v6 } else { v4 };
        let from = SocketAddr::new(address, self.source_port(Peer::Other));
        let to = (address, port).into();
        let io = self.deliver_connection(&pod, to, from).await?;
        Ok(Stream::new(io, from, to, None))
    }

    /// Which node ports the last sync could open.
    pub fn node_port_states(&self) -> watch::Receiver<NodePortStates> {
        self.inner.node_ports.states()
    }

    /// Checks that the gateway may listen at an address.
    ///
    /// # Errors
    /// [`io::ErrorKind::AddrInUse`] if the port is held for the namespace that had it before a restart.
    pub fn check_gateway_port(&self, address: SocketAddr) -> io::Result<()> {
        self.inner.node_ports.owners.check((Protocol::Tcp, address), port_owners::GATEWAY)
    }

    /// Records where the gateway listens, so that these ports are held for it after a restart.
    pub fn set_gateway_ports(&self, addresses: &[SocketAddr]) {
        self.inner.node_ports.owners.set_gateway_ports(addresses);
        self.inner.node_ports.owners.save();
    }

    /// The applied generation; 0 before the first sync.
    pub fn generation(&self) -> u64 {
        self.inner.routes.load().generation
    }
}

/// Crate-internal operations.
impl Fabric {
    /// Gives a sandbox an address and opens its host ports.
    pub(crate) fn add_pod(&self, spec: AttachSpec) -> Result<Arc<Pod>, Error> {
        if spec.host_network && !self.inner.config.allow_host_network {
            return Err(Error::HostNetwork);
        }
        let mut pods = self.inner.pods.write();
        if pods.by_sandbox.contains_key(&spec.sandbox_id) {
            return Err(Error::SandboxExists(spec.sandbox_id));
        }
        let ip = pods.allocator.as_mut().ok_or(Error::NoPodCidr)?.allocate(spec.address)?;
        let pod = Arc::new(Pod::new(spec, ip));
        pods.by_address.insert(ip, Arc::clone(&pod));
        pods.by_sandbox.insert(pod.spec.sandbox_id.clone(), Arc::clone(&pod));
        drop(pods);
        match self.inner.node_ports.open_host_ports(self, &pod) {
            Ok(guards) => *pod.host_ports.lock() = guards,
            Err(error) => {
                self.detach(&pod);
                return Err(error);
            }
        }
        Ok(pod)
    }

    pub(crate) fn runtime(&self) -> &Handle {
        &self.inner.runtime
    }

    /// Finds the local pod, or the node's pseudo-pod, with this address.
    pub(crate) fn local_pod(&self, address: IpAddr) -> Option<Arc<Pod>> {
        let pods = self.inner.pods.read();
        let node = || pods.node.as_ref().filter(|node| node.ip == address);
        pods.by_address.get(&address).or_else(node).cloned()
    }

    /// The sandboxes of the pod with this UID.
    pub(crate) fn sandboxes(&self, uid: &str) -> Vec<Arc<Pod>> {
        self.inner.pods.read().by_sandbox.values().filter(|pod| pod.spec.pod_uid == uid).cloned().collect()
    }

    /// Binds a UDP socket at the node's own address, for sending to pods.
    pub(crate) fn bind_node_socket(&self) -> Result<LocalDatagramSocket, Error> {
        let node = self.inner.pods.read().node.clone().ok_or(Error::NoPodCidr)?;
        let lease = node.datagram_ports.bind(node.ip, 0)?;
        LocalDatagramSocket::new(self.clone(), node, lease, None)
    }

    pub(crate) fn routes(&self) -> Arc<Routes> {
        self.inner.routes.load_full()
    }

    pub(crate) fn detach(&self, pod: &Arc<Pod>) {
        pod.ports.close();
        pod.datagram_ports.close();
        pod.host_ports.lock().clear();
        let mut pods = self.inner.pods.write();
        let attached = pods.by_sandbox.get(&pod.spec.sandbox_id);
        if attached.is_some_and(|attached| Arc::ptr_eq(attached, pod)) {
            pods.by_sandbox.remove(&pod.spec.sandbox_id);
            pods.by_address.remove(&pod.ip);
            if let Some(allocator) = &mut pods.allocator {
                allocator.release(pod.ip);
            }
        }
    }

    /// Queues a connection on the pod's listener at `to` and returns the client's end.
    pub(crate) async fn deliver_connection(
        &self,
        pod: &Pod,
        to: SocketAddr,
        from: SocketAddr,
    ) -> Result<Io, Error> {
        let permit = self.reserve_backlog(pod, to).await?;
        let (near, far) = match Handle::try_current() {
            Ok(runtime) if self.identify(from) == Peer::Gateway => Offer::pair(runtime),
            _ => {
                let (near, far) = pipe::pair();
                (Io::Pipe(near), Io::Pipe(far))
            }
        };
        permit.send(Stream::new(far, to, from, None));
        Ok(near)
    }

    /// Reserves a backlog slot of the pod's listener at `to`.
    pub(crate) async fn reserve_backlog(&self, pod: &Pod, to: SocketAddr) -> Result<BacklogPermit, Error> {
        let refused = || Error::ConnectionRefused(to);
        let (queue, inbound) = pod.ports.listener_and_container(to.ip(), to.port()).ok_or_else(refused)?;
        let accepted = inbound.filter(|_| !to.ip().is_loopback()).map(|inbound| inbound.accept());
        let slot = match queue.try_reserve_owned() {
            Ok(slot) => slot,
            Err(TrySendError::Closed(_)) => return Err(refused()),
            Err(TrySendError::Full(queue)) => {
                let permit = self.timeout(CONNECT_TIMEOUT, queue.reserve_owned()).await;
                permit.map_err(|_| Error::TimedOut(to))?.map_err(|_| refused())?
            }
        };
        Ok(BacklogPermit { slot, accepted })
    }

    /// Opens the matching host port for a listener of a `hostNetwork` pod.
    pub(crate) fn listen_on_host(
        &self,
        pod: &Pod,
        listening: SocketAddr,
    ) -> Result<Box<HostListener>, Error> {
        self.inner.node_ports.open_for_host_network(self, pod, listening).map(Box::new)
    }

    fn local_node(&self) -> LocalNode<'_> {
        let Inner { config, loads, .. } = &*self.inner;
        LocalNode { name: &config.node_name, address: config.node_ip, loads }
    }

    /// The node's own address in the fabric and a source port.
    fn node_source(&self, peer: Peer) -> SocketAddr {
        let pods = self.inner.pods.read();
        let address = pods.allocator.as_ref().map_or(self.inner.config.node_ip, IpAllocator::node_ip);
        SocketAddr::new(address, self.source_port(peer))
    }

    /// Who opened a connection from `source`.
    pub(crate) fn identify(&self, source: SocketAddr) -> Peer {
        let peer = Peer::at_node(source);
        let own_address = self.inner.pods.read().allocator.as_ref().map(IpAllocator::node_ip);
        if own_address == Some(source.ip()) {
            return peer;
        }

        // Another node chooses its source ports, and its kubelet never probes this node's pods.
        if peer == Peer::Gateway && self.routes().is_node_address(source.ip()) {
            Peer::Gateway
        } else {
            Peer::Other
        }
    }

    fn source_port(&self, peer: Peer) -> u16 {
        let ports = peer.source_ports();
        let count = *ports.end() - *ports.start() + 1;
        let counter = self.inner.next_source_port.fetch_add(1, Ordering::Relaxed);
        *ports.start() + counter % count
    }

    fn timeout<F: Future>(&self, limit: Duration, future: F) -> tokio::time::Timeout<F> {
        let _runtime = self.inner.runtime.enter();
        tokio::time::timeout(limit, future)
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}
