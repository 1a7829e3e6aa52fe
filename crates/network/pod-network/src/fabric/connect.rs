//! Routes connections and datagrams: to a local or remote pod, to a Service endpoint, to the node itself, or
//! out of the cluster.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coracle_cri::network::v1::Protocol;
use coracle_dialer::LocalKubelet;
use futures::future::BoxFuture;
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio_util::task::AbortOnDropHandle;

use super::activation::{EndpointPicker, ServiceConnection};
use super::{Allowlist, BacklogPermit, CONNECT_TIMEOUT, Fabric, Originator};
use crate::error::Error;
use crate::load::ConnectionGuard;
use crate::pipe;
use crate::pod::Pod;
use crate::ports::PortLease;
use crate::proxied_names::Intent;
use crate::routes::{NodeRoute, Routes};
use crate::service::{Origin, PortRoute, TrafficPolicy};
use crate::stream::{Io, Stream};
use crate::tunnel::{Header, splice};

/// How long a connection waits for the node that owns its destination. Endpoints on a new node can be known first:
/// kube-proxy pauses for up to a second between syncs.
const UNKNOWN_NODE_GRACE: Duration = Duration::from_millis(1500);

/// The destination of a connection from the host network.
pub(crate) enum InboundTarget {
    /// A local pod, which is handed the socket itself.
    Pod { permit: BacklogPermit, to: SocketAddr, from: SocketAddr },
    /// Another node or the host network; the caller has to proxy the data.
    Proxied(Stream),
}

/// The target of a pod's connection to a port of its node.
enum NodeTarget {
    NodePort(Arc<PortRoute>),
    HostPort(SocketAddr),
    /// The kubelet of any node in this process.
    Kubelet,
}

impl Fabric {
    pub(crate) async fn connect_from(
        &self,
        pod: &Arc<Pod>,
        to: SocketAddr,
        lease: Option<PortLease<Box<Stream>>>,
        intent: &Intent,
        allowlist: Option<&Arc<Allowlist>>,
    ) -> Result<Stream, Error> {
        let to = SocketAddr::new(to.ip().to_canonical(), to.port());
        let is_restricted_dns =
            allowlist.is_some() && self.routes().service(&to).is_some_and(|route| route.is_name_server);
        if let Some(allowlist) = allowlist
            && !is_restricted_dns
        {
            self.check_allowed(allowlist, to)?;
        }
        let intent = if allowlist.is_some() { &Intent::RestrictedSocket } else { intent };

        let node_target = self.resolve_node_target(pod, to);
        let own =
            node_target.is_none() && !self.is_colocated_node(pod, to, false) && pod.is_own_address(to.ip());
        let to = if own { SocketAddr::new(Pod::loopback_if_unspecified(to.ip()), to.port()) } else { to };
        let source = if own { to.ip() } else { pod.ip };
        let lease = match lease {
            Some(_) if pod.ports.is_closed() => return Err(Error::Detached),
            Some(lease) => lease,
            None => pod.ports.bind(source, 0)?,
        };
        let from = SocketAddr::new(source, lease.port());
        let originator = Originator::Pod(pod);
        let (io, load) = match node_target {
            _ if is_restricted_dns => {
                (Box::pin(self.connect_name_server(originator, from, to, allowlist)).await?, None)
            }
            Some(NodeTarget::NodePort(route)) => {
                let call = ServiceConnection { origin: Origin::Internal, client: pod.ip, to };
                let picker = EndpointPicker::new(self, &route, call, |routes| {
                    routes.external.node_ports.get(&to.port())
                });
                self.connect_service(picker, originator, from).await?
            }
            Some(NodeTarget::HostPort(target)) => {
                (self.connect_address(&self.routes(), originator, from, target).await?, None)
            }
            Some(NodeTarget::Kubelet) => {
                self.authorize_egress(originator, to).await?;
                (self.connect_host(to, to).await?, None)
            }
            None if !own => match self.proxy_route(pod, to, intent) {
                Some(route) => (Box::pin(self.connect_by_proxy(pod, route, from, to)).await?, None),
                None => self.open_connection(originator, from, to).await?,
            },
            None if pod.spec.host_network && !pod.is_listening_at(to, false) => {
                (self.connect_host(to, to).await?, None)
            }
            None => (self.deliver_connection(pod, to, from).await?, None),
        };
        Ok(Stream::new(io, from, to, Some(lease)).with_load_guard(load))
    }

    /// Whether, for this pod, `to` is the loopback address of another node on the same machine.
    pub(crate) fn is_colocated_node(&self, pod: &Pod, to: SocketAddr, is_udp: bool) -> bool {
        let is_other_loopback = to.ip().is_loopback() && to.ip() != IpAddr::V4(Ipv4Addr::LOCALHOST);
        is_other_loopback
            && !pod.spec.host_network
            && !pod.is_listening_at(to, is_udp)
            && self.colocated_node(&self.routes(), to.ip()).is_some()
    }

    /// Finds the other node on this machine with this loopback address. It forwards only to its `hostNetwork`
    /// pods and host ports, not to other listeners at that address.
    fn colocated_node<'a>(&self, routes: &'a Routes, address: IpAddr) -> Option<&'a Arc<NodeRoute>> {
        let node = if address.is_loopback() { routes.node_by_ip(address) } else { None };
        node.filter(|node| node.name != self.inner.config.node_name)
    }

    /// Whether, for this pod, `to` addresses its node. Nodes that share a machine use loopback addresses,
    /// where the pod's own listeners take precedence.
    fn is_node_address(&self, pod: &Pod, to: SocketAddr, is_udp: bool) -> bool {
        let is_candidate = to.ip().is_loopback() || to.ip() == self.inner.config.node_ip;
        is_candidate && !pod.spec.host_network && !pod.is_listening_at(to, is_udp)
    }

    /// The Service port behind the UDP node port that a pod sends to.
    pub(crate) fn datagram_node_port<'a>(
        &self,
        pod: &Pod,
        routes: &'a Routes,
        to: SocketAddr,
    ) -> Option<&'a Arc<PortRoute>> {
        routes.external.datagram_node_ports.get(&to.port()).filter(|_| self.is_node_address(pod, to, true))
    }

    /// The target of the UDP host port that a pod sends to.
    pub(crate) fn datagram_host_port(&self, pod: &Pod, to: SocketAddr) -> Option<SocketAddr> {
        if self.is_node_address(pod, to, true) { self.resolve_host_port(to, true) } else { None }
    }

    /// Resolves a pod's connection to a kubelet, node port or host port.
    fn resolve_node_target(&self, pod: &Pod, to: SocketAddr) -> Option<NodeTarget> {
        if !self.is_node_address(pod, to, false) {
            return None;
        }
        if LocalKubelet::listens_at(to) {
            return Some(NodeTarget::Kubelet);
        }
        if let Some(route) = self.routes().external.node_ports.get(&to.port()) {
            return Some(NodeTarget::NodePort(Arc::clone(route)));
        }
        self.resolve_host_port(to, false).map(NodeTarget::HostPort)
    }

    /// Resolves a host port, or a port that a `hostNetwork` pod listens on. Localhost never resolves to
    /// another pod: the pod's own containers may be about to open that port.
    fn resolve_host_port(&self, to: SocketAddr, is_udp: bool) -> Option<SocketAddr> {
        let localhost: [IpAddr; 2] = [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
        if localhost.contains(&to.ip()) {
            return None;
        }
        if self.host_network_pod(to, is_udp).is_some() {
            return Some(to);
        }
        let node_ip = self.inner.config.node_ip;
        let pods = self.inner.pods.read();
        pods.by_sandbox.values().find_map(|pod| {
            let mut ports = pod.spec.host_ports.iter().filter(|port| port.is_udp == is_udp);
            let found = ports.find(|port| port.port == to.port() && port.bind_address(node_ip) == to.ip())?;
            Some(SocketAddr::new(pod.ip, found.pod_port))
        })
    }

    /// Routes a connection from the host network to a node port or load balancer.
    pub(crate) async fn route_node_port(
        &self,
        to: SocketAddr,
        client: SocketAddr,
    ) -> Result<(InboundTarget, Option<ConnectionGuard>), Error> {
        let node = self.inner.config.node_ip;
        let route = self
            .routes()
            .service_at_host(Protocol::Tcp, node, to)
            .cloned()
            .ok_or(Error::ConnectionRefused(to))?;
        let call = ServiceConnection { origin: Origin::External, client: client.ip(), to };
        let mut picker =
            EndpointPicker::new(self, &route, call, |routes| routes.service_at_host(Protocol::Tcp, node, to));
        loop {
            let target = picker.pick().await?;
            match self.route_inbound(route.external_policy, client, target).await {
                Ok(inbound) => return Ok((inbound, picker.into_load_guard())),
                Err(error) => picker.back_off(error).await?,
            }
        }
    }

    /// Routes a connection from the host network to the endpoint `target`.
    async fn route_inbound(
        &self,
        policy: TrafficPolicy,
        client: SocketAddr,
        target: SocketAddr,
    ) -> Result<InboundTarget, Error> {
        let routes = self.routes();
        let from = match policy {
            TrafficPolicy::Local => client,
            TrafficPolicy::Cluster => self.node_source(crate::Peer::Other),
        };
        let originator = Originator::Remote(client.ip());
        if let Some((pod, to)) = self.authorize_destination(&routes, originator, target).await? {
            return Ok(InboundTarget::Pod { permit: self.reserve_backlog(&pod, to).await?, to, from });
        }
        let io = self.connect_remote(&routes, originator, from, target).await?;
        Ok(InboundTarget::Proxied(Stream::new(io, from, target, None)))
    }

    /// Routes a connection from the host network to a pod's host port.
    pub(crate) async fn route_host_port(
        &self,
        pod: IpAddr,
        to: SocketAddr,
        from: SocketAddr,
    ) -> Result<InboundTarget, Error> {
        let pod = self.local_pod(pod).ok_or(Error::ConnectionRefused(to))?;
        self.authorize_ingress(&pod, Originator::Remote(from.ip()), to).await?;
        Ok(InboundTarget::Pod { permit: self.reserve_backlog(&pod, to).await?, to, from })
    }

    /// Connects to a Service or an address. For a scale-to-zero Service, also returns the load guard.
    pub(super) fn open_connection<'a>(
        &'a self,
        originator: Originator<'a>,
        from: SocketAddr,
        to: SocketAddr,
    ) -> BoxFuture<'a, Result<(Io, Option<ConnectionGuard>), Error>> {
        // Boxed so that this large future does not inflate the future of every request that might connect.
        Box::pin(self.connect_service_or_address(originator, from, to))
    }

    async fn connect_service_or_address(
        &self,
        originator: Originator<'_>,
        from: SocketAddr,
        to: SocketAddr,
    ) -> Result<(Io, Option<ConnectionGuard>), Error> {
        self.hold_while(|| self.request_address(to.ip()) || self.request_node(to.ip())).await;
        let routes = self.routes();
        let picker = match routes.service(&to) {
            Some(route) if route.is_name_server => {
                return Ok((self.connect_name_server(originator, from, to, None).await?, None));
            }
            Some(route) => {
                let call = ServiceConnection { origin: Origin::Internal, client: from.ip(), to };
                EndpointPicker::new(self, route, call, |routes| routes.service(&to))
            }
            None if routes.is_service_ip(&to.ip()) => return Err(Error::ConnectionRefused(to)),
            None => return Ok((self.connect_address(&routes, originator, from, to).await?, None)),
        };
        // A connection that is held must not keep a snapshot alive.
        drop(routes);
        self.connect_service(picker, originator, from).await
    }

    /// Connects to an endpoint of a Service.
    async fn connect_service(
        &self,
        mut picker: EndpointPicker<'_, impl Fn(&Routes) -> Option<&Arc<PortRoute>>>,
        originator: Originator<'_>,
        from: SocketAddr,
    ) -> Result<(Io, Option<ConnectionGuard>), Error> {
        loop {
            let target = picker.pick().await?;
            match self.connect_address(&self.routes(), originator, from, target).await {
                Ok(io) => return Ok((io, picker.into_load_guard())),
                Err(error) => picker.back_off(error).await?,
            }
        }
    }

    /// Connects to a non-Service address, if egress and ingress policies allow it.
    async fn connect_address(
        &self,
        routes: &Routes,
        originator: Originator<'_>,
        from: SocketAddr,
        to: SocketAddr,
    ) -> Result<Io, Error> {
        match self.authorize_destination(routes, originator, to).await? {
            Some((pod, to)) => self.deliver_connection(&pod, to, from).await,
            // The destination's node may have been loaded meanwhile.
            None => self.connect_remote(&self.routes(), originator, from, to).await,
        }
    }

    /// Checks egress and ingress policies, and returns the local pod behind `to` with its listening address.
    /// `None` means that the destination is not local and egress to it is allowed.
    async fn authorize_destination(
        &self,
        routes: &Routes,
        originator: Originator<'_>,
        to: SocketAddr,
    ) -> Result<Option<(Arc<Pod>, SocketAddr)>, Error> {
        // A `hostNetwork` pod counts as the node, to which no policy applies.
        if let Some(host_network) = self.host_network_pod(to, false) {
            return Ok(Some(host_network));
        }
        // Before the policies, whose peers on that node arrive with its route.
        self.hold_while(|| self.request_node(to.ip())).await;
        self.authorize_egress(originator, to).await?;
        if routes.host_route(&to).is_some() {
            return Ok(None);
        }
        let Some(pod) = self.local_pod(to.ip()) else { return Ok(None) };
        self.authorize_ingress(&pod, originator, to).await?;
        Ok(Some((pod, to)))
    }

    /// Connects to an address that is not a local pod's.
    async fn connect_remote(
        &self,
        routes: &Routes,
        originator: Originator<'_>,
        from: SocketAddr,
        to: SocketAddr,
    ) -> Result<Io, Error> {
        if let Some(host) = routes.host_route(&to) {
            return self.connect_api_server(originator, host, from, to).await;
        }
        if to.ip() == crate::egress::HOST_ADDRESS {
            // Only for pods: an Ingress to an ExternalName must not open the port to the world.
            if !matches!(originator, Originator::Pod(_))
                || !self.inner.config.exposed_host_ports.contains(to.port()).await
            {
                return Err(Error::AccessDenied {
                    to,
                    reason: "the node does not list this port in --expose-host-ports".into(),
                });
            }
            return self.connect_host((Ipv4Addr::LOCALHOST, to.port()).into(), to).await;
        }
        let missing = || Error::Unreachable { to, reason: "no pod has this address".to_owned() };
        if self.pod_cidr_contains(to.ip()) {
            return Err(missing());
        }
        let config = &self.inner.config;
        let colocated = self.colocated_node(routes, to.ip()).filter(|_| !originator.is_host_network());
        let mut node = routes.node_by_pod_ip(&to.ip()).or(colocated).cloned();
        if node.is_none() && !originator.is_host_network() && self.is_in_cluster_pod_range(to.ip()) {
            // Boxed, since few connections take this path.
            node = Box::pin(self.await_node(to.ip())).await;
        }

        match node {
            Some(node) if node.name == config.node_name => Err(missing()),
            Some(node) => {
                // Policies identify a `hostNetwork` pod by the node's address.
                let client =
                    if originator.is_host_network() { Some(config.node_ip) } else { originator.client() };
                let header = Header { source: from, destination: to, client };
                self.connect_node(node, header).await
            }
            None => {
                if !originator.is_host_network() {
                    config.egress.check(to, &config.cluster_ranges)?;
                }
                self.connect_host(to, to).await
            }
        }
    }

    /// Whether `address` is in the cluster range from which this node, and so every node, has its pod CIDR.
    pub(super) fn is_in_cluster_pod_range(&self, address: IpAddr) -> bool {
        let pods = self.inner.pods.read();
        let Some(allocator) = &pods.allocator else { return false };
        let ranges = &self.inner.config.cluster_ranges;
        ranges.iter().any(|range| range.contains(&allocator.cidr()) && range.contains(&address))
    }

    /// Waits briefly for a sync that lists the node of a pod address, unless too many connections are held already.
    async fn await_node(&self, address: IpAddr) -> Option<Arc<NodeRoute>> {
        let _permit = self.inner.held_connections.try_acquire().ok()?;
        let find = || self.routes().node_by_pod_ip(&address).cloned();
        let mut syncs = self.inner.syncs.subscribe();
        self.timeout(UNKNOWN_NODE_GRACE, syncs.wait_for(|_| find().is_some())).await.ok()?.ok()?;
        find()
    }

    /// Tunnels a datagram to the node that owns its destination; `false` if there is no such node or no
    /// tunnel. Traffic sent `as_host` to other nodes on this machine needs no tunnel.
    pub(crate) fn tunnel_datagram(
        &self,
        routes: &Routes,
        header: Header,
        bytes: &Bytes,
        as_host: bool,
    ) -> bool {
        let to = header.destination.ip();
        if self.request_node(to) {
            // The datagram is dropped, as on a network that is still resolving an address.
            return true;
        }
        let colocated = self.colocated_node(routes, to).filter(|_| !as_host);
        let node = routes.node_by_pod_ip(&to).or(colocated);
        let node = node.filter(|node| node.name != self.inner.config.node_name);
        let (Some(node), Some(tunnels)) = (node, &self.inner.tunnels) else { return false };
        tunnels.send_datagram(node, (header, bytes.clone()), &self.inner.runtime);
        true
    }

    /// Checks that a datagram may leave the cluster. `as_host` bypasses the egress setting.
    pub(crate) fn check_cluster_egress(
        &self,
        routes: &Routes,
        to: SocketAddr,
        as_host: bool,
    ) -> Result<(), Error> {
        if self.pod_cidr_contains(to.ip()) || routes.is_service_ip(&to.ip()) {
            return Err(Error::ConnectionRefused(to));
        }
        if let Some(node) = routes.node_by_pod_ip(&to.ip()) {
            let reason = format!("this node has no tunnel to node {}", node.name);
            return Err(Error::Unreachable { to, reason });
        }
        if as_host {
            return Ok(());
        }
        self.inner.config.egress.check(to, &self.inner.config.cluster_ranges)
    }

    /// The host address to bind when a `hostNetwork` pod binds `address`.
    pub(crate) fn host_bind_address(&self, address: IpAddr) -> IpAddr {
        if address.is_loopback() { address } else { self.inner.config.node_ip }
    }

    /// Finds the `hostNetwork` pod listening at the node address `to`, and its address in the fabric.
    pub(crate) fn host_network_pod(&self, to: SocketAddr, is_udp: bool) -> Option<(Arc<Pod>, SocketAddr)> {
        let config = &self.inner.config;
        if !config.allow_host_network || to.ip() != config.node_ip {
            return None;
        }
        let pods = self.inner.pods.read();
        let mut host_network = pods.by_sandbox.values().filter(|pod| pod.spec.host_network);
        let pod = host_network.find(|pod| pod.is_listening_at(SocketAddr::new(pod.ip, to.port()), is_udp))?;
        Some((Arc::clone(pod), SocketAddr::new(pod.ip, to.port())))
    }

    /// Translates the destination of tunneled traffic: the node's own address maps to `hostNetwork` pods and
    /// host ports. UDP host ports are excluded, because replies would come from a different address.
    pub(crate) fn translate_destination(&self, to: SocketAddr, is_udp: bool) -> SocketAddr {
        if let Some((_, at)) = self.host_network_pod(to, is_udp) {
            return at;
        }
        let is_candidate = !is_udp && self.local_pod(to.ip()).is_none();
        if is_candidate { self.resolve_host_port(to, is_udp).unwrap_or(to) } else { to }
    }

    pub(super) fn pod_cidr_contains(&self, address: IpAddr) -> bool {
        let pods = self.inner.pods.read();
        pods.allocator.as_ref().is_some_and(|addresses| addresses.cidr().contains(&address))
    }

    /// Connects over the host's network; the guest sees `to`.
    pub(super) async fn connect_host(&self, host: SocketAddr, to: SocketAddr) -> Result<Io, Error> {
        self.dial_host(TcpStream::connect(host), to).await.map(Io::Host)
    }

    /// Runs `connect` on the fabric's runtime, with a timeout.
    pub(super) async fn dial_host(
        &self,
        connect: impl Future<Output = std::io::Result<TcpStream>> + Send + 'static,
        to: SocketAddr,
    ) -> Result<TcpStream, Error> {
        let dial = async move { tokio::time::timeout(CONNECT_TIMEOUT, connect).await };
        let dialled = AbortOnDropHandle::new(self.inner.runtime.spawn(dial)).await;
        let socket =
            dialled.map_err(|_| Error::NoRuntime)?.map_err(|_| Error::TimedOut(to))?.map_err(|error| {
                match error.kind() {
                    std::io::ErrorKind::ConnectionRefused => Error::ConnectionRefused(to),
                    std::io::ErrorKind::TimedOut => Error::TimedOut(to),
                    _ => Error::Unreachable { to, reason: error.to_string() },
                }
            })?;
        // Best effort: it only keeps small writes from waiting for acknowledgments.
        let _ = socket.set_nodelay(true);
        Ok(socket)
    }

    /// Connects to a pod of another node.
    async fn connect_node(&self, node: Arc<NodeRoute>, header: Header) -> Result<Io, Error> {
        let Header { source: from, destination: to, .. } = header;
        let Some(tunnels) = self.inner.tunnels.clone() else {
            return Err(Error::Unreachable { to, reason: "this node has no tunnel".to_owned() });
        };
        let (near, far) = pipe::pair();
        let (reply, opened) = oneshot::channel();
        self.runtime().spawn(async move {
            let connected = tokio::time::timeout(CONNECT_TIMEOUT, tunnels.connect(&node, header));
            match connected.await.unwrap_or(Err(Error::TimedOut(to))) {
                Ok(tunnel) => {
                    if reply.send(Ok(())).is_ok() {
                        splice(Stream::new(Io::Pipe(far), to, from, None), tunnel).await;
                    }
                }
                Err(error) => {
                    // The caller may have been canceled.
                    let _ = reply.send(Err(error));
                }
            }
        });
        opened.await.map_err(|_| Error::NoRuntime)??;
        Ok(Io::Pipe(near))
    }
}
