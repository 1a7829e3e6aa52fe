//! Write coalescing for multiplexed connections.
//!
//! HTTP/2 flushes each frame as soon as it is ready, so an event for fifty watches on one connection would
//! take fifty TLS records and system calls. [`Coalescing`] defers a flush until the connection's task is polled
//! again, by which time all tasks that were ready have added their frames. If no other task is ready, there
//! is no delay.
//!
//! This relies on the connection reading on every poll, which HTTP/2 does and HTTP/1 does not. For HTTP/1,
//! writes are passed through.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tonic::transport::server::Connected;

/// Maximum buffer size. Beyond it, and for large writes, the writer waits for the underlying stream.
const BUFFER_BYTES_MAX: usize = 64 * 1024;
/// Writes of this size, a full TLS record, gain nothing from coalescing.
const LARGE_BYTES: usize = 16 * 1024;

/// A stream that coalesces writes.
#[derive(Debug)]
pub struct Coalescing<S> {
    stream: S,
    enabled: bool,
    buffer: BytesMut,
    /// Whether a flush has been deferred.
    flush_pending: bool,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Coalescing<S> {
    /// Wraps `stream`. Writes are coalesced if `enabled`, and passed through otherwise.
    #[must_use]
    pub fn new(stream: S, enabled: bool) -> Self {
        Self { stream, enabled, buffer: BytesMut::new(), flush_pending: false }
    }

    /// Writes out the buffer and performs any deferred flush.
    fn drain(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.buffer.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.buffer))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.buffer.advance(written),
            }
        }
        // Otherwise each of a server's thousands of idle connections would retain its largest burst.
        self.buffer = BytesMut::new();
        if self.flush_pending {
            ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
            self.flush_pending = false;
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Coalescing<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.flush_pending
            && let Poll::Ready(Err(error)) = self.drain(cx)
        {
            return Poll::Ready(Err(error));
        }
        Pin::new(&mut self.stream).poll_read(cx, out)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Coalescing<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(data)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let bytes: usize = parts.iter().map(|part| part.len()).sum();
        if !self.enabled || bytes >= LARGE_BYTES || self.buffer.len() + bytes > BUFFER_BYTES_MAX {
            ready!(self.drain(cx))?;
        }
        if !self.enabled || bytes >= LARGE_BYTES {
            return Pin::new(&mut self.stream).poll_write_vectored(cx, parts);
        }
        parts.iter().for_each(|part| self.buffer.extend_from_slice(part));
        Poll::Ready(Ok(bytes))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.buffer.is_empty() {
            return Pin::new(&mut self.stream).poll_flush(cx);
        }
        if !self.flush_pending {
            self.flush_pending = true;
            cx.waker().wake_by_ref();
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.drain(cx))?;
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

impl<S: Connected> Connected for Coalescing<S> {
    type ConnectInfo = S::ConnectInfo;

    fn connect_info(&self) -> Self::ConnectInfo {
        self.stream.connect_info()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::future::poll_fn;
    use std::task::Waker;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};

    use super::*;

    fn write(stream: &mut Coalescing<DuplexStream>, data: &[u8]) {
        let mut cx = Context::from_waker(Waker::noop());
        assert!(
            matches!(Pin::new(&mut *stream).poll_write(&mut cx, data), Poll::Ready(Ok(n)) if n == data.len())
        );
        assert!(Pin::new(stream).poll_flush(&mut cx).is_ready());
    }

    fn read(stream: &mut Coalescing<DuplexStream>) {
        let mut space = [0; 1];
        let mut cx = Context::from_waker(Waker::noop());
        assert!(Pin::new(stream).poll_read(&mut cx, &mut ReadBuf::new(&mut space)).is_pending());
    }

    #[tokio::test]
    async fn flushed_data_is_sent_on_the_next_read() {
        let (near, mut far) = duplex(1 << 20);
        let mut stream = Coalescing::new(near, true);
        write(&mut stream, b"a");
        write(&mut stream, b"b");
        let mut got = [0; 8];
        let early = poll_fn(|cx| {
            Poll::Ready(Pin::new(&mut far).poll_read(cx, &mut ReadBuf::new(&mut [0; 8])).is_ready())
        });
        assert!(!early.await, "nothing is sent until the connection is polled again");
        read(&mut stream);
        assert_eq!(far.read(&mut got).await.unwrap(), 2);
        assert_eq!(&got[..2], b"ab");
        assert_eq!(stream.buffer.capacity(), 0, "an idle connection has no buffer");
    }

    #[tokio::test]
    async fn large_writes_preserve_order() {
        let (near, mut far) = duplex(1 << 20);
        let mut stream = Coalescing::new(near, true);
        write(&mut stream, b"a");
        stream.write_all(&vec![b'b'; LARGE_BYTES]).await.unwrap();
        write(&mut stream, b"c");
        stream.shutdown().await.unwrap();
        drop(stream);
        let mut got = Vec::new();
        far.read_to_end(&mut got).await.unwrap();
        assert_eq!((got.len(), got[0], got[1], got.last()), (LARGE_BYTES + 2, b'a', b'b', Some(&b'c')));
    }

    #[tokio::test]
    async fn buffer_is_bounded_with_a_slow_reader() {
        let (near, _far) = duplex(1024);
        let mut stream = Coalescing::new(near, true);
        let mut cx = Context::from_waker(Waker::noop());
        let piece = [0; 1000];
        let taken =
            (0..1000).take_while(|_| Pin::new(&mut stream).poll_write(&mut cx, &piece).is_ready()).count();
        assert!(taken * piece.len() <= BUFFER_BYTES_MAX + 1024 && taken > 10, "{taken}");
    }

    #[tokio::test]
    async fn http1_passes_through() {
        let (near, mut far) = duplex(1024);
        let mut stream = Coalescing::new(near, false);
        write(&mut stream, b"a");
        assert_eq!(far.read(&mut [0; 8]).await.unwrap(), 1);
    }
}
