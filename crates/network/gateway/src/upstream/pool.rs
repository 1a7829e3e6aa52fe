//! Idle connections to endpoints. Each thread has its own pool, so that a request never wakes another thread.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::Either;
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::client::conn::{TrySendError, http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use parking_lot::Mutex;

use crate::body::RequestBody;
use crate::io::BoxIo;

/// Connections are closed after one to two of these periods unused. Many servers close theirs after five
/// seconds, and a request that races with that fails unless it can be retried.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum idle connections per thread and endpoint; further ones are closed.
const IDLE_MAX: usize = 256;
/// Concurrent streams per HTTP/2 connection: the minimum that servers should allow (RFC 9113, 6.5.2).
const STREAMS_MAX: usize = 100;
/// Response bytes buffered for a slow client.
const BUFFER_BYTES: u32 = 256 << 10;
/// HTTP/2 keepalive interval while responses are pending. gRPC servers disconnect clients that ping more
/// often.
const PING_PERIOD: Duration = Duration::from_secs(300);

/// Identifies interchangeable connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PoolKey {
    pub(super) upstream: u64,
    pub(super) endpoint: u64,
    pub(super) certificates: u64,
}

/// A connection to an endpoint. It closes once this is dropped and its responses have ended.
#[derive(Debug)]
pub(crate) enum Sender {
    Http1(http1::SendRequest<RequestBody>),
    /// The `Arc` counts users: the pool and each in-flight request.
    Http2(http2::SendRequest<RequestBody>, Arc<()>),
}

/// One thread's connection pool.
#[derive(Debug, Default)]
pub(crate) struct Pool {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Most recently used last.
    idle: BTreeMap<PoolKey, Vec<Idle>>,
    has_sweeper: bool,
}

#[derive(Debug)]
struct Idle {
    sender: Sender,
    /// Not used since the last sweep.
    is_stale: bool,
}

impl Pool {
    /// Takes a ready connection. An HTTP/2 one is shared and stays in the pool.
    pub(crate) fn take(&self, key: PoolKey) -> Option<Sender> {
        let mut state = self.state.lock();
        let idle = state.idle.get_mut(&key)?;
        let index = idle.iter().rposition(|connection| connection.sender.is_ready())?;
        if let Some(shared) = idle[index].sender.clone_if_multiplexed() {
            idle[index].is_stale = false;
            return Some(shared);
        }
        Some(idle.remove(index).sender)
    }

    /// Whether [`Self::take`] would return a connection.
    pub(crate) fn has_ready(&self, key: PoolKey) -> bool {
        let state = self.state.lock();
        state.idle.get(&key).is_some_and(|idle| idle.iter().any(|connection| connection.sender.is_ready()))
    }

    /// Adds a connection. One whose exchange was aborted never becomes ready again, and is swept.
    pub(crate) fn put(self: &Arc<Self>, key: PoolKey, sender: Sender) {
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let mut state = self.state.lock();
        let idle = state.idle.entry(key).or_default();
        if idle.len() < IDLE_MAX {
            idle.push(Idle { sender, is_stale: false });
        }
        if !std::mem::replace(&mut state.has_sweeper, true) {
            runtime.spawn(sweep(Arc::downgrade(self)));
        }
    }
}

/// Runs for as long as the pool has connections.
async fn sweep(pool: Weak<Pool>) {
    loop {
        tokio::time::sleep(IDLE_TIMEOUT).await;
        let Some(pool) = pool.upgrade() else { return };
        let mut state = pool.state.lock();
        state.idle.retain(|_, idle| {
            idle.retain_mut(|connection| !std::mem::replace(&mut connection.is_stale, true));
            !idle.is_empty()
        });
        if state.idle.is_empty() {
            *state = State::default();
            return;
        }
    }
}

impl Sender {
    /// Performs the HTTP handshake, and spawns the connection's task on this thread.
    pub(crate) async fn handshake(io: BoxIo, is_http2: bool) -> io::Result<Self> {
        let io = TokioIo::new(io);
        if is_http2 {
            let mut builder = http2::Builder::new(TokioExecutor::new());
            builder.timer(TokioTimer::new()).keep_alive_interval(PING_PERIOD);
            // The connection window exceeds the sum of the stream windows, so a stalled client blocks no
            // others.
            builder.initial_stream_window_size(BUFFER_BYTES).initial_connection_window_size(1 << 30);
            let (sender, connection) = builder.handshake(io).await.map_err(io::Error::other)?;
            tokio::spawn(connection);
            Ok(Self::Http2(sender, Arc::default()))
        } else {
            let (sender, connection) = http1::Builder::new()
                .max_buf_size(BUFFER_BYTES as usize)
                .handshake(io)
                .await
                .map_err(io::Error::other)?;
            tokio::spawn(connection.with_upgrades());
            Ok(Self::Http1(sender))
        }
    }

    /// The error carries the request if none of it was sent.
    pub(crate) fn send(
        &mut self,
        request: Request<RequestBody>,
    ) -> impl Future<Output = Result<Response<Incoming>, TrySendError<Request<RequestBody>>>> + use<> {
        match self {
            Self::Http1(sender) => Either::Left(sender.try_send_request(request)),
            Self::Http2(sender, _) => Either::Right(sender.try_send_request(request)),
        }
    }

    /// Clones the handle if the connection is multiplexed (HTTP/2).
    pub(crate) fn clone_if_multiplexed(&self) -> Option<Self> {
        match self {
            Self::Http1(_) => None,
            Self::Http2(sender, users) => Some(Self::Http2(sender.clone(), Arc::clone(users))),
        }
    }

    fn is_ready(&self) -> bool {
        match self {
            Self::Http1(sender) => sender.is_ready(),
            Self::Http2(sender, users) => !sender.is_closed() && Arc::strong_count(users) <= STREAMS_MAX,
        }
    }
}
