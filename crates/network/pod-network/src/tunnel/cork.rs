//! Write coalescing for yamux, which writes a frame's header and body separately. Saves TLS records and
//! packets.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Maximum bytes buffered until a large write or a flush.
const BUFFER_BYTES_MAX: usize = 4 * 1024;

/// Holds small writes back, as `TCP_CORK` does, and sends them in one call with the next large one. A `BufWriter`
/// would send them in a separate call. Reads pass through.
pub(super) struct Cork<T> {
    socket: T,
    buffer: Vec<u8>,
}

impl<T: AsyncWrite + Unpin> Cork<T> {
    pub(super) fn new(socket: T) -> Self {
        Self { socket, buffer: Vec::new() }
    }

    /// Writes the buffer and `data` in one call. Returns how many bytes of `data` were written.
    fn poll_send(&mut self, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        let parts = [IoSlice::new(&self.buffer), IoSlice::new(data)];
        let count = ready!(Pin::new(&mut self.socket).poll_write_vectored(cx, &parts))?;
        if count == 0 {
            return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
        }
        let from_buffer = count.min(self.buffer.len());
        self.buffer.drain(..from_buffer);
        Poll::Ready(Ok(count - from_buffer))
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Cork<T> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        while this.buffer.len() + data.len() > BUFFER_BYTES_MAX {
            if let count @ 1.. = ready!(this.poll_send(cx, data))? {
                return Poll::Ready(Ok(count));
            }
        }
        this.buffer.extend_from_slice(data);
        Poll::Ready(Ok(data.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        while !this.buffer.is_empty() {
            ready!(this.poll_send(cx, &[]))?;
        }
        Pin::new(&mut this.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.as_mut().poll_flush(cx))?;
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Cork<T> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().socket).poll_read(cx, buf)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn preserves_order_across_partial_writes() {
        let lengths = [12, 3 * BUFFER_BYTES_MAX, 12, 0, BUFFER_BYTES_MAX - 12, 1, BUFFER_BYTES_MAX, 5];
        let sent: Vec<u8> = (0..lengths.iter().sum()).map(|at: usize| (at % 251) as u8).collect();
        for room in [1, 12, 13, BUFFER_BYTES_MAX, sent.len()] {
            let (near, mut far) = tokio::io::duplex(room);
            let write = async {
                let mut near = Cork::new(near);
                let mut left = &sent[..];
                for length in lengths {
                    near.write_all(left.split_off(..length).unwrap()).await?;
                }
                near.shutdown().await
            };
            let mut received = Vec::new();
            tokio::try_join!(write, far.read_to_end(&mut received)).unwrap();
            assert!(received == sent, "{room} bytes at a time");
        }
    }
}
