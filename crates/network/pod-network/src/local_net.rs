//! A pod's sockets in the node's process. [`crate::PodNet`] documents the operations.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use coracle_util::budget::{Reservation, Resource};
use futures::future::BoxFuture;
use tokio::sync::mpsc;

use crate::drain::Inbound;
use crate::error::Error;
use crate::fabric::{Allowlist, Fabric, LocalDatagramSocket};
use crate::pod::Pod;
use crate::port_owners::HostListener;
use crate::ports::PortLease;
use crate::proxied_names::Intent;
use crate::stream::{Stream, reserve_socket};
use crate::traffic::Traffic;

/// Retries when the ephemeral port chosen for a `hostNetwork` pod is already in use on the host.
const HOST_BIND_RETRIES_MAX: usize = 16;

#[derive(Clone)]
pub(crate) struct LocalNet {
    pub(crate) fabric: Fabric,
    pub(crate) pod: Arc<Pod>,
    pub(crate) traffic: Option<Arc<Traffic>>,
    pub(crate) inbound: Option<Arc<Inbound>>,
    pub(crate) allowlist: Option<Arc<Allowlist>>,
}

impl LocalNet {
    pub(crate) fn new(fabric: Fabric, pod: Arc<Pod>) -> Self {
        Self { fabric, pod, traffic: None, inbound: None, allowlist: None }
    }

    pub(crate) fn lookup<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Vec<IpAddr>, Error>> {
        match &self.allowlist {
            Some(allowlist) => Box::pin(self.fabric.lookup_allowed(allowlist, name)),
            None => Box::pin(self.fabric.lookup_from(&self.pod, name)),
        }
    }

    pub(crate) async fn drain(&self) {
        if let Some(inbound) = &self.inbound {
            inbound.drain().await;
        }
    }

    pub(crate) async fn wait_until_unrouted(&self) {
        if let Some(inbound) = &self.inbound {
            inbound.wait_until_unrouted().await;
        }
    }

    pub(crate) fn bind(&self, address: IpAddr, port: u16) -> Result<LocalPort, Error> {
        if !self.pod.is_own_address(address) {
            return Err(Error::AddressNotAvailable(address));
        }
        let lease = self.pod.ports.bind(address, port)?;
        Ok(LocalPort { net: self.clone(), lease })
    }

    pub(crate) fn bind_datagrams(&self, address: IpAddr, port: u16) -> Result<LocalDatagramSocket, Error> {
        if !self.pod.is_own_address(address) {
            return Err(Error::AddressNotAvailable(address));
        }
        let open = || {
            let lease = self.pod.datagram_ports.bind(address, port)?;
            LocalDatagramSocket::new(self.fabric.clone(), Arc::clone(&self.pod), lease, self.traffic.clone())
        };
        let mut opened = open();
        for _ in 0..HOST_BIND_RETRIES_MAX {
            if port != 0 || !matches!(opened, Err(Error::HostPort { .. })) {
                break;
            }
            opened = open();
        }
        Ok(opened?.with_allowlist(self.allowlist.clone()))
    }

    pub(crate) async fn connect_from(
        &self,
        to: SocketAddr,
        lease: Option<PortLease<Box<Stream>>>,
        intent: &Intent,
    ) -> Result<Stream, Error> {
        let budget = self.pod.budget();
        let buffers = reserve_socket(&budget)?;
        let descriptor = budget.reserve(Resource::Descriptors, 1)?;
        let stream = self.fabric.connect_from(&self.pod, to, lease, intent, self.allowlist.as_ref()).await?;
        Ok(stream.with_charge(buffers, Some(descriptor)).with_traffic_counter(self.traffic.as_ref()))
    }
}

impl fmt::Debug for LocalNet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PodNet({} {})", self.pod.spec.sandbox_id, self.pod.ip)
    }
}

#[derive(Debug)]
pub(crate) struct LocalPort {
    net: LocalNet,
    lease: PortLease<Box<Stream>>,
}

impl LocalPort {
    pub(crate) fn local_addr(&self) -> SocketAddr {
        (self.lease.address(), self.lease.port()).into()
    }

    pub(crate) fn listen(self, backlog: usize) -> Result<LocalListener, Error> {
        if self.net.allowlist.is_some() {
            let reason = "a container with allowed hosts may not listen".into();
            return Err(Error::AccessDenied { to: self.local_addr(), reason });
        }
        let charge = reserve_socket(&self.net.pod.budget())?;
        let queue = self.lease.listen(backlog, self.net.inbound.clone())?;
        let LocalNet { fabric, pod, traffic, inbound, .. } = self.net;
        let listening = SocketAddr::new(self.lease.address(), self.lease.port());
        let host_port = pod.spec.host_network.then(|| fabric.listen_on_host(&pod, listening)).transpose()?;
        Ok(LocalListener {
            queue,
            lease: self.lease,
            traffic,
            inbound,
            charge,
            is_for_worker: false,
            _host_port: host_port,
        })
    }

    pub(crate) async fn connect(self, to: SocketAddr, intent: &Intent) -> Result<Stream, Error> {
        let Self { net, lease } = self;
        net.connect_from(to, Some(lease), intent).await
    }
}

#[derive(Debug)]
pub(crate) struct LocalListener {
    queue: mpsc::Receiver<Box<Stream>>,
    lease: PortLease<Box<Stream>>,
    traffic: Option<Arc<Traffic>>,
    inbound: Option<Arc<Inbound>>,
    charge: Reservation,
    is_for_worker: bool,
    /// Keeps the port open on the host for a `hostNetwork` pod.
    _host_port: Option<Box<HostListener>>,
}

impl LocalListener {
    pub(crate) fn local_addr(&self) -> SocketAddr {
        (self.lease.address(), self.lease.port()).into()
    }

    /// Makes this a listener on which the node accepts ahead of a worker's guest. Accepting then does not imply that the
    /// container is serving, and leaves offers to the caller.
    pub(crate) fn for_worker(self) -> Self {
        Self { is_for_worker: true, ..self }
    }

    pub(crate) fn poll_accept(&mut self, cx: &mut Context<'_>) -> Poll<Result<Stream, Error>> {
        loop {
            let mut next = ready!(self.queue.poll_recv(cx)).ok_or(Error::Detached)?;
            if !self.is_for_worker {
                self.inbound.iter().for_each(|inbound| inbound.set_serving());
                next.accept_in_process();
            }

            // A socket that exceeds the budget or cannot be registered is closed; its client can retry.
            if let (Ok(buffers), Ok(stream)) =
                (reserve_socket(self.charge.budget()), next.into_current_runtime())
            {
                return Poll::Ready(Ok(stream
                    .with_charge(buffers, None)
                    .with_traffic_counter(self.traffic.as_ref())));
            }
        }
    }
}
