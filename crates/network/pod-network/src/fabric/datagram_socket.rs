//! A pod's UDP socket. Datagrams go straight into a local pod's queue, through the tunnel to another node, or
//! out of the cluster through a host socket.
//!
//! As usual with UDP, a datagram is dropped if there is no receiver or its queue is full. Replies from a
//! Service's endpoint appear to come from the Service's address. Each socket of a `hostNetwork` pod is backed
//! by a host socket.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use coracle_util::budget::{Budget, Reservation, Resource};
use coracle_util::lru::{self, LruCache};
use parking_lot::Mutex;
use rustix::io::Errno;
use rustix::net::{SendFlags, sendto};
use tokio::net::UdpSocket;
use tokio::sync::mpsc::{self, Receiver, Sender};
use tokio_util::task::AbortOnDropHandle;

use super::{Allowlist, Fabric, Originator};
use crate::conntrack::UDP_FLOW_TIMEOUT;
use crate::datagram::{DATAGRAM_BYTES_MAX, Datagram};
use crate::error::Error;
use crate::pod::Pod;
use crate::ports::PortLease;
use crate::service::Origin;
use crate::traffic::Traffic;
use crate::tunnel::Header;

/// Capacity of a socket's receive queue; further datagrams are dropped.
const QUEUE_MAX: usize = 128;
/// Maximum entries in a socket's tables of Service endpoints and external peers. The least recently used one
/// is evicted.
const PEERS_MAX: usize = 256;
/// What a socket is charged, in bytes: its queue and its table of Service endpoints.
const SOCKET_BYTES: u64 = 32 << 10;
/// Larger datagrams are dropped first under pressure, so that DNS keeps working.
const SMALL_DATAGRAM_BYTES: usize = 1500;
/// Delay after a receive error, so that a persistent error does not cause a busy loop.
pub(crate) const ERROR_BACKOFF: Duration = Duration::from_millis(10);

/// A bound socket of a pod. Dropping it frees its port.
#[derive(Debug)]
pub(crate) struct LocalDatagramSocket {
    fabric: Fabric,
    pod: Arc<Pod>,
    lease: PortLease<Datagram>,
    queue: Receiver<Datagram>,
    /// The chosen endpoint and time of the last send, keyed by the address that the guest sent to.
    services: LruCache<SocketAddr, (SocketAddr, Instant)>,
    host: Option<HostSocket>,
    traffic: Option<Arc<Traffic>>,
    allowlist: Option<Arc<Allowlist>>,
    /// With an allowlist, the addresses that the guest has sent to. Datagrams from others are dropped.
    contacted: LruCache<SocketAddr, ()>,
    _charge: Reservation,
}

impl LocalDatagramSocket {
    /// Creates a socket on a bound port. For a `hostNetwork` pod it also binds the port on the host.
    pub(crate) fn new(
        fabric: Fabric,
        pod: Arc<Pod>,
        lease: PortLease<Datagram>,
        traffic: Option<Arc<Traffic>>,
    ) -> Result<Self, Error> {
        let _charge = pod.budget().reserve(Resource::NetworkBuffers, SOCKET_BYTES)?;
        let queue = lease.listen(QUEUE_MAX, None)?;
        let host = if pod.spec.host_network {
            let address = SocketAddr::new(fabric.host_bind_address(lease.address()), lease.port());
            let reason = |error: io::Error| Error::HostPort { address, reason: error.to_string() };
            Some(HostSocket::open(&fabric, pod.budget(), address, None).map_err(reason)?)
        } else {
            None
        };
        Ok(Self {
            fabric,
            pod,
            lease,
            queue,
            services: lru::new(PEERS_MAX),
            host,
            traffic,
            allowlist: None,
            contacted: lru::new(PEERS_MAX),
            _charge,
        })
    }

    /// With an allowlist, the socket sends only to allowed hosts, and receives only their replies.
    pub(crate) fn with_allowlist(self, allowlist: Option<Arc<Allowlist>>) -> Self {
        Self { allowlist, ..self }
    }

    /// The bound address, with the port that was chosen.
    pub(crate) fn local_addr(&self) -> SocketAddr {
        (self.lease.address(), self.lease.port()).into()
    }

    /// Sends a datagram; it may be lost.
    pub(crate) fn send(&mut self, bytes: Bytes, to: SocketAddr) -> Result<(), Error> {
        let length = bytes.len();
        self.dispatch(bytes, to)?;
        if let Some(traffic) = &self.traffic {
            traffic.add_sent(length);
        }
        Ok(())
    }

    fn dispatch(&mut self, bytes: Bytes, to: SocketAddr) -> Result<(), Error> {
        if self.pod.datagram_ports.is_closed() {
            return Err(Error::Detached);
        }
        let to = SocketAddr::new(to.ip().to_canonical(), to.port());
        let routes = self.fabric.routes();
        if let Some(allowlist) = &self.allowlist {
            if routes.datagram_service(&to).is_some_and(|route| route.is_name_server) {
                self.contacted.insert(to, ());
                return self.query_dns(&bytes, to);
            }
            self.fabric.check_allowed(allowlist, to)?;
            self.contacted.insert(to, ());
        }

        let node_port = self.fabric.datagram_node_port(&self.pod, &routes, to);
        let host_port = match node_port {
            Some(_) => None,
            None => self.fabric.datagram_host_port(&self.pod, to),
        };
        let is_for_node =
            node_port.is_some() || host_port.is_some() || self.fabric.is_colocated_node(&self.pod, to, true);
        if !is_for_node && self.pod.is_own_address(to.ip()) {
            let address = Pod::loopback_if_unspecified(to.ip());
            let from = SocketAddr::new(address, self.lease.port());
            let to = SocketAddr::new(address, to.port());
            if self.pod.spec.host_network && !self.pod.is_listening_at(to, true) {
                return self.send_via_host(bytes, to);
            }
            return deliver(&self.pod, Datagram { from, bytes }, to);
        }
        // An external IP must not capture an address of a device that is not loaded yet.
        if self.fabric.request_node(to.ip()) {
            return Ok(());
        }
        let target = match node_port.or_else(|| routes.datagram_service(&to)) {
            Some(route) if route.is_name_server => return self.query_dns(&bytes, to),
            Some(route) => {
                let now = Instant::now();
                let client = self.source_ip();
                let is_loading = self.fabric.record_use(&route.id.namespace, &route.id.service);
                let known = self.services.peek(&to).filter(|(endpoint, last_used)| {
                    now.duration_since(*last_used) < UDP_FLOW_TIMEOUT
                        && route.is_endpoint_usable(Origin::Internal, client, *endpoint)
                });
                let endpoint = match known {
                    Some((endpoint, _)) => *endpoint,
                    None => match route.pick(Origin::Internal, client, now) {
                        Some(endpoint) => endpoint,
                        // Clients repeat a lost datagram, but not a refused one.
                        None if is_loading => return Ok(()),
                        None => return Err(Error::ConnectionRefused(to)),
                    },
                };
                self.services.insert(to, (endpoint, now));
                endpoint
            }
            None if self.fabric.request_address(to.ip()) => return Ok(()),
            None => {
                if let Some(endpoint) = host_port {
                    self.services.insert(to, (endpoint, Instant::now()));
                }
                host_port.unwrap_or(to)
            }
        };
        if target != to && self.fabric.request_node(target.ip()) {
            return Ok(());
        }
        self.forward(bytes, target, None)
    }

    /// Passes a DNS query to the node's built-in name server.
    fn query_dns(&self, message: &[u8], server: SocketAddr) -> Result<(), Error> {
        let address = self.lease.address();
        let port = self.lease.port();
        if self.fabric.authorize_datagram_egress(&self.pod, port, server)?
            && let Some(queue) = self.pod.datagram_ports.listener(address, port)
        {
            self.fabric.serve_dns_datagram(&self.pod, message, server, queue, self.allowlist.as_ref());
        }
        Ok(())
    }

    /// The source address that peers see.
    fn source_ip(&self) -> IpAddr {
        if self.pod.spec.host_network { self.fabric.host_bind_address(self.pod.ip) } else { self.pod.ip }
    }

    /// Sends to an address that is neither the pod's own nor a Service's. `client` is set when the node
    /// forwards on an external client's behalf.
    pub(crate) fn forward(
        &mut self,
        bytes: Bytes,
        target: SocketAddr,
        client: Option<IpAddr>,
    ) -> Result<(), Error> {
        let from = SocketAddr::new(self.source_ip(), self.lease.port());
        let host_network = self.fabric.host_network_pod(target, true);
        if let Some((pod, target)) = host_network {
            return deliver(&pod, Datagram { from, bytes }, target);
        }
        if !self.fabric.authorize_datagram_egress(&self.pod, from.port(), target)? {
            return Ok(());
        }
        match self.fabric.local_pod(target.ip()) {
            Some(pod) => {
                let originator = client.map_or(Originator::Pod(&self.pod), Originator::Remote);
                self.fabric.deliver_datagram(&pod, originator, Datagram { from, bytes }, target)
            }
            None => {
                let routes = self.fabric.routes();
                let header = Header { source: from, destination: target, client };
                let as_host = self.pod.spec.host_network;
                if self.fabric.tunnel_datagram(&routes, header, &bytes, as_host) {
                    return Ok(());
                }
                self.fabric.check_cluster_egress(&routes, target, as_host)?;
                self.send_via_host(bytes, target)
            }
        }
    }

    fn send_via_host(&mut self, bytes: Bytes, to: SocketAddr) -> Result<(), Error> {
        let same_family = |host: &&mut HostSocket| host.is_ipv4 == to.is_ipv4();
        let host = match self.host.as_mut().filter(same_family) {
            Some(host) => host,
            // Replacing the socket would release the port on the host.
            None if self.pod.spec.host_network => {
                let reason = "the socket is bound to a different address family".to_owned();
                return Err(Error::Unreachable { to, reason });
            }
            None => {
                let any: IpAddr = match to.is_ipv4() {
                    true => Ipv4Addr::UNSPECIFIED.into(),
                    false => Ipv6Addr::UNSPECIFIED.into(),
                };
                let peers = Arc::new(Mutex::new(lru::new(PEERS_MAX)));
                let opened = HostSocket::open(&self.fabric, self.pod.budget(), (any, 0).into(), Some(peers));
                self.host
                    .insert(opened.map_err(|error| Error::Unreachable { to, reason: error.to_string() })?)
            }
        };
        if let Some(peers) = &host.peers {
            peers.lock().insert(to, ());
        }
        // Bypass tokio: it does not consider a new socket writable yet, so the first datagram would be lost.
        match sendto(&*host.socket, &bytes, SendFlags::empty(), &to) {
            // A full buffer loses datagrams, as on any host.
            Ok(_) | Err(Errno::AGAIN) => Ok(()),
            Err(error) => Err(Error::Unreachable { to, reason: error.to_string() }),
        }
    }

    /// Polls for the next datagram.
    pub(crate) fn poll_receive(&mut self, cx: &mut Context<'_>) -> Poll<Result<Datagram, Error>> {
        let datagram = loop {
            let datagram = ready!(self.poll_next(cx))?;
            if self.allowlist.is_none() || self.contacted.peek(&datagram.from).is_some() {
                break datagram;
            }
        };
        if let Some(traffic) = &self.traffic {
            traffic.add_received(datagram.bytes.len());
        }
        Poll::Ready(Ok(datagram))
    }

    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<Datagram, Error>> {
        let host = self.host.as_mut().map(|host| host.received.poll_recv(cx));
        let datagram = match host {
            Some(Poll::Ready(Some(datagram))) => datagram,
            _ => ready!(self.queue.poll_recv(cx)).ok_or(Error::Detached)?,
        };
        // If several Services share the endpoint, the most recently used one is the likeliest source.
        let service = self.services.iter().rfind(|(_, (endpoint, _))| *endpoint == datagram.from);
        let from = service.map_or(datagram.from, |(service, _)| *service);
        Poll::Ready(Ok(Datagram { from, ..datagram }))
    }

    /// The next datagram. Cancel safe.
    pub(crate) async fn receive(&mut self) -> Result<Datagram, Error> {
        std::future::poll_fn(|cx| self.poll_receive(cx)).await
    }
}

/// Queues a datagram on the pod's socket bound at `to`.
pub(crate) fn deliver(pod: &Pod, datagram: Datagram, to: SocketAddr) -> Result<(), Error> {
    let queue = pod.datagram_ports.listener(to.ip(), to.port()).ok_or(Error::ConnectionRefused(to))?;
    enqueue(&queue, &pod.budget(), datagram);
    Ok(())
}

/// Drops the datagram if the queue is full or the receiver's budget runs low.
pub(super) fn enqueue(queue: &Sender<Datagram>, budget: &Budget, Datagram { from, bytes }: Datagram) {
    if (bytes.len() <= SMALL_DATAGRAM_BYTES || budget.has_spare(Resource::NetworkBuffers))
        && let Ok(bytes) = budget.charge_buffer(Resource::NetworkBuffers, bytes)
    {
        let _ = queue.try_send(Datagram { from, bytes });
    }
}

/// The addresses that a socket has sent to.
type Peers = Arc<Mutex<LruCache<SocketAddr, ()>>>;

/// A UDP socket on the host network.
#[derive(Debug)]
struct HostSocket {
    socket: Arc<UdpSocket>,
    is_ipv4: bool,
    /// The peers whose replies are accepted; `None` accepts any sender.
    peers: Option<Peers>,
    received: Receiver<Datagram>,
    _receiving: AbortOnDropHandle<()>,
    /// Its descriptor and its receive buffer.
    _charge: [Reservation; 2],
}

impl HostSocket {
    fn open(fabric: &Fabric, budget: Budget, address: SocketAddr, peers: Option<Peers>) -> io::Result<Self> {
        let reserve = |resource, amount| budget.reserve(resource, amount).map_err(io::Error::other);
        let _charge = [
            reserve(Resource::Descriptors, 1)?,
            reserve(Resource::NetworkBuffers, DATAGRAM_BYTES_MAX as u64)?,
        ];
        let socket = bind_host_socket(fabric, address)?;
        let (sender, received) = mpsc::channel(QUEUE_MAX);
        let receiving = fabric.runtime().spawn(receive(Arc::clone(&socket), peers.clone(), sender, budget));
        Ok(Self {
            socket,
            is_ipv4: address.is_ipv4(),
            peers,
            received,
            _receiving: AbortOnDropHandle::new(receiving),
            _charge,
        })
    }
}

/// Binds a UDP socket on the host network.
pub(crate) fn bind_host_socket(fabric: &Fabric, address: SocketAddr) -> io::Result<Arc<UdpSocket>> {
    let socket = coracle_util::listen::udp(address)?;
    socket.set_nonblocking(true)?;
    let _runtime = fabric.runtime().enter();
    Ok(Arc::new(UdpSocket::from_std(socket)?))
}

async fn receive(socket: Arc<UdpSocket>, peers: Option<Peers>, sender: Sender<Datagram>, budget: Budget) {
    let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
    loop {
        match socket.recv_from(&mut buffer).await {
            Ok((length, from)) if peers.as_ref().is_none_or(|peers| peers.lock().contains_key(&from)) => {
                let bytes = Bytes::copy_from_slice(&buffer[..length]);
                enqueue(&sender, &budget, Datagram { from, bytes });
            }
            // Unsolicited: drop it.
            Ok(_) => {}
            // The OS reports that an earlier datagram was undeliverable; the socket is still usable.
            Err(_) => tokio::time::sleep(ERROR_BACKOFF).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::node_and_pod;

    #[tokio::test]
    async fn accepts_external_datagrams_only_from_contacted_peers() {
        let (fabric, pod) = node_and_pod();
        let pod = fabric.local_pod(pod.ip()).unwrap();
        let lease = pod.datagram_ports.bind(pod.ip, 0).unwrap();
        let mut socket = LocalDatagramSocket::new(fabric, pod, lease, None).unwrap();
        let [friend, stranger] = [(), ()].map(|()| std::net::UdpSocket::bind("127.0.0.1:0").unwrap());
        let to = friend.local_addr().unwrap();
        assert!(
            matches!(socket.send("x".into(), to), Err(Error::ConnectionRefused(_))),
            "the pod's own loopback"
        );
        // Bypasses the egress check, which denies the host's loopback.
        socket.send_via_host("question".into(), to).unwrap();
        let mut buffer = [0; 100];
        let (length, from) = friend.recv_from(&mut buffer).unwrap();
        assert_eq!(&buffer[..length], b"question");
        stranger.send_to(b"spam", from).unwrap();
        friend.send_to(b"answer", from).unwrap();
        let answer = socket.receive().await.unwrap();
        assert_eq!(answer, Datagram { from: to, bytes: "answer".into() });
    }
}
