//! The TCP sockets of WASI 0.3. Their streams remain usable after the socket is dropped.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use coracle_pod_network::{Listener, Stream};
use parking_lot::Mutex;
use wasmtime::StoreContextMut;
use wasmtime::component::{
    Access, Accessor, Destination, Resource, StreamProducer, StreamReader, StreamResult,
};
use wasmtime_wasi::p2::bindings::sockets::network::IpAddressFamily as Family;
use wasmtime_wasi::p2::bindings::sockets::tcp::HostTcpSocket as P2;
use wasmtime_wasi::p2::{DynInputStream, DynOutputStream, StreamError};
use wasmtime_wasi::p3::bindings::sockets::types::{
    ErrorCode, HostTcpSocket, HostTcpSocketWithStore, IpAddressFamily, IpSocketAddress, TcpSocket,
};
use wasmtime_wasi::p3::sockets::{SocketError, SocketResult};

use super::{Connection, Options, Socket, State};
use crate::handles::{retag, retag_owned};
use crate::p3::{Completion, ReadStream, read_bytes, write_bytes};
use crate::sockets::p3::{error, family_from_p2, family_to_p2, socket_options};
use crate::sockets::{HasSockets, Sockets, any_address, split};

impl HostTcpSocket for Sockets<'_> {
    fn create(&mut self, family: IpAddressFamily) -> SocketResult<Resource<TcpSocket>> {
        Ok(retag_owned(&self.table.push(Socket::new(family_to_p2(family))).map_err(error)?))
    }

    async fn bind(&mut self, this: Resource<TcpSocket>, address: IpSocketAddress) -> SocketResult<()> {
        let net = self.net;
        self.socket(&retag(&this)).map_err(error)?.bind(net, address.into()).map_err(error)
    }

    fn get_local_address(&mut self, this: Resource<TcpSocket>) -> SocketResult<IpSocketAddress> {
        Ok(SocketAddr::from(P2::local_address(self, retag(&this)).map_err(error)?).into())
    }

    fn get_remote_address(&mut self, this: Resource<TcpSocket>) -> SocketResult<IpSocketAddress> {
        Ok(SocketAddr::from(P2::remote_address(self, retag(&this)).map_err(error)?).into())
    }

    fn get_is_listening(&mut self, this: Resource<TcpSocket>) -> wasmtime::Result<bool> {
        P2::is_listening(self, retag(&this))
    }

    fn get_address_family(&mut self, this: Resource<TcpSocket>) -> wasmtime::Result<IpAddressFamily> {
        P2::address_family(self, retag(&this)).map(family_from_p2)
    }

    fn set_listen_backlog_size(&mut self, this: Resource<TcpSocket>, value: u64) -> SocketResult<()> {
        P2::set_listen_backlog_size(self, retag(&this), value).map_err(error)
    }

    socket_options! { P2, TcpSocket,
        get_keep_alive_enabled = keep_alive_enabled, set_keep_alive_enabled: bool;
        get_keep_alive_idle_time = keep_alive_idle_time, set_keep_alive_idle_time: u64;
        get_keep_alive_interval = keep_alive_interval, set_keep_alive_interval: u64;
        get_keep_alive_count = keep_alive_count, set_keep_alive_count: u32;
        get_hop_limit = hop_limit, set_hop_limit: u8;
        get_receive_buffer_size = receive_buffer_size, set_receive_buffer_size: u64;
        get_send_buffer_size = send_buffer_size, set_send_buffer_size: u64;
    }

    fn drop(&mut self, this: Resource<TcpSocket>) -> wasmtime::Result<()> {
        P2::drop(self, retag_owned(&this))
    }
}

impl<T: Send> HostTcpSocketWithStore<T> for HasSockets {
    async fn connect(
        store: &Accessor<T, Self>,
        this: Resource<TcpSocket>,
        peer: IpSocketAddress,
    ) -> SocketResult<()> {
        store.with(|mut store| {
            let mut sockets = store.get();
            let net = sockets.net.clone();
            sockets.socket(&retag(&this)).map_err(error)?.connect(net, peer.into()).map_err(error)
        })?;
        poll_fn(|cx| {
            store.with(|mut store| poll_connected(store.get().socket(&retag(&this)).map_err(error)?, cx))
        })
        .await
    }

    async fn listen(
        mut store: Access<'_, T, Self>,
        this: Resource<TcpSocket>,
    ) -> SocketResult<StreamReader<Resource<TcpSocket>>> {
        let getter = store.getter();
        let mut sockets = store.get();
        let net = sockets.net;
        let socket = sockets.socket(&retag(&this)).map_err(error)?;
        if matches!(socket.state, State::Unbound) {
            socket.bind(net, any_address(socket.family)).map_err(error)?;
        }
        let listener = Arc::new(Mutex::new(socket.listen().map_err(error)?));
        socket.state = State::Accepting(Arc::clone(&listener));
        let connections = Connections { listener, family: socket.family, options: socket.options, getter };
        StreamReader::new(store, connections).map_err(SocketError::trap)
    }

    fn send(
        mut store: Access<'_, T, Self>,
        this: Resource<TcpSocket>,
        data: StreamReader<u8>,
    ) -> wasmtime::Result<Completion<ErrorCode>> {
        let writer = take_half(&mut store.get(), &this, |connection| connection.writer.take())?;
        write_bytes(store, data, writer.map(|writer| Box::new(writer) as DynOutputStream), stream_error)
    }

    fn receive(
        mut store: Access<'_, T, Self>,
        this: Resource<TcpSocket>,
    ) -> wasmtime::Result<ReadStream<u8, ErrorCode>> {
        let reader = take_half(&mut store.get(), &this, |connection| connection.reader.take())?;
        read_bytes(store, reader.map(|reader| Box::new(reader) as DynInputStream), stream_error)
    }
}

fn poll_connected(socket: &mut Socket, cx: &mut Context<'_>) -> Poll<SocketResult<()>> {
    ready!(socket.poll(cx));
    Poll::Ready(match std::mem::replace(&mut socket.state, State::Closed) {
        State::ConnectReady(result) => result.map(|stream| socket.state = connected(*stream)).map_err(error),
        _ => Err(ErrorCode::InvalidState.into()),
    })
}

fn connected(stream: Stream) -> State {
    let local = stream.local_addr();
    let peer = stream.peer_addr();
    let (reader, writer) = split(stream);
    State::Connected(Connection { local, peer, reader: Some(reader), writer: Some(writer) })
}

fn take_half<H>(
    sockets: &mut Sockets<'_>,
    this: &Resource<TcpSocket>,
    take: impl FnOnce(&mut Connection) -> Option<H>,
) -> wasmtime::Result<Result<H, ErrorCode>> {
    let state = &mut sockets.table.get_mut(&retag::<_, Socket>(this))?.state;
    let half = if let State::Connected(connection) = state { take(connection) } else { None };
    Ok(half.ok_or(ErrorCode::InvalidState))
}

fn stream_error(error: StreamError) -> ErrorCode {
    match error {
        StreamError::LastOperationFailed(error) => match error.downcast_ref().map(io::Error::kind) {
            Some(io::ErrorKind::OutOfMemory) => ErrorCode::OutOfMemory,
            _ => ErrorCode::ConnectionReset,
        },
        _ => ErrorCode::ConnectionBroken,
    }
}

/// The stream of a listener's connections.
struct Connections<T> {
    listener: Arc<Mutex<Listener>>,
    family: Family,
    options: Options,
    getter: fn(&mut T) -> Sockets<'_>,
}

impl<T: 'static> StreamProducer<T> for Connections<T> {
    type Item = Resource<TcpSocket>;
    type Buffer = Option<Self::Item>;

    fn poll_produce<'a>(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        mut store: StoreContextMut<'a, T>,
        mut destination: Destination<'a, Self::Item, Self::Buffer>,
        finish: bool,
    ) -> Poll<wasmtime::Result<StreamResult>> {
        let stream = match self.listener.lock().poll_accept(cx) {
            Poll::Pending if finish => return Poll::Ready(Ok(StreamResult::Cancelled)),
            Poll::Pending => return Poll::Pending,
            Poll::Ready(Err(_)) => return Poll::Ready(Ok(StreamResult::Dropped)),
            Poll::Ready(Ok(stream)) => stream,
        };
        let socket = Socket { state: connected(stream), options: self.options, ..Socket::new(self.family) };
        destination.set_buffer(Some(retag_owned(&(self.getter)(store.data_mut()).table.push(socket)?)));
        Poll::Ready(Ok(StreamResult::Completed))
    }
}
