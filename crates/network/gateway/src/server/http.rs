//! Serves a client's HTTP/1 or HTTP/2 connection and enforces its limits. One timer per connection checks its
//! activity periodically, which is cheaper than per-request timers. An idle HTTP/1 connection is taken back
//! from hyper until its next byte arrives, to free 16 KB of buffers.

use std::convert::Infallible;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coracle_http_server::{Body, Limits, MemoryPool, RequestBody};
use coracle_util::fair::Client;
use futures::FutureExt as _;
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::Service;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::io::{BoxIo, Observed, rewind};
use crate::proxy::{Connection, ResponseBody, handle};

/// Maximum size of an HTTP/1 request head, as for HTTP/2. Larger ones get 431.
const HEAD_BYTES_MAX: u32 = Limits::GATEWAY.header_list_bytes;
/// Timeout for a new connection's first byte, and for a head once it has started. A late head gets 408.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// How long an idle connection is kept. Longer than most load balancers' 60 s, so that they close first.
const KEEP_ALIVE: Duration = Duration::from_secs(75);
/// Buffer size per direction of an HTTP/1 connection.
const BUFFER_BYTES: u32 = 128 << 10;
const TICK: Duration = Duration::from_secs(1);
/// The start of the HTTP/2 connection preface, with or without TLS.
const PREFACE: &[u8] = b"PRI ";
const TIMED_OUT: &[u8] = b"HTTP/1.1 408 Request Timeout\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";

/// Serves a connection until it ends. After `stop` it takes no further request.
pub(super) async fn serve(
    mut io: BoxIo,
    connection: Arc<Connection>,
    memory: &MemoryPool,
    stop: CancellationToken,
) {
    let Some(mut unread) = first_bytes(&mut io, PREFACE.len(), HEAD_TIMEOUT, &stop).await else { return };
    if unread.starts_with(PREFACE) {
        return Box::pin(serve_http2(rewind(io, unread), connection, memory, &stop)).await;
    }
    while let Some(parked) = Box::pin(serve_http1(io, unread, &connection, &stop)).await {
        (io, unread) = parked;
        if unread.is_empty() {
            let Some(next) = first_bytes(&mut io, 1, KEEP_ALIVE, &stop).await else { return };
            unread = next;
        }
    }
}

/// Reads at least `count` bytes; `None` if the client closes or takes longer than `wait_max`. A request that
/// has already arrived is served even after `stop`.
async fn first_bytes(
    io: &mut BoxIo,
    count: usize,
    wait_max: Duration,
    stop: &CancellationToken,
) -> Option<Bytes> {
    let mut buffer = [0; 256];
    let mut filled = 0;
    let read = async {
        while filled < count {
            filled += io.read(&mut buffer[filled..]).await.ok().filter(|read| *read > 0)?;
        }
        Some(())
    };
    tokio::select! {
        biased;
        read = timeout(wait_max, read) => read.ok()??,
        () = stop.cancelled() => return None,
    }
    Some(Bytes::copy_from_slice(&buffer[..filled]))
}

/// Serves requests until the connection closes or goes idle. An idle one is returned with any bytes of the
/// next request.
async fn serve_http1(
    io: BoxIo,
    unread: Bytes,
    connection: &Arc<Connection>,
    stop: &CancellationToken,
) -> Option<(BoxIo, Bytes)> {
    let io = TokioIo::new(Observed { io, unread, observer: Arc::clone(connection) });
    let mut builder = http1::Builder::new();
    builder
        .header_read_timeout(None)
        .max_header_size(HEAD_BYTES_MAX as usize)
        .max_buf_size(BUFFER_BYTES as usize);
    let mut serving = builder.serve_connection(io, Proxy(Arc::clone(connection))).with_upgrades();
    let mut watchdog = Watchdog::new(connection);
    let mut tick = pin!(sleep(TICK));
    let mut stopped = pin!(stop.cancelled().fuse());
    let is_late = loop {
        tokio::select! {
            biased;
            _ = &mut serving => return None,
            () = &mut stopped => Pin::new(&mut serving).graceful_shutdown(),
            () = &mut tick => match watchdog.check() {
                State::Stalled => return None,
                State::Idle(time) if connection.activity.has_partial_head() && time >= HEAD_TIMEOUT => break true,
                State::Idle(_) if !connection.activity.has_partial_head() => break false,
                State::Busy | State::Idle(_) => tick.as_mut().reset(Instant::now() + TICK),
            },
        }
    };
    let parts = serving.into_parts()?;
    let Observed { mut io, unread, .. } = parts.io.into_inner();
    connection.activity.release_head();
    if is_late && !parts.read_buf.is_empty() {
        // Best effort: the connection is closed either way.
        let _ = timeout(TICK, async { io.write_all(TIMED_OUT).await.and(io.shutdown().await) }).await;
        return None;
    }
    // Copy, since a slice of hyper's buffer would keep all of it alive.
    Some((io, [parts.read_buf, unread].concat().trim_ascii_start().to_vec().into()))
}

async fn serve_http2(io: BoxIo, connection: Arc<Connection>, memory: &MemoryPool, stop: &CancellationToken) {
    let mut watchdog = Watchdog::new(&connection);
    let for_requests = Arc::clone(&connection);
    let handler = coracle_http_server::handler(move |request: Request<RequestBody>| {
        handle(Arc::clone(&for_requests), request).map(|handled| {
            let Ok(response) = handled;
            response.map(Body::new)
        })
    });
    let account = memory.account(Client::unidentified(connection.client));
    let closing = stop.child_token();
    let mut serving = coracle_http_server::serve(io, handler, Limits::GATEWAY, Some(account), &closing);
    let mut tick = pin!(sleep(HEAD_TIMEOUT));
    loop {
        tokio::select! {
            biased;
            () = &mut serving => return,
            () = &mut tick => {
                match watchdog.check() {
                    State::Stalled => return,
                    // The client has not reacted to the GOAWAY.
                    State::Idle(time) if time >= KEEP_ALIVE + HEAD_TIMEOUT => return,
                    State::Idle(time) if time >= KEEP_ALIVE => closing.cancel(),
                    State::Busy | State::Idle(_) => {}
                }
                tick.as_mut().reset(Instant::now() + HEAD_TIMEOUT);
            }
        }
    }
}

/// Classifies a connection by its activity between checks.
struct Watchdog<'a> {
    connection: &'a Connection,
    last_progress: Instant,
}

enum State {
    Busy,
    /// Nothing has been in flight for this long.
    Idle(Duration),
    /// In-flight requests have made no progress for longer than their own timeouts: the client is not
    /// reading.
    Stalled,
}

impl<'a> Watchdog<'a> {
    fn new(connection: &'a Connection) -> Self {
        Self { connection, last_progress: Instant::now() }
    }

    fn check(&mut self) -> State {
        let activity = &self.connection.activity;
        if activity.take_progress() {
            self.last_progress = Instant::now();
            return State::Busy;
        }
        match self.last_progress.elapsed() {
            elapsed if activity.is_idle() => State::Idle(elapsed),
            elapsed if elapsed > activity.idle_timeout() * 2 + HEAD_TIMEOUT => State::Stalled,
            _ => State::Busy,
        }
    }
}

/// The hyper service for one HTTP/1 connection.
struct Proxy(Arc<Connection>);

impl Service<Request<Incoming>> for Proxy {
    type Response = Response<ResponseBody>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Infallible>> + Send>>;

    fn call(&self, request: Request<Incoming>) -> Self::Future {
        Box::pin(handle(Arc::clone(&self.0), request.map(RequestBody::from)))
    }
}
