//! `wasi:sockets/udp`: datagrams over the pod's network.
//!
//! A socket's incoming and outgoing streams share its state. Connecting only sets a filter, which restricts
//! datagrams to one peer.

mod p3;

use std::collections::VecDeque;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use coracle_pod_network::{DATAGRAM_BYTES_MAX, Datagram, DatagramSocket, Error, PodNet};
use parking_lot::Mutex;
use wasmtime::component::Resource;
use wasmtime_wasi::async_trait;
use wasmtime_wasi::p2::bindings::sockets::network::{ErrorCode, IpAddressFamily, IpSocketAddress, Network};
use wasmtime_wasi::p2::bindings::sockets::udp::{
    Host, HostIncomingDatagramStream, HostOutgoingDatagramStream, HostUdpSocket, IncomingDatagram,
    IncomingDatagramStream, OutgoingDatagram, OutgoingDatagramStream,
};
use wasmtime_wasi::p2::bindings::sockets::udp_create_socket;
use wasmtime_wasi::p2::{DynPollable, Pollable, SocketResult, UdpSocket};

use super::{Sockets, check_address, error_code};
use crate::handles::{retag, retag_owned};

/// Datagrams that one call may send or receive.
const DATAGRAMS_MAX: usize = 16;
/// The default send and receive buffer size.
const BUFFER_BYTES_DEFAULT: u64 = 208 << 10;

/// A guest's socket.
struct Socket {
    family: IpAddressFamily,
    bound: Option<Shared>,
    /// Between `start-bind` and `finish-bind`.
    is_binding: bool,
    hop_limit: u8,
    receive_buffer_bytes: u64,
    send_buffer_bytes: u64,
}

impl Socket {
    fn new(family: IpAddressFamily) -> Self {
        Self {
            family,
            bound: None,
            is_binding: false,
            hop_limit: 64,
            receive_buffer_bytes: BUFFER_BYTES_DEFAULT,
            send_buffer_bytes: BUFFER_BYTES_DEFAULT,
        }
    }

    fn bind(&mut self, net: &PodNet, address: SocketAddr) -> Result<Shared, ErrorCode> {
        if self.bound.is_some() {
            return Err(ErrorCode::InvalidState);
        }
        check_address(self.family, address)?;
        let socket = net.bind_datagrams(address.ip(), address.port()).map_err(|error| error_code(&error))?;
        let bound = Arc::new(Mutex::new(Bound {
            socket,
            peer: None,
            waiting: VecDeque::new(),
            turn: Arc::default(),
            receiver: None,
        }));
        Ok(Arc::clone(self.bound.insert(bound)))
    }

    fn check_peer(&self, peer: SocketAddr) -> Result<(), ErrorCode> {
        if peer.port() == 0 || peer.ip().is_unspecified() {
            return Err(ErrorCode::InvalidArgument);
        }
        check_address(self.family, peer)
    }
}

type Shared = Arc<Mutex<Bound>>;

struct Bound {
    socket: DatagramSocket,
    peer: Option<SocketAddr>,
    /// Taken from the socket by a poll, for the next `receive`.
    waiting: VecDeque<Result<Datagram, Error>>,
    /// Held by the WASI 0.3 task that is receiving, because the socket wakes only one.
    turn: Arc<tokio::sync::Mutex<()>>,
    /// That task.
    receiver: Option<std::task::Waker>,
}

impl Bound {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while self.waiting.is_empty() {
            match self.socket.poll_receive(cx) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(Ok(datagram)) if self.peer.is_some_and(|peer| peer != datagram.from) => {}
                Poll::Ready(next) => self.waiting.push_back(next),
            }
        }
        Poll::Ready(())
    }
}

struct Incoming(Shared);

struct Outgoing {
    socket: Shared,
    /// How many datagrams the last `check-send` allowed.
    permits: usize,
}

#[async_trait]
impl Pollable for Socket {
    async fn ready(&mut self) {}
}

#[async_trait]
impl Pollable for Incoming {
    async fn ready(&mut self) {
        poll_fn(|cx| self.0.lock().poll(cx)).await;
    }
}

#[async_trait]
impl Pollable for Outgoing {
    /// Sending never waits.
    async fn ready(&mut self) {}
}

impl Sockets<'_> {
    fn udp_socket(&mut self, this: &Resource<UdpSocket>) -> SocketResult<&mut Socket> {
        Ok(self.table.get_mut(&retag::<_, Socket>(this))?)
    }

    fn bound(&mut self, this: &Resource<UdpSocket>) -> SocketResult<Shared> {
        Ok(self.udp_socket(this)?.bound.clone().ok_or(ErrorCode::InvalidState)?)
    }
}

impl udp_create_socket::Host for Sockets<'_> {
    async fn create_udp_socket(&mut self, family: IpAddressFamily) -> SocketResult<Resource<UdpSocket>> {
        Ok(retag_owned(&self.table.push(Socket::new(family))?))
    }
}

impl Host for Sockets<'_> {}

impl HostUdpSocket for Sockets<'_> {
    async fn start_bind(
        &mut self,
        this: Resource<UdpSocket>,
        network: Resource<Network>,
        local_address: IpSocketAddress,
    ) -> SocketResult<()> {
        self.table.get(&network)?;
        let address = SocketAddr::from(local_address);
        let net = self.net;
        net.wait_for_policies().await;
        let socket = self.table.get_mut(&retag::<_, Socket>(&this))?;
        if socket.is_binding {
            return Err(ErrorCode::ConcurrencyConflict.into());
        }
        socket.bind(net, address)?;
        socket.is_binding = true;
        Ok(())
    }

    fn finish_bind(&mut self, this: Resource<UdpSocket>) -> SocketResult<()> {
        match std::mem::take(&mut self.udp_socket(&this)?.is_binding) {
            true => Ok(()),
            false => Err(ErrorCode::NotInProgress.into()),
        }
    }

    async fn stream(
        &mut self,
        this: Resource<UdpSocket>,
        remote_address: Option<IpSocketAddress>,
    ) -> SocketResult<(Resource<IncomingDatagramStream>, Resource<OutgoingDatagramStream>)> {
        let peer = remote_address.map(SocketAddr::from);
        if let Some(peer) = peer {
            self.udp_socket(&this)?.check_peer(peer)?;
        }
        let socket = self.bound(&this)?;
        if Arc::strong_count(&socket) > 2 {
            // The guest must drop its previous streams first.
            return Err(ErrorCode::InvalidState.into());
        }
        let mut bound = socket.lock();
        bound.peer = peer;
        bound.waiting.clear();
        drop(bound);
        let parent = retag::<_, Socket>(&this);
        let incoming = self.table.push_child(Incoming(Arc::clone(&socket)), &parent)?;
        let outgoing = self.table.push_child(Outgoing { socket, permits: 0 }, &parent)?;
        Ok((retag_owned(&incoming), retag_owned(&outgoing)))
    }

    fn local_address(&mut self, this: Resource<UdpSocket>) -> SocketResult<IpSocketAddress> {
        Ok(self.bound(&this)?.lock().socket.local_addr().into())
    }

    fn remote_address(&mut self, this: Resource<UdpSocket>) -> SocketResult<IpSocketAddress> {
        let peer = self.bound(&this)?.lock().peer;
        Ok(peer.ok_or(ErrorCode::InvalidState)?.into())
    }

    fn address_family(&mut self, this: Resource<UdpSocket>) -> wasmtime::Result<IpAddressFamily> {
        Ok(self.table.get(&retag::<_, Socket>(&this))?.family)
    }

    fn unicast_hop_limit(&mut self, this: Resource<UdpSocket>) -> SocketResult<u8> {
        Ok(self.udp_socket(&this)?.hop_limit)
    }

    fn set_unicast_hop_limit(&mut self, this: Resource<UdpSocket>, value: u8) -> SocketResult<()> {
        self.udp_socket(&this)?.hop_limit = super::check_nonzero(value)?;
        Ok(())
    }

    fn receive_buffer_size(&mut self, this: Resource<UdpSocket>) -> SocketResult<u64> {
        Ok(self.udp_socket(&this)?.receive_buffer_bytes)
    }

    fn set_receive_buffer_size(&mut self, this: Resource<UdpSocket>, value: u64) -> SocketResult<()> {
        self.udp_socket(&this)?.receive_buffer_bytes = super::check_nonzero(value)?;
        Ok(())
    }

    fn send_buffer_size(&mut self, this: Resource<UdpSocket>) -> SocketResult<u64> {
        Ok(self.udp_socket(&this)?.send_buffer_bytes)
    }

    fn set_send_buffer_size(&mut self, this: Resource<UdpSocket>, value: u64) -> SocketResult<()> {
        self.udp_socket(&this)?.send_buffer_bytes = super::check_nonzero(value)?;
        Ok(())
    }

    fn subscribe(&mut self, this: Resource<UdpSocket>) -> wasmtime::Result<Resource<DynPollable>> {
        wasmtime_wasi::p2::subscribe(self.table, retag::<_, Socket>(&this))
    }

    fn drop(&mut self, this: Resource<UdpSocket>) -> wasmtime::Result<()> {
        self.table.delete(retag_owned::<_, Socket>(&this))?;
        Ok(())
    }
}

impl HostIncomingDatagramStream for Sockets<'_> {
    fn receive(
        &mut self,
        this: Resource<IncomingDatagramStream>,
        max_results: u64,
    ) -> SocketResult<Vec<IncomingDatagram>> {
        let count = usize::try_from(max_results).unwrap_or(usize::MAX).min(DATAGRAMS_MAX);
        let mut socket = self.table.get(&retag::<_, Incoming>(&this))?.0.lock();
        let mut received = Vec::new();
        while received.len() < count && socket.poll(&mut Context::from_waker(Waker::noop())).is_ready() {
            match socket.waiting.pop_front() {
                Some(Ok(Datagram { from, bytes })) => {
                    received.push(IncomingDatagram { data: bytes.into(), remote_address: from.into() });
                }
                Some(Err(error)) if received.is_empty() => return Err(error_code(&error).into()),
                Some(Err(_)) | None => break,
            }
        }
        Ok(received)
    }

    fn subscribe(
        &mut self,
        this: Resource<IncomingDatagramStream>,
    ) -> wasmtime::Result<Resource<DynPollable>> {
        wasmtime_wasi::p2::subscribe(self.table, retag::<_, Incoming>(&this))
    }

    async fn drop(&mut self, this: Resource<IncomingDatagramStream>) -> wasmtime::Result<()> {
        self.table.delete(retag_owned::<_, Incoming>(&this))?;
        Ok(())
    }
}

impl HostOutgoingDatagramStream for Sockets<'_> {
    fn check_send(&mut self, this: Resource<OutgoingDatagramStream>) -> SocketResult<u64> {
        self.table.get_mut(&retag::<_, Outgoing>(&this))?.permits = DATAGRAMS_MAX;
        Ok(DATAGRAMS_MAX as u64)
    }

    fn send(
        &mut self,
        this: Resource<OutgoingDatagramStream>,
        datagrams: Vec<OutgoingDatagram>,
    ) -> SocketResult<u64> {
        let outgoing = self.table.get_mut(&retag::<_, Outgoing>(&this))?;
        if datagrams.len() > std::mem::take(&mut outgoing.permits) {
            return Err(wasmtime_wasi::p2::SocketError::trap(wasmtime::Error::msg(
                "the module sent more datagrams than the stream's check-send call permitted",
            )));
        }
        let mut socket = outgoing.socket.lock();
        let mut sent = 0;
        for datagram in datagrams {
            match send(&mut socket, datagram.data, datagram.remote_address.map(SocketAddr::from)) {
                Ok(()) => sent += 1,
                Err(code) if sent == 0 => return Err(code.into()),
                Err(_) => break,
            }
        }
        Ok(sent)
    }

    fn subscribe(
        &mut self,
        this: Resource<OutgoingDatagramStream>,
    ) -> wasmtime::Result<Resource<DynPollable>> {
        wasmtime_wasi::p2::subscribe(self.table, retag::<_, Outgoing>(&this))
    }

    async fn drop(&mut self, this: Resource<OutgoingDatagramStream>) -> wasmtime::Result<()> {
        self.table.delete(retag_owned::<_, Outgoing>(&this))?;
        Ok(())
    }
}

fn send(socket: &mut Bound, data: Vec<u8>, requested: Option<SocketAddr>) -> Result<(), ErrorCode> {
    let to = match (socket.peer, requested) {
        (Some(peer), None) => peer,
        (Some(peer), Some(requested)) if peer == requested => peer,
        (None, Some(requested)) if requested.port() != 0 && !requested.ip().is_unspecified() => requested,
        _ => return Err(ErrorCode::InvalidArgument),
    };
    if data.len() > DATAGRAM_BYTES_MAX {
        return Err(ErrorCode::DatagramTooLarge);
    }
    match socket.socket.send(data.into(), to) {
        // Only connected sockets report a refused datagram.
        Err(Error::ConnectionRefused(_)) if socket.peer.is_none() => Ok(()),
        sent => sent.map_err(|error| error_code(&error)),
    }
}
