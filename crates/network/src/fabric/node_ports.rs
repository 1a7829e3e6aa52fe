//! Node ports and host ports: listening sockets of the host network whose connections lead
//! inside. Node ports lead to a Service's endpoints and are opened and closed by syncs; which
//! endpoint answers is decided per connection from the snapshot of that moment. Host ports lead
//! to one pod and live as long as it is attached. The ports of load balancers are node ports with an address and a
//! number of the Service's choice. Those for datagrams are served by `datagram_ports`.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap};
use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener as StdTcpListener};
use std::sync::{Arc, Weak};
use std::time::Duration;

use coracle_cri::network::v1::{PortProblem, Protocol};
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::{debug, warn};

use super::connect::InboundTarget;
use super::{Fabric, Inner, datagram_ports};
use crate::error::Error;
use crate::pod::{HostPort, Pod};
use crate::routes::Routes;
use crate::service::PortRoute;
use crate::stream::{Io, Stream};

/// Connections that all node ports of a node carry at once; further ones wait in the
/// kernel's backlog.
const CONNECTIONS_MAX: usize = 4096;
/// Pause after a failed accept, such as one for want of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// For each port that takes a privilege, the one that a load balancer serves it at where the process has none.
const FALLBACK_PORTS: [(u16, u16); 2] = [(80, 8080), (443, 8443)];

/// The node ports for TCP of the last sync: `None` for one that is open, or why it is not.
pub type NodePortStates = BTreeMap<u16, Option<String>>;

/// Where a socket of the host leads.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ForwardTarget {
    /// To the endpoints of the Service with this address and port of the host.
    Service(SocketAddr),
    /// To where the pod with this address listens.
    Pod(IpAddr, SocketAddr),
}

/// A socket of the host that a Service wants.
type SocketKey = (Protocol, SocketAddr);

#[derive(Debug)]
struct OpenPort {
    /// Ends its task, and so closes its socket.
    _guard: DropGuard,
    /// The port that was opened in its place, if any.
    fallback: Option<u16>,
}

/// The open node ports.
#[derive(Debug)]
pub(crate) struct NodePorts {
    address: IpAddr,
    open: Mutex<HashMap<SocketKey, OpenPort>>,
    permits: Arc<Semaphore>,
    states: watch::Sender<NodePortStates>,
}

impl NodePorts {
    pub(crate) fn new(address: IpAddr) -> Self {
        let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        Self { address, open: Mutex::default(), permits, states: watch::Sender::default() }
    }

    /// Follows what [`Self::reconcile`] achieves.
    pub(crate) fn states(&self) -> watch::Receiver<NodePortStates> {
        self.states.subscribe()
    }

    /// Opens the host ports of a pod; each is closed when its guard is dropped.
    pub(crate) fn open_host_ports(&self, fabric: &Fabric, pod: &Pod) -> Result<Vec<DropGuard>, Error> {
        let open = |desired: &HostPort| {
            let address = SocketAddr::new(desired.bind_address(self.address), desired.port);
            let inside = ForwardTarget::Pod(pod.ip, SocketAddr::new(pod.ip, desired.pod_port));
            let protocol = if desired.is_udp { Protocol::Udp } else { Protocol::Tcp };
            self.listen(fabric, protocol, address, inside)
                .map_err(|error| Error::HostPort { address, reason: error.to_string() })
        };
        pod.spec.host_ports.iter().map(open).collect()
    }

    /// Opens the host's port to where a pod listens that shares its network; it is closed when the guard
    /// is dropped.
    pub(crate) fn open_for_host_network(
        &self,
        fabric: &Fabric,
        pod: &Pod,
        listening: SocketAddr,
    ) -> Result<DropGuard, Error> {
        let pod_ip = if listening.ip().is_loopback() { listening.ip() } else { pod.ip };
        let address = SocketAddr::new(fabric.host_bind_address(listening.ip()), listening.port());
        let inside = ForwardTarget::Pod(pod.ip, SocketAddr::new(pod_ip, listening.port()));
        self.listen(fabric, Protocol::Tcp, address, inside)
            .map_err(|error| Error::HostPort { address, reason: error.to_string() })
    }

    /// Makes the open ports those of the snapshot; tells which could not be opened.
    pub(crate) fn reconcile(&self, fabric: &Fabric, routes: &Routes) -> Vec<PortProblem> {
        let desired = self.desired_sockets(routes);
        let is_balanced = |socket: &SocketKey| {
            let routes = routes.load_balancers.get(socket).zip(desired.get(socket));
            routes.is_some_and(|(balanced, desired)| Arc::ptr_eq(balanced, desired))
        };
        let mut open = self.open.lock();
        open.retain(|socket, _| desired.contains_key(socket));
        let (mut problems, mut states) = (Vec::new(), NodePortStates::new());
        for (&socket, route) in &desired {
            let (protocol, at) = socket;
            let is_load_balancer = is_balanced(&socket);
            let fallback = FALLBACK_PORTS.iter().find(|(port, _)| is_load_balancer && *port == at.port());
            let fallback = fallback.map(|(_, port)| SocketAddr::new(at.ip(), *port));
            let fallback = fallback.filter(|at| !desired.contains_key(&(protocol, *at)));
            let opened = match open.entry(socket) {
                Entry::Occupied(port) => Ok(port.get().fallback),
                Entry::Vacant(free) => {
                    self.open_port(fabric, socket, fallback).map(|it| free.insert(it).fallback)
                }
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
        for (&socket, route) in routes.load_balancers.iter().filter(|(socket, _)| !is_balanced(socket)) {
            let message = format!("{} is a node port", socket.1);
            problems.push(PortProblem { is_load_balancer: true, ..problem(route, socket, message) });
        }
        self.states.send_replace(states);
        problems
    }

    /// The sockets that Services want, with the precedence of [`Routes::at_host`].
    fn desired_sockets<'a>(&self, routes: &'a Routes) -> BTreeMap<SocketKey, &'a Arc<PortRoute>> {
        let here = |((protocol, port), route)| ((protocol, SocketAddr::new(self.address, port)), route);
        let streams = routes.node_ports.iter().map(|(port, route)| ((Protocol::Tcp, *port), route));
        let datagrams =
            routes.datagram_node_ports.iter().map(|(port, route)| ((Protocol::Udp, *port), route));
        let mut desired: BTreeMap<_, _> = routes.service_ports_at(self.address).map(here).collect();
        desired.extend(routes.load_balancers.iter().map(|(socket, route)| (*socket, route)));
        desired.extend(streams.chain(datagrams).map(here));
        desired
    }

    /// Opens a Service's socket, or its `fallback` where the process may not.
    fn open_port(
        &self,
        fabric: &Fabric,
        (protocol, at): SocketKey,
        fallback: Option<SocketAddr>,
    ) -> Result<OpenPort, String> {
        let listen = |address| self.listen(fabric, protocol, address, ForwardTarget::Service(at));
        match (listen(at), fallback) {
            (Ok(guard), _) => Ok(OpenPort { _guard: guard, fallback: None }),
            (Err(error), Some(fallback)) if error.kind() == io::ErrorKind::PermissionDenied => {
                let failed =
                    |error| format!("no permission to listen on {at}, and cannot on {fallback}: {error}");
                Ok(OpenPort { _guard: listen(fallback).map_err(failed)?, fallback: Some(fallback.port()) })
            }
            (Err(error), _) => Err(format!("cannot listen on {at}: {error}")),
        }
    }

    /// Closes every port.
    pub(crate) fn close(&self) {
        self.open.lock().clear();
    }

    fn listen(
        &self,
        fabric: &Fabric,
        protocol: Protocol,
        address: SocketAddr,
        target: ForwardTarget,
    ) -> io::Result<DropGuard> {
        if protocol == Protocol::Udp {
            return datagram_ports::listen(fabric, address, target);
        }
        let socket = StdTcpListener::bind(address)?;
        socket.set_nonblocking(true)?;
        let _runtime = fabric.runtime().enter();
        let socket = TcpListener::from_std(socket)?;
        let stop = fabric.inner.stop.child_token();
        let acceptor =
            Acceptor { target, fabric: Arc::downgrade(&fabric.inner), permits: Arc::clone(&self.permits) };
        let stopped = stop.clone();
        tokio::spawn(async move {
            stopped.run_until_cancelled_owned(acceptor.serve(socket)).await;
        });
        Ok(stop.drop_guard())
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

/// The task of one port.
struct Acceptor {
    target: ForwardTarget,
    fabric: Weak<Inner>,
    permits: Arc<Semaphore>,
}

impl Acceptor {
    async fn serve(self, socket: TcpListener) {
        loop {
            let Ok(permit) = Arc::clone(&self.permits).acquire_owned().await else { return };
            match socket.accept().await {
                Ok((client, from)) => {
                    let Some(inner) = self.fabric.upgrade() else { return };
                    tokio::spawn(forward_connection(Fabric { inner }, self.target, client, from, permit));
                }
                Err(error) => {
                    warn!(inside = ?self.target, %error, "a port of the host cannot accept");
                    tokio::time::sleep(ACCEPT_BACKOFF).await;
                }
            }
        }
    }
}

/// Leads one connection to where it belongs.
async fn forward_connection(
    fabric: Fabric,
    inside: ForwardTarget,
    client: TcpStream,
    from: SocketAddr,
    connection_permit: OwnedSemaphorePermit,
) {
    let routed = match inside {
        ForwardTarget::Service(at) => fabric.route_node_port(at, from).await,
        ForwardTarget::Pod(pod, to) => {
            fabric.route_host_port(pod, to, from).await.map(|inbound| (inbound, None))
        }
    };
    if routed.is_ok() {
        // Without it small writes wait for acknowledgements; nothing else depends on it.
        let _ = client.set_nodelay(true);
    }
    match routed {
        Ok((InboundTarget::Pod { permit, to, from }, load)) => {
            let stream =
                Stream::new(Io::Host(client), to, from, None).with_permit(connection_permit).with_load(load);
            drop(permit.send(Box::new(stream)));
        }
        Ok((InboundTarget::Proxied(stream), load)) => {
            let stop = fabric.inner.stop.clone();
            drop(fabric);
            relay(client, stream.with_load(load), &stop).await;
        }
        Err(error) => {
            debug!(?inside, %error, "a connection from the host was refused");
            // The client should see a refusal, not an orderly end.
            let _ = client.set_zero_linger();
        }
    }
}

/// Carries a connection until both sides have finished or one has failed.
async fn relay(mut client: TcpStream, mut stream: Stream, stop: &CancellationToken) {
    let copy = tokio::io::copy_bidirectional(&mut client, &mut stream);
    if !matches!(stop.run_until_cancelled(copy).await, Some(Ok(_))) {
        let _ = client.set_zero_linger();
        stream.abort();
    }
}
