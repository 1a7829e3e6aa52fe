//! One connection between two nodes, multiplexed by yamux. A driver task opens outbound streams on request,
//! hands over inbound ones, and closes the connection when it is idle.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::{Instant, Sleep};
use tokio_util::compat::{Compat, FuturesAsyncReadCompatExt, TokioAsyncReadCompatExt};
use tokio_util::sync::CancellationToken;
use tracing::debug;
pub(crate) use yamux::Mode;

use super::cork::Cork;

/// The yamux stream limit per connection, for both sides together.
const STREAMS_MAX: usize = 4096;
/// Maximum outbound streams; further connects wait. Less than half the total, because yamux counts a finished
/// stream until its task notices.
const STREAMS_OPENED_MAX: usize = 1900;
/// Budget for concurrent inbound streams. One is reset if the total reaches this plus the outbound limit.
const STREAMS_ACCEPTED_MAX: usize = 2000;
/// Bytes by which the windows of a connection's streams may grow together, beyond the 256 KiB that each begins with.
/// A stream moves one window per round trip, and yamux doubles the window of one whose reader keeps up.
const WINDOW_GROWTH_BYTES_MAX: usize = 16 << 20;
/// Maximum yamux frame size, large enough for a stream's largest batch.
const FRAME_BYTES_MAX: usize = super::wire::BATCH_BYTES_MAX + 64;
/// Capacity of the driver's queue of stream requests.
const REQUESTS_MAX: usize = 64;
/// A connection without streams for at least this long is closed.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(120);
/// How long an orderly close may take.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

type Request = oneshot::Sender<yamux::Stream>;
type Connection<T> = yamux::Connection<Compat<Cork<T>>>;

/// A handle to a connection.
#[derive(Clone)]
pub(crate) struct Link {
    requests: mpsc::Sender<Request>,
    permits: Arc<Semaphore>,
    active: Arc<AtomicUsize>,
    stop: CancellationToken,
}

/// A stream of a connection.
pub(crate) struct LinkStream {
    io: Compat<yamux::Stream>,
    _active: ActiveGuard,
    _permit: Option<OwnedSemaphorePermit>,
}

/// Counts one stream while it lives.
struct ActiveGuard(Arc<AtomicUsize>);

impl Link {
    /// Starts the task of a connection; `accept` gets the streams that the peer opens.
    pub(crate) fn start<T>(
        socket: T,
        mode: Mode,
        accept: impl Fn(LinkStream) + Send + 'static,
        stop: &CancellationToken,
    ) -> Self
    where
        T: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let mut config = yamux::Config::default();
        let windows = STREAMS_MAX * yamux::DEFAULT_CREDIT as usize + WINDOW_GROWTH_BYTES_MAX;
        config.set_max_connection_receive_window(Some(windows));
        config.set_max_num_streams(STREAMS_MAX).set_split_send_size(FRAME_BYTES_MAX);
        let (sender, requests) = mpsc::channel(REQUESTS_MAX);
        let link = Self {
            requests: sender,
            permits: Arc::new(Semaphore::new(STREAMS_OPENED_MAX)),
            active: Arc::default(),
            stop: stop.child_token(),
        };
        let driver = Driver {
            connection: yamux::Connection::new(Cork::new(socket).compat(), config, mode),
            requests,
            waiting: None,
            idle: Box::pin(tokio::time::sleep(IDLE_CHECK_INTERVAL)),
            used: true,
            active: Arc::clone(&link.active),
        };
        tokio::spawn(driver.run(accept, link.stop.clone()));
        link
    }

    /// Whether no stream can be opened any more.
    pub(crate) fn is_closed(&self) -> bool {
        self.requests.is_closed() || self.stop.is_cancelled()
    }

    /// Ends the connection and all of its streams.
    pub(crate) fn close(&self) {
        self.stop.cancel();
    }

    /// Opens a stream; `None` when the connection has closed.
    pub(crate) async fn open(&self) -> Option<LinkStream> {
        let permit = Arc::clone(&self.permits).acquire_owned().await.ok()?;
        let active = ActiveGuard::new(&self.active);
        let (request, opened) = oneshot::channel();
        self.requests.send(request).await.ok()?;
        let stream = opened.await.ok()?;
        Some(LinkStream { io: stream.compat(), _active: active, _permit: Some(permit) })
    }
}

/// The task's state.
struct Driver<T> {
    connection: Connection<T>,
    requests: mpsc::Receiver<Request>,
    waiting: Option<Request>,
    idle: Pin<Box<Sleep>>,
    /// Whether a stream was opened since the last check.
    used: bool,
    active: Arc<AtomicUsize>,
}

enum Event {
    Accepted(yamux::Stream),
    Opened(Request, yamux::Stream),
    IdleCheck,
    Closed(Option<yamux::ConnectionError>),
}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Driver<T> {
    async fn run(mut self, accept: impl Fn(LinkStream) + Send, stop: CancellationToken) {
        loop {
            let event = stop.run_until_cancelled(poll_fn(|cx| self.poll(cx))).await;
            match event {
                Some(Event::Accepted(stream)) => {
                    self.used = true;
                    if self.active.load(Ordering::Relaxed) < STREAMS_ACCEPTED_MAX + STREAMS_OPENED_MAX {
                        let _active = ActiveGuard::new(&self.active);
                        accept(LinkStream { io: stream.compat(), _active, _permit: None });
                    }
                }
                Some(Event::Opened(request, stream)) => {
                    self.used = true;
                    // The requester may have been canceled; the stream is then dropped.
                    let _ = request.send(stream);
                }
                Some(Event::IdleCheck) if self.is_used() => {
                    self.idle.as_mut().reset(Instant::now() + IDLE_CHECK_INTERVAL);
                }
                Some(Event::Closed(reason)) => {
                    if let Some(error) = reason {
                        debug!(%error, "tunnel connection failed");
                    }
                    return;
                }
                Some(Event::IdleCheck) | None => return self.close().await,
            }
        }
    }

    fn is_used(&mut self) -> bool {
        std::mem::take(&mut self.used) || self.active.load(Ordering::Relaxed) > 0
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Event> {
        match self.connection.poll_next_inbound(cx) {
            Poll::Ready(Some(Ok(stream))) => return Poll::Ready(Event::Accepted(stream)),
            Poll::Ready(Some(Err(error))) => return Poll::Ready(Event::Closed(Some(error))),
            Poll::Ready(None) => return Poll::Ready(Event::Closed(None)),
            Poll::Pending => {}
        }
        if self.waiting.is_none()
            && let Poll::Ready(request) = self.requests.poll_recv(cx)
        {
            self.waiting = request;
        }
        if let Some(request) = self.waiting.take() {
            match self.connection.poll_new_outbound(cx) {
                Poll::Ready(Ok(stream)) => return Poll::Ready(Event::Opened(request, stream)),
                Poll::Ready(Err(error)) => return Poll::Ready(Event::Closed(Some(error))),
                Poll::Pending => self.waiting = Some(request),
            }
        }
        self.idle.as_mut().poll(cx).map(|()| Event::IdleCheck)
    }

    /// Rejects further requests, so that their senders redial, and closes gracefully.
    async fn close(mut self) {
        self.requests.close();
        while self.requests.try_recv().is_ok() {}
        let close = poll_fn(|cx| self.connection.poll_close(cx));
        // Give up on an unresponsive peer.
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, close).await;
    }
}

impl ActiveGuard {
    fn new(count: &Arc<AtomicUsize>) -> Self {
        count.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(count))
    }
}

impl Drop for ActiveGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl AsyncRead for LinkStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().io).poll_read(cx, buf)
    }
}

impl AsyncWrite for LinkStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().io).poll_write(cx, data)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().io).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().io).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn stream_window_grows_with_high_latency() {
        let (near, far) = tokio::io::duplex(64 << 10);
        let stop = CancellationToken::new();
        let (streams, mut accepted) = mpsc::channel(1);
        let _far = Link::start(far, Mode::Server, move |stream| streams.try_send(stream).unwrap(), &stop);
        // The first ping waits for the other side and sets the round-trip estimate.
        tokio::time::sleep(Duration::from_millis(300)).await;
        let near = Link::start(near, Mode::Client, drop, &stop);
        let mut stream = near.open().await.unwrap();
        let bulk = vec![0; 16 << 20];
        let read = async {
            let mut stream = accepted.recv().await.unwrap();
            stream.read_exact(&mut bulk.clone()).await.map(|_| stream)
        };
        let ((), _unread) = tokio::try_join!(stream.write_all(&bulk), read).unwrap();

        let ahead = stream.write_all(&bulk[..2 * yamux::DEFAULT_CREDIT as usize]);
        tokio::time::timeout(Duration::from_secs(120), ahead)
            .await
            .expect("the stream window should grow")
            .unwrap();
    }
}
