//! A durable queue of messages for one broker, in an SQLite database on a volume.
//!
//! Every message is committed before `publish` returns, and deleted only after the broker has acknowledged it. The
//! address and credentials are not stored, so correcting them also applies to waiting messages.
//!
//! A message's `position` is the total size of all messages up to and including it. Positions are never reused, and
//! each change is one statement, so two pods can share the database during an update.

use std::convert::Infallible;
use std::fmt::Display;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use rumqttc::{Publish, QoS};
use rusqlite::types::Value;
use serde::Deserialize;
use tokio::sync::{Notify, OnceCell};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::connection::IN_FLIGHT_MAX;
use super::rejections::{Filter, Rejections};
use super::{Broker, Error, Publisher, Retry};
use crate::rows::Rows;
use crate::{Context, config, spawn, sqlite};

/// The default and the maximum of `max_bytes`. With unused space in pages, the latter still fits in a database.
const CAPACITY_BYTES_DEFAULT: u32 = 64 << 20;
const CAPACITY_BYTES_MAX: u32 = 400 << 20;
/// What a message counts for besides its topic and payload.
const ROW_BYTES: usize = 32;
/// Maximum size of a batch after its first message.
const BATCH_BYTES_MAX: i64 = 64 << 10;
const KEEP_ALIVE_SECONDS_DEFAULT: u64 = 300;
/// How often an empty outbox is checked for messages that another pod left behind.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// How often rejected messages are sent again. Each attempt costs several connections on what may be a metered link.
const REJECTED_RETRY_INTERVAL: Duration = Duration::from_hours(24);

/// The tables' names include the version of the format.
const CREATE: [&str; 4] = [
    "CREATE TABLE IF NOT EXISTS messages_v1
        (position INTEGER PRIMARY KEY AUTOINCREMENT, size INTEGER, topic TEXT, payload BLOB)",
    "CREATE TABLE IF NOT EXISTS usage_v1 AS SELECT 0 AS bytes",
    "CREATE TRIGGER IF NOT EXISTS added_v1 AFTER INSERT ON messages_v1
        BEGIN UPDATE usage_v1 SET bytes = bytes + new.size; END",
    "CREATE TRIGGER IF NOT EXISTS deleted_v1 AFTER DELETE ON messages_v1
        BEGIN UPDATE usage_v1 SET bytes = bytes - old.size; END",
];
/// Grows the journal to more than the deletion of a batch needs. Otherwise an outbox that has filled its disk could never
/// delete a message, and so never accept one again.
const RESERVE_JOURNAL: [&str; 2] = [
    "CREATE TABLE IF NOT EXISTS reserve_v1 AS SELECT zeroblob(131072) AS padding",
    "UPDATE reserve_v1 SET padding = randomblob(131072)",
];
const INSERT: &str = "INSERT INTO messages_v1 SELECT tail + ?1, ?1, ?2, ?3
    FROM (SELECT coalesce(max(seq), 0) AS tail FROM sqlite_sequence WHERE name = 'messages_v1')
    WHERE ?1 + (SELECT bytes FROM usage_v1) <= ?4
    RETURNING position";
/// In these, [`Outbox::execute_except`] replaces `$FILTER`.
const SELECT: &str = "SELECT position, topic, payload FROM messages_v1 WHERE position > ?1 $FILTER
    AND position <= (SELECT min(position) FROM messages_v1 WHERE position > ?1 $FILTER) + ?2
    ORDER BY position LIMIT ?3";
const DELETE: &str = "DELETE FROM messages_v1 WHERE position > ?1 AND position <= ?2 $FILTER";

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
        let mut progress = Progress::default();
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

/// How far delivery has come. Skipped messages remain in the database behind both positions.
#[derive(Default)]
struct Progress {
    /// This advances even if a full disk prevents deletion.
    delivered: i64,
    deleted: i64,
    rejections: Rejections,
    /// When to start over, if messages have been skipped.
    restart_at: Option<Instant>,
}

pub(super) struct Outbox {
    /// A separate context, since the container's owns the outbox.
    context: Arc<Context>,
    path: String,
    capacity_bytes: u32,
    database: OnceCell<sqlite::Connection>,
    publisher: Publisher,
    added: Notify,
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
            context: Context::new(Arc::clone(&context.container)),
            path: entry.path,
            capacity_bytes,
            database: OnceCell::new(),
            publisher: Publisher::new(context, broker)?,
            added: Notify::new(),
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

    /// Stores a message durably.
    pub(super) async fn push(&self, topic: String, payload: Vec<u8>) -> Result<(), Error> {
        let size = row_size(&topic, &payload);
        let parameters = vec![size.into(), topic.into(), payload.into(), self.capacity_bytes.into()];
        if self.execute(INSERT, parameters).await?.rows.is_empty() {
            return Err(Error::Other("the MQTT outbox is full".to_owned()));
        }
        self.added.notify_one();
        Ok(())
    }

    async fn deliver(&self, progress: &mut Progress, retry: &mut Retry) -> Result<Infallible, Error> {
        // A failed batch is repeated entirely. Starting with one message ensures progress on an unstable link.
        let mut count = 1;
        loop {
            if progress.restart_at.is_some_and(|time| time <= Instant::now()) {
                *progress = Progress::default();
                count = 1;
            }
            let (messages, last) = self.read(progress.delivered, count, &progress.rejections.skipped).await?;
            if !messages.is_empty() {
                let result = self.publisher.publish(messages.clone()).await;
                if let (Err(Error::Disconnected(_)), [message]) = (&result, &messages[..]) {
                    if !self.try_to_skip(message, progress).await? {
                        result?;
                    }
                } else {
                    progress.rejections.clear_suspicion();
                    result?;
                }
                progress.delivered = last;
                *retry = Retry::new();
                count = IN_FLIGHT_MAX;
            }
            if progress.deleted < last {
                self.execute_except(DELETE, &[progress.deleted, last], &progress.rejections.skipped).await?;
                progress.deleted = last;
            }
            if messages.is_empty() {
                let _ = tokio::time::timeout(POLL_INTERVAL, self.added.notified()).await;
            }
        }
    }

    /// Handles a message on which the broker disconnected. Returns whether it is skipped from now on.
    async fn try_to_skip(&self, message: &Publish, progress: &mut Progress) -> Result<bool, Error> {
        let Progress { delivered, rejections, restart_at, .. } = progress;
        let topic = &message.topic;
        let size = row_size(&message.topic, &message.payload);
        if !rejections.record(topic, size) {
            return Ok(false);
        }
        let (mut messages, position) = self.read(*delivered, 1, &rejections.suspected).await?;
        let Some(probe) = messages.pop() else { return Ok(false) };
        let result = self.publisher.publish(vec![probe.clone()]).await;
        if matches!(result, Err(Error::Disconnected(_))) {
            rejections.record(&probe.topic, row_size(&probe.topic, &probe.payload));
        }
        result?;
        rejections.confirm(topic, size);
        restart_at.get_or_insert(Instant::now() + REJECTED_RETRY_INTERVAL);
        let rejected = format!("a message of {} bytes on topic {topic:?}", message.payload.len());
        self.context
            .container
            .log(format!("the MQTT broker rejected {rejected}, which stays in the outbox\n"));
        self.execute_except(DELETE, &[position - 1, position], &Filter::default()).await?;
        Ok(true)
    }

    /// Returns up to `count` messages, and the position of the last one, or else `after`.
    async fn read(&self, after: i64, count: u16, except: &Filter) -> Result<(Vec<Publish>, i64), Error> {
        let batch = self.execute_except(SELECT, &[after, BATCH_BYTES_MAX, count.into()], except).await?;
        let mut messages = Vec::new();
        let mut last = after;
        for row in batch.rows {
            let Ok([Value::Integer(position), Value::Text(topic), Value::Blob(payload)]) =
                <[_; 3]>::try_from(row)
            else {
                return Err(self.error("a message is corrupt"));
            };
            messages.push(Publish::new(topic, QoS::AtLeastOnce, payload));
            last = position;
        }
        Ok((messages, last))
    }

    /// Executes a statement on the messages that do not match `except`.
    async fn execute_except(
        &self,
        sql: &str,
        numbers: &[i64],
        except: &Filter,
    ) -> Result<Rows<String, Value>, Error> {
        let mut parameters: Vec<_> = numbers.iter().copied().map(Value::Integer).collect();
        let mut conditions = Vec::new();
        for (topic, size) in &except.0 {
            parameters.push(Value::Text(topic.clone()));
            conditions.push(format!("AND (topic != ?{} OR size < {size})", parameters.len()));
        }
        self.execute(&sql.replace("$FILTER", &conditions.join(" ")), parameters).await
    }

    async fn execute(&self, sql: &str, parameters: Vec<Value>) -> Result<Rows<String, Value>, Error> {
        let open = || async {
            let database =
                sqlite::Connection::open_path(Arc::clone(&self.context), self.path.clone()).await?;
            for statement in CREATE {
                database.execute(statement.to_owned(), Vec::new()).await?;
            }
            for statement in RESERVE_JOURNAL {
                match database.execute(statement.to_owned(), Vec::new()).await {
                    Ok(_) => {}
                    // Stored messages can still be delivered.
                    Err(sqlite::Error::Full) => break,
                    Err(error) => return Err(error),
                }
            }
            Ok::<_, sqlite::Error>(database)
        };
        let database = self.database.get_or_try_init(open).await.map_err(|error| self.error(error))?;
        database.execute(sql.to_owned(), parameters).await.map_err(|error| self.error(error))
    }

    fn error(&self, cause: impl Display) -> Error {
        Error::Other(format!("failed to access the MQTT outbox at {}: {cause}", self.path))
    }
}

fn row_size(topic: &str, payload: &[u8]) -> i64 {
    (topic.len() + payload.len() + ROW_BYTES) as i64
}

fn invalid(cause: impl Display) -> Error {
    Error::Other(format!("invalid [mqtt_outbox] in {}: {cause}", config::PATH))
}
