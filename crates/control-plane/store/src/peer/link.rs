//! An outgoing connection to a member. Requests are multiplexed by id and may complete in any order; the
//! responses of an append stream arrive in order.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{
    sync::{Semaphore, mpsc, oneshot},
    time::{Instant, sleep_until},
};
use tokio_util::sync::CancellationToken;

use super::{
    APPENDS_IN_FLIGHT_MAX, PING_AFTER, QUEUE_MESSAGES_MAX, REQUEST_BYTES_IN_FLIGHT_MAX, SILENCE_MAX,
    frame::{FrameReader, FrameWriter, Message},
    wire,
};

/// Why a request got no response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CallError {
    /// The request was not sent or not processed, so it is safe to retry.
    #[error("{0}")]
    NotSent(String),
    /// The connection was lost after sending. The request may have been executed.
    #[error("connection lost")]
    Lost,
    /// The request timed out. It may have been executed, or still be.
    #[error("request timed out")]
    Timeout,
}

enum Outcome {
    Response(Bytes),
    Unprocessed,
}

/// A connection. Dropping it closes it.
pub(crate) struct Link {
    out: mpsc::Sender<Message>,
    shared: Arc<Shared>,
    /// One permit per byte of in-flight requests.
    budget: Semaphore,
}

struct Shared {
    next_id: AtomicU64,
    pending: Mutex<Pending>,
    closed: CancellationToken,
}

#[derive(Default)]
struct Pending {
    requests: BTreeMap<u64, oneshot::Sender<Outcome>>,
    streams: BTreeMap<u64, mpsc::Sender<Bytes>>,
    /// Since when a response has been outstanding with nothing received.
    awaiting_since: Option<Instant>,
    ended: bool,
}

impl Link {
    /// Spawns the reader and writer tasks of a connection that has completed its handshake.
    pub(super) fn start(reader: FrameReader, writer: FrameWriter, closing: &CancellationToken) -> Arc<Self> {
        let (out, queue) = mpsc::channel(QUEUE_MESSAGES_MAX);
        let closed = closing.child_token();
        let shared = Arc::new(Shared { next_id: AtomicU64::new(1), pending: Mutex::default(), closed });
        let link = Self {
            out: out.clone(),
            shared: shared.clone(),
            budget: Semaphore::new(REQUEST_BYTES_IN_FLIGHT_MAX),
        };
        tokio::spawn(write_loop(writer, queue, shared.closed.clone()));
        tokio::spawn(read_loop(reader, out, shared));
        Arc::new(link)
    }

    pub(super) fn is_closed(&self) -> bool {
        self.shared.closed.is_cancelled()
    }

    /// Sends a request and waits for its response.
    pub(super) async fn request(
        &self,
        kind: u8,
        payload: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        let exchange = async {
            // Raft messages bypass the budget, so that they never wait behind client calls.
            let cost =
                if kind >= wire::CALL { payload.len().min(REQUEST_BYTES_IN_FLIGHT_MAX) as u32 } else { 0 };
            let Ok(_budget) = self.budget.acquire_many(cost).await else { return Err(closed_error()) };
            let (id, response) = self.register()?;
            let _guard = RequestGuard { shared: &self.shared, id };
            if self.out.send(Message::new(kind, id, payload)).await.is_err() {
                return Err(closed_error());
            }
            self.shared.expect_response();
            match response.await {
                Ok(Outcome::Response(bytes)) => Ok(bytes),
                Ok(Outcome::Unprocessed) => Err(CallError::NotSent("the member is shutting down".into())),
                Err(_) => Err(CallError::Lost),
            }
        };
        tokio::time::timeout(timeout, exchange).await.unwrap_or(Err(CallError::Timeout))
    }

    fn register(&self) -> Result<(u64, oneshot::Receiver<Outcome>), CallError> {
        let id = self.shared.next_id.fetch_add(1, Ordering::Relaxed);
        let (sender, receiver) = oneshot::channel();
        let mut pending = self.shared.pending.lock();
        if pending.ended {
            return Err(closed_error());
        }
        pending.requests.insert(id, sender);
        Ok((id, receiver))
    }

    /// Opens an append stream.
    pub(crate) fn open_append_stream(&self) -> Result<AppendStream, CallError> {
        let id = self.shared.next_id.fetch_add(1, Ordering::Relaxed);
        // There are at most as many responses as appends in flight.
        let (sender, responses) = mpsc::channel(APPENDS_IN_FLIGHT_MAX + 1);
        let mut pending = self.shared.pending.lock();
        if pending.ended {
            return Err(closed_error());
        }
        pending.streams.insert(id, sender);
        Ok(AppendStream { id, out: self.out.clone(), shared: self.shared.clone(), responses })
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.shared.closed.cancel();
    }
}

fn closed_error() -> CallError {
    CallError::NotSent("the connection is closed".into())
}

/// Unregisters a request on drop, so that canceled ones do not leak.
struct RequestGuard<'a> {
    shared: &'a Shared,
    id: u64,
}

impl Drop for RequestGuard<'_> {
    fn drop(&mut self) {
        self.shared.pending.lock().requests.remove(&self.id);
    }
}

/// A stream of appends; dropping it ends it.
pub(crate) struct AppendStream {
    id: u64,
    out: mpsc::Sender<Message>,
    shared: Arc<Shared>,
    responses: mpsc::Receiver<Bytes>,
}

/// The sending half of an append stream.
pub(crate) struct AppendSender {
    id: u64,
    out: mpsc::Sender<Message>,
    shared: Arc<Shared>,
}

impl AppendStream {
    pub(crate) fn sender(&self) -> AppendSender {
        AppendSender { id: self.id, out: self.out.clone(), shared: self.shared.clone() }
    }

    /// Receives the next response; `None` once the connection or the peer's stream is closed.
    pub(crate) async fn recv(&mut self) -> Option<Bytes> {
        self.responses.recv().await
    }
}

impl AppendSender {
    pub(crate) async fn send(&self, payload: Vec<u8>) -> Result<(), CallError> {
        let message = Message::new(wire::STREAM_APPEND, self.id, payload);
        self.out.send(message).await.map_err(|_| CallError::Lost)?;
        self.shared.expect_response();
        Ok(())
    }
}

impl Drop for AppendStream {
    fn drop(&mut self) {
        self.shared.pending.lock().streams.remove(&self.id);
        // A full queue means that the connection is failing, which ends its streams anyway.
        let _ = self.out.try_send(Message::new(wire::STREAM_END, self.id, Bytes::new()));
    }
}

impl Shared {
    fn expect_response(&self) {
        self.pending.lock().awaiting_since.get_or_insert_with(Instant::now);
    }

    fn dispatch(&self, message: Message) {
        let mut pending = self.pending.lock();
        pending.awaiting_since = None;
        match message.kind {
            wire::RESPONSE => {
                if let Some(sender) = pending.requests.remove(&message.id) {
                    // The caller may have been dropped.
                    let _ = sender.send(Outcome::Response(message.payload));
                }
                if !pending.requests.is_empty() {
                    pending.awaiting_since = Some(Instant::now());
                }
            }
            wire::STREAM_RESPONSE => {
                if let Some(sender) = pending.streams.get(&message.id)
                    && sender.try_send(message.payload).is_err()
                {
                    pending.streams.remove(&message.id);
                }
            }
            wire::STREAM_END => drop(pending.streams.remove(&message.id)),
            _ => {}
        }
    }

    /// Fails all pending requests and streams. `unprocessed` means that the peer is known not to have
    /// executed them.
    fn close(&self, unprocessed: bool) {
        let mut pending = self.pending.lock();
        pending.ended = true;
        for (_, sender) in std::mem::take(&mut pending.requests) {
            if unprocessed {
                let _ = sender.send(Outcome::Unprocessed);
            }
        }
        pending.streams.clear();
        drop(pending);
        self.closed.cancel();
    }
}

async fn write_loop(mut writer: FrameWriter, mut queue: mpsc::Receiver<Message>, closed: CancellationToken) {
    let work = async {
        while let Some(message) = queue.recv().await {
            writer.feed(&message).await?;
            while let Ok(message) = queue.try_recv() {
                writer.feed(&message).await?;
            }
            writer.flush().await?;
        }
        Ok::<(), std::io::Error>(())
    };
    tokio::select! {
        biased;
        () = closed.cancelled() => {}
        result = work => if let Err(e) = result {
            tracing::debug!(error = %e, "outbound peer connection failed");
        }
    }
    // A write fails once the peer has closed the connection, but its last responses and its `GOODBYE` may still
    // be unread. Reject new requests, and let the reader finish.
    drop(queue);
    let _ = tokio::time::timeout(SILENCE_MAX, closed.cancelled()).await;
    closed.cancel();
}

async fn read_loop(mut reader: FrameReader, out: mpsc::Sender<Message>, shared: Arc<Shared>) {
    let mut last_received = Instant::now();
    let mut check = last_received + SILENCE_MAX / 2;
    let unprocessed = loop {
        let message = tokio::select! {
            biased;
            () = shared.closed.cancelled() => break false,
            message = reader.next() => message,
            () = sleep_until(check) => {
                check = Instant::now() + SILENCE_MAX / 2;
                let awaiting_since = shared.pending.lock().awaiting_since;
                if awaiting_since.is_some_and(|since| since.elapsed() > SILENCE_MAX) {
                    tracing::debug!("closing connection to unresponsive peer");
                    break false;
                }
                if last_received.elapsed() > PING_AFTER && out.try_send(Message::new(wire::PING, 0, Bytes::new())).is_ok() {
                    shared.expect_response();
                }
                continue;
            }
        };
        match message {
            Ok(Some(message)) if message.kind == wire::GOODBYE => break true,
            Ok(Some(message)) => {
                last_received = Instant::now();
                shared.dispatch(message);
            }
            Ok(None) => break false,
            Err(e) => {
                tracing::debug!(error = %e, "outbound peer connection failed");
                break false;
            }
        }
    };
    shared.close(unprocessed);
}

#[cfg(test)]
mod tests {
    use tokio::io::{duplex, join};

    use super::*;
    use crate::peer::frame::framed;

    #[tokio::test(start_paused = true)]
    async fn reads_remaining_responses_after_a_write_fails() {
        let (read, peer_write) = duplex(1024);
        let (write, peer_read) = duplex(1024);
        let (reader, writer) = framed(Box::new(join(read, write)));
        let link = Link::start(reader, writer, &CancellationToken::new());
        let request = || link.request(wire::CALL, Bytes::new(), 2 * SILENCE_MAX);

        let (answered, unprocessed) = tokio::join!(request(), async {
            // Dropping the reader makes the next write fail.
            let first = framed(Box::new(peer_read)).0.next().await.unwrap().unwrap();
            let respond = async {
                link.out.closed().await;
                let (_, mut writer) = framed(Box::new(peer_write));
                writer.send(&Message::new(wire::RESPONSE, first.id, "done")).await.unwrap();
                writer.send(&Message::new(wire::GOODBYE, 0, Bytes::new())).await.unwrap();
            };
            tokio::join!(request(), respond).0
        });

        assert_eq!(answered, Ok(Bytes::from("done")));
        assert!(matches!(unprocessed, Err(CallError::NotSent(_))), "{unprocessed:?}");
    }
}
