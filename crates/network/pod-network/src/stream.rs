//! A connected stream as seen by a guest, a probe or a node port: an in-memory pipe, a worker's socket pair, or a host
//! socket for traffic that leaves the cluster. Its addresses are always the fabric's, never the host's.

use std::fmt;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use coracle_util::budget::{Budget, Exhausted, Reservation, Resource};
use coracle_util::fair::{OriginGuard, Socket};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use crate::drain::Accepted;
use crate::load::ConnectionGuard;
use crate::peer::Peer;
use crate::pipe::PipeEnd;
use crate::ports::PortLease;
use crate::socket_pair::WorkerEnd;
use crate::traffic::Traffic;

/// What an idle socket is charged, in bytes.
const SOCKET_BYTES: u64 = 4 << 10;

/// Reserves the memory of an idle socket.
pub(crate) fn reserve_socket(budget: &Budget) -> Result<Reservation, Exhausted> {
    budget.reserve(Resource::NetworkBuffers, SOCKET_BYTES)
}

/// A bidirectional byte stream. `shutdown` half-closes it; dropping it closes it, with a
/// reset where input was left unread.
pub struct Stream {
    io: Io,
    local: SocketAddr,
    peer: SocketAddr,
    traffic: Option<Arc<Traffic>>,
    /// The memory of a guest's stream, and its descriptor if it has one.
    charge: Option<(Reservation, Option<Reservation>)>,
    /// Frees the source port on drop.
    _lease: Option<PortLease<Box<Stream>>>,
    /// Counts toward the load of a scale-to-zero Service.
    _load: Option<ConnectionGuard>,
    /// Delays the stop of the container that has accepted it.
    _accepted: Option<Accepted>,
}

/// The underlying transport.
#[derive(Debug)]
pub(crate) enum Io {
    Pipe(PipeEnd),
    Host(TcpStream),
    /// A pod's connection to an API server on this machine.
    Api {
        _source: Box<OriginGuard>,
        socket: TcpStream,
    },
    /// A connection from the host network.
    Inbound(Socket),
    /// A connection that the node relays to this worker, and who opened it.
    Relayed(WorkerEnd, Peer),
}

impl Stream {
    pub(crate) fn new(
        io: Io,
        local: SocketAddr,
        peer: SocketAddr,
        lease: Option<PortLease<Box<Self>>>,
    ) -> Self {
        Self { io, local, peer, traffic: None, charge: None, _lease: lease, _load: None, _accepted: None }
    }

    /// Holds the reservations for as long as the stream lives, and charges what it sends to the same budget.
    pub(crate) fn with_charge(
        mut self,
        mut buffers: Reservation,
        mut descriptor: Option<Reservation>,
    ) -> Self {
        if let Io::Pipe(end) = &self.io {
            let empty = buffers.budget().empty(Resource::NetworkBuffers);
            end.charge_to(std::mem::replace(&mut buffers, empty));
            descriptor = None;
        }
        self.charge = Some((buffers, descriptor));
        self
    }

    /// The budget that buffers for this stream are charged to.
    pub fn budget(&self) -> Budget {
        self.charge.as_ref().map(|(buffers, _)| buffers.budget().clone()).unwrap_or_default()
    }

    /// Counts this side's bytes in `traffic`.
    pub(crate) fn with_traffic_counter(mut self, traffic: Option<&Arc<Traffic>>) -> Self {
        self.traffic = traffic.cloned();
        self
    }

    /// Counts as load for as long as the stream lives.
    pub(crate) fn with_load_guard(mut self, load: Option<ConnectionGuard>) -> Self {
        self._load = load;
        self
    }

    /// Counts as an open connection of a container for as long as the stream lives.
    pub(crate) fn with_drain_guard(mut self, accepted: Option<Accepted>) -> Self {
        self._accepted = accepted;
        self
    }

    /// Separates the source port from the stream.
    pub(crate) fn take_lease(&mut self) -> Option<PortLease<Box<Self>>> {
        self._lease.take()
    }

    /// Stops counting as an open connection, and frees the source port.
    pub(crate) fn release_guards(&mut self) {
        self._lease = None;
        self._load = None;
        self._accepted = None;
    }

    /// Who opened a relayed connection, according to the node.
    pub(crate) fn relayed_peer(&self) -> Peer {
        if let Io::Relayed(_, peer) = self.io { peer } else { Peer::Other }
    }

    /// The Tokio runtime on which an in-memory connection was opened.
    pub(crate) fn client_runtime(&self) -> Option<tokio::runtime::Handle> {
        if let Io::Pipe(end) = &self.io { end.client_runtime() } else { None }
    }

    /// Re-registers a host socket with the current Tokio runtime, to avoid cross-thread wake-ups.
    ///
    /// # Errors
    /// If the socket cannot be registered.
    pub(crate) fn into_current_runtime(mut self) -> io::Result<Self> {
        if let Io::Host(socket) = self.io {
            self.io = Io::Host(TcpStream::from_std(socket.into_std()?)?);
        }
        Ok(self)
    }

    /// The address this side has in the fabric.
    pub fn local_addr(&self) -> SocketAddr {
        self.local
    }

    /// The address that was dialed, or that the connection came from.
    pub fn peer_addr(&self) -> SocketAddr {
        self.peer
    }

    /// Closes with a reset: the peer's reads fail after any data in flight.
    pub fn abort(self) {
        match self.io {
            Io::Pipe(end) => end.abort(),
            Io::Relayed(end, _) => end.abort(),
            // If these fail, the peer gets a graceful close instead.
            Io::Host(ref socket) | Io::Api { ref socket, .. } => _ = socket.set_zero_linger(),
            Io::Inbound(socket) => _ = socket.with_stream(TcpStream::set_zero_linger),
        }
    }
}

impl fmt::Debug for Stream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Stream({} -> {})", self.local, self.peer)
    }
}

impl AsyncRead for Stream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = buf.filled().len();
        let polled = match &mut this.io {
            Io::Pipe(end) => end.poll_read(cx, buf),
            Io::Relayed(end, _) => end.poll_read(cx, buf),
            Io::Host(socket) | Io::Api { socket, .. } => Pin::new(socket).poll_read(cx, buf),
            Io::Inbound(socket) => Pin::new(socket).poll_read(cx, buf),
        };
        if let Some(traffic) = &this.traffic {
            traffic.add_received(buf.filled().len() - before);
        }
        polled
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(data)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let polled = match (&mut this.io, parts) {
            (Io::Pipe(end), _) => end.poll_write(cx, parts),
            (Io::Relayed(end, _), _) => end.poll_write(cx, parts),
            (Io::Host(socket) | Io::Api { socket, .. }, [only]) => Pin::new(socket).poll_write(cx, only),
            (Io::Inbound(socket), [only]) => Pin::new(socket).poll_write(cx, only),
            (Io::Host(socket) | Io::Api { socket, .. }, _) => Pin::new(socket).poll_write_vectored(cx, parts),
            (Io::Inbound(socket), _) => Pin::new(socket).poll_write_vectored(cx, parts),
        };
        if let (Some(traffic), Poll::Ready(Ok(bytes))) = (&this.traffic, &polled) {
            traffic.add_sent(*bytes);
        }
        polled
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.get_mut().io {
            Io::Pipe(_) | Io::Relayed(..) => Poll::Ready(Ok(())),
            Io::Host(socket) | Io::Api { socket, .. } => Pin::new(socket).poll_flush(cx),
            Io::Inbound(socket) => Pin::new(socket).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.get_mut().io {
            Io::Pipe(end) => {
                end.close_write();
                Poll::Ready(Ok(()))
            }
            Io::Relayed(end, _) => {
                end.close_write();
                Poll::Ready(Ok(()))
            }
            // Closing first would leave the port in `TIME_WAIT`. TLS signals the end of the data by itself.
            Io::Api { .. } => Poll::Ready(Ok(())),
            Io::Host(socket) => Pin::new(socket).poll_shutdown(cx),
            Io::Inbound(socket) => Pin::new(socket).poll_shutdown(cx),
        }
    }
}
