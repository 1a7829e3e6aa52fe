//! One inbound uplink connection: authorizes its streams and tracks its pending offers.
//!
//! HTTP/2 lets only the client open streams. So a stream to a node is offered on the control stream, and the node
//! opens it.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use coracle_util::io::BoxIo;
use futures::FutureExt as _;
use h2::RecvStream;
use h2::server::SendResponse;
use http::{HeaderMap, HeaderValue, Request, Response};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::{Caller, Hub};
use crate::activity::Activity;
use crate::directory;
use crate::error::Error;
use crate::server_clock::Reading;
use crate::stream::Stream;
use crate::wire::{self, Notice, Port, StreamTarget};

/// Maximum concurrent streams per connection; further ones wait. Enough for a node that talks to a whole
/// fleet.
const STREAMS_MAX: u32 = 8192;
/// Maximum API server streams per node, including those of its pods; further ones are rejected.
const API_STREAMS_MAX: usize = 512;
/// Maximum relays per node, so that it cannot exhaust the server's limit...
const RELAYS_PER_NODE_MAX: usize = super::RELAYS_MAX / 8;
/// ...and per pair of nodes, so that one cannot fill the other's window by not reading.
const RELAYS_PER_PAIR_MAX: usize = 4;
/// Capacity of the control stream's offer queue; further offers wait.
const OFFERS_QUEUED_MAX: usize = 16;
/// How long a node may take to open a stream that it is offered.
const OFFER_TIMEOUT: Duration = Duration::from_secs(20);
/// A connection without a heartbeat for this long is closed, along with the relays that others wait on.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(30);
/// A heartbeat that is this late may be queued behind an upload. Shorter than the agent's grace period.
const HEARTBEAT_OVERDUE: Duration = Duration::from_secs(1);
/// How long a starting agent waits while the other servers check for a duplicate. A later answer still closes
/// its connection.
const PEERS_WAIT: Duration = Duration::from_secs(1);
/// A relay's copy buffer size in each direction: a few TLS records.
const COPY_BYTES: usize = 64 * 1024;
/// Maximum size of a stream's headers.
const HEADER_LIST_BYTES_MAX: u32 = 2048;

/// The hub's handle to a connection.
pub(super) struct Attachment {
    notices: mpsc::Sender<Notice>,
    offers: Mutex<HashMap<u64, oneshot::Sender<Stream>>>,
    activity: Activity,
    closed: CancellationToken,
    /// Set by the control stream.
    instance: OnceLock<u64>,
    heartbeat: OnceLock<Duration>,
}

impl Attachment {
    /// Asks the node to open a stream to `port`; `None` if it does not do so in time.
    pub(super) async fn request_stream(&self, port: Port) -> Option<BoxIo> {
        let id = rand::random();
        let (sender, accepted) = oneshot::channel();
        {
            let mut offers = self.offers.lock();
            offers.retain(|_, waiting| !waiting.is_closed());
            offers.insert(id, sender);
        }
        let offered = async {
            self.notices.send(Notice::Offer(id, port)).await.ok()?;
            accepted.await.ok()
        };
        let stream = self.closed.run_until_cancelled(timeout(OFFER_TIMEOUT, offered)).await?.ok()??;
        Some(Box::new(stream))
    }

    /// The number that identifies the agent's process; 0 until it has sent one.
    pub(super) fn instance(&self) -> u64 {
        self.instance.get().copied().unwrap_or_default()
    }

    /// The time since any data arrived, not counting the part of the heartbeat interval that exceeds the default.
    pub(super) fn since_heartbeat(&self) -> Duration {
        let allowance = self.heartbeat_interval().saturating_sub(wire::HEARTBEAT_DEFAULT);
        self.activity.last_read().elapsed().saturating_sub(allowance)
    }

    fn heartbeat_interval(&self) -> Duration {
        self.heartbeat.get().copied().unwrap_or(wire::HEARTBEAT_DEFAULT)
    }

    /// Waits until a heartbeat is overdue although other data arrives.
    async fn heartbeat_delayed(&self) {
        let since = Instant::now() + HEARTBEAT_OVERDUE;
        tokio::time::sleep_until(since + self.heartbeat_interval()).await;
        self.activity.read_after(since).await;
    }

    pub(super) fn close(&self) {
        self.closed.cancel();
    }
}

/// State shared by the streams of one connection.
struct Connection {
    hub: Hub,
    caller: Caller,
    api: Box<dyn Fn(BoxIo) + Send + Sync>,
    attachment: Arc<Attachment>,
    /// Taken by the control stream.
    notices: Mutex<Option<mpsc::Receiver<Notice>>>,
    api_streams: Arc<Semaphore>,
    relays: Arc<Semaphore>,
    /// Relays per destination node, counted by `Arc` references. Unshared entries are stale.
    relays_to: Mutex<HashMap<String, Arc<()>>>,
}

/// Serves a connection until it breaks, falls silent or is closed.
pub(super) async fn serve(hub: Hub, socket: BoxIo, caller: Caller, api: Box<dyn Fn(BoxIo) + Send + Sync>) {
    let (sender, notices) = mpsc::channel(OFFERS_QUEUED_MAX);
    let (socket, activity) = Activity::track(socket);
    let attachment = Arc::new(Attachment {
        notices: sender,
        offers: Mutex::default(),
        activity,
        closed: CancellationToken::new(),
        instance: OnceLock::new(),
        heartbeat: OnceLock::new(),
    });
    let relays = if caller == Caller::Server { super::RELAYS_MAX } else { RELAYS_PER_NODE_MAX };
    let connection = Arc::new(Connection {
        hub,
        caller,
        api,
        attachment: Arc::clone(&attachment),
        notices: Mutex::new(Some(notices)),
        api_streams: Arc::new(Semaphore::new(API_STREAMS_MAX)),
        relays: Arc::new(Semaphore::new(relays)),
        relays_to: Mutex::default(),
    });
    let _closing = attachment.closed.clone().drop_guard();
    let silent = async {
        while let Some(remaining) = HEARTBEAT_TIMEOUT.checked_sub(attachment.since_heartbeat()) {
            tokio::time::sleep(remaining).await;
        }
    };
    tokio::select! {
        ended = Arc::clone(&connection).accept(Box::new(socket)) => if let Err(error) = ended {
            tracing::debug!(caller = ?connection.caller, %error, "uplink connection failed");
        },
        () = silent => tracing::debug!(caller = ?connection.caller, "uplink heartbeat timed out"),
        () = attachment.closed.cancelled() => {}
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        if let Caller::Node(node) = &self.caller {
            self.hub.unregister(node, &self.attachment);
        }
    }
}

impl Connection {
    async fn accept(self: Arc<Self>, socket: BoxIo) -> Result<(), h2::Error> {
        let (window, streams_max) = match self.caller {
            Caller::Server => (i32::MAX.unsigned_abs(), STREAMS_MAX),
            Caller::Node(_) => (wire::NODE_WINDOW_BYTES, STREAMS_MAX),
            // Just enough to send the refusal.
            Caller::Refused(_) => (wire::FRAME_BYTES_MAX, 1),
        };
        let mut streams = h2::server::Builder::new()
            .max_concurrent_streams(streams_max)
            .max_header_list_size(HEADER_LIST_BYTES_MAX)
            .initial_window_size(wire::STREAM_WINDOW_BYTES)
            .initial_connection_window_size(window)
            .max_send_buffer_size(wire::SEND_BUFFER_BYTES)
            .max_frame_size(wire::FRAME_BYTES_MAX)
            .handshake(socket)
            .await?;
        // Dropped with the connection, which ends the relays at their other ends too.
        let mut tasks = JoinSet::new();
        while let Some((request, response)) = streams.accept().await.transpose()? {
            while tasks.try_join_next().is_some() {}
            tasks.spawn(Arc::clone(&self).handle_stream(request, response));
        }
        Ok(())
    }

    async fn handle_stream(self: Arc<Self>, request: Request<RecvStream>, mut response: SendResponse<Bytes>) {
        let (head, receive) = request.into_parts();
        let target = StreamTarget::parse(head.uri.path());
        let pending = PendingStream { receive, response: &mut response };
        let served = match (&self.caller, target) {
            (Caller::Refused(reason), _) => Err(refused(reason)),
            (_, Some(StreamTarget::Control(ports))) => {
                Box::pin(self.control(&ports, &head.headers, pending)).await
            }
            (Caller::Server, Some(StreamTarget::Claim(node, port, instance))) => {
                match Box::pin(self.hub.is_taken_here(&node, port, instance)).await {
                    true => Err(Error::Duplicate),
                    false => pending.accept().map(drop),
                }
            }
            (_, Some(StreamTarget::Offer(id))) => self.take_offer(id, pending),
            (Caller::Node(_), Some(StreamTarget::Directory)) => self.directory(pending).await,
            (Caller::Node(_), Some(StreamTarget::Api)) => self.open_api(pending),
            (Caller::Node(_), Some(StreamTarget::Node(node, port @ Port::Network)))
            | (Caller::Server, Some(StreamTarget::Node(node, port))) => {
                Box::pin(self.relay(&node, port, pending)).await
            }
            _ => Err(refused("the caller is not allowed to open this stream")),
        };
        if let Err(error) = served {
            // Fails only if the caller has disconnected.
            let _ = response.send_response(wire::error_response(&error), true);
        }
    }

    /// Registers the connection unless its node is a duplicate, then serves the control stream. The
    /// connection ends with this stream.
    async fn control(
        &self,
        ports: &[Port],
        headers: &HeaderMap,
        pending: PendingStream<'_>,
    ) -> Result<(), Error> {
        let notices =
            self.notices.lock().take().ok_or_else(|| refused("a control stream is already open"))?;
        self.attachment.heartbeat.get_or_init(|| wire::heartbeat_interval(headers));
        let (Caller::Node(node), Some(&port)) = (&self.caller, ports.first()) else {
            return self.send_notices(notices, pending, std::future::pending()).await;
        };
        let instance = headers.get(wire::INSTANCE).and_then(|value| value.to_str().ok()?.parse().ok());
        let instance = *self.attachment.instance.get_or_init(|| instance.unwrap_or_default());
        let mut elsewhere = Box::pin(self.hub.is_taken_elsewhere(node, port, instance).fuse());
        // A failover must not wait for the server that has failed.
        let wait = if headers.contains_key(wire::RECONNECT) { Duration::ZERO } else { PEERS_WAIT };
        if self.hub.is_taken_here(node, port, instance).await
            || timeout(wait, &mut elsewhere).await == Ok(true)
        {
            self.hub.report_duplicate(node);
            return Err(Error::Duplicate);
        }
        self.hub.register(node, ports, &self.attachment);
        let found_later = async {
            if !elsewhere.await {
                std::future::pending::<()>().await;
            }
            self.hub.unregister(node, &self.attachment);
            self.hub.report_duplicate(node);
        };
        self.send_notices(notices, pending, found_later).await
    }

    /// Responds to heartbeats and sends offers, until the stream ends or `is_duplicate` completes.
    async fn send_notices(
        &self,
        mut notices: mpsc::Receiver<Notice>,
        pending: PendingStream<'_>,
        is_duplicate: impl Future<Output = ()>,
    ) -> Result<(), Error> {
        let _closing = self.attachment.closed.clone().drop_guard();
        let mut ready = self.hub.0.ready.subscribe();
        let mut head = Response::new(());
        let is_ready = if *ready.borrow_and_update() { "true" } else { "false" };
        head.headers_mut().insert(wire::READY, HeaderValue::from_static(is_ready));
        if let Caller::Node(_) = &self.caller {
            // Most nodes have two ports. This one is not counted.
            let others = (self.hub.0.nodes.borrow().len() / 2).saturating_sub(1);
            head.headers_mut().insert(wire::UPLINKS, others.into());
        }
        let mut stream = pending.accept_with(head)?;
        let mut beats = [0; 16];
        let mut clock = Reading::take();
        let mut is_duplicate = std::pin::pin!(is_duplicate);
        let mut notice = Notice::Time(clock.unix_seconds);
        while stream.write_all(notice.to_line().as_bytes()).await.is_ok() {
            if notice == Notice::Duplicate {
                // Let the agent read the notice and hang up.
                let _ = timeout(PEERS_WAIT, tokio::io::copy(&mut stream, &mut tokio::io::sink())).await;
                break;
            }
            notice = tokio::select! {
                read = stream.read(&mut beats) => {
                    if !read.is_ok_and(|count| count > 0) {
                        break;
                    }
                    if clock.is_outdated() {
                        clock = Reading::take();
                        Notice::Time(clock.unix_seconds)
                    } else {
                        Notice::Heartbeat
                    }
                }
                () = self.attachment.heartbeat_delayed() => Notice::Heartbeat,
                Some(notice) = notices.recv() => notice,
                Ok(()) = ready.changed() => Notice::Ready(*ready.borrow_and_update()),
                () = &mut is_duplicate => Notice::Duplicate,
            };
        }
        Ok(())
    }

    fn take_offer(&self, id: u64, pending: PendingStream<'_>) -> Result<(), Error> {
        let waiting = self
            .attachment
            .offers
            .lock()
            .remove(&id)
            .ok_or_else(|| refused("the server has no pending stream with this ID"))?;
        // The requester may have reached the node through another server meanwhile.
        let _ = waiting.send(pending.accept()?);
        Ok(())
    }

    fn open_api(&self, pending: PendingStream<'_>) -> Result<(), Error> {
        (self.api)(self.accept_counted(pending)?);
        Ok(())
    }

    async fn directory(&self, pending: PendingStream<'_>) -> Result<(), Error> {
        let served =
            Box::pin(directory::serve(self.accept_counted(pending)?, self.hub.0.directory.subscribe()));
        if let Err(error) = served.await {
            tracing::debug!(caller = ?self.caller, %error, "failed to send node list updates");
        }
        Ok(())
    }

    fn accept_counted(&self, pending: PendingStream<'_>) -> Result<BoxIo, Error> {
        let permit = Arc::clone(&self.api_streams).try_acquire_owned();
        let permit = permit.map_err(|_| refused("this node has too many connections to the API server"))?;
        Ok(Box::new(pending.accept()?.with_guard(permit)))
    }

    /// Relays between the caller and a node. Backpressure is end to end, since unread data releases no flow
    /// control window.
    async fn relay(&self, node: &str, port: Port, pending: PendingStream<'_>) -> Result<(), Error> {
        let permits = self.relay_permits(node)?;
        let mut far = match self.caller {
            Caller::Server => self.hub.open_here(node, port).await?,
            _ => self.hub.open(node, port).await?,
        };
        let mut near = pending.accept()?.with_guard(permits);
        let copied =
            tokio::io::copy_bidirectional_with_sizes(&mut near, &mut far, COPY_BYTES, COPY_BYTES).await;
        if let Err(error) = copied {
            tracing::debug!(caller = ?self.caller, node, %error, "relay stream failed");
        }
        Ok(())
    }

    fn relay_permits(&self, node: &str) -> Result<impl Send + use<>, Error> {
        // Only one connection holds a node's network port, so per-connection limits are per-node limits.
        if let Caller::Node(own) = &self.caller
            && !self.hub.holds_network_port(own, &self.attachment)
        {
            return Err(refused("only the connection that serves the node's network can open relays"));
        }
        let own = Arc::clone(&self.relays).try_acquire_owned();
        let own = own.map_err(|_| refused("too many relays from this caller"))?;
        let common = Arc::clone(&self.hub.0.relays).try_acquire_owned();
        let common = common
            .map_err(|_| refused("the server has reached its relay limit for connections between nodes"))?;
        let mut relays_to = self.relays_to.lock();
        relays_to.retain(|_, relays| Arc::strong_count(relays) > 1);
        let pair = relays_to.entry(node.to_owned()).or_default();
        if self.caller != Caller::Server && Arc::strong_count(pair) > RELAYS_PER_PAIR_MAX {
            return Err(refused("too many relays between these nodes"));
        }
        Ok((own, common, Arc::clone(pair)))
    }
}

/// A stream that is neither accepted nor rejected yet.
struct PendingStream<'a> {
    receive: RecvStream,
    response: &'a mut SendResponse<Bytes>,
}

impl PendingStream<'_> {
    fn accept(self) -> Result<Stream, Error> {
        self.accept_with(Response::new(()))
    }

    fn accept_with(self, head: Response<()>) -> Result<Stream, Error> {
        Ok(Stream::new(self.response.send_response(head, false)?, self.receive))
    }
}

fn refused(reason: &str) -> Error {
    Error::Refused { reason: reason.to_owned() }
}
