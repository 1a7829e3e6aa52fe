//! Copies a connection's data between the fabric and a worker. Input goes to the guest, and output comes from it.
//!
//! A relay buffers data only while its destination is full. It lasts until the worker closes its end, even after a
//! reset, because it pays for the data that the kernel holds.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use coracle_util::budget::{Budget, Reservation, Resource};
use rustix::net::{RecvFlags, Shutdown};
use tokio::io::{AsyncRead as _, AsyncWrite as _, ReadBuf};
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use super::protocol::NO_DESCRIPTOR;
use crate::error::Error;
use crate::peer::Peer;
use crate::socket_pair::{End, FramedSocket, LINGER_TIMEOUT, Unsent, with_scratch};
use crate::stream::Stream;

/// Maximum bytes per read, and so the most that a relay buffers per direction. A budget that is half free has space for
/// it; if others use that up during the read, the connection is reset.
const CHUNK_BYTES: usize = 32 << 10;
/// The same when the budget runs low.
const SMALL_CHUNK_BYTES: usize = 2 << 10;
/// What a relay is charged for its small buffers, in bytes. The stream's charge covers the remaining state.
const RELAY_BYTES: u64 = 2 * (SendBuffer::SMALL.charge() + SMALL_CHUNK_BYTES as u64);

/// The size of a socket's send buffer, in bytes. A Unix socket has no separate receive buffer.
#[derive(Clone, Copy)]
pub(super) struct SendBuffer(usize);

impl SendBuffer {
    /// The minimum on Linux.
    pub(super) const SMALL: Self = Self(4608);
    const LARGE: Self = Self(32 << 10);

    /// The last write can exceed the size by half.
    pub(super) const fn charge(self) -> u64 {
        self.0 as u64 * 3 / 2
    }

    pub(super) fn apply(self, socket: impl AsFd) -> io::Result<()> {
        // Linux doubles the value.
        Ok(rustix::net::sockopt::set_socket_send_buffer_size(socket, self.0 / 2)?)
    }

    /// Sets a large buffer, and returns the additional charge. Idle sockets keep theirs, so this stops at a quarter of
    /// the pod's limit.
    pub(super) fn enlarge(socket: impl AsFd, budget: &Budget) -> Option<Reservation> {
        let buffers = Resource::NetworkBuffers;
        if !budget.has_spare(buffers)
            || budget.limit(buffers).is_some_and(|limit| budget.used(buffers) > limit / 4)
        {
            return None;
        }
        let charge = budget.reserve(buffers, Self::LARGE.charge() - Self::SMALL.charge()).ok()?;
        Self::LARGE.apply(socket).is_ok().then_some(charge)
    }
}

/// Starts a relay, and returns the worker's end. After `stopped`, the relay only delivers output, for a limited time.
pub(super) fn start(stream: Stream, peer: Peer, stopped: CancellationToken) -> Result<OwnedFd, Error> {
    // On the gateway's thread, requests need fewer wake-ups and do not wait for the control plane.
    let runtime = stream.client_runtime().filter(|_| peer == Peer::Gateway);
    let _runtime = runtime.as_ref().map(Handle::enter);
    let budget = stream.budget();
    let _charge =
        [budget.reserve(Resource::Descriptors, 1)?, budget.reserve(Resource::NetworkBuffers, RELAY_BYTES)?];
    let (near, far) = UnixStream::pair().or(Err(NO_DESCRIPTOR))?;
    // The worker cannot change its buffer later.
    let _output_buffer = SendBuffer::enlarge(&far, &budget);
    if _output_buffer.is_none() {
        SendBuffer::SMALL.apply(&far).or(Err(NO_DESCRIPTOR))?;
    }
    SendBuffer::SMALL.apply(&near).or(Err(NO_DESCRIPTOR))?;
    let relay = Relay {
        stream,
        worker: FramedSocket::new(near.into(), &budget).or(Err(NO_DESCRIPTOR))?,
        unsent: Unsent::new(&budget),
        output: Output::Open,
        is_input_open: true,
        input_buffer: None,
        _output_buffer,
        _charge,
    };
    tokio::spawn(relay.run(stopped));
    Ok(far.into())
}

struct Relay {
    stream: Stream,
    worker: FramedSocket,
    /// Output that the stream has not accepted yet.
    unsent: Unsent,
    output: Output,
    is_input_open: bool,
    input_buffer: Option<Reservation>,
    _output_buffer: Option<Reservation>,
    _charge: [Reservation; 2],
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Output {
    Open,
    /// The guest has half-closed.
    Finished,
    /// The guest has aborted, the worker has died, or there is no budget for the data.
    Reset,
    /// The stream accepts no more. It may still have input.
    Rejected,
}

impl Relay {
    async fn run(mut self, stopped: CancellationToken) {
        stopped.run_until_cancelled(poll_fn(|cx| self.poll_open(cx))).await;
        self.stream.release_guards();
        let _ = tokio::time::timeout(LINGER_TIMEOUT, poll_fn(|cx| self.poll_closing(cx))).await;
        if self.output != Output::Finished || !self.worker.can_close_cleanly() {
            self.stream.abort();
        }
    }

    /// Copies in both directions, until the worker has closed the connection.
    fn poll_open(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        with_scratch(self.chunk_bytes(), |scratch| {
            while self.output != Output::Reset && self.worker.poll_closed(cx).is_pending() {
                // The directions alternate, so that neither can use up the task's turn.
                if let (Poll::Pending, Poll::Pending) =
                    (self.poll_output(cx, scratch), self.poll_input(cx, scratch))
                {
                    return Poll::Pending;
                }
            }
            Poll::Ready(())
        })
    }

    /// Delivers the remaining output. Discards input, since the peer might not read until it has finished writing.
    fn poll_closing(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        with_scratch(self.chunk_bytes(), |scratch| {
            while self.output == Output::Open {
                if self.poll_output(cx, scratch).is_pending() {
                    self.is_input_open = matches!(ready!(self.poll_read(cx, scratch)), Ok(1..));
                }
            }
            Poll::Ready(())
        })
    }

    /// Copies one chunk of input. Ready if there was progress.
    fn poll_input(&mut self, cx: &mut Context<'_>, scratch: &mut [u8]) -> Poll<()> {
        if self.worker.unsent_bytes() > 0 {
            return Poll::Pending;
        }
        let read = ready!(self.poll_read(cx, scratch));
        self.is_input_open = false;
        match read {
            Ok(0) => self.worker.end(End::Finished),
            Ok(count) => {
                if count > SMALL_CHUNK_BYTES && self.input_buffer.is_none() {
                    self.input_buffer = SendBuffer::enlarge(&self.worker, &self.stream.budget());
                }
                if self.worker.write(&[IoSlice::new(&scratch[..count])], count).is_err() {
                    // Ends the input with a reset, if the worker is still reading.
                    let _ = rustix::net::shutdown(&self.worker, Shutdown::Write);
                }
                self.is_input_open = true;
            }
            Err(_) => {
                self.reject_output(scratch);
                self.worker.end(End::Reset);
            }
        }
        Poll::Ready(())
    }

    fn poll_read(&mut self, cx: &mut Context<'_>, scratch: &mut [u8]) -> Poll<io::Result<usize>> {
        if !self.is_input_open {
            return Poll::Pending;
        }
        // A pipe never yields to other tasks.
        let turn = ready!(tokio::task::coop::poll_proceed(cx));
        let mut buffer = ReadBuf::new(scratch);
        ready!(Pin::new(&mut self.stream).poll_read(cx, &mut buffer))?;
        turn.made_progress();
        Poll::Ready(Ok(buffer.filled().len()))
    }

    /// Copies one chunk of output. Ready if there was progress.
    fn poll_output(&mut self, cx: &mut Context<'_>, scratch: &mut [u8]) -> Poll<()> {
        if self.output != Output::Open {
            return Poll::Pending;
        }
        if ready!(self.poll_write(cx, scratch)).is_err() {
            self.reject_output(scratch);
        }
        Poll::Ready(())
    }

    /// Fails if the stream does.
    fn poll_write(&mut self, cx: &mut Context<'_>, scratch: &mut [u8]) -> Poll<io::Result<()>> {
        let stream = Pin::new(&mut self.stream);
        if !self.unsent.bytes().is_empty() {
            return stream.poll_write(cx, self.unsent.bytes()).map_ok(|count| self.unsent.consume(count));
        }
        match ready!(self.worker.poll_read(cx, scratch)) {
            Ok(0) => return stream.poll_shutdown(cx).map_ok(|()| self.output = Output::Finished),
            Ok(count) => {
                let written = match stream.poll_write(cx, &scratch[..count])? {
                    Poll::Ready(written) => written,
                    Poll::Pending => 0,
                };
                if self.unsent.append(&[IoSlice::new(&scratch[written..count])]).is_err() {
                    self.output = Output::Reset;
                }
            }
            Err(_) => self.output = Output::Reset,
        }
        Poll::Ready(Ok(()))
    }

    /// Makes the guest's writes fail. Emptying the socket wakes one that is waiting.
    fn reject_output(&mut self, scratch: &mut [u8]) {
        self.output = Output::Rejected;
        self.unsent.clear();
        if rustix::net::shutdown(&self.worker, Shutdown::Read).is_ok() {
            while let Ok((1.., _)) = rustix::net::recv(&self.worker, &mut *scratch, RecvFlags::DONTWAIT) {}
        }
    }

    fn chunk_bytes(&self) -> usize {
        if self.worker.has_spare() { CHUNK_BYTES } else { SMALL_CHUNK_BYTES }
    }
}
