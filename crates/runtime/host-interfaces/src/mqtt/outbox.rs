//! Stores the messages for one broker in a [`Queue`], and delivers them in order.
//!
//! Every message is durable before `publish` returns, and is removed only after the broker has acknowledged it. The
//! address and credentials are not stored, so correcting them also applies to waiting messages. Pods that share an
//! outbox, as during an update, take turns to deliver.
//!
//! A message that the broker rejects moves to a second queue, and back for another attempt at each start and daily.

use std::convert::Infallible;
use std::fmt::Display;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures::future::try_join_all;
use parking_lot::Mutex;
use rumqttc::{Publish, QoS};
use serde::Deserialize;
use tokio::sync::OnceCell;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::connection::{IN_FLIGHT_MAX, Version};
use super::queue::{self, Batch, Position, PushError, Queue, Record, Stats};
use super::rejections::{Filter, Rejections};
use super::{Broker, Error, Publisher, Retry, v5};
use crate::{Container, Context, config, spawn};

/// The default and the maximum of `max_bytes`.
const CAPACITY_BYTES_DEFAULT: u32 = 64 << 20;
const CAPACITY_BYTES_MAX: u32 = 400 << 20;
const KEEP_ALIVE_SECONDS_DEFAULT: u64 = 300;
/// How often rejected messages are sent again. Each attempt costs several connections on what may be a metered link.
const REJECTED_RETRY_INTERVAL: Duration = Duration::from_hours(24);
/// Follows the path of an outbox in that of its rejected messages.
const REJECTED_SUFFIX: &str = ".rejected";

/// The `[mqtt_outbox]` table.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Config {
    path: String,
    address: String,
    #[serde(default)]
    username: String,
    #[serde(default)]
    password: String,
    keep_alive_interval: Option<u64>,
    max_bytes: Option<u32>,
}

/// Delivers the messages in the container's outbox, if it has one, until this is dropped.
pub struct OutboxDelivery {
    _task: Arc<Task>,
}

type Task = OnceLock<AbortOnDropHandle<()>>;
/// The context's reference to the task. It is weak, since the task owns the context.
type TaskSlot = Mutex<Weak<Task>>;

impl OutboxDelivery {
    /// Unless it `starts_now`, delivery starts when a guest, such as a subprocess, first opens the outbox.
    #[must_use]
    pub fn new(context: &Arc<Context>, starts_now: bool) -> Self {
        let task = Arc::new(Task::new());
        *context.state::<TaskSlot>().lock() = Arc::downgrade(&task);
        if starts_now {
            start_delivery(context);
        }
        Self { _task: task }
    }
}

pub(super) fn start_delivery(context: &Arc<Context>) {
    let task = context.state::<TaskSlot>().lock().upgrade();
    if let Some(task) = task {
        task.get_or_init(|| spawn_delivery(context));
    }
}

fn spawn_delivery(context: &Arc<Context>) -> AbortOnDropHandle<()> {
    let container = &*context.container;
    let context = Arc::clone(context);
    let task = async move {
        let mut retry = Retry::new();
        let mut progress = Progress::new();
        loop {
            let Err(error) = match Outbox::of(&context).await {
                Ok(Some(outbox)) => outbox.deliver(&mut progress, &mut retry).await,
                Ok(None) => return,
                Err(error) => Err(error),
            };
            retry.wait(&*context.container, "deliver the MQTT outbox", error).await;
        }
    };
    spawn(container, Box::pin(task))
}

/// How far delivery has come.
struct Progress {
    /// Distinguishes this container from others that deliver the same outbox.
    consumer_id: u64,
    position: Position,
    rejections: Rejections,
    /// When the rejected messages get their next attempt.
    retry_at: Instant,
    /// How many of them are still waiting for the current attempt.
    retries_left: u64,
    /// The topic and reason of the last rejection, so that repetitions are logged once.
    logged: Option<(String, String)>,
}

impl Progress {
    fn new() -> Self {
        Self {
            consumer_id: rand::random(),
            position: Position::default(),
            rejections: Rejections::default(),
            retry_at: Instant::now(),
            retries_left: 0,
            logged: None,
        }
    }
}

pub(super) struct Outbox {
    container: Arc<dyn Container>,
    path: String,
    capacity_bytes: u32,
    queue: OnceCell<Queue>,
    /// The messages that are set aside. It has the same capacity.
    rejected: OnceCell<Queue>,
    publisher: Publisher,
    /// The number of messages that could not be stored.
    failures: AtomicU64,
}

impl Outbox {
    /// Returns the container's outbox, if one is configured.
    pub(super) async fn of(context: &Context) -> Result<Option<Arc<Self>>, Error> {
        let outbox = context.state::<OnceCell<Option<Arc<Self>>>>();
        outbox.get_or_try_init(|| Self::configure(context)).await.cloned()
    }

    async fn configure(context: &Context) -> Result<Option<Arc<Self>>, Error> {
        let entry =
            context.config().await.and_then(|file| config::entry::<Config>(file.mqtt_outbox.as_ref()));
        let Some(entry) = entry.map_err(|error| Error::Other(error.to_string()))? else { return Ok(None) };
        let capacity_bytes = entry.max_bytes.unwrap_or(CAPACITY_BYTES_DEFAULT);
        if !(1..=CAPACITY_BYTES_MAX).contains(&capacity_bytes) {
            return Err(invalid(format!("expected max_bytes between 1 and {CAPACITY_BYTES_MAX}")));
        }
        let keep_alive = entry.keep_alive_interval.unwrap_or(KEEP_ALIVE_SECONDS_DEFAULT);
        let broker =
            Broker::new(entry.address, entry.username, entry.password, keep_alive).map_err(invalid)?;
        Ok(Some(Arc::new(Self {
            container: Arc::clone(&context.container),
            path: entry.path,
            capacity_bytes,
            queue: OnceCell::new(),
            rejected: OnceCell::new(),
            publisher: Publisher::new(context, broker, Version::V5)?,
            failures: AtomicU64::new(0),
        })))
    }

    /// Whether this is the outbox for a guest's broker. Fails if the guest's settings contradict the outbox's.
    pub(super) fn serves(&self, requested: &Broker) -> Result<bool, Error> {
        let own = &self.publisher.broker;
        if (&own.host, own.port) != (&requested.host, requested.port) {
            return Ok(false);
        }
        let has_same_login = (&own.username, &own.password) == (&requested.username, &requested.password);
        if own.uses_tls == requested.uses_tls
            && (requested.username.is_empty() || has_same_login)
            && (requested.client_id.is_none() || own.client_id == requested.client_id)
        {
            return Ok(true);
        }
        Err(invalid("the application uses a different scheme, client ID or credentials for this broker"))
    }

    /// The state of the queue, and the number of messages that could not be stored.
    pub(super) fn stats(&self) -> (Stats, u64) {
        (self.queue.get().map(Queue::stats).unwrap_or_default(), self.failures.load(Ordering::Relaxed))
    }

    /// The state of the messages that are set aside.
    pub(super) fn rejected_stats(&self) -> Stats {
        self.rejected.get().map(Queue::stats).unwrap_or_default()
    }

    /// The messages that are set aside.
    pub(super) async fn rejected(&self) -> Result<&Queue, Error> {
        let path = format!("{}{REJECTED_SUFFIX}", self.path.trim_end_matches('/'));
        let open = || Queue::open(&self.container, &path);
        self.rejected.get_or_try_init(open).await.map_err(|error| self.error(error))
    }

    /// Stores a message durably.
    pub(super) async fn push(&self, topic: String, payload: Vec<u8>) -> Result<(), Error> {
        let record = Record { topic, payload: payload.into(), stored_at: queue::now() };
        let result = self.try_push(record).await;
        self.failures.fetch_add(result.is_err().into(), Ordering::Relaxed);
        result
    }

    async fn try_push(&self, record: Record) -> Result<(), Error> {
        self.queue().await?.push(record, self.capacity_bytes.into()).await.map_err(|error| match error {
            PushError::Full => Error::Other("the MQTT outbox is full".to_owned()),
            PushError::Io(error) => self.error(error),
        })
    }

    async fn deliver(&self, progress: &mut Progress, retry: &mut Retry) -> Result<Infallible, Error> {
        let queue = self.queue().await?;
        // The turn ends with an error, so that a pod with the wrong settings does not block its replacement.
        let mut consumer = queue.become_consumer().await;
        if *consumer != progress.consumer_id {
            progress.position = Position::default();
        }

        // A failed batch is repeated entirely. Starting with one message ensures progress on an unstable link.
        let mut count = 1;
        loop {
            *consumer = progress.consumer_id;
            if progress.retry_at <= Instant::now() {
                progress.retries_left = self.rejected().await?.stats().messages;
                progress.retry_at = Instant::now() + REJECTED_RETRY_INTERVAL;
                progress.rejections = Rejections::default();
                progress.logged = None;
            }

            let batch = self.read(progress.position, count, &Filter::default()).await?;
            let is_idle = batch.records.is_empty();
            if !is_idle {
                let result = self.publish(&batch, progress).await;
                if let (Err(Error::Disconnected(_)), [message]) = (&result, &batch.records[..])
                    && self.confirm_rejection(message, progress).await?
                {
                    *retry = Retry::new();
                    continue;
                }
                if !matches!(result, Err(Error::Disconnected(_))) || batch.records.len() > 1 {
                    progress.rejections.clear_suspicion();
                }
                result?;
                *retry = Retry::new();
                count = IN_FLIGHT_MAX;
            }

            progress.position = batch.end;
            self.remove(batch, progress.position).await?;
            if is_idle && progress.retries_left > 0 {
                // After a failure, the remaining messages wait for the next attempt.
                let left = std::mem::take(&mut progress.retries_left);
                progress.retries_left = self.requeue_rejected(left).await?;
            } else if is_idle {
                let _ = tokio::time::timeout_at(progress.retry_at, queue.added()).await;
            }
        }
    }

    /// Handles a message on which the broker disconnected. Returns whether it counts as rejected from now on.
    async fn confirm_rejection(&self, message: &Record, progress: &mut Progress) -> Result<bool, Error> {
        if !progress.rejections.record(&message.topic, message.size()) {
            return Ok(false);
        }
        let batch = self.read(progress.position, 1, &progress.rejections.suspected).await?;
        let Some(probe) = batch.records.first() else { return Ok(false) };
        let result = self.publish(&batch, progress).await;
        if matches!(result, Err(Error::Disconnected(_))) {
            progress.rejections.record(&probe.topic, probe.size());
        }
        result?;

        progress.rejections.confirm(&message.topic, message.size());
        self.remove(batch, progress.position).await?;
        Ok(true)
    }

    /// Succeeds once the broker has accepted each message, or it is set aside.
    async fn publish(&self, batch: &Batch, progress: &mut Progress) -> Result<(), Error> {
        // A message's packet identifier is its position in the batch.
        let mut messages = Vec::new();
        let mut reasons = Vec::new();
        for (pkid, record) in (1..).zip(&batch.records) {
            let is_rejected = progress.rejections.skipped.matches(&record.topic, record.size());
            reasons.push(is_rejected.then(|| "it disconnects".to_owned()));
            if !is_rejected {
                let message = Publish::from_bytes(&record.topic, QoS::AtLeastOnce, record.payload.clone());
                messages.push(Publish { pkid, ..message });
            }
        }
        if !messages.is_empty() {
            for rejection in self.publisher.publish(messages).await? {
                if let Some(reason) = reasons.get_mut(usize::from(rejection.id).wrapping_sub(1)) {
                    *reason = Some(v5::describe(rejection.reason));
                }
            }
        }

        for (record, reason) in batch.records.iter().zip(reasons) {
            if let Some(reason) = reason {
                self.set_aside(record, reason, progress).await?;
            }
        }
        Ok(())
    }

    async fn set_aside(&self, record: &Record, reason: String, progress: &mut Progress) -> Result<(), Error> {
        let topic = &record.topic;
        let stored = self.rejected().await?.push(record.clone(), self.capacity_bytes.into()).await;
        stored.map_err(|error| {
            Error::Other(format!("failed to set aside a rejected message on topic {topic:?}: {error}"))
        })?;

        let subject = format!("a message of {} bytes on topic {topic:?}", record.payload.len());
        let line = format!("the MQTT broker rejected {subject}, which is set aside: {reason}\n");
        let rejection = Some((topic.clone(), reason));
        if progress.logged != rejection {
            self.container.log(line);
            progress.logged = rejection;
        }
        Ok(())
    }

    /// Moves one batch of the `left` oldest rejected messages to the outbox. Returns how many remain.
    async fn requeue_rejected(&self, left: u64) -> Result<u64, Error> {
        let rejected = self.rejected().await?;
        let _turn = rejected.become_consumer().await;
        let count = left.min(IN_FLIGHT_MAX.into()) as usize;
        let batch = rejected.read(Position::default(), count, |_| true).await;
        let batch = batch.map_err(|error| self.error(error))?;
        let moved = batch.records.len() as u64;
        if moved == 0 {
            return Ok(0);
        }

        // The outbox was just empty, so one batch cannot exceed its capacity by much.
        let queue = self.queue().await?;
        let pushes: Vec<_> =
            batch.records.iter().map(|record| queue.push(record.clone(), u64::MAX)).collect();
        try_join_all(pushes).await.map_err(|error| self.error(error))?;

        let end = batch.end;
        rejected.remove(batch, end).await.map_err(|error| self.error(error))?;
        Ok(left - moved)
    }

    /// Returns up to `count` messages that do not match `except`.
    async fn read(&self, start: Position, count: u16, except: &Filter) -> Result<Batch, Error> {
        let except = except.clone();
        let select = move |record: &Record| !except.matches(&record.topic, record.size());
        self.queue().await?.read(start, count.into(), select).await.map_err(|error| self.error(error))
    }

    async fn remove(&self, batch: Batch, reader: Position) -> Result<(), Error> {
        self.queue().await?.remove(batch, reader).await.map_err(|error| self.error(error))
    }

    async fn queue(&self) -> Result<&Queue, Error> {
        let open = || Queue::open_outbox(&self.container, &self.path);
        self.queue.get_or_try_init(open).await.map_err(|error| self.error(error))
    }

    fn error(&self, cause: impl Display) -> Error {
        Error::Other(format!("failed to access the MQTT outbox at {}: {cause}", self.path))
    }
}

fn invalid(cause: impl Display) -> Error {
    Error::Other(format!("invalid [mqtt_outbox] in {}: {cause}", config::PATH))
}
