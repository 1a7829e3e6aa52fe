//! A pod's side of the fabric. [`PodNet`] is what the runtime gives to the guests of a
//! sandbox; everything they may do to the network goes through it.

use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use coracle_allowed_hosts::AllowedHosts;
use coracle_util::budget::Budget;
use coracle_util::ipc::Channel;
use futures::future::BoxFuture;

use self::Side::{Local, Remote};
use crate::datagram::Datagram;
use crate::error::Error;
use crate::fabric::{Allowlist, Config, Fabric, LocalDatagramSocket};
use crate::filter::{DestinationFilter, check_destination};
use crate::local_net::{LocalListener, LocalNet, LocalPort};
use crate::peer::Peer;
use crate::pod::{AttachSpec, Pod};
use crate::ports::BACKLOG_DEFAULT;
use crate::proxied_names::Intent;
use crate::remote::{self, RemoteDatagramSocket, RemoteListener, RemoteNet, RemotePort};
use crate::socket_table::{SocketTable, Source};
use crate::stream::Stream;
use crate::traffic::Traffic;

/// An object in the node's process, or its proxy in a worker.
#[derive(Debug, Clone)]
enum Side<L, R> {
    Local(L),
    Remote(R),
}

/// One sandbox's handle to the network. Clones refer to the same sandbox.
#[derive(Clone)]
pub struct PodNet {
    side: Side<LocalNet, Arc<RemoteNet>>,
    filter: Option<DestinationFilter>,
}

impl Fabric {
    /// Attaches a sandbox and allocates its address.
    ///
    /// # Errors
    /// [`Error::SandboxExists`], [`Error::NoPodCidr`], [`Error::AddressesExhausted`]; for a requested address
    /// [`Error::AddressInUse`] or [`Error::AddressOutOfRange`]; [`Error::HostPort`] if a host port cannot be
    /// bound; [`Error::HostNetwork`] if `hostNetwork` is not allowed.
    pub fn attach(&self, spec: AttachSpec) -> Result<PodNet, Error> {
        Ok(PodNet::new(self.clone(), self.add_pod(spec)?))
    }

    /// Handles to the attached sandboxes of the pod with this UID.
    pub fn pod_networks(&self, uid: &str) -> Vec<PodNet> {
        self.sandboxes(uid).into_iter().map(|pod| PodNet::new(self.clone(), pod)).collect()
    }
}

impl PodNet {
    pub(crate) fn new(fabric: Fabric, pod: Arc<Pod>) -> Self {
        Self { side: Local(LocalNet::new(fabric, pod)), filter: None }
    }

    /// A worker's handle to the network of the container that the node [serves](Self::serve) on `channel`. Buffers in
    /// this process are charged to `budget`.
    ///
    /// Synchronous operations block until the node responds, and so does dropping a bound socket. Once the node stops
    /// serving, operations fail with [`Error::Detached`]. Methods that configure or detach the pod have no effect.
    pub fn remote(channel: Channel, ip: IpAddr, budget: Budget) -> Self {
        Self { side: Remote(Arc::new(RemoteNet::new(channel, ip, budget))), filter: None }
    }

    /// Lets an untrusted worker use this handle, until it closes `channel`.
    ///
    /// Dropping the future frees the worker's ports. Its connections get a limited time to deliver their output.
    ///
    /// # Errors
    /// A [violation](coracle_util::ipc::is_violation), or if this handle is remote or restricted.
    pub fn serve(self, channel: Channel) -> BoxFuture<'static, io::Result<()>> {
        match self {
            Self { side: Local(net), filter: None } => Box::pin(remote::serve(net, channel)),
            _ => Box::pin(async { Err(io::Error::other("cannot serve a remote or restricted pod network")) }),
        }
    }

    /// Counts the bytes of all sockets created from this handle in `traffic`.
    #[must_use]
    pub fn with_traffic_counter(mut self, traffic: Arc<Traffic>) -> Self {
        if let Local(net) = &mut self.side {
            net.traffic = Some(traffic);
        }
        self
    }

    /// A handle for one container, whose listeners are [drained](Self::drain) together. It has the same
    /// [allowed hosts](Self::with_allowed_hosts), but none of the addresses that their names have resolved to.
    #[must_use]
    pub fn for_container(mut self) -> Self {
        if let Local(net) = &mut self.side {
            net.inbound = Some(Arc::default());
            if let Some(allowlist) = &mut net.allowlist {
                *allowlist = Allowlist::new(&net.pod, allowlist.hosts.clone());
            }
        }
        self
    }

    /// Lets this handle resolve and reach only `hosts`, and not listen. The node enforces that, also when it
    /// [serves](Self::serve) the handle to a worker.
    #[must_use]
    pub fn with_allowed_hosts(mut self, hosts: AllowedHosts) -> Self {
        if let Local(net) = &mut self.side {
            net.allowlist = Some(Allowlist::new(&net.pod, hosts));
        }
        self
    }

    /// Stops accepting connections to the container, and waits until all are closed. Returns immediately if there
    /// were none recently.
    pub async fn drain(&self) {
        match &self.side {
            Local(net) => net.drain().await,
            Remote(net) => Box::pin(net.drain()).await,
        }
    }

    /// Lets sockets that are created from this handle send only to the destinations that `filter` accepts. They cannot
    /// listen.
    #[must_use]
    pub fn restricted_to(self, filter: DestinationFilter) -> Self {
        Self { filter: Some(filter), ..self }
    }

    /// Waits until connections have stopped arriving at the listeners of a container that is being stopped. Unlike
    /// [`PodNet::drain`], this refuses none.
    pub async fn wait_until_unrouted(&self) {
        match &self.side {
            Local(net) => net.wait_until_unrouted().await,
            Remote(net) => Box::pin(net.wait_until_unrouted()).await,
        }
    }

    /// Who opened a connection that the pod has accepted.
    pub fn peer(&self, stream: &Stream) -> Peer {
        match &self.side {
            Local(net) => net.fabric.identify(stream.peer_addr()),
            Remote(_) => stream.reported_peer(),
        }
    }

    /// Charges the pod's sockets and their buffers to `budget`. Only the first call has an effect.
    pub fn set_budget(&self, budget: Budget) {
        if let Local(net) = &self.side {
            let _ = net.pod.budget.set(budget);
        }
    }

    /// A handle for a guest without networking: it can neither listen nor connect.
    ///
    /// # Errors
    /// [`Error::NoRuntime`] outside of a Tokio runtime.
    pub fn isolated() -> Result<Self, Error> {
        let localhost = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let fabric = Fabric::new(Config::new("isolated", localhost))?;
        let net = Self::new(fabric, Arc::new(Pod::new(AttachSpec::default(), localhost)));
        net.detach();
        Ok(net)
    }

    /// The pod's address.
    pub fn ip(&self) -> IpAddr {
        match &self.side {
            Local(net) => net.pod.ip,
            Remote(net) => net.ip,
        }
    }

    /// A view of the pod's listening sockets.
    pub fn socket_table(&self) -> SocketTable {
        match &self.side {
            Local(net) => SocketTable(Some(Source::Local(Arc::downgrade(&net.pod)))),
            Remote(net) => SocketTable(Some(Source::Remote(Arc::downgrade(net)))),
        }
    }

    /// The pod's host name, which [`PodNet::lookup`] resolves to its address. Empty in a worker.
    pub fn hostname(&self) -> &str {
        match &self.side {
            Local(net) => &net.pod.spec.hostname,
            Remote(_) => "",
        }
    }

    /// Reserves a port at one of the pod's own addresses (its IP, any loopback address, or
    /// the unspecified address of a family); port 0 chooses a free ephemeral port. A socket
    /// bound to `::` does not take IPv4 connections, as `wasi:sockets` has it.
    ///
    /// # Errors
    /// [`Error::AddressInUse`], [`Error::AddressNotAvailable`], [`Error::PortsExhausted`],
    /// [`Error::Detached`].
    pub fn bind(&self, address: IpAddr, port: u16) -> Result<BoundSocket, Error> {
        let side = match &self.side {
            Local(net) => Local(net.bind(address, port)?),
            Remote(net) => Remote(net.bind(address, port)?),
        };
        Ok(BoundSocket { side, filter: self.filter.clone() })
    }

    /// Binds a UDP socket at one of the pod's own addresses; see [`PodNet::bind`].
    ///
    /// # Errors
    /// As [`PodNet::bind`]; [`Error::HostPort`] if a `hostNetwork` pod's port is in use on the host.
    pub fn bind_datagrams(&self, address: IpAddr, port: u16) -> Result<DatagramSocket, Error> {
        let side = match &self.side {
            Local(net) => Local(net.bind_datagrams(address, port)?),
            Remote(net) => Remote(net.bind_datagrams(address, port)?),
        };
        Ok(DatagramSocket { side, filter: self.filter.clone() })
    }

    /// Waits up to a few seconds for the pod's NetworkPolicies to be known. Call this before sending
    /// datagrams: until then, a new pod's are dropped.
    pub async fn wait_for_policies(&self) {
        match &self.side {
            Local(net) => net.fabric.wait_for_policies(&net.pod).await,
            Remote(net) => Box::pin(net.wait_for_policies()).await,
        }
    }

    /// Listens at `address`, or where it is `None` at every address of the pod's family,
    /// with the default backlog.
    ///
    /// # Errors
    /// As [`PodNet::bind`].
    pub fn listen(&self, address: Option<IpAddr>, port: u16) -> Result<Listener, Error> {
        let wildcard = match self.ip() {
            IpAddr::V4(_) => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
            IpAddr::V6(_) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
        };
        self.bind(address.unwrap_or(wildcard), port)?.listen(BACKLOG_DEFAULT)
    }

    /// Connects to a pod, a Service, the pod itself, or beyond the cluster.
    ///
    /// # Errors
    /// [`Error::ConnectionRefused`], [`Error::DeniedByPolicy`], [`Error::TimedOut`], [`Error::Unreachable`],
    /// [`Error::AccessDenied`], [`Error::PortsExhausted`], [`Error::Detached`].
    pub async fn connect(&self, to: SocketAddr) -> Result<Stream, Error> {
        self.open_stream(to, socket_intent(self.filter.as_ref())).await
    }

    /// Like [`Self::connect`], for an address that [`Self::lookup`] has returned for `name`. The node's proxy gets the
    /// name. HTTP/1 without TLS, `is_plain_http`, also passes a proxy that allows no tunnel to the port.
    ///
    /// # Errors
    /// As [`Self::connect`].
    pub async fn connect_to_host(
        &self,
        name: &str,
        to: SocketAddr,
        is_plain_http: bool,
    ) -> Result<Stream, Error> {
        if name.len() > remote::NAME_BYTES_MAX {
            return Err(Error::NameNotFound(name.to_owned()));
        }
        let name = name.trim_end_matches('.').to_ascii_lowercase();
        self.open_stream(to, Intent::Host { name, is_plain_http }).await
    }

    async fn open_stream(&self, to: SocketAddr, intent: Intent) -> Result<Stream, Error> {
        check_destination(self.filter.as_ref(), "tcp", to)?;
        match &self.side {
            Local(net) => net.connect_from(to, None, &intent).await,
            Remote(net) => Box::pin(net.connect(to, intent)).await,
        }
    }

    /// Resolves a name as this pod's resolver would: addresses as text, `localhost`, the
    /// pod's host name, names of the cluster, and others where egress is allowed.
    ///
    /// # Errors
    /// [`Error::NameNotFound`], [`Error::LookupTimedOut`], [`Error::Detached`].
    pub fn lookup<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Vec<IpAddr>, Error>> {
        match &self.side {
            Local(net) => net.lookup(name),
            Remote(net) => Box::pin(net.lookup(name)),
        }
    }

    /// Detaches the pod: its address is released, listeners close, and further binds and connects fail.
    /// Established streams live until their owners drop them.
    pub fn detach(&self) {
        if let Local(net) = &self.side {
            net.fabric.detach(&net.pod);
        }
    }
}

impl fmt::Debug for PodNet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.side {
            Local(net) => net.fmt(f),
            Remote(net) => write!(f, "PodNet(remote {})", net.ip),
        }
    }
}

/// A bound port that neither listens nor is connected yet.
#[derive(Debug)]
pub struct BoundSocket {
    side: Side<LocalPort, RemotePort>,
    filter: Option<DestinationFilter>,
}

impl BoundSocket {
    /// The bound address, with the port that was chosen.
    pub fn local_addr(&self) -> SocketAddr {
        match &self.side {
            Local(socket) => socket.local_addr(),
            Remote(socket) => socket.local_addr(),
        }
    }

    /// Starts listening; `backlog` is kept within 1 and [`crate::BACKLOG_MAX`].
    ///
    /// # Errors
    /// [`Error::Detached`]; [`Error::HostPort`] if a `hostNetwork` pod's port is in use on the host.
    pub fn listen(self, backlog: usize) -> Result<Listener, Error> {
        if self.filter.is_some() {
            return Err(Error::AccessDenied {
                to: self.local_addr(),
                reason: "the application may not listen".into(),
            });
        }
        let side = match self.side {
            Local(port) => Local(port.listen(backlog)?),
            Remote(port) => Remote(port.listen(backlog)?),
        };
        Ok(Listener { side })
    }

    /// Connects from this port.
    ///
    /// # Errors
    /// As [`PodNet::connect`].
    pub async fn connect(self, to: SocketAddr) -> Result<Stream, Error> {
        check_destination(self.filter.as_ref(), "tcp", to)?;
        let intent = socket_intent(self.filter.as_ref());
        match self.side {
            Local(port) => port.connect(to, &intent).await,
            Remote(port) => Box::pin(port.connect(to, intent)).await,
        }
    }
}

fn socket_intent(filter: Option<&DestinationFilter>) -> Intent {
    if filter.is_some() { Intent::RestrictedSocket } else { Intent::Socket }
}

/// A listening port of a pod. Dropping it resets the connections that were not accepted.
#[derive(Debug)]
pub struct Listener {
    side: Side<LocalListener, RemoteListener>,
}

impl Listener {
    /// The listening address.
    pub fn local_addr(&self) -> SocketAddr {
        match &self.side {
            Local(socket) => socket.local_addr(),
            Remote(socket) => socket.local_addr(),
        }
    }

    /// The next connection. Cancel safe.
    ///
    /// # Errors
    /// [`Error::Detached`] once the pod is detached.
    pub async fn accept(&mut self) -> Result<Stream, Error> {
        std::future::poll_fn(|cx| self.poll_accept(cx)).await
    }

    /// Polls for the next connection.
    pub fn poll_accept(&mut self, cx: &mut Context<'_>) -> Poll<Result<Stream, Error>> {
        match &mut self.side {
            Local(listener) => listener.poll_accept(cx),
            Remote(listener) => listener.poll_accept(cx),
        }
    }
}

/// A bound UDP socket of a pod. Dropping it frees its port.
#[derive(Debug)]
pub struct DatagramSocket {
    side: Side<LocalDatagramSocket, RemoteDatagramSocket>,
    filter: Option<DestinationFilter>,
}

impl DatagramSocket {
    /// The bound address, with the port that was chosen.
    pub fn local_addr(&self) -> SocketAddr {
        match &self.side {
            Local(socket) => socket.local_addr(),
            Remote(socket) => socket.local_addr(),
        }
    }

    /// Sends a datagram; it may be lost.
    ///
    /// # Errors
    /// [`Error::ConnectionRefused`] if there is no receiver, [`Error::Unreachable`], [`Error::AccessDenied`],
    /// [`Error::Detached`].
    pub fn send(&mut self, bytes: Bytes, to: SocketAddr) -> Result<(), Error> {
        check_destination(self.filter.as_ref(), "udp", to)?;
        match &mut self.side {
            Local(socket) => socket.send(bytes, to),
            Remote(socket) => socket.send(bytes, to),
        }
    }

    /// The next datagram. Cancel safe.
    ///
    /// # Errors
    /// [`Error::Detached`] once the pod is detached.
    pub async fn receive(&mut self) -> Result<Datagram, Error> {
        std::future::poll_fn(|cx| self.poll_receive(cx)).await
    }

    /// Polls for the next datagram.
    pub fn poll_receive(&mut self, cx: &mut Context<'_>) -> Poll<Result<Datagram, Error>> {
        match &mut self.side {
            Local(socket) => socket.poll_receive(cx),
            Remote(socket) => socket.poll_receive(cx),
        }
    }
}
