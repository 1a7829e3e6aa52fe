//! Tracks when a connection last received data.
//!
//! On a slow link, a heartbeat can wait behind a download or an upload for minutes. So both ends accept any byte as
//! proof that the connection works.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, sleep, sleep_until};

/// How often a silent connection is checked for data. Polling keeps notifications off the read path.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The time of a connection's last read. Clones share it.
#[derive(Clone)]
pub(crate) struct Activity(Arc<Mutex<Instant>>);

/// A socket that records its reads.
pub(crate) struct Tracked<T> {
    socket: T,
    activity: Activity,
}

impl Activity {
    pub(crate) fn track<T>(socket: T) -> (Tracked<T>, Self) {
        let activity = Self(Arc::new(Mutex::new(Instant::now())));
        (Tracked { socket, activity: activity.clone() }, activity)
    }

    pub(crate) fn last_read(&self) -> Instant {
        *self.0.lock()
    }

    /// Waits until nothing has been read for `duration`.
    pub(crate) async fn silent_for(&self, duration: Duration) {
        while self.last_read().elapsed() < duration {
            sleep_until(self.last_read() + duration).await;
        }
    }

    /// Waits until something has been read after `time`.
    pub(crate) async fn read_after(&self, time: Instant) {
        while self.last_read() <= time {
            sleep(POLL_INTERVAL).await;
        }
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Tracked<T> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = buf.filled().len();
        let polled = Pin::new(&mut this.socket).poll_read(cx, buf);
        if buf.filled().len() > before {
            *this.activity.0.lock() = Instant::now();
        }
        polled
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Tracked<T> {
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
    use tokio::io::AsyncReadExt as _;

    use super::*;

    #[tokio::test]
    async fn a_single_byte_ends_the_silence() {
        let (mut socket, activity) = Activity::track(&b"x"[..]);
        let period = Duration::from_secs(10);
        let long_ago = Instant::now() - period;
        *activity.0.lock() = long_ago;
        assert!(activity.silent_for(period).now_or_never().is_some());
        assert!(activity.read_after(long_ago).now_or_never().is_none());
        socket.read_u8().await.unwrap();
        assert!(activity.silent_for(period).now_or_never().is_none());
        assert!(activity.read_after(long_ago).now_or_never().is_some());
    }
}
