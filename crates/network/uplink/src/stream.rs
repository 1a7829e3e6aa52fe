//! An HTTP/2 stream that reads, writes and closes as a TCP connection does.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes};
use h2::{RecvStream, SendStream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// How long a dropped stream may take to deliver what was written to it.
const LINGER: Duration = Duration::from_secs(30);
/// How much the peer may still send meanwhile, enough for a TLS close. More resets the stream.
const LINGER_BYTES_MAX: usize = 1024;

/// Both directions of a stream.
pub(crate) struct Stream {
    /// `None` only during drop.
    halves: Option<(SendStream<Bytes>, RecvStream)>,
    unread: Bytes,
    is_shut_down: bool,
    /// Counts this stream while it is open, for example as a permit.
    guard: Option<Box<dyn Send>>,
}

impl Stream {
    pub(crate) fn new(send: SendStream<Bytes>, receive: RecvStream) -> Self {
        Self { halves: Some((send, receive)), unread: Bytes::new(), is_shut_down: false, guard: None }
    }

    /// Holds `guard` for the lifetime of the stream.
    pub(crate) fn with_guard(mut self, guard: impl Send + 'static) -> Self {
        self.guard = Some(Box::new(guard));
        self
    }

    fn halves(&mut self) -> io::Result<&mut (SendStream<Bytes>, RecvStream)> {
        self.halves.as_mut().ok_or_else(|| io::ErrorKind::NotConnected.into())
    }
}

fn reset(error: h2::Error) -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionReset, error)
}

impl AsyncRead for Stream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        while this.unread.is_empty() {
            let Some(data) = ready!(this.halves()?.1.poll_data(cx)) else { return Poll::Ready(Ok(())) };
            this.unread = data.map_err(reset)?;
        }
        let count = this.unread.len().min(buf.remaining());
        buf.put_slice(&this.unread[..count]);
        this.unread.advance(count);
        // Release flow control capacity only as data is consumed, to apply backpressure.
        Poll::Ready(this.halves()?.1.flow_control().release_capacity(count).map_err(reset))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[io::IoSlice::new(data)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let send = &mut self.get_mut().halves()?.0;
        let length: usize = parts.iter().map(|part| part.len()).sum();
        if length == 0 {
            return Poll::Ready(Ok(0));
        }
        send.reserve_capacity(length);
        while send.capacity() == 0 {
            ready!(send.poll_capacity(cx)).ok_or(io::ErrorKind::BrokenPipe)?.map_err(reset)?;
        }
        let count = length.min(send.capacity());
        let mut frame = Vec::with_capacity(count);
        for part in parts {
            frame.extend_from_slice(&part[..part.len().min(count - frame.len())]);
        }
        Poll::Ready(send.send_data(frame.into(), false).map(|()| count).map_err(reset))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    /// A no-op: the connection's task sends everything that is written.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if std::mem::replace(&mut this.is_shut_down, true) {
            return Poll::Ready(Ok(()));
        }
        Poll::Ready(this.halves()?.0.send_data(Bytes::new(), true).map_err(reset))
    }
}

/// Lingers, because h2 resets a stream that is dropped while the peer may still send, discarding unsent data.
impl Drop for Stream {
    fn drop(&mut self) {
        let Some((mut send, mut receive)) = self.halves.take() else { return };
        if !self.is_shut_down && send.send_data(Bytes::new(), true).is_err() {
            return;
        }
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let guard = self.guard.take();
        runtime.spawn(tokio::time::timeout(LINGER, async move {
            let _send = send;
            let _guard = guard;
            let mut late = 0;
            while let Some(Ok(data)) = receive.data().await {
                late += data.len();
                if late > LINGER_BYTES_MAX {
                    return;
                }
            }
        }));
    }
}
