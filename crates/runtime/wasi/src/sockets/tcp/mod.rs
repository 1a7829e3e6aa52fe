//! `wasi:sockets/tcp`: the state machine of a socket, over the pod's network.
//!
//! Bind, listen and close complete immediately on that network, so `start` does the work and `finish` only
//! completes WASI's protocol. Buffer sizes and keep-alive do not apply to in-memory connections: the values
//! are stored and returned, but have no effect.

mod p3;

use std::future::{Future, poll_fn};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use coracle_pod_network::{BACKLOG_DEFAULT, BoundSocket, Error, Listener, PodNet, Stream};
use parking_lot::Mutex;
use wasmtime::component::Resource;
use wasmtime_wasi::async_trait;
use wasmtime_wasi::p2::bindings::sockets::network::{ErrorCode, IpAddressFamily, IpSocketAddress, Network};
use wasmtime_wasi::p2::bindings::sockets::tcp::{Host, HostTcpSocket, ShutdownType};
use wasmtime_wasi::p2::bindings::sockets::tcp_create_socket;
use wasmtime_wasi::p2::{DynInputStream, DynOutputStream, DynPollable, Pollable, SocketResult, TcpSocket};

use super::stream::{Reader, Writer, split};
use super::{Sockets, check_address, check_nonzero, error_code, retag, retag_owned};
use crate::process::Incoming;

/// The default `receive-buffer-size` and `send-buffer-size`.
const BUFFER_BYTES_DEFAULT: u64 = 64 << 10;
const SECOND_NS: u64 = 1_000_000_000;

type Connecting = Pin<Box<dyn Future<Output = Result<Stream, Error>> + Send>>;
type Streams = (Resource<DynInputStream>, Resource<DynOutputStream>);

/// A guest's socket.
pub(super) struct Socket {
    family: IpAddressFamily,
    state: State,
    in_progress: Option<Operation>,
    backlog: usize,
    options: Options,
}

enum State {
    Unbound,
    Bound(BoundSocket),
    Connecting(Connecting),
    /// The result of connecting, until `finish-connect` returns it.
    ConnectReady(Result<Box<Stream>, ErrorCode>),
    Connected(Connection),
    /// Bound to the address at which the parent process listens.
    Inherited(Arc<Incoming>),
    Listening(Arc<Incoming>),
    /// Listening with WASI 0.3, which shares the listener with the stream of connections.
    Accepting(Arc<Mutex<Listener>>),
    Closed,
}

struct Connection {
    local: SocketAddr,
    peer: SocketAddr,
    /// With WASI 0.3, each half moves to the stream that uses it.
    reader: Option<Reader>,
    writer: Option<Writer>,
}

/// An operation between its `start` and its `finish`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Operation {
    Bind,
    Connect,
    Listen,
}

#[derive(Clone, Copy)]
struct Options {
    keep_alive: bool,
    keep_alive_idle_ns: u64,
    keep_alive_interval_ns: u64,
    keep_alive_count: u32,
    hop_limit: u8,
    receive_buffer_bytes: u64,
    send_buffer_bytes: u64,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            keep_alive: false,
            keep_alive_idle_ns: 7_200 * SECOND_NS,
            keep_alive_interval_ns: 75 * SECOND_NS,
            keep_alive_count: 9,
            hop_limit: 64,
            receive_buffer_bytes: BUFFER_BYTES_DEFAULT,
            send_buffer_bytes: BUFFER_BYTES_DEFAULT,
        }
    }
}

impl Socket {
    fn new(family: IpAddressFamily) -> Self {
        Self {
            family,
            state: State::Unbound,
            in_progress: None,
            backlog: BACKLOG_DEFAULT,
            options: Options::default(),
        }
    }

    fn start(&mut self, operation: Operation) -> Result<(), ErrorCode> {
        match self.in_progress {
            Some(_) => Err(ErrorCode::ConcurrencyConflict),
            None => {
                self.in_progress = Some(operation);
                Ok(())
            }
        }
    }

    fn finish(&mut self, operation: Operation) -> Result<(), ErrorCode> {
        if self.in_progress != Some(operation) {
            return Err(ErrorCode::NotInProgress);
        }
        self.in_progress = None;
        Ok(())
    }

    fn check_idle(&self) -> Result<(), ErrorCode> {
        match self.in_progress {
            Some(_) => Err(ErrorCode::ConcurrencyConflict),
            None => Ok(()),
        }
    }

    fn bind(&mut self, net: &PodNet, address: SocketAddr) -> Result<(), ErrorCode> {
        if !matches!(self.state, State::Unbound) {
            return Err(ErrorCode::InvalidState);
        }
        self.check_unicast(address)?;
        self.state =
            State::Bound(net.bind(address.ip(), address.port()).map_err(|error| error_code(&error))?);
        Ok(())
    }

    /// Starts to connect. [`Self::poll`] continues.
    fn connect(&mut self, net: PodNet, peer: SocketAddr) -> Result<(), ErrorCode> {
        self.check_unicast(peer)?;
        if peer.port() == 0 || peer.ip().is_unspecified() {
            return Err(ErrorCode::InvalidArgument);
        }
        self.state = State::Connecting(match self.take_bound() {
            Ok(bound) => Box::pin(bound.connect(peer)),
            Err(_) if matches!(self.state, State::Unbound) => {
                Box::pin(async move { net.connect(peer).await })
            }
            Err(code) => return Err(code),
        });
        Ok(())
    }

    fn listen(&mut self) -> Result<Listener, ErrorCode> {
        self.take_bound()?.listen(self.backlog).map_err(|error| error_code(&error))
    }

    /// Closes a bound socket and returns its port.
    fn take_bound(&mut self) -> Result<BoundSocket, ErrorCode> {
        match std::mem::replace(&mut self.state, State::Closed) {
            State::Bound(bound) => Ok(bound),
            other => {
                self.state = other;
                Err(ErrorCode::InvalidState)
            }
        }
    }

    fn check_unicast(&self, address: SocketAddr) -> Result<(), ErrorCode> {
        if address.ip().is_multicast() || address.ip() == std::net::Ipv4Addr::BROADCAST {
            return Err(ErrorCode::InvalidArgument);
        }
        check_address(self.family, address)
    }

    /// Drives a pending connect. Ready once there is a result.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        match &mut self.state {
            State::Connecting(connecting) => match connecting.as_mut().poll(cx) {
                Poll::Pending => Poll::Pending,
                Poll::Ready(result) => {
                    let result = result.map(Box::new).map_err(|error| error_code(&error));
                    self.state = State::ConnectReady(result);
                    Poll::Ready(())
                }
            },
            _ => Poll::Ready(()),
        }
    }

    fn poll_now(&mut self) {
        let _ = self.poll(&mut Context::from_waker(Waker::noop()));
    }
}

#[async_trait]
impl Pollable for Socket {
    async fn ready(&mut self) {
        match &self.state {
            // Until `finish-listen`, the guest waits for that operation rather than for a connection.
            State::Listening(incoming) if self.in_progress.is_none() => incoming.ready().await,
            _ => poll_fn(|cx| self.poll(cx)).await,
        }
    }
}

impl Sockets<'_> {
    fn socket(&mut self, this: &Resource<TcpSocket>) -> SocketResult<&mut Socket> {
        Ok(self.table.get_mut(&retag::<_, Socket>(this))?)
    }

    /// The listener of the parent process at `address`.
    fn inherited(&self, address: SocketAddr) -> Option<Arc<Incoming>> {
        let spawner = self.spawner?;
        spawner.container.processes().get(spawner.process.parent)?.listeners.find(address)
    }

    /// Makes `socket` the owner of a connection's two streams.
    fn attach(&mut self, socket: &Resource<Socket>, stream: Stream) -> SocketResult<Streams> {
        let local = stream.local_addr();
        let peer = stream.peer_addr();
        let (reader, writer) = split(stream);
        let input: DynInputStream = Box::new(reader.clone());
        let output: DynOutputStream = Box::new(writer.clone());
        let input = self.table.push_child(input, socket)?;
        let output = self.table.push_child(output, socket)?;
        self.table.get_mut(socket)?.state =
            State::Connected(Connection { local, peer, reader: Some(reader), writer: Some(writer) });
        Ok((input, output))
    }
}

impl tcp_create_socket::Host for Sockets<'_> {
    fn create_tcp_socket(&mut self, family: IpAddressFamily) -> SocketResult<Resource<TcpSocket>> {
        Ok(retag_owned(&self.table.push(Socket::new(family))?))
    }
}

impl Host for Sockets<'_> {}

impl HostTcpSocket for Sockets<'_> {
    async fn start_bind(
        &mut self,
        this: Resource<TcpSocket>,
        network: Resource<Network>,
        local_address: IpSocketAddress,
    ) -> SocketResult<()> {
        self.table.get(&network)?;
        let address = SocketAddr::from(local_address);
        let net = self.net;
        let inherited = self.inherited(address);
        let socket = self.table.get_mut(&retag::<_, Socket>(&this))?;
        socket.check_idle()?;
        match (&socket.state, inherited) {
            (State::Unbound, Some(incoming)) => socket.state = State::Inherited(incoming),
            _ => socket.bind(net, address)?,
        }
        Ok(socket.start(Operation::Bind)?)
    }

    fn finish_bind(&mut self, this: Resource<TcpSocket>) -> SocketResult<()> {
        Ok(self.socket(&this)?.finish(Operation::Bind)?)
    }

    fn start_connect(
        &mut self,
        this: Resource<TcpSocket>,
        network: Resource<Network>,
        remote_address: IpSocketAddress,
    ) -> SocketResult<()> {
        self.table.get(&network)?;
        let peer = SocketAddr::from(remote_address);
        let net = self.net.clone();
        let socket = self.socket(&this)?;
        socket.check_idle()?;
        socket.connect(net, peer)?;
        Ok(socket.start(Operation::Connect)?)
    }

    fn finish_connect(&mut self, this: Resource<TcpSocket>) -> SocketResult<Streams> {
        let socket = self.socket(&this)?;
        if socket.in_progress != Some(Operation::Connect) {
            return Err(ErrorCode::NotInProgress.into());
        }
        socket.poll_now();
        if matches!(socket.state, State::Connecting(_)) {
            return Err(ErrorCode::WouldBlock.into());
        }
        socket.in_progress = None;
        match std::mem::replace(&mut socket.state, State::Closed) {
            State::ConnectReady(Ok(stream)) => self.attach(&retag(&this), *stream),
            State::ConnectReady(Err(code)) => Err(code.into()),
            _ => Err(ErrorCode::InvalidState.into()),
        }
    }

    async fn start_listen(&mut self, this: Resource<TcpSocket>) -> SocketResult<()> {
        let spawner = self.spawner;
        let socket = self.socket(&this)?;
        socket.check_idle()?;
        let incoming = match &socket.state {
            State::Inherited(incoming) => Arc::clone(incoming),
            _ => Incoming::new(socket.listen()?),
        };
        if let Some(spawner) = spawner {
            spawner.process.listeners.add(&incoming);
        }
        socket.state = State::Listening(incoming);
        Ok(socket.start(Operation::Listen)?)
    }

    fn finish_listen(&mut self, this: Resource<TcpSocket>) -> SocketResult<()> {
        Ok(self.socket(&this)?.finish(Operation::Listen)?)
    }

    fn accept(
        &mut self,
        this: Resource<TcpSocket>,
    ) -> SocketResult<(Resource<TcpSocket>, Resource<DynInputStream>, Resource<DynOutputStream>)> {
        let socket = self.socket(&this)?;
        socket.check_idle()?;
        let State::Listening(incoming) = &socket.state else {
            return Err(ErrorCode::InvalidState.into());
        };
        let stream = match incoming.accept() {
            None => return Err(ErrorCode::WouldBlock.into()),
            Some(Err(error)) => return Err(error_code(&error).into()),
            Some(Ok(stream)) => *stream,
        };
        let accepted = Socket { options: socket.options, ..Socket::new(socket.family) };
        let accepted = self.table.push(accepted)?;
        let (input, output) = self.attach(&accepted, stream)?;
        Ok((retag_owned(&accepted), input, output))
    }

    fn local_address(&mut self, this: Resource<TcpSocket>) -> SocketResult<IpSocketAddress> {
        match &self.socket(&this)?.state {
            State::Bound(bound) => Ok(bound.local_addr().into()),
            State::Inherited(incoming) | State::Listening(incoming) => Ok(incoming.address.into()),
            State::Accepting(listener) => Ok(listener.lock().local_addr().into()),
            State::Connected(connection) => Ok(connection.local.into()),
            _ => Err(ErrorCode::InvalidState.into()),
        }
    }

    fn remote_address(&mut self, this: Resource<TcpSocket>) -> SocketResult<IpSocketAddress> {
        match &self.socket(&this)?.state {
            State::Connected(connection) => Ok(connection.peer.into()),
            _ => Err(ErrorCode::InvalidState.into()),
        }
    }

    fn is_listening(&mut self, this: Resource<TcpSocket>) -> wasmtime::Result<bool> {
        let socket = self.table.get(&retag::<_, Socket>(&this))?;
        Ok(matches!(socket.state, State::Listening(_) | State::Accepting(_)))
    }

    fn address_family(&mut self, this: Resource<TcpSocket>) -> wasmtime::Result<IpAddressFamily> {
        Ok(self.table.get(&retag::<_, Socket>(&this))?.family)
    }

    fn set_listen_backlog_size(&mut self, this: Resource<TcpSocket>, value: u64) -> SocketResult<()> {
        let socket = self.socket(&this)?;
        let size = check_nonzero(value)?;
        match socket.state {
            // The backlog cannot be resized once listening.
            State::Listening(_) | State::Accepting(_) => Err(ErrorCode::NotSupported.into()),
            State::Unbound | State::Bound(_) | State::Inherited(_) => {
                socket.backlog = usize::try_from(size).unwrap_or(usize::MAX);
                Ok(())
            }
            _ => Err(ErrorCode::InvalidState.into()),
        }
    }

    fn keep_alive_enabled(&mut self, this: Resource<TcpSocket>) -> SocketResult<bool> {
        Ok(self.socket(&this)?.options.keep_alive)
    }

    fn set_keep_alive_enabled(&mut self, this: Resource<TcpSocket>, value: bool) -> SocketResult<()> {
        self.socket(&this)?.options.keep_alive = value;
        Ok(())
    }

    fn keep_alive_idle_time(&mut self, this: Resource<TcpSocket>) -> SocketResult<u64> {
        Ok(self.socket(&this)?.options.keep_alive_idle_ns)
    }

    fn set_keep_alive_idle_time(&mut self, this: Resource<TcpSocket>, value: u64) -> SocketResult<()> {
        self.socket(&this)?.options.keep_alive_idle_ns = check_nonzero(value)?;
        Ok(())
    }

    fn keep_alive_interval(&mut self, this: Resource<TcpSocket>) -> SocketResult<u64> {
        Ok(self.socket(&this)?.options.keep_alive_interval_ns)
    }

    fn set_keep_alive_interval(&mut self, this: Resource<TcpSocket>, value: u64) -> SocketResult<()> {
        self.socket(&this)?.options.keep_alive_interval_ns = check_nonzero(value)?;
        Ok(())
    }

    fn keep_alive_count(&mut self, this: Resource<TcpSocket>) -> SocketResult<u32> {
        Ok(self.socket(&this)?.options.keep_alive_count)
    }

    fn set_keep_alive_count(&mut self, this: Resource<TcpSocket>, value: u32) -> SocketResult<()> {
        self.socket(&this)?.options.keep_alive_count = check_nonzero(value)?;
        Ok(())
    }

    fn hop_limit(&mut self, this: Resource<TcpSocket>) -> SocketResult<u8> {
        Ok(self.socket(&this)?.options.hop_limit)
    }

    fn set_hop_limit(&mut self, this: Resource<TcpSocket>, value: u8) -> SocketResult<()> {
        self.socket(&this)?.options.hop_limit = check_nonzero(value)?;
        Ok(())
    }

    fn receive_buffer_size(&mut self, this: Resource<TcpSocket>) -> SocketResult<u64> {
        Ok(self.socket(&this)?.options.receive_buffer_bytes)
    }

    fn set_receive_buffer_size(&mut self, this: Resource<TcpSocket>, value: u64) -> SocketResult<()> {
        self.socket(&this)?.options.receive_buffer_bytes = check_nonzero(value)?;
        Ok(())
    }

    fn send_buffer_size(&mut self, this: Resource<TcpSocket>) -> SocketResult<u64> {
        Ok(self.socket(&this)?.options.send_buffer_bytes)
    }

    fn set_send_buffer_size(&mut self, this: Resource<TcpSocket>, value: u64) -> SocketResult<()> {
        self.socket(&this)?.options.send_buffer_bytes = check_nonzero(value)?;
        Ok(())
    }

    fn subscribe(&mut self, this: Resource<TcpSocket>) -> wasmtime::Result<Resource<DynPollable>> {
        wasmtime_wasi::p2::subscribe(self.table, retag::<_, Socket>(&this))
    }

    fn shutdown(&mut self, this: Resource<TcpSocket>, how: ShutdownType) -> SocketResult<()> {
        let State::Connected(connection) = &self.socket(&this)?.state else {
            return Err(ErrorCode::InvalidState.into());
        };
        if matches!(how, ShutdownType::Receive | ShutdownType::Both) {
            connection.reader.iter().for_each(Reader::shut_down);
        }
        if matches!(how, ShutdownType::Send | ShutdownType::Both) {
            connection.writer.iter().for_each(Writer::shut_down);
        }
        Ok(())
    }

    fn drop(&mut self, this: Resource<TcpSocket>) -> wasmtime::Result<()> {
        self.table.delete(retag_owned::<_, Socket>(&this))?;
        Ok(())
    }
}
