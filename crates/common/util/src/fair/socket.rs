//! An admitted connection. It records its activity, and its gate can close it at any time: the descriptor is
//! freed even if the owner, such as a guest, never touches the socket again.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use super::client::Client;
use super::gate::Gate;
use super::ledger::Member;

/// A connection counts as buffering once it has sent this many bytes without a response. It then has to send as
/// many again to count as making progress, so that a trickle does not protect it.
pub(super) const BUFFERED_BYTES_MIN: usize = 16 << 10;

/// A TCP connection that counts toward the limits of a [`Gate`] until it is dropped. Once it has been shed, all
/// I/O fails with [`io::ErrorKind::ConnectionAborted`].
#[derive(Debug)]
pub struct Socket {
    ticket: Ticket,
    /// Bytes read since the last write.
    unanswered: usize,
    is_write_blocked: bool,
    is_buffering: bool,
}

/// Changes whom a [`Socket`] is counted against. It does not keep the connection open.
#[derive(Debug, Clone)]
pub struct Ticket(Arc<Connection>);

/// A connection whose idle time is that since its buffers last moved.
pub(super) struct Buffering(pub(super) Ticket);

#[derive(Debug)]
struct Connection {
    id: u64,
    gate: Gate,
    io: Mutex<Io>,
    opened: Instant,
    /// When a byte was last transferred, in milliseconds since `opened`.
    active_ms: AtomicU64,
    /// The same for progress while buffering.
    progress_ms: AtomicU64,
    is_used: AtomicBool,
}

#[derive(Debug)]
struct Io {
    /// `None` once closed.
    stream: Option<TcpStream>,
    /// The waiting tasks, by [`Direction`].
    wakers: [Option<Waker>; 2],
}

#[derive(Clone, Copy)]
enum Direction {
    Read,
    Write,
}

impl Socket {
    pub(super) fn new(gate: Gate, id: u64, stream: TcpStream) -> Self {
        let connection = Connection {
            id,
            gate,
            io: Mutex::new(Io { stream: Some(stream), wakers: [None, None] }),
            opened: Instant::now(),
            active_ms: AtomicU64::new(0),
            progress_ms: AtomicU64::new(0),
            is_used: AtomicBool::new(false),
        };
        Self {
            ticket: Ticket(Arc::new(connection)),
            unanswered: 0,
            is_write_blocked: false,
            is_buffering: false,
        }
    }

    /// The connection's place at its gate.
    #[must_use]
    pub fn ticket(&self) -> &Ticket {
        &self.ticket
    }

    /// Gives access to the underlying socket, for example to set options.
    ///
    /// # Errors
    /// The error of `f`, or that the connection was shed.
    pub fn with_stream<T>(&self, f: impl FnOnce(&TcpStream) -> io::Result<T>) -> io::Result<T> {
        f(self.ticket.0.io.lock().stream.as_ref().ok_or_else(was_shed)?)
    }

    /// Waits for the next byte without consuming it; 0 at the end of the stream.
    ///
    /// # Errors
    /// As a read.
    pub async fn peek(&self) -> io::Result<u8> {
        let mut byte = [0];
        let mut buffer = ReadBuf::new(&mut byte);
        poll_fn(|cx| self.poll(Direction::Read, cx, |stream, cx| stream.poll_peek(cx, &mut buffer))).await?;
        Ok(byte[0])
    }

    /// Waits until the connection is shed.
    pub async fn closed(&self) {
        let _: io::Result<()> = poll_fn(|cx| self.poll(Direction::Read, cx, |_, _| Poll::Pending)).await;
    }

    fn poll<T>(
        &self,
        direction: Direction,
        cx: &mut Context<'_>,
        f: impl FnOnce(Pin<&mut TcpStream>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let mut io = self.ticket.0.io.lock();
        let polled = f(Pin::new(io.stream.as_mut().ok_or_else(was_shed)?), cx);
        let waker = &mut io.wakers[direction as usize];
        if polled.is_pending() && !waker.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
            *waker = Some(cx.waker().clone());
        }
        polled
    }

    fn after_read(&mut self, bytes: usize) {
        let connection = &self.ticket.0;
        let before = self.unanswered;
        connection.mark_active();
        self.unanswered = before.saturating_add(bytes);
        if self.unanswered / BUFFERED_BYTES_MIN > before / BUFFERED_BYTES_MIN {
            connection.mark_progress();
            self.update_buffering();
        }
    }

    fn after_write(&mut self, polled: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        self.is_write_blocked = polled.is_pending();
        if let Poll::Ready(Ok(_)) = polled {
            self.ticket.0.mark_active();
            self.unanswered = 0;
        }
        self.update_buffering();
        polled
    }

    fn update_buffering(&mut self) {
        let is_buffering = self.is_write_blocked || self.unanswered >= BUFFERED_BYTES_MIN;
        let Connection { id, gate, .. } = &*self.ticket.0;
        if std::mem::replace(&mut self.is_buffering, is_buffering) == is_buffering || !gate.limits_buffering()
        {
            return;
        }
        if is_buffering {
            self.ticket.0.mark_progress();
            gate.start_buffering(&self.ticket);
        } else {
            gate.stop_buffering(*id);
        }
    }
}

impl Ticket {
    /// Counts the connection against another client, whose limits may close it or another. Does nothing to a
    /// reserved connection.
    pub fn assign(&self, client: Client) {
        self.0.gate.assign(self, client);
    }

    /// Moves the connection of an authenticated administrator, node or server to the reserve, where it is never
    /// shed. Returns `false` if `name` or the process has too many there.
    pub fn reserve(&self, name: &str) -> bool {
        self.0.gate.reserve(self.0.id, name)
    }

    /// Like [`Ticket::reserve`], but falls back to a group of this name.
    pub fn reserve_or_assign(&self, name: &str, address: std::net::IpAddr) {
        if !self.reserve(name) {
            self.assign(Client::new(name, address));
        }
    }

    pub(super) fn id(&self) -> u64 {
        self.0.id
    }

    /// Closes the connection with a reset, which also frees the kernel's buffers.
    pub(super) fn shed(&self) {
        let mut io = self.0.io.lock();
        let stream = io.stream.take();
        let wakers = std::mem::take(&mut io.wakers);
        drop(io);
        if let Some(stream) = stream {
            tracing::debug!(peer = ?stream.peer_addr().ok(), "closing connection to stay within limits");
            // If this fails, the peer gets a graceful close instead.
            let _ = stream.set_zero_linger();
        }
        self.0.gate.release(self.0.id);
        wakers.into_iter().flatten().for_each(Waker::wake);
    }
}

impl Connection {
    fn age_ms(&self) -> u64 {
        u64::try_from(self.opened.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    fn mark_active(&self) {
        self.active_ms.store(self.age_ms(), Ordering::Relaxed);
        self.is_used.store(true, Ordering::Relaxed);
    }

    fn mark_progress(&self) {
        self.progress_ms.store(self.age_ms(), Ordering::Relaxed);
    }

    fn since(&self, time_ms: &AtomicU64) -> Duration {
        Duration::from_millis(self.age_ms().saturating_sub(time_ms.load(Ordering::Relaxed)))
    }
}

impl Member for Ticket {
    fn idle(&self) -> Duration {
        self.0.since(&self.0.active_ms)
    }

    fn is_used(&self) -> bool {
        self.0.is_used.load(Ordering::Relaxed)
    }
}

impl Member for Buffering {
    fn idle(&self) -> Duration {
        let Ticket(connection) = &self.0;
        connection.since(&connection.progress_ms)
    }

    fn is_used(&self) -> bool {
        true
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        let Connection { id, gate, io, .. } = &*self.ticket.0;
        let closed = std::mem::replace(&mut *io.lock(), Io { stream: None, wakers: [None, None] });
        drop(closed);
        gate.release(*id);
    }
}

impl AsyncRead for Socket {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = buf.filled().len();
        ready!(this.poll(Direction::Read, cx, |stream, cx| stream.poll_read(cx, buf)))?;
        if buf.filled().len() > before {
            this.after_read(buf.filled().len() - before);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        let polled = self.poll(Direction::Write, cx, |stream, cx| stream.poll_write(cx, data));
        self.get_mut().after_write(polled)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let polled = self.poll(Direction::Write, cx, |stream, cx| stream.poll_write_vectored(cx, parts));
        self.get_mut().after_write(polled)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    /// TCP has nothing to flush.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll(Direction::Write, cx, |stream, cx| stream.poll_shutdown(cx))
    }
}

fn was_shed() -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionAborted, "connection closed to stay within limits")
}
