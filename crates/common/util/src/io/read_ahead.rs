//! Read buffering that saves system calls under TLS, which reads only 4 KiB at a time.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::io::poll_read_buf;

/// Bytes that are read from the socket at once.
const READ_BYTES: usize = 64 * 1024;

/// A buffered reader that holds a buffer only while data arrives faster than it is consumed, so a server's
/// thousands of idle connections cost nothing. Writes pass through.
#[derive(Debug)]
pub struct ReadAhead<T> {
    socket: T,
    buffer: Vec<u8>,
    /// How much of the buffer was handed out.
    taken: usize,
    /// The last read filled the caller's buffer, so more data is probably available.
    is_behind: bool,
}

impl<T> ReadAhead<T> {
    /// Wraps a socket.
    pub fn new(socket: T) -> Self {
        Self { socket, buffer: Vec::new(), taken: 0, is_behind: false }
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for ReadAhead<T> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.buffer.is_empty() {
            if !this.is_behind {
                ready!(Pin::new(&mut this.socket).poll_read(cx, buf))?;
                this.is_behind = buf.remaining() == 0;
                return Poll::Ready(Ok(()));
            }
            let mut buffer = Vec::with_capacity(READ_BYTES);
            let count = ready!(poll_read_buf(Pin::new(&mut this.socket), cx, &mut buffer))?;
            this.buffer = buffer;
            this.taken = 0;
            this.is_behind = count >= buf.remaining();
        }
        let count = buf.remaining().min(this.buffer.len() - this.taken);
        buf.put_slice(&this.buffer[this.taken..][..count]);
        this.taken += count;
        if this.taken == this.buffer.len() {
            this.buffer = Vec::new();
        }
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for ReadAhead<T> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().socket).poll_write(cx, data)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().socket).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().socket).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().socket).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn bytes_keep_their_order_and_an_idle_reader_has_no_buffer() {
        let (mut writer, reader) = tokio::io::duplex(4 * READ_BYTES);
        let mut reader = ReadAhead::new(reader);
        for length in [1, 4096, 4097, READ_BYTES + 4096, 3 * READ_BYTES + 5, 2] {
            let sent: Vec<u8> = (0..length).map(|at| (at % 251) as u8).collect();
            writer.write_all(&sent).await.unwrap();
            let mut received = Vec::new();
            let mut block = [0; 4096];
            while let Some(count) = tokio::task::unconstrained(reader.read(&mut block)).now_or_never() {
                received.extend_from_slice(&block[..count.unwrap()]);
            }
            assert!(received == sent, "{length} bytes");
            assert_eq!(reader.buffer.capacity(), 0);
        }
        drop(writer);
        assert_eq!(reader.read(&mut [0; 8]).await.unwrap(), 0);
    }
}
