//! The node's end of a worker's connection, as a stream that its client reads and writes itself.
//!
//! A [`Monitor`] sends input that the kernel did not accept at once. A request that fits into the socket does not wake
//! it. The connection is charged until both are dropped.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use parking_lot::Mutex;
use rustix::net::Shutdown;
use tokio::io::ReadBuf;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{End, LINGER_TIMEOUT, NodeEnd, with_scratch};
use crate::traffic::Traffic;

/// The client's end of the connection. Like a pipe, it needs no flush.
#[derive(Debug)]
pub(crate) struct DirectEnd {
    state: Arc<Mutex<State>>,
    /// The pod's counter.
    traffic: Option<Arc<Traffic>>,
    end: Option<End>,
    /// Whether a read has returned the end of the output, or an error.
    has_read_all: bool,
    _dropped: DropGuard,
}

/// Drives a [`DirectEnd`] from another task.
pub(crate) struct Monitor {
    state: Arc<Mutex<State>>,
    dropped: CancellationToken,
}

#[derive(Debug)]
struct State {
    worker: NodeEnd,
    /// False once the worker has closed its end, or the container has stopped.
    is_input_open: bool,
    /// Waits for the monitor to send the previous write.
    writer: Option<Waker>,
}

impl DirectEnd {
    pub(crate) fn new(worker: NodeEnd, traffic: Option<Arc<Traffic>>) -> (Self, Monitor) {
        let state = Arc::new(Mutex::new(State { worker, is_input_open: true, writer: None }));
        let dropped = CancellationToken::new();
        let end = Self {
            state: Arc::clone(&state),
            traffic,
            end: None,
            has_read_all: false,
            _dropped: dropped.clone().drop_guard(),
        };
        (end, Monitor { state, dropped })
    }

    pub(crate) fn poll_read(&mut self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let has_space = buf.remaining() > 0;
        let read = ready!(self.state.lock().worker.socket.poll_read_buf(cx, buf));
        self.has_read_all |= has_space && !matches!(read, Ok(1..));

        let count = read?;
        if let Some(traffic) = &self.traffic {
            traffic.add_sent(count);
        }
        Poll::Ready(Ok(()))
    }

    pub(crate) fn poll_write(&self, cx: &mut Context<'_>, parts: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        if self.end.is_some() {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }

        let mut state = self.state.lock();
        if state.is_input_open {
            if state.worker.socket.unsent_bytes() > 0 {
                state.writer = Some(cx.waker().clone());
                return Poll::Pending;
            }
            let bytes_max = state.worker.chunk_bytes();
            if let Ok(count) = state.worker.write(parts, bytes_max) {
                if let Some(traffic) = &self.traffic {
                    traffic.add_received(count);
                }
                return Poll::Ready(Ok(count));
            }
        }

        // A guest can respond and close without reading the whole request. An error would make the gateway drop that
        // response, so input is discarded until the response has been read.
        if self.has_read_all {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        ready!(tokio::task::coop::poll_proceed(cx)).made_progress();
        Poll::Ready(Ok(parts.iter().map(|part| part.len()).sum()))
    }

    pub(crate) fn close_write(&mut self) {
        if self.end.is_none() {
            self.end = Some(End::Finished);
            self.state.lock().worker.socket.end(End::Finished);
        }
    }

    pub(crate) fn abort(mut self) {
        self.end = Some(End::Reset);
    }
}

impl Drop for DirectEnd {
    fn drop(&mut self) {
        let worker = &mut self.state.lock().worker;
        worker.socket.close(self.end);
        with_scratch(usize::MAX, |scratch| worker.reject_output(scratch));
    }
}

impl Monitor {
    /// Sends pending input, until the worker has closed its end.
    pub(crate) async fn closed(&self) {
        poll_fn(|cx| {
            let mut state = self.state.lock();
            let closed = state.worker.socket.poll_closed(cx);
            if state.worker.socket.unsent_bytes() == 0 {
                state.wake_writer();
            }
            closed
        })
        .await;
    }

    /// Ends the input, and lets the worker send output for a limited time.
    pub(crate) async fn linger(self) {
        self.state.lock().close_input();
        if tokio::time::timeout(LINGER_TIMEOUT, self.dropped.cancelled()).await.is_err() {
            // The client can still read what the kernel holds.
            let _ = rustix::net::shutdown(&self.state.lock().worker.socket, Shutdown::Both);
        }
    }
}

impl State {
    fn close_input(&mut self) {
        self.is_input_open = false;
        self.wake_writer();
    }

    fn wake_writer(&mut self) {
        if let Some(writer) = self.writer.take() {
            writer.wake();
        }
    }
}
