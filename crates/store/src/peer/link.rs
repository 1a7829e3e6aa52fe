//! One connection to a member that was dialled: numbered requests go out, answers come back
//! in any order, and streams of appends have theirs in order.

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

/// Why a request has no answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CallError {
    /// It was not sent, or not looked at: trying again is safe.
    #[error("{0}")]
    NotSent(String),
    /// It was sent, and the connection broke: it may have been done.
    #[error("the connection broke")]
    Lost,
    /// It took too long: it may have been done, or be done yet.
    #[error("no answer in time")]
    Timeout,
}

enum Outcome {
    Answer(Bytes),
    Unprocessed,
}

/// A connection. Dropping it closes it.
pub(crate) struct Link {
    out: mpsc::Sender<Message>,
    shared: Arc<Shared>,
    /// Bytes that requests in flight may still take.
    budget: Semaphore,
}

struct Shared {
    next_id: AtomicU64,
    waiting: Mutex<Waiting>,
    closed: CancellationToken,
}

#[derive(Default)]
struct Waiting {
    requests: BTreeMap<u64, oneshot::Sender<Outcome>>,
    streams: BTreeMap<u64, mpsc::Sender<Bytes>>,
    /// Since when the other end owes an answer and has said nothing.
    owed_since: Option<Instant>,
    ended: bool,
}

impl Link {
    /// Begins to use a connection whose hellos were said.
    pub(super) fn start(
        reading: FrameReader,
        writing: FrameWriter,
        closing: &CancellationToken,
    ) -> Arc<Self> {
        let (out, queue) = mpsc::channel(QUEUE_MESSAGES_MAX);
        let closed = closing.child_token();
        let shared = Arc::new(Shared { next_id: AtomicU64::new(1), waiting: Mutex::default(), closed });
        let link = Self {
            out: out.clone(),
            shared: shared.clone(),
            budget: Semaphore::new(REQUEST_BYTES_IN_FLIGHT_MAX),
        };
        tokio::spawn(write(writing, queue, shared.closed.clone()));
        tokio::spawn(read(reading, out, shared));
        Arc::new(link)
    }

    pub(super) fn is_closed(&self) -> bool {
        self.shared.closed.is_cancelled()
    }

    /// Sends a request and waits for its answer.
    pub(super) async fn request(
        &self,
        kind: u8,
        payload: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        let asked = async {
            // What keeps a cluster together must not wait behind what clients want.
            let cost =
                if kind >= wire::CALL { payload.len().min(REQUEST_BYTES_IN_FLIGHT_MAX) as u32 } else { 0 };
            let Ok(_budget) = self.budget.acquire_many(cost).await else { return Err(lost()) };
            let (id, answer) = self.register()?;
            let _forget = Forget { shared: &self.shared, id };
            if self.out.send(Message::new(kind, id, payload)).await.is_err() {
                return Err(lost());
            }
            self.shared.owe();
            match answer.await {
                Ok(Outcome::Answer(bytes)) => Ok(bytes),
                Ok(Outcome::Unprocessed) => Err(CallError::NotSent("the member is leaving".into())),
                Err(_) => Err(CallError::Lost),
            }
        };
        tokio::time::timeout(timeout, asked).await.unwrap_or(Err(CallError::Timeout))
    }

    fn register(&self) -> Result<(u64, oneshot::Receiver<Outcome>), CallError> {
        let id = self.shared.next_id.fetch_add(1, Ordering::Relaxed);
        let (sender, receiver) = oneshot::channel();
        let mut waiting = self.shared.waiting.lock();
        if waiting.ended {
            return Err(lost());
        }
        waiting.requests.insert(id, sender);
        Ok((id, receiver))
    }

    /// Begins a stream of appends.
    pub(crate) fn stream(&self) -> Result<AppendStream, CallError> {
        let id = self.shared.next_id.fetch_add(1, Ordering::Relaxed);
        // There are at most as many answers as appends in flight.
        let (sender, answers) = mpsc::channel(APPENDS_IN_FLIGHT_MAX + 1);
        let mut waiting = self.shared.waiting.lock();
        if waiting.ended {
            return Err(lost());
        }
        waiting.streams.insert(id, sender);
        Ok(AppendStream { id, out: self.out.clone(), shared: self.shared.clone(), answers })
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.shared.closed.cancel();
    }
}

fn lost() -> CallError {
    CallError::NotSent("the connection is closed".into())
}

/// Forgets a request that nobody waits for any more.
struct Forget<'a> {
    shared: &'a Shared,
    id: u64,
}

impl Drop for Forget<'_> {
    fn drop(&mut self) {
        self.shared.waiting.lock().requests.remove(&self.id);
    }
}

/// A stream of appends; dropping it ends it.
pub(crate) struct AppendStream {
    id: u64,
    out: mpsc::Sender<Message>,
    shared: Arc<Shared>,
    answers: mpsc::Receiver<Bytes>,
}

/// The half of a stream that sends.
pub(crate) struct AppendSender {
    id: u64,
    out: mpsc::Sender<Message>,
    shared: Arc<Shared>,
}

impl AppendStream {
    pub(crate) fn sender(&self) -> AppendSender {
        AppendSender { id: self.id, out: self.out.clone(), shared: self.shared.clone() }
    }

    /// The next answer; `None` when the connection or the other end's stream is gone.
    pub(crate) async fn answer(&mut self) -> Option<Bytes> {
        self.answers.recv().await
    }
}

impl AppendSender {
    pub(crate) async fn send(&self, payload: Vec<u8>) -> Result<(), CallError> {
        let message = Message::new(wire::STREAM_APPEND, self.id, payload);
        self.out.send(message).await.map_err(|_| CallError::Lost)?;
        self.shared.owe();
        Ok(())
    }
}

impl Drop for AppendStream {
    fn drop(&mut self) {
        self.shared.waiting.lock().streams.remove(&self.id);
        // When the queue is full the connection is in trouble, and ends its streams with it.
        let _ = self.out.try_send(Message::new(wire::STREAM_END, self.id, Bytes::new()));
    }
}

impl Shared {
    fn owe(&self) {
        self.waiting.lock().owed_since.get_or_insert_with(Instant::now);
    }

    fn take(&self, message: Message) {
        let mut waiting = self.waiting.lock();
        waiting.owed_since = None;
        match message.kind {
            wire::ANSWER => {
                if let Some(sender) = waiting.requests.remove(&message.id) {
                    // Whoever asked may be gone.
                    let _ = sender.send(Outcome::Answer(message.payload));
                }
                if !waiting.requests.is_empty() {
                    waiting.owed_since = Some(Instant::now());
                }
            }
            wire::STREAM_ANSWER => {
                if let Some(sender) = waiting.streams.get(&message.id)
                    && sender.try_send(message.payload).is_err()
                {
                    waiting.streams.remove(&message.id);
                }
            }
            wire::STREAM_END => drop(waiting.streams.remove(&message.id)),
            _ => {}
        }
    }

    /// Ends everything that waits; `unprocessed` if it is known not to have been looked at.
    fn end(&self, unprocessed: bool) {
        let mut waiting = self.waiting.lock();
        waiting.ended = true;
        for (_, sender) in std::mem::take(&mut waiting.requests) {
            if unprocessed {
                let _ = sender.send(Outcome::Unprocessed);
            }
        }
        waiting.streams.clear();
        drop(waiting);
        self.closed.cancel();
    }
}

async fn write(mut writing: FrameWriter, mut queue: mpsc::Receiver<Message>, closed: CancellationToken) {
    let work = async {
        while let Some(message) = queue.recv().await {
            writing.feed(&message).await?;
            while let Ok(message) = queue.try_recv() {
                writing.feed(&message).await?;
            }
            writing.flush().await?;
        }
        Ok::<(), std::io::Error>(())
    };
    tokio::select! {
        biased;
        () = closed.cancelled() => {}
        result = work => if let Err(e) = result {
            tracing::debug!(error = %e, "a connection to a member broke");
        }
    }
    closed.cancel();
}

async fn read(mut reading: FrameReader, out: mpsc::Sender<Message>, shared: Arc<Shared>) {
    let mut heard = Instant::now();
    let mut check = heard + SILENCE_MAX / 2;
    let unprocessed = loop {
        let message = tokio::select! {
            biased;
            () = shared.closed.cancelled() => break false,
            message = reading.next() => message,
            () = sleep_until(check) => {
                check = Instant::now() + SILENCE_MAX / 2;
                let owed_since = shared.waiting.lock().owed_since;
                if owed_since.is_some_and(|since| since.elapsed() > SILENCE_MAX) {
                    tracing::debug!("a member does not answer; its connection is given up");
                    break false;
                }
                if heard.elapsed() > PING_AFTER && out.try_send(Message::new(wire::PING, 0, Bytes::new())).is_ok() {
                    shared.owe();
                }
                continue;
            }
        };
        match message {
            Ok(Some(message)) if message.kind == wire::GOODBYE => break true,
            Ok(Some(message)) => {
                heard = Instant::now();
                shared.take(message);
            }
            Ok(None) => break false,
            Err(e) => {
                tracing::debug!(error = %e, "a connection to a member broke");
                break false;
            }
        }
    };
    shared.end(unprocessed);
}
