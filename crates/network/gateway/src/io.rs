//! Byte streams. They are boxed, so that TCP, TLS and cluster network connections have one type.

use std::io::{self, IoSlice, Write as _};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf as _, Bytes};
pub(crate) use coracle_util::io::BoxIo;
use coracle_util::io::Io;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Vectored writes up to this total are copied into one buffer, which is cheaper than `writev`.
const COALESCED_BYTES_MAX: usize = 1024;

/// Callbacks for the I/O on an [`Observed`] connection.
pub(crate) trait Observer: Unpin {
    fn on_read(&self, bytes: &[u8]);
    /// Called after each write attempt; `is_blocked` if it is pending.
    fn on_write(&self, is_blocked: bool);
    /// Called likewise after each flush, even if there was nothing to send.
    fn on_flush(&self, _is_blocked: bool) {}
}

/// A connection that reports its I/O to an observer, and replays `unread` before reading more.
pub(crate) struct Observed<O> {
    pub(crate) io: BoxIo,
    pub(crate) unread: Bytes,
    pub(crate) observer: O,
}

impl Observer for () {
    fn on_read(&self, _: &[u8]) {}
    fn on_write(&self, _: bool) {}
}

/// Sets the flag on any I/O progress.
impl Observer for &AtomicBool {
    fn on_read(&self, _: &[u8]) {
        self.store(true, Ordering::Relaxed);
    }

    fn on_write(&self, is_blocked: bool) {
        self.fetch_or(!is_blocked, Ordering::Relaxed);
    }
}

/// Prepends `unread` to the data read from `io`.
pub(crate) fn rewind(io: BoxIo, unread: Bytes) -> BoxIo {
    if unread.is_empty() { io } else { Box::new(Observed { io, unread, observer: () }) }
}

/// Copies data both ways until both sides finish, one fails, or nothing is transferred for one to two `idle`
/// periods.
pub(crate) async fn splice(client: BoxIo, endpoint: &mut dyn Io, idle: Duration) {
    let has_progress = AtomicBool::new(false);
    let mut client = Observed { io: client, unread: Bytes::new(), observer: &has_progress };
    let mut copy = std::pin::pin!(tokio::io::copy_bidirectional(&mut client, endpoint));
    while tokio::time::timeout(idle, &mut copy).await.is_err() && has_progress.swap(false, Ordering::Relaxed)
    {
    }
}

impl<O: Observer> AsyncRead for Observed<O> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = buf.filled().len();
        if this.unread.is_empty() {
            std::task::ready!(Pin::new(&mut this.io).poll_read(cx, buf))?;
        } else {
            let count = this.unread.len().min(buf.remaining());
            buf.put_slice(&this.unread[..count]);
            this.unread.advance(count);
        }
        this.observer.on_read(&buf.filled()[before..]);
        Poll::Ready(Ok(()))
    }
}

impl<O: Observer> AsyncWrite for Observed<O> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.io).poll_write(cx, data);
        self.observer.on_write(polled.is_pending());
        polled
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if data.iter().map(|piece| piece.len()).sum::<usize>() <= COALESCED_BYTES_MAX {
            let mut whole = [0; COALESCED_BYTES_MAX];
            let length = whole.as_mut_slice().write_vectored(data)?;
            return self.poll_write(cx, &whole[..length]);
        }
        let polled = Pin::new(&mut self.io).poll_write_vectored(cx, data);
        self.observer.on_write(polled.is_pending());
        polled
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.io).poll_flush(cx);
        self.observer.on_flush(polled.is_pending());
        polled
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}
