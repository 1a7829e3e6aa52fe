//! A worker's end of a connection.
//!
//! Like a pipe, it accepts a full window of output and needs no flush, whatever the size of the kernel's buffer. A task
//! sends what did not fit, and exists only until it has done so.

use std::fmt::Debug;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use parking_lot::{Mutex, MutexGuard};
use tokio::io::ReadBuf;
use tokio::task::JoinHandle;

use super::{End, FramedSocket, LINGER_TIMEOUT, with_scratch};
use crate::pipe::{KEPT_BYTES_MAX, PIPE_BYTES_MAX};

#[derive(Debug)]
pub(crate) struct WorkerEnd {
    state: Arc<Mutex<State>>,
    end: Option<End>,
    /// Holds an explicitly bound source port.
    _port: Option<Box<dyn Debug + Send + Sync>>,
}

#[derive(Debug)]
struct State {
    socket: FramedSocket,
    flusher: Option<JoinHandle<()>>,
    writer: Option<Waker>,
}

impl WorkerEnd {
    pub(crate) fn new(socket: FramedSocket, port: Option<Box<dyn Debug + Send + Sync>>) -> Self {
        Self {
            state: Arc::new(Mutex::new(State { socket, flusher: None, writer: None })),
            end: None,
            _port: port,
        }
    }

    pub(crate) fn poll_read(&mut self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.state.lock().socket.poll_read_buf(cx, buf).map_ok(drop)
    }

    pub(crate) fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.end.is_some() {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        let mut state = self.state.lock();
        let window = if state.socket.has_spare() { PIPE_BYTES_MAX } else { KEPT_BYTES_MAX };
        let available = window.saturating_sub(state.socket.unsent_bytes());
        if available == 0 {
            state.writer = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let written = state.socket.write(parts, available);
        self.flush_in_background(state);
        Poll::Ready(written)
    }

    pub(crate) fn close_write(&mut self) {
        if self.end.is_none() {
            self.end = Some(End::Finished);
            let mut state = self.state.lock();
            state.socket.end(End::Finished);
            self.flush_in_background(state);
        }
    }

    pub(crate) fn abort(mut self) {
        self.end = Some(End::Reset);
    }

    fn flush_in_background(&self, mut state: MutexGuard<'_, State>) {
        if state.socket.unsent_bytes() > 0 && state.flusher.is_none() {
            let shared = Arc::clone(&self.state);
            state.flusher = Some(state.socket.runtime.spawn(poll_fn(move |cx| {
                let mut state = shared.lock();
                // After a drop, the lingering task must remain the one that the socket wakes.
                if state.flusher.is_some() {
                    ready!(state.socket.poll_flush(cx));
                    state.flusher = None;
                    state.writer.take().into_iter().for_each(Waker::wake);
                }
                Poll::Ready(())
            })));
        }
    }
}

impl Drop for WorkerEnd {
    fn drop(&mut self) {
        let State { socket, flusher, .. } = &mut *self.state.lock();
        flusher.take().iter().for_each(JoinHandle::abort);
        socket.close(self.end);
        if socket.unsent_bytes() > 0 {
            socket.runtime.spawn(linger(Arc::clone(&self.state)));
        }
    }
}

/// Sends the remaining output. Discards input, since the peer might not read until it has finished writing.
async fn linger(state: Arc<Mutex<State>>) {
    let flushed = poll_fn(|cx| {
        let socket = &mut state.lock().socket;
        let flushed = socket.poll_flush(cx);
        with_scratch(usize::MAX, |scratch| while let Poll::Ready(Ok(1..)) = socket.poll_read(cx, scratch) {});
        flushed
    });
    let _ = tokio::time::timeout(LINGER_TIMEOUT, flushed).await;
}
