//! A connected stream as seen by a guest, a probe or a node port: an in-memory pipe, a worker's socket pair, or a host
//! socket for traffic that leaves the cluster. Its addresses are always the fabric's, never the host's.

use std::fmt;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use coracle_util::budget::{Budget, Exhausted, Reservation, Resource};
use coracle_util::fair::{OriginGuard, Socket};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::drain::Accepted;
use crate::load::ConnectionGuard;
use crate::peer::Peer;
use crate::pipe::{self, PipeEnd};
use crate::ports::PortLease;
use crate::socket_pair::{DirectEnd, WorkerEnd};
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
    /// A connection that the node has passed to this worker, and who opened it.
    Worker(WorkerEnd, Peer),
    /// A gateway's connection to a worker.
    Direct(DirectEnd),
    /// A gateway's connection that waits in a backlog. Reads and writes wait until its [`Offer`] is accepted.
    Offered(oneshot::Receiver<Self>),
    /// The listener's side of [`Self::Offered`]. It must be accepted before use.
    Offer(Offer),
    /// No transport: reads and writes fail.
    Reset,
}

/// A connection whose transport the listener chooses: a pipe in the node's process, or a socket pair to a worker.
#[derive(Debug)]
pub(crate) struct Offer {
    client: oneshot::Sender<Io>,
    runtime: Handle,
}

impl Offer {
    /// Returns the client's side and the listener's. The client runs on `runtime`.
    pub(crate) fn pair(runtime: Handle) -> (Io, Io) {
        let (client, offered) = oneshot::channel();
        (Io::Offered(offered), Io::Offer(Self { client, runtime }))
    }

    pub(crate) fn runtime(&self) -> &Handle {
        &self.runtime
    }

    /// Gives the client its transport. If the client has given up, this closes the transport.
    pub(crate) fn accept(self, client_side: Io) {
        let _ = self.client.send(client_side);
    }
}

impl Io {
    /// Waits until an offered connection has its transport.
    fn poll_accepted(&mut self, cx: &mut Context<'_>) -> Poll<&mut Self> {
        if let Self::Offered(offered) = self {
            *self = ready!(Pin::new(offered).poll(cx)).unwrap_or(Self::Reset);
        }
        Poll::Ready(self)
    }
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

    /// Who opened a worker's connection, according to the node.
    pub(crate) fn reported_peer(&self) -> Peer {
        if let Io::Worker(_, peer) = self.io { peer } else { Peer::Other }
    }

    pub(crate) fn traffic_counter(&self) -> Option<Arc<Traffic>> {
        self.traffic.clone()
    }

    /// Takes the offer of a connection that has no transport yet.
    pub(crate) fn take_offer(&mut self) -> Option<Offer> {
        match std::mem::replace(&mut self.io, Io::Reset) {
            Io::Offer(offer) => Some(offer),
            io => {
                self.io = io;
                None
            }
        }
    }

    /// Connects a pipe, if the connection has no transport yet.
    pub(crate) fn accept_in_process(&mut self) {
        if let Some(offer) = self.take_offer() {
            let (near, far) = pipe::pair();
            self.io = Io::Pipe(far);
            offer.accept(Io::Pipe(near));
        }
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
            Io::Worker(end, _) => end.abort(),
            Io::Direct(end) => end.abort(),
            Io::Offered(_) | Io::Offer(_) | Io::Reset => {}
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
        let polled = match ready!(this.io.poll_accepted(cx)) {
            Io::Pipe(end) => end.poll_read(cx, buf),
            Io::Worker(end, _) => end.poll_read(cx, buf),
            Io::Direct(end) => end.poll_read(cx, buf),
            Io::Offered(_) | Io::Offer(_) | Io::Reset => reset(),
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
        let polled = match (ready!(this.io.poll_accepted(cx)), parts) {
            (Io::Pipe(end), _) => end.poll_write(cx, parts),
            (Io::Worker(end, _), _) => end.poll_write(cx, parts),
            (Io::Direct(end), _) => end.poll_write(cx, parts),
            (Io::Offered(_) | Io::Offer(_) | Io::Reset, _) => reset(),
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
            Io::Pipe(_) | Io::Worker(..) | Io::Direct(_) | Io::Offered(_) | Io::Offer(_) | Io::Reset => {
                Poll::Ready(Ok(()))
            }
            Io::Host(socket) | Io::Api { socket, .. } => Pin::new(socket).poll_flush(cx),
            Io::Inbound(socket) => Pin::new(socket).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match ready!(self.get_mut().io.poll_accepted(cx)) {
            Io::Pipe(end) => {
                end.close_write();
                Poll::Ready(Ok(()))
            }
            Io::Worker(end, _) => {
                end.close_write();
                Poll::Ready(Ok(()))
            }
            Io::Direct(end) => {
                end.close_write();
                Poll::Ready(Ok(()))
            }
            Io::Offered(_) | Io::Offer(_) | Io::Reset => reset(),
            // Closing first would leave the port in `TIME_WAIT`. TLS signals the end of the data by itself.
            Io::Api { .. } => Poll::Ready(Ok(())),
            Io::Host(socket) => Pin::new(socket).poll_shutdown(cx),
            Io::Inbound(socket) => Pin::new(socket).poll_shutdown(cx),
        }
    }
}

fn reset<T>() -> Poll<io::Result<T>> {
    Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()))
}
