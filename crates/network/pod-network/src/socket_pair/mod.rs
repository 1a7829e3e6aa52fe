//! A connection with TCP semantics over a Unix socket pair, between the node and a worker.
//!
//! A Unix socket cannot send a reset, and a crash looks like a clean close. So data is sent in [frames](frame), and a
//! close without a preceding [`End::Finished`] is a reset. No operation blocks or receives descriptors.

mod direct_end;
mod frame;
mod node_end;
mod worker_end;

use std::cell::Cell;
use std::io::{self, IoSlice, IoSliceMut};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use coracle_util::budget::{Budget, Reservation, Resource};
use rustix::io::Errno;
use rustix::net::{
    RecvAncillaryBuffer, RecvFlags, SendAncillaryBuffer, SendFlags, recv, recvmsg, send, sendmsg,
};
use tokio::io::unix::AsyncFd;
use tokio::io::{Interest, ReadBuf};
use tokio::runtime::Handle;

pub(crate) use self::direct_end::{DirectEnd, Monitor};
pub(crate) use self::frame::End;
use self::frame::{Decoder, HEADER_BYTES};
pub(crate) use self::node_end::{NodeEnd, SendBuffer};
pub(crate) use self::worker_end::WorkerEnd;
use crate::pipe::{KEPT_BYTES_MAX, PIPE_BYTES_MAX};

/// How long a closed connection can take to deliver its output. After that, it is reset.
pub(crate) const LINGER_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum slices in one write. More result in a short write.
const PARTS_MAX: usize = 32;
/// A buffer of this size is covered by the charge for its socket.
const PREPAID_BYTES: usize = KEPT_BYTES_MAX + 3 * HEADER_BYTES;

/// One end of a connection.
#[derive(Debug)]
pub(crate) struct FramedSocket {
    socket: Arc<OwnedFd>,
    runtime: Handle,
    registration: Option<AsyncFd<Arc<OwnedFd>>>,
    /// Includes writability only after a stall, because each read by the peer then wakes this process.
    interest: Interest,
    /// Woken when the registration is replaced.
    reader: Waker,
    /// The caller of [`Self::poll_closed`]. Also woken when there is something to flush.
    monitor: Waker,
    decoder: Decoder,
    unsent: Unsent,
    /// Whether a write has failed.
    is_broken: bool,
}

impl FramedSocket {
    pub(crate) fn new(socket: OwnedFd, budget: &Budget) -> io::Result<Self> {
        let mut this = Self {
            socket: Arc::new(socket),
            runtime: Handle::try_current().map_err(io::Error::other)?,
            registration: None,
            interest: Interest::READABLE,
            reader: Waker::noop().clone(),
            monitor: Waker::noop().clone(),
            decoder: Decoder::default(),
            unsent: Unsent::new(budget),
            is_broken: false,
        };
        this.register(Interest::READABLE).map(|()| this)
    }

    /// Reads into a non-empty buffer. Returns 0 once the peer has finished.
    pub(crate) fn poll_read(&mut self, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        self.reader.clone_from(cx.waker());
        while self.decoder.end.is_none() {
            let mut ready = ready!(self.registration.as_ref().ok_or_else(reset)?.poll_read_ready(cx))?;

            // With the header read separately, the data of a single frame does not have to be moved.
            let mut header = [0; HEADER_BYTES];
            let header = &mut header[..self.decoder.header_bytes_expected()];
            let parts = &mut [IoSliceMut::new(header), IoSliceMut::new(buffer)];
            let received =
                recvmsg(&self.socket, parts, &mut RecvAncillaryBuffer::default(), RecvFlags::DONTWAIT);
            match received.map(|message| message.bytes) {
                Err(Errno::AGAIN) => ready.clear_ready(),
                Ok(0) | Err(_) => self.decoder.end = Some(End::Reset),
                Ok(count) => {
                    if count < header.len() + buffer.len() {
                        ready.clear_ready();
                    }
                    let header_count = count.min(header.len());
                    self.decoder.decode(&mut header[..header_count]);
                    if let count @ 1.. = self.decoder.decode(&mut buffer[..count - header_count]) {
                        return Poll::Ready(Ok(count));
                    }
                }
            }
        }
        Poll::Ready(if self.decoder.end == Some(End::Finished) { Ok(0) } else { Err(reset()) })
    }

    /// Like [`Self::poll_read`], for a buffer that may be uninitialized or full.
    pub(crate) fn poll_read_buf(
        &mut self,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<usize>> {
        if buf.remaining() == 0 {
            return Poll::Ready(Ok(0));
        }

        // Most polls find nothing, and need not initialize the buffer.
        self.reader.clone_from(cx.waker());
        if let (None, Some(registration)) = (self.decoder.end, &self.registration) {
            ready!(registration.poll_read_ready(cx))?.retain_ready();
        }

        let buffer = buf.initialize_unfilled_to(buf.remaining().min(PIPE_BYTES_MAX));
        let count = ready!(self.poll_read(cx, buffer))?;
        buf.advance(count);
        Poll::Ready(Ok(count))
    }

    /// Ends the output as closing a TCP socket does. `end` is how its owner has ended it, if at all.
    pub(crate) fn close(&mut self, end: Option<End>) {
        if end == Some(End::Reset) || !self.can_close_cleanly() {
            self.end(End::Reset);
        } else if end.is_none() {
            self.end(End::Finished);
        }
    }

    /// Whether there is neither unread data nor a reset. Consumes input, so call it only when closing.
    pub(crate) fn can_close_cleanly(&mut self) -> bool {
        let mut buffer = [0; 2 * HEADER_BYTES];
        let (count, _) = recv(&self.socket, &mut buffer, RecvFlags::DONTWAIT).unwrap_or_default();
        self.decoder.decode(&mut buffer[..count]) == 0 && self.decoder.end != Some(End::Reset)
    }

    /// Writes up to `bytes_max` bytes. What the kernel does not accept is left for [`Self::poll_flush`].
    pub(crate) fn write(&mut self, parts: &[IoSlice<'_>], bytes_max: usize) -> io::Result<usize> {
        let mut frame = [IoSlice::new(&[]); 1 + PARTS_MAX];
        let mut used = 1;
        let mut length = 0;
        for part in parts.iter().filter(|part| !part.is_empty()).take(PARTS_MAX) {
            let part = &part[..part.len().min(bytes_max - length)];
            frame[used] = IoSlice::new(part);
            used += 1;
            length += part.len();
        }
        if length > 0 {
            let header = frame::header(length);
            frame[0] = IoSlice::new(&header);
            self.send(&mut frame[..used]).inspect_err(|_| self.fail())?;
        }
        Ok(length)
    }

    /// Ends the output. Only a reset may follow.
    pub(crate) fn end(&mut self, end: End) {
        if self.send(&mut [IoSlice::new(&end.header())]).is_err() {
            self.fail();
        }
    }

    /// Ready once everything is sent, or writing has failed.
    pub(crate) fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while !self.unsent.bytes().is_empty() {
            if ready!(self.poll_send_unsent(cx)).is_err() {
                self.fail();
            }
        }
        Poll::Ready(())
    }

    /// Flushes, and is ready once the peer has closed its end or writing has failed. There may still be input.
    pub(crate) fn poll_closed(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.monitor.clone_from(cx.waker());
        ready!(self.poll_flush(cx));
        // The kernel reports a hangup regardless of the interest.
        while let Some(registration) = self.registration.as_ref().filter(|_| !self.is_broken) {
            match ready!(registration.poll_write_ready(cx)) {
                Ok(mut ready) if !ready.ready().is_write_closed() => ready.clear_ready(),
                _ => break,
            }
        }
        Poll::Ready(())
    }

    pub(crate) fn unsent_bytes(&self) -> usize {
        self.unsent.bytes().len()
    }

    /// Whether the budget allows for large buffers.
    pub(crate) fn has_spare(&self) -> bool {
        self.unsent.charge.budget().has_spare(Resource::NetworkBuffers)
    }

    fn send(&mut self, mut parts: &mut [IoSlice<'_>]) -> io::Result<()> {
        if self.is_broken {
            return Err(reset());
        }
        if self.unsent.bytes().is_empty() {
            let sent = match sendmsg(
                &self.socket,
                parts,
                &mut SendAncillaryBuffer::default(),
                SendFlags::DONTWAIT,
            ) {
                Err(Errno::AGAIN) => 0,
                sent => sent.map_err(|_| reset())?,
            };
            IoSlice::advance_slices(&mut parts, sent);
            if parts.is_empty() {
                // A small write suggests that a bulk transfer is over.
                return if sent < KEPT_BYTES_MAX / 2 { self.register(Interest::READABLE) } else { Ok(()) };
            }
        }
        self.monitor.wake_by_ref();
        self.unsent.append(parts)
    }

    fn poll_send_unsent(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.register(Interest::READABLE | Interest::WRITABLE)?;
        let mut ready = ready!(self.registration.as_ref().ok_or_else(reset)?.poll_write_ready(cx))?;
        match send(&self.socket, self.unsent.bytes(), SendFlags::DONTWAIT) {
            Err(Errno::AGAIN) if !ready.ready().is_write_closed() => {}
            sent => self.unsent.consume(sent?),
        }
        if !self.unsent.bytes().is_empty() {
            ready.clear_ready();
        }
        Poll::Ready(Ok(()))
    }

    fn fail(&mut self) {
        self.is_broken = true;
        self.monitor.wake_by_ref();
        self.unsent.clear();
    }

    fn register(&mut self, interest: Interest) -> io::Result<()> {
        if self.registration.is_none() || self.interest != interest {
            self.registration = None;
            self.interest = interest;
            self.reader.wake_by_ref();
            self.monitor.wake_by_ref();
            let _runtime = self.runtime.enter();
            #[expect(unsafe_code, reason = "tokio cannot know that the descriptor stays open")]
            // SAFETY: the `AsyncFd` holds a reference to the descriptor, which is never replaced.
            let registration =
                unsafe { AsyncFd::register_with_interest(Arc::clone(&self.socket), interest) }?;
            self.registration = Some(registration);
        }
        Ok(())
    }
}

impl AsFd for FramedSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

/// Bytes that their destination has not accepted yet. It holds no memory while empty.
#[derive(Debug)]
pub(crate) struct Unsent {
    bytes: Vec<u8>,
    charge: Reservation,
}

impl Unsent {
    pub(crate) fn new(budget: &Budget) -> Self {
        Self { bytes: Vec::new(), charge: budget.empty(Resource::NetworkBuffers) }
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub(crate) fn append(&mut self, parts: &[IoSlice<'_>]) -> io::Result<()> {
        let length: usize = parts.iter().map(|part| part.len()).sum();
        if length > self.bytes.capacity() - self.bytes.len() {
            // Leaves space for the final frames, so that closing needs no budget.
            let more = length + 2 * HEADER_BYTES;
            let charged = (self.bytes.len() + more).saturating_sub(PREPAID_BYTES);
            self.charge.resize(charged as u64).map_err(crate::Error::from)?;
            self.bytes.reserve_exact(more);
        }
        parts.iter().for_each(|part| self.bytes.extend_from_slice(part));
        Ok(())
    }

    pub(crate) fn consume(&mut self, count: usize) {
        self.bytes.drain(..count);
        if self.bytes.is_empty() {
            self.clear();
        }
    }

    pub(crate) fn clear(&mut self) {
        self.bytes = Vec::new();
        self.charge.shrink(u64::MAX);
    }
}

/// Lends this thread's buffer of up to `bytes_max` bytes, so that connections need none. It holds stale data.
pub(crate) fn with_scratch<T>(bytes_max: usize, operation: impl FnOnce(&mut [u8]) -> T) -> T {
    thread_local!(static SCRATCH: Cell<Option<Vec<u8>>> = const { Cell::new(None) });
    let mut buffer = SCRATCH.take().unwrap_or_else(|| vec![0; PIPE_BYTES_MAX]);
    let result = operation(&mut buffer[..bytes_max.min(PIPE_BYTES_MAX)]);
    SCRATCH.set(Some(buffer));
    result
}

fn reset() -> io::Error {
    io::ErrorKind::ConnectionReset.into()
}
