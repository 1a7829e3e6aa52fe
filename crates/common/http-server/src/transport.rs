//! The stream that hyper reads and writes.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use coracle_util::io::BoxIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::memory::Account;
use crate::meter::Meter;

/// A connection that replays the bytes that were read to detect its protocol.
pub(crate) struct Transport {
    pub(crate) io: BoxIo,
    pub(crate) unread: Bytes,
    /// Counts the input of an HTTP/2 connection that has an account.
    pub(crate) meter: Option<Meter>,
    /// The same for HTTP/1.
    pub(crate) http1_account: Option<Account>,
}

impl AsyncRead for Transport {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = buf.filled().len();
        if this.unread.is_empty() {
            ready!(Pin::new(&mut this.io).poll_read(cx, buf))?;
        } else {
            let count = this.unread.len().min(buf.remaining());
            buf.put_slice(&this.unread[..count]);
            // An empty slice does not keep the allocation alive.
            this.unread = this.unread.slice(count..);
        }
        if let Some(meter) = &mut this.meter {
            meter.receive(&buf.filled()[before..]);
        }
        if let Some(account) = &this.http1_account {
            account.receive_unparsed(buf.filled().len() - before);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Transport {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, data)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}
