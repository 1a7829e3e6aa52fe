//! The `sock_*` functions: preopened listeners and connections.
//!
//! WASI 0.1 cannot open sockets, so a container's declared TCP ports are preopened as listeners, from
//! descriptor 3 on. Connections are refused until the module first accepts or polls, so that probes fail for
//! a module that never serves.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::task::{Context, Poll, Waker};

use coracle_pod_network::{BoundSocket, Error, Listener, Stream};
use wasmtime_wasi::p2::{InputStream as _, OutputStream as _, StreamError};

use super::abi::{Errno, fdflags};
use super::descriptors::Descriptor;
use super::io::{read_stream, write_stream};
use super::{Call, Failure, Result};
use crate::sockets::{Reader, Writer, split};

/// Connections that wait to be accepted; more are refused (Linux's `SOMAXCONN`).
const BACKLOG: usize = 4096;
/// Maximum bytes per send. Guests continue after a short count.
const CHUNK_BYTES: usize = 64 << 10;

/// `riflags`: read without consuming.
const RECV_PEEK: u32 = 1;
/// `riflags`: wait until the buffer is full.
const RECV_WAITALL: u32 = 2;

/// A listener. It starts non-blocking: Go assumes that a blocking descriptor cannot be polled, and
/// would serve one connection at a time.
pub(super) struct ListeningSocket {
    state: State,
    is_blocking: bool,
}

enum State {
    /// The guest has not accepted or polled yet.
    Bound(BoundSocket),
    Listening {
        listener: Listener,
        next: Option<Box<Stream>>,
    },
    Failed,
}

impl From<BoundSocket> for ListeningSocket {
    fn from(bound: BoundSocket) -> Self {
        Self { state: State::Bound(bound), is_blocking: false }
    }
}

impl ListeningSocket {
    /// Starts listening immediately.
    pub(super) fn listen(bound: BoundSocket) -> std::result::Result<Self, Error> {
        let state = State::Listening { listener: bound.listen(BACKLOG)?, next: None };
        Ok(Self { state, is_blocking: false })
    }

    /// Frees the socket's port if it is `port` and the guest has not accepted or polled yet.
    pub(super) fn release_if_unused(&mut self, port: u16) {
        if matches!(&self.state, State::Bound(bound) if bound.local_addr().port() == port) {
            self.state = State::Failed;
        }
    }

    pub(super) fn local_addr(&self) -> Option<SocketAddr> {
        match &self.state {
            State::Bound(bound) => Some(bound.local_addr()),
            State::Listening { listener, .. } => Some(listener.local_addr()),
            State::Failed => None,
        }
    }

    pub(super) fn is_blocking(&self) -> bool {
        self.is_blocking
    }

    pub(super) fn set_blocking(&mut self, is_blocking: bool) {
        self.is_blocking = is_blocking;
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<()>> {
        if matches!(self.state, State::Bound(_))
            && let State::Bound(bound) = std::mem::replace(&mut self.state, State::Failed)
        {
            let listener = bound.listen(BACKLOG).map_err(|error| Errno::from(&error))?;
            self.state = State::Listening { listener, next: None };
        }
        let State::Listening { listener, next } = &mut self.state else {
            return Poll::Ready(Err(Errno::Inval.into()));
        };
        if next.is_none() {
            match std::task::ready!(listener.poll_accept(cx)) {
                Ok(stream) => *next = Some(Box::new(stream)),
                Err(error) => return Poll::Ready(Err(Errno::from(&error).into())),
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Waits for a connection or an error.
    pub(super) async fn ready(&mut self) {
        let _ = poll_fn(|cx| self.poll(cx)).await;
    }

    async fn accept(&mut self) -> Result<Stream> {
        if self.is_blocking {
            poll_fn(|cx| self.poll(cx)).await?;
        } else if let Poll::Ready(outcome) = self.poll(&mut Context::from_waker(Waker::noop())) {
            outcome?;
        }
        match &mut self.state {
            State::Listening { next, .. } => {
                next.take().map(|stream| *stream).ok_or_else(|| Errno::Again.into())
            }
            _ => Err(Errno::Inval.into()),
        }
    }
}

/// A TCP connection. Dropping it closes it after pending writes are flushed.
pub(super) struct Connection {
    reader: Reader,
    writer: Writer,
    is_blocking: bool,
    pub(super) local: SocketAddr,
    pub(super) peer: SocketAddr,
}

impl Connection {
    pub(super) fn new(stream: Stream, is_blocking: bool) -> Self {
        let local = stream.local_addr();
        let peer = stream.peer_addr();
        let (reader, writer) = split(stream);
        Self { reader, writer, is_blocking, local, peer }
    }

    pub(super) fn is_blocking(&self) -> bool {
        self.is_blocking
    }

    pub(super) fn set_blocking(&mut self, is_blocking: bool) {
        self.is_blocking = is_blocking;
    }

    /// The read and write halves, for polling.
    pub(super) fn halves(&mut self) -> (&mut Reader, &mut Writer) {
        (&mut self.reader, &mut self.writer)
    }

    pub(super) async fn read(&mut self, out: &mut [u8]) -> Result<usize> {
        if self.is_blocking {
            return read_stream(&mut self.reader, out).await;
        }
        match self.reader.read(out.len()) {
            Ok(bytes) if bytes.is_empty() => Err(Errno::Again.into()),
            Ok(bytes) => {
                out[..bytes.len()].copy_from_slice(&bytes);
                Ok(bytes.len())
            }
            Err(StreamError::Closed) => Ok(0),
            Err(error) => Err(error.into()),
        }
    }

    /// Reads once, or with `RECV_WAITALL` until `out` is full or a non-blocking socket has no more data.
    async fn receive(&mut self, out: &mut [u8], flags: u32) -> Result<usize> {
        let mut filled = 0;
        while filled < out.len() {
            let count = match self.read(&mut out[filled..]).await {
                Err(Failure::Errno(Errno::Again)) if filled > 0 => break,
                result => result?,
            };
            filled += count;
            if count == 0 || flags & RECV_WAITALL == 0 {
                break;
            }
        }
        Ok(filled)
    }

    pub(super) async fn write(&mut self, mut bytes: Vec<u8>) -> Result<usize> {
        if self.is_blocking {
            return write_stream(&mut self.writer, bytes).await;
        }
        match self.writer.check_write()? {
            0 if !bytes.is_empty() => Err(Errno::Again.into()),
            capacity => {
                bytes.truncate(capacity);
                let count = bytes.len();
                self.writer.write(bytes.into())?;
                Ok(count)
            }
        }
    }
}

fn connection<'a>(call: &'a mut Call<'_>, fd: u32) -> Result<&'a mut Connection> {
    match call.descriptors().get_mut(fd)? {
        Descriptor::Connection(connection) => Ok(connection),
        Descriptor::Listening(_) => Err(Errno::Notconn.into()),
        _ => Err(Errno::Notsock.into()),
    }
}

pub(super) async fn sock_accept(call: &mut Call<'_>, fd: u32, flags: u32, accepted: u32) -> Result<()> {
    let Descriptor::Listening(socket) = call.descriptors().get_mut(fd)? else {
        return Err(Errno::Notsock.into());
    };
    if flags & !u32::from(fdflags::NONBLOCK) != 0 {
        return Err(Errno::Inval.into());
    }
    let stream = socket.accept().await?;
    let connection = Connection::new(stream, flags == 0);
    let new_fd = call.descriptors().add(Descriptor::Connection(connection))?;
    call.memory.write_u32(accepted, new_fd)
}

pub(super) async fn sock_recv(
    call: &mut Call<'_>,
    fd: u32,
    buffers: u32,
    count: u32,
    flags: u32,
    read: u32,
    out_flags: u32,
) -> Result<()> {
    if flags & !(RECV_PEEK | RECV_WAITALL) != 0 {
        return Err(Errno::Inval.into());
    }
    let buffer = call.memory.first_buffer(buffers, count)?;
    let Descriptor::Connection(connection) = call.guest.state().descriptors.get_mut(fd)? else {
        return Err(Errno::Notsock.into());
    };
    if flags & RECV_PEEK != 0 {
        return Err(Errno::Notsup.into());
    }
    let out = call.memory.get_mut(buffer.ptr, buffer.length)?;
    let filled = connection.receive(out, flags).await?;
    call.memory.write_u32(read, filled as u32)?;
    // No `roflags`: stream data is never truncated.
    call.memory.write(out_flags, &[0; 2])
}

pub(super) async fn sock_send(
    call: &mut Call<'_>,
    fd: u32,
    buffers: u32,
    count: u32,
    flags: u32,
    written: u32,
) -> Result<()> {
    if flags != 0 {
        return Err(Errno::Inval.into());
    }
    let bytes = call.memory.gather(&call.memory.buffers(buffers, count)?, CHUNK_BYTES)?;
    let count = connection(call, fd)?.write(bytes).await?;
    call.memory.write_u32(written, count as u32)
}

pub(super) fn sock_shutdown(call: &mut Call<'_>, fd: u32, how: u32) -> Result<()> {
    let connection = connection(call, fd)?;
    if !(1..=3).contains(&how) {
        return Err(Errno::Inval.into());
    }
    if how & 1 != 0 {
        connection.reader.shut_down();
    }
    if how & 2 != 0 {
        connection.writer.shut_down();
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use coracle_pod_network::{AttachSpec, Config, Fabric};
    use tokio::io::AsyncWriteExt as _;

    use super::*;

    #[tokio::test]
    async fn non_blocking_waitall_returns_available_data() {
        let localhost = std::net::IpAddr::from([127, 0, 0, 1]);
        let fabric = Fabric::new(Config::new("node", localhost)).unwrap();
        fabric.set_pod_cidr("10.128.0.0/18".parse().unwrap());
        let pod = fabric.attach(AttachSpec { sandbox_id: "a".into(), ..AttachSpec::default() }).unwrap();
        let mut listener = pod.listen(None, 8080).unwrap();
        let mut client = fabric.dial_sandbox("a", 8080).await.unwrap();
        let mut server = Connection::new(listener.accept().await.unwrap(), false);
        client.write_all(b"abc").await.unwrap();
        let mut out = [0; 8];
        assert_eq!(server.receive(&mut out, RECV_WAITALL).await.unwrap(), 3);
        assert!(server.receive(&mut out, RECV_WAITALL).await.is_err());
    }
}
