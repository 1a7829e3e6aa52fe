//! A gateway's connection to a worker. The gateway reads and writes the node's end of the socket pair itself.
//!
//! A monitor task holds the connection's guards, and sends input that the kernel did not accept at once. A request that
//! fits into the socket does not wake it. Like a [relay](super::relay), it lasts until the worker closes its end.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use parking_lot::Mutex;
use rustix::net::Shutdown;
use tokio::io::ReadBuf;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::node_end::NodeEnd;
use crate::error::Error;
use crate::socket_pair::{End, LINGER_TIMEOUT, with_scratch};
use crate::stream::{Io, Offer, Stream};
use crate::traffic::Traffic;

/// Gives the gateway that made `offer` its end, and returns the worker's. `accepted` is kept for its guards and its
/// charge. After `stopped`, the connection only delivers output, for a limited time.
pub(super) fn start(offer: Offer, accepted: Stream, stopped: CancellationToken) -> Result<OwnedFd, Error> {
    // On the gateway's thread, requests need fewer wake-ups and do not wait for the control plane.
    let runtime = offer.runtime().clone();
    let _runtime = runtime.enter();

    let (worker, far) = NodeEnd::pair(accepted.budget())?;
    let state = Arc::new(Mutex::new(State { worker, is_input_open: true, writer: None }));
    let dropped = CancellationToken::new();
    let end = DirectEnd {
        state: Arc::clone(&state),
        traffic: accepted.traffic_counter(),
        end: None,
        _dropped: dropped.clone().drop_guard(),
    };
    tokio::spawn(monitor(state, accepted, stopped, dropped));
    offer.accept(Io::Direct(end));
    Ok(far)
}

/// The gateway's end of the connection. Like a pipe, it needs no flush.
#[derive(Debug)]
pub(crate) struct DirectEnd {
    state: Arc<Mutex<State>>,
    /// The pod's counter.
    traffic: Option<Arc<Traffic>>,
    end: Option<End>,
    _dropped: DropGuard,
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
    pub(crate) fn poll_read(&self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let count = ready!(self.state.lock().worker.socket.poll_read_buf(cx, buf))?;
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
        if rustix::io::ioctl_fionread(&state.worker.socket)? == 0 {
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

async fn monitor(
    state: Arc<Mutex<State>>,
    mut accepted: Stream,
    stopped: CancellationToken,
    dropped: CancellationToken,
) {
    let closed = poll_fn(|cx| {
        let mut state = state.lock();
        let closed = state.worker.socket.poll_closed(cx);
        if state.worker.socket.unsent_bytes() == 0 {
            state.wake_writer();
        }
        closed
    });
    stopped.run_until_cancelled(closed).await;
    accepted.release_guards();
    state.lock().close_input();

    if tokio::time::timeout(LINGER_TIMEOUT, dropped.cancelled()).await.is_err() {
        // The gateway can still read what the kernel holds.
        let _ = rustix::net::shutdown(&state.lock().worker.socket, Shutdown::Both);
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
