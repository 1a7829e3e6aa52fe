//! Node ports and host ports: listeners on the host network that forward into the cluster. Node ports forward
//! to a Service's endpoints and are opened and closed by syncs; the endpoint is picked per connection from
//! the current snapshot. Host ports forward to one pod for as long as it is attached. Load balancer ports are
//! node ports whose address and number the Service chooses. UDP is handled in `datagram_ports`.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Weak};

use coracle_cri::network::v1::{PortProblem, Protocol};
use coracle_util::fair::{self, Client, Gate, Limits, Socket};
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::debug;

use super::connect::InboundTarget;
use super::{Config, Fabric, Inner, datagram_ports};
use crate::error::Error;
use crate::pod::{HostPort, Pod};
use crate::port_owners::{HostListener, PortOwners, SocketKey};
use crate::routes::Routes;
use crate::service::PortRoute;
use crate::stream::{Io, Stream};

/// Maximum concurrent connections across all node ports. Beyond it, those to the namespace with the most are
/// closed, idle ones first.
const CONNECTIONS_MAX: usize = 4096;

/// Privileged ports, each with the port that a load balancer uses if it lacks permission to bind it.
const FALLBACK_PORTS: [(u16, u16); 2] = [(80, 8080), (443, 8443)];

/// The TCP node ports of the last sync: `None` if open, otherwise the error message.
pub type NodePortStates = BTreeMap<u16, Option<String>>;

/// Where a host socket forwards to.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ForwardTarget {
    /// The endpoints of the Service exposed at this host address.
    Service(SocketAddr),
    /// The pod with this IP, at this listening address.
    Pod(IpAddr, SocketAddr),
}

#[derive(Debug)]
struct OpenPort {
    listener: HostListener,
    /// The fallback port, if that was opened instead.
    fallback: Option<u16>,
}

/// The open node ports.
#[derive(Debug)]
pub(crate) struct NodePorts {
    address: IpAddr,
    open: Mutex<HashMap<SocketKey, OpenPort>>,
    gate: Gate,
    pub(super) owners: PortOwners,
    states: watch::Sender<NodePortStates>,
}

impl NodePorts {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            address: config.node_ip,
            open: Mutex::default(),
            gate: Gate::new(Limits::connections(CONNECTIONS_MAX)),
            owners: PortOwners::load(config.port_owners_file.clone(), config.gateway_ports.clone()),
            states: watch::Sender::default(),
        }
    }

    /// Watches the results of [`Self::reconcile`].
    pub(crate) fn states(&self) -> watch::Receiver<NodePortStates> {
        self.states.subscribe()
    }

    /// Opens the host ports of a pod; each is closed when its guard is dropped.
    pub(crate) fn open_host_ports(&self, fabric: &Fabric, pod: &Pod) -> Result<Vec<HostListener>, Error> {
        let open = |desired: &HostPort| {
            let address = SocketAddr::new(desired.bind_address(self.address), desired.port);
            let inside = ForwardTarget::Pod(pod.ip, SocketAddr::new(pod.ip, desired.pod_port));
            let protocol = if desired.is_udp { Protocol::Udp } else { Protocol::Tcp };
            self.listen(fabric, (protocol, address), &pod.spec.namespace, inside)
                .map_err(|error| Error::HostPort { address, reason: error.to_string() })
        };
        let listeners = pod.spec.host_ports.iter().map(open).collect::<Result<Vec<_>, _>>()?;
        if !listeners.is_empty() {
            self.owners.save();
        }
        Ok(listeners)
    }

    /// Opens the host port for a `hostNetwork` pod's listener. Dropping the guard closes it.
    pub(crate) fn open_for_host_network(
        &self,
        fabric: &Fabric,
        pod: &Pod,
        listening: SocketAddr,
    ) -> Result<HostListener, Error> {
        let pod_ip = if listening.ip().is_loopback() { listening.ip() } else { pod.ip };
        let address = SocketAddr::new(fabric.host_bind_address(listening.ip()), listening.port());
        let inside = ForwardTarget::Pod(pod.ip, SocketAddr::new(pod_ip, listening.port()));
        self.listen(fabric, (Protocol::Tcp, address), &pod.spec.namespace, inside)
            .inspect(|_| self.owners.save())
            .map_err(|error| Error::HostPort { address, reason: error.to_string() })
    }

    /// Opens and closes ports to match the snapshot. Returns those that could not be opened.
    pub(crate) fn reconcile(&self, fabric: &Fabric, routes: &Routes) -> Vec<PortProblem> {
        let desired = self.desired_sockets(routes);
        let is_balanced = |socket: &SocketKey| {
            let routes = routes.external.load_balancers.get(socket).zip(desired.get(socket));
            routes.is_some_and(|(balanced, desired)| Arc::ptr_eq(balanced, desired))
        };
        let mut open = self.open.lock();
        open.retain(|socket, _| desired.contains_key(socket));
        let mut problems = Vec::new();
        let mut states = NodePortStates::new();
        for (&socket, route) in &desired {
            let (protocol, at) = socket;
            let is_load_balancer = is_balanced(&socket);
            let fallback = FALLBACK_PORTS.iter().find(|(port, _)| is_load_balancer && *port == at.port());
            let fallback = fallback.map(|(_, port)| SocketAddr::new(at.ip(), *port));
            let fallback = fallback.filter(|at| {
                !desired.contains_key(&(protocol, *at))
                    || self.owners.is_held_for((protocol, *at), &route.id.namespace)
            });
            let opened = match open.entry(socket) {
                Entry::Occupied(mut port) => {
                    self.transfer(&mut port.get_mut().listener, &route.id.namespace);
                    Ok(port.get().fallback)
                }
                Entry::Vacant(free) => self
                    .open_port(fabric, socket, &route.id.namespace, fallback)
                    .map(|opened| free.insert(opened).fallback),
            };
            if protocol == Protocol::Tcp && !is_load_balancer {
                states.insert(at.port(), opened.clone().err());
            }
            let (message, fallback_port) = match opened {
                Ok(None) => continue,
                Ok(Some(port)) => (format!("no permission to listen on {at}"), port.into()),
                Err(message) => (message, 0),
            };
            problems.push(PortProblem { is_load_balancer, fallback_port, ..problem(route, socket, message) });
        }
        for (&socket, route) in
            routes.external.load_balancers.iter().filter(|(socket, _)| !is_balanced(socket))
        {
            let message = format!("{} is already in use as a node port", socket.1);
            problems.push(PortProblem { is_load_balancer: true, ..problem(route, socket, message) });
        }
        self.states.send_replace(states);
        self.owners.save();
        problems
    }

    /// The sockets that Services need, with the precedence of [`Routes::service_at_host`].
    fn desired_sockets<'a>(&self, routes: &'a Routes) -> BTreeMap<SocketKey, &'a Arc<PortRoute>> {
        let here = |((protocol, port), route)| ((protocol, SocketAddr::new(self.address, port)), route);
        let streams = routes.external.node_ports.iter().map(|(port, route)| ((Protocol::Tcp, *port), route));
        let datagrams =
            routes.external.datagram_node_ports.iter().map(|(port, route)| ((Protocol::Udp, *port), route));
        let mut desired: BTreeMap<_, _> = routes.external.service_ports_at(self.address).map(here).collect();
        desired.extend(routes.external.load_balancers.iter().map(|(socket, route)| (*socket, route)));
        desired.extend(streams.chain(datagrams).map(here));
        desired
    }

    /// Opens a Service's socket, or `fallback` if permission is denied.
    fn open_port(
        &self,
        fabric: &Fabric,
        (protocol, at): SocketKey,
        namespace: &str,
        fallback: Option<SocketAddr>,
    ) -> Result<OpenPort, String> {
        let listen =
            |address| self.listen(fabric, (protocol, address), namespace, ForwardTarget::Service(at));
        match (listen(at), fallback) {
            (Ok(listener), _) => Ok(OpenPort { listener, fallback: None }),
            (Err(error), Some(fallback)) if error.kind() == io::ErrorKind::PermissionDenied => {
                let failed = |error| {
                    format!(
                        "no permission to listen on {at}, and failed to listen on fallback {fallback}: \
                         {error}"
                    )
                };
                Ok(OpenPort { listener: listen(fallback).map_err(failed)?, fallback: Some(fallback.port()) })
            }
            (Err(error), _) => Err(format!("failed to listen on {at}: {error}")),
        }
    }

    /// Closes every port.
    pub(crate) fn close(&self) {
        self.open.lock().clear();
    }

    /// Opens a port for a namespace, unless it belongs to Coracle or is held for another.
    fn listen(
        &self,
        fabric: &Fabric,
        (protocol, address): SocketKey,
        namespace: &str,
        target: ForwardTarget,
    ) -> io::Result<HostListener> {
        if protocol == Protocol::Tcp && fabric.routes().is_host_route_target(address) {
            return Err(io::Error::new(io::ErrorKind::AddrInUse, "the port belongs to the API server"));
        }
        let open = || match protocol {
            Protocol::Udp => datagram_ports::listen(fabric, address, namespace, target),
            _ => self.listen_tcp(fabric, address, namespace, target),
        };
        let (task, claim) = self.owners.claim((protocol, address), namespace, open)?;
        Ok(HostListener { _task: task, claim })
    }

    fn listen_tcp(
        &self,
        fabric: &Fabric,
        address: SocketAddr,
        namespace: &str,
        target: ForwardTarget,
    ) -> io::Result<DropGuard> {
        let socket = coracle_util::listen::tcp(address)?;
        socket.set_nonblocking(true)?;
        let _runtime = fabric.runtime().enter();
        let socket = TcpListener::from_std(socket)?;
        let stop = fabric.inner.stop.child_token();
        let fabric = Arc::downgrade(&fabric.inner);
        let gate = self.gate.clone();
        let acceptor = Acceptor { target, namespace: namespace.into(), fabric, gate };
        tokio::spawn(stop.clone().run_until_cancelled_owned(acceptor.serve(socket)));
        Ok(stop.drop_guard())
    }

    /// Records that a Service of this namespace is now served at an open port.
    fn transfer(&self, listener: &mut HostListener, namespace: &str) {
        if listener.claim.namespace != namespace
            && let Ok(((), claim)) = self.owners.claim(listener.claim.socket, namespace, || Ok(()))
        {
            listener.claim = claim;
        }
    }
}

fn problem(route: &PortRoute, (protocol, at): SocketKey, message: String) -> PortProblem {
    PortProblem {
        namespace: route.id.namespace.clone(),
        service: route.id.service.clone(),
        protocol: protocol.into(),
        node_port: u32::from(at.port()),
        message,
        ..PortProblem::default()
    }
}

/// The accept loop of one port.
struct Acceptor {
    target: ForwardTarget,
    fabric: Weak<Inner>,
    /// The namespace whose share of the connections the port uses.
    namespace: Arc<str>,
    gate: Gate,
}

impl Acceptor {
    async fn serve(self, socket: TcpListener) {
        loop {
            let (stream, from) = fair::accept(&socket).await;
            let Some(inner) = self.fabric.upgrade() else { return };
            if let Some(client) = self.gate.admit(stream, Client::new(Arc::clone(&self.namespace), from.ip()))
            {
                tokio::spawn(forward_connection(Fabric { inner }, self.target, client, from));
            }
        }
    }
}

/// Forwards one accepted connection to its target.
async fn forward_connection(fabric: Fabric, inside: ForwardTarget, client: Socket, from: SocketAddr) {
    let route = async {
        match inside {
            ForwardTarget::Service(at) => fabric.route_node_port(at, from).await,
            ForwardTarget::Pod(pod, to) => {
                fabric.route_host_port(pod, to, from).await.map(|inbound| (inbound, None))
            }
        }
    };
    let routed = tokio::select! {
        routed = route => routed,
        () = client.closed() => return,
    };
    if routed.is_ok() {
        // Best effort: it only keeps small writes from waiting for acknowledgments.
        let _ = client.with_stream(|stream| stream.set_nodelay(true));
    }
    match routed {
        Ok((InboundTarget::Pod { permit, to, from }, load)) => {
            let stream = Stream::new(Io::Inbound(client), to, from, None).with_load_guard(load);
            permit.send(stream);
        }
        Ok((InboundTarget::Proxied(stream), load)) => {
            let stop = fabric.inner.stop.clone();
            drop(fabric);
            relay(client, stream.with_load_guard(load), &stop).await;
        }
        Err(error) => {
            debug!(?inside, %error, "failed to forward connection from host");
            // The client should see a reset, not a graceful close.
            let _ = client.with_stream(TcpStream::set_zero_linger);
        }
    }
}

/// Copies data in both directions until both sides finish or one fails.
async fn relay(mut client: Socket, mut stream: Stream, stop: &CancellationToken) {
    let copy = tokio::io::copy_bidirectional(&mut client, &mut stream);
    if !matches!(stop.run_until_cancelled(copy).await, Some(Ok(_))) {
        let _ = client.with_stream(TcpStream::set_zero_linger);
        stream.abort();
    }
}
