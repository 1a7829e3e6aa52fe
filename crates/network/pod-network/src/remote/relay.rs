//! Copies a connection's data between the fabric and a worker. Input goes to the guest, and output comes from it.
//!
//! A relay buffers data only while its destination is full. It lasts until the worker closes its end, even after a
//! reset, because it pays for the data that the kernel holds.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::os::fd::OwnedFd;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead as _, AsyncWrite as _, ReadBuf};
use tokio_util::sync::CancellationToken;

use crate::error::Error;
use crate::socket_pair::{End, LINGER_TIMEOUT, NodeEnd, Unsent, with_scratch};
use crate::stream::Stream;

/// Starts a relay, and returns the worker's end. After `stopped`, the relay only delivers output, for a limited time.
pub(super) fn start(stream: Stream, stopped: CancellationToken) -> Result<OwnedFd, Error> {
    let (worker, far) = NodeEnd::pair(stream.budget())?;
    let unsent = Unsent::new(&stream.budget());
    let relay = Relay { stream, worker, unsent, output: Output::Open, is_input_open: true };
    tokio::spawn(relay.run(stopped));
    Ok(far)
}

struct Relay {
    stream: Stream,
    worker: NodeEnd,
    /// Output that the stream has not accepted yet.
    unsent: Unsent,
    output: Output,
    is_input_open: bool,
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
        if self.output != Output::Finished || !self.worker.socket.can_close_cleanly() {
            self.stream.abort();
        }
    }

    /// Copies in both directions, until the worker has closed the connection.
    fn poll_open(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        with_scratch(self.worker.chunk_bytes(), |scratch| {
            while self.output != Output::Reset && self.worker.socket.poll_closed(cx).is_pending() {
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
        with_scratch(self.worker.chunk_bytes(), |scratch| {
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
        if self.worker.socket.unsent_bytes() > 0 {
            return Poll::Pending;
        }
        let read = ready!(self.poll_read(cx, scratch));
        self.is_input_open = false;
        match read {
            Ok(0) => self.worker.socket.end(End::Finished),
            Ok(count) => {
                // A failure closes the socket, which ends the relay.
                let _ = self.worker.write(&[IoSlice::new(&scratch[..count])], count);
                self.is_input_open = true;
            }
            Err(_) => {
                self.reject_output(scratch);
                self.worker.socket.end(End::Reset);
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
        match ready!(self.worker.socket.poll_read(cx, scratch)) {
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

    fn reject_output(&mut self, scratch: &mut [u8]) {
        self.output = Output::Rejected;
        self.unsent.clear();
        self.worker.reject_output(scratch);
    }
}
