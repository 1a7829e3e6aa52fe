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
use tokio_util::task::AbortOnDropHandle;

use super::connection::IN_FLIGHT_MAX;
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

/// The table's name includes the version of the format.
const CREATE: &str = "CREATE TABLE IF NOT EXISTS messages_v1
    (position INTEGER PRIMARY KEY AUTOINCREMENT, size INTEGER, topic TEXT, payload BLOB)";
const INSERT: &str = "INSERT INTO messages_v1 SELECT tail + ?1, ?1, ?2, ?3
    FROM (SELECT coalesce(max(seq), 0) AS tail FROM sqlite_sequence WHERE name = 'messages_v1')
    WHERE tail + ?1 - coalesce((SELECT position - size FROM messages_v1 ORDER BY position LIMIT 1), tail) <= ?4
    RETURNING position";
const SELECT: &str = "SELECT position, topic, payload FROM messages_v1
    WHERE position > ?1 AND position <= (SELECT min(position) FROM messages_v1 WHERE position > ?1) + ?2
    ORDER BY position LIMIT ?3";
const DELETE: &str = "DELETE FROM messages_v1 WHERE position <= ?1";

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
    let (container, context) = (&*context.container, Arc::clone(context));
    let task = async move {
        let (mut retry, mut delivered) = (Retry::new(), 0);
        loop {
            let Err(error) = match Outbox::of(&context).await {
                Ok(Some(outbox)) => outbox.deliver(&mut delivered, &mut retry).await,
                Ok(None) => return,
                Err(error) => Err(error),
            };
            retry.wait(&*context.container, "deliver the MQTT outbox", error).await;
        }
    };
    spawn(container, Box::pin(task))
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
        let size = (topic.len() + payload.len() + ROW_BYTES) as i64;
        let parameters = vec![size.into(), topic.into(), payload.into(), self.capacity_bytes.into()];
        if self.execute(INSERT, parameters).await?.rows.is_empty() {
            return Err(Error::Other("the MQTT outbox is full".to_owned()));
        }
        self.added.notify_one();
        Ok(())
    }

    /// Delivers the messages after the position `delivered`, which advances even if a full disk prevents deletion.
    async fn deliver(&self, delivered: &mut i64, retry: &mut Retry) -> Result<Infallible, Error> {
        // A failed batch is repeated entirely. Starting with one message ensures progress on an unstable link.
        let mut count = 1;
        loop {
            let batch =
                self.execute(SELECT, vec![(*delivered).into(), BATCH_BYTES_MAX.into(), count.into()]).await?;
            let (mut messages, mut last) = (Vec::new(), *delivered);
            for row in batch.rows {
                let Ok([Value::Integer(position), Value::Text(topic), Value::Blob(payload)]) =
                    <[_; 3]>::try_from(row)
                else {
                    return Err(self.error("a message is corrupt"));
                };
                messages.push(Publish::new(topic, QoS::AtLeastOnce, payload));
                last = position;
            }
            let is_empty = messages.is_empty();
            if !is_empty {
                self.publisher.publish(messages).await?;
                (*delivered, *retry, count) = (last, Retry::new(), IN_FLIGHT_MAX);
            }
            self.execute(DELETE, vec![last.into()]).await?;
            if is_empty {
                let _ = tokio::time::timeout(POLL_INTERVAL, self.added.notified()).await;
            }
        }
    }

    async fn execute(&self, sql: &str, parameters: Vec<Value>) -> Result<Rows<String, Value>, Error> {
        let open = || async {
            let database =
                sqlite::Connection::open_path(Arc::clone(&self.context), self.path.clone()).await?;
            database.execute(CREATE.to_owned(), Vec::new()).await.map(|_| database)
        };
        let database = self.database.get_or_try_init(open).await.map_err(|error| self.error(error))?;
        database.execute(sql.to_owned(), parameters).await.map_err(|error| self.error(error))
    }

    fn error(&self, cause: impl Display) -> Error {
        Error::Other(format!("failed to access the MQTT outbox at {}: {cause}", self.path))
    }
}

fn invalid(cause: impl Display) -> Error {
    Error::Other(format!("invalid [mqtt_outbox] in {}: {cause}", config::PATH))
}
