//! A worker's proxies for a container's sockets. [`crate::PodNet`] documents the operations.

use std::fmt;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use coracle_util::budget::{Budget, Resource};
use coracle_util::ipc::Channel;
use futures::StreamExt as _;
use futures::stream::{BoxStream, unfold};
use parking_lot::Mutex;
use rustix::io::{Errno, retry_on_intr};
use rustix::net::{RecvFlags, SendFlags, Shutdown};
use serde::de::DeserializeOwned;
use tokio::io::AsyncReadExt as _;

use super::protocol::{Connection, NAME_BYTES_MAX, Request};
use crate::datagram::{DATAGRAM_BYTES_MAX, Datagram};
use crate::error::{Error, NO_DESCRIPTOR};
use crate::proxied_names::Intent;
use crate::socket_pair::{FramedSocket, WorkerEnd};
use crate::stream::{Io, Stream, reserve_socket};

/// The node is trusted.
const RESPONSE_BYTES_MAX: usize = usize::MAX;
/// Delay before repeating a drain that failed for lack of resources.
const RETRY_DELAY: Duration = Duration::from_millis(50);

type Response<T> = Result<(T, Option<OwnedFd>), Error>;

#[derive(Debug)]
pub(crate) struct RemoteNet {
    pub(crate) ip: IpAddr,
    channel: Channel,
    budget: Budget,
    has_accepted: AtomicBool,
    /// Saves a call for each datagram.
    has_waited_for_policies: AtomicBool,
}

impl RemoteNet {
    pub(crate) fn new(channel: Channel, ip: IpAddr, budget: Budget) -> Self {
        Self { ip, channel, budget, has_accepted: false.into(), has_waited_for_policies: false.into() }
    }

    pub(crate) fn bind(self: &Arc<Self>, address: IpAddr, port: u16) -> Result<RemotePort, Error> {
        Ok(self.open_port(&Request::Bind((address, port).into()))?.0)
    }

    pub(crate) fn bind_datagrams(
        self: &Arc<Self>,
        address: IpAddr,
        port: u16,
    ) -> Result<RemoteDatagramSocket, Error> {
        let (port, socket) = self.open_port(&Request::BindDatagrams((address, port).into()))?;
        let datagrams = unfold(Channel::from(socket.ok_or(NO_DESCRIPTOR)?), |mut channel| async {
            let ((from, length), _) = channel.receive(RESPONSE_BYTES_MAX).await.ok()?;
            let mut bytes = vec![0; length];
            channel.read_exact(&mut bytes).await.ok()?;
            Some((Datagram { from, bytes: bytes.into() }, channel))
        });
        Ok(Receiver { port, incoming: Mutex::new(datagrams.fuse().boxed()) })
    }

    pub(crate) async fn connect(&self, to: SocketAddr, intent: Intent) -> Result<Stream, Error> {
        self.open_stream(self.call(&Request::Connect(to, intent)).await, None)
    }

    pub(crate) async fn lookup(&self, name: &str) -> Result<Vec<IpAddr>, Error> {
        if name.len() > NAME_BYTES_MAX {
            return Err(Error::NameNotFound(name.to_owned()));
        }
        Ok(self.call(&Request::Lookup(name.to_owned())).await?.0)
    }

    pub(crate) fn list_sockets(&self, is_udp: bool) -> Result<Vec<SocketAddr>, Error> {
        let call = self.channel.dial_blocking().map_err(call_error)?;
        Ok(exchange_blocking(&call, &Request::ListSockets { is_udp }, &[])?.0)
    }

    pub(crate) async fn wait_for_policies(&self) {
        let has_waited = &self.has_waited_for_policies;
        if !has_waited.load(Ordering::Relaxed) && self.call::<()>(&Request::WaitForPolicies).await.is_ok() {
            has_waited.store(true, Ordering::Relaxed);
        }
    }

    pub(crate) async fn wait_until_unrouted(&self) {
        self.wait(|has_accepted| Request::WaitUntilUnrouted { has_accepted }).await;
    }

    pub(crate) async fn drain(&self) {
        self.wait(|has_accepted| Request::Drain { has_accepted }).await;
    }

    async fn wait(&self, request: fn(bool) -> Request) {
        let request = request(self.has_accepted.load(Ordering::Relaxed));
        let attempt =
            || async { exchange::<()>(&self.channel.dial().await.map_err(call_error)?, &request).await };
        while matches!(attempt().await, Err(Error::Exhausted(_))) {
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    async fn call<T: DeserializeOwned>(&self, request: &Request) -> Response<T> {
        // A guest can leave a response unread after the node has released its charge for the call.
        let _charge = (reserve_socket(&self.budget)?, self.budget.reserve(Resource::Descriptors, 1)?);
        exchange(&self.channel.dial().await.map_err(call_error)?, request).await
    }

    fn open_port(self: &Arc<Self>, request: &Request) -> Response<RemotePort> {
        let call = Arc::new(self.channel.dial_blocking().map_err(call_error)?);
        let (address, socket) = exchange_blocking(&call, request, &[])?;
        Ok((RemotePort { net: Arc::clone(self), call, address }, socket))
    }

    fn open_stream(&self, response: Response<Connection>, port: Option<RemotePort>) -> Result<Stream, Error> {
        let (Connection { local, remote, peer }, socket) = response?;
        let buffers = reserve_socket(&self.budget)?;
        let descriptor = self.budget.reserve(Resource::Descriptors, 1)?;
        let socket = FramedSocket::new(socket.ok_or(NO_DESCRIPTOR)?, &self.budget).or(Err(NO_DESCRIPTOR))?;
        let end = WorkerEnd::new(socket, port.map(|port| Box::new(port) as _));
        Ok(Stream::new(Io::Worker(end, peer), local, remote, None).with_charge(buffers, Some(descriptor)))
    }
}

/// A port that the node holds for this worker.
#[derive(Debug)]
pub(crate) struct RemotePort {
    net: Arc<RemoteNet>,
    call: Arc<Channel>,
    address: SocketAddr,
}

impl RemotePort {
    pub(crate) fn local_addr(&self) -> SocketAddr {
        self.address
    }

    pub(crate) fn listen(self, backlog: usize) -> Result<RemoteListener, Error> {
        exchange_blocking::<()>(&self.call, &Request::Listen { backlog }, &[])?;
        let connections = unfold(Arc::clone(&self.call), |call| async {
            match call.receive(RESPONSE_BYTES_MAX).await {
                // Only this error consumes one message and leaves the call usable.
                Err(error) if Errno::from_io_error(&error) != Some(Errno::MFILE) => None,
                received => Some((into_response(received), call)),
            }
        });
        Ok(Receiver { port: self, incoming: Mutex::new(connections.fuse().boxed()) })
    }

    pub(crate) async fn connect(self, to: SocketAddr, intent: Intent) -> Result<Stream, Error> {
        let response = exchange(&self.call, &Request::Connect(to, intent)).await;
        Arc::clone(&self.net).open_stream(response, Some(self))
    }
}

impl Drop for RemotePort {
    /// Waits until the node has freed the port, so that it can be bound again at once.
    fn drop(&mut self) {
        let mut discard = || rustix::net::recv(&self.call, &mut [0; 512], RecvFlags::empty());
        if rustix::net::shutdown(&self.call, Shutdown::Write).is_ok() {
            while let Ok((1.., _)) = retry_on_intr(&mut discard) {}
        }
    }
}

/// A port at which connections or datagrams arrive.
pub(crate) struct Receiver<T> {
    port: RemotePort,
    /// Retains a partial message between polls. The mutex only makes it `Sync`.
    incoming: Mutex<BoxStream<'static, T>>,
}

pub(crate) type RemoteListener = Receiver<Response<Connection>>;
pub(crate) type RemoteDatagramSocket = Receiver<Datagram>;

impl<T> Receiver<T> {
    pub(crate) fn local_addr(&self) -> SocketAddr {
        self.port.address
    }

    pub(crate) fn poll_receive(&mut self, cx: &mut Context<'_>) -> Poll<Result<T, Error>> {
        self.incoming.get_mut().poll_next_unpin(cx).map(|next| next.ok_or(Error::Detached))
    }
}

impl RemoteListener {
    pub(crate) fn poll_accept(&mut self, cx: &mut Context<'_>) -> Poll<Result<Stream, Error>> {
        loop {
            let response = ready!(self.poll_receive(cx))?;
            let RemotePort { net, call, .. } = &self.port;
            net.has_accepted.store(true, Ordering::Relaxed);
            // If the node has closed the call, a later poll reports it.
            let _ = rustix::net::send(call, &[0], SendFlags::DONTWAIT);
            // A connection that exceeds the budget is reset; its client can retry.
            if let Ok(stream) = net.open_stream(response, None) {
                return Poll::Ready(Ok(stream));
            }
        }
    }
}

impl RemoteDatagramSocket {
    pub(crate) fn send(&mut self, bytes: Bytes, to: SocketAddr) -> Result<(), Error> {
        if bytes.len() > DATAGRAM_BYTES_MAX {
            return Err(Error::Unreachable { to, reason: "the datagram is too large".to_owned() });
        }
        exchange_blocking::<()>(&self.port.call, &Request::Send { to, length: bytes.len() }, &bytes).map(drop)
    }
}

impl<T> fmt::Debug for Receiver<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Receiver({})", self.port.address)
    }
}

async fn exchange<T: DeserializeOwned>(call: &Channel, request: &Request) -> Response<T> {
    send_request(call, request, &[]);
    into_response(call.receive(RESPONSE_BYTES_MAX).await)
}

fn exchange_blocking<T: DeserializeOwned>(call: &Channel, request: &Request, payload: &[u8]) -> Response<T> {
    send_request(call, request, payload);
    into_response(call.receive_blocking(RESPONSE_BYTES_MAX))
}

/// Leaves errors to the following receive, because the node can reject a call before its request is sent.
fn send_request(call: &Channel, request: &Request, payload: &[u8]) {
    if request.send(call, payload).is_err() {
        call.close();
    }
}

fn into_response<T>(received: io::Result<(Result<T, Error>, Vec<OwnedFd>)>) -> Response<T> {
    let (result, mut descriptors) = received.map_err(call_error)?;
    Ok((result?, descriptors.pop()))
}

fn call_error(error: io::Error) -> Error {
    match error.kind() {
        ErrorKind::UnexpectedEof | ErrorKind::BrokenPipe | ErrorKind::ConnectionReset => Error::Detached,
        _ => NO_DESCRIPTOR,
    }
}
