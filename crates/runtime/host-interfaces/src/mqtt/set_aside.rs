//! Stores the messages that keep crashing a trigger's handler, so that later messages can be handled.
//!
//! ```toml
//! [mqtt_set_aside]
//! attempts = 10
//! path = "/data/mqtt-set-aside"
//! ```
//!
//! If a message is too large or there is no volume, the message is written to the container's log instead.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use futures::future::BoxFuture;
use serde::Deserialize;
use serde_json::json;
use tokio::sync::OnceCell;

use super::queue::{self, Position, PushError, Queue, Record, Stats};
use super::{Error, MESSAGE_BYTES_MAX, Message};
use crate::{Container, Context, config};

/// With the delays between attempts, this takes more than a minute, in which a failed release is rolled back.
const ATTEMPTS_DEFAULT: u32 = 10;
const PATH_DEFAULT: &str = "/data/mqtt-set-aside";
/// Maximum size of the stored messages. Further ones stay on the broker.
const CAPACITY_BYTES: u64 = 16 << 20;
/// How much of a payload is logged.
const LOGGED_BYTES_MAX: usize = 8 << 10;
/// How many messages are read at a time.
const BATCH_MESSAGES: usize = 64;

/// The `[mqtt_set_aside]` table.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Config {
    attempts: Option<u32>,
    path: Option<String>,
}

/// The messages that a container's triggers have given up on.
pub struct SetAside {
    container: Arc<dyn Container>,
    attempts: u32,
    path: String,
    queue: OnceCell<Queue>,
    /// The number of messages that were logged instead of stored.
    logged: AtomicU64,
}

impl SetAside {
    /// Returns the container's store.
    ///
    /// # Errors
    /// If the runtime configuration is invalid.
    pub fn of(context: &Context) -> BoxFuture<'_, Result<Arc<Self>, Error>> {
        Box::pin(async move {
            let store = context.state::<OnceCell<Arc<Self>>>();
            store.get_or_try_init(|| Self::configure(context)).await.cloned()
        })
    }

    async fn configure(context: &Context) -> Result<Arc<Self>, Error> {
        let entry =
            context.config().await.and_then(|file| config::entry::<Config>(file.mqtt_set_aside.as_ref()));
        let entry = entry.map_err(|error| Error::Other(error.to_string()))?.unwrap_or_default();
        let store = Self {
            container: Arc::clone(&context.container),
            attempts: entry.attempts.unwrap_or(ATTEMPTS_DEFAULT),
            path: entry.path.unwrap_or_else(|| PATH_DEFAULT.to_owned()),
            queue: OnceCell::new(),
            logged: AtomicU64::new(0),
        };
        // This counts the messages of earlier containers. A failure is reported when the queue is needed.
        let _ = store.queue().await;
        Ok(Arc::new(store))
    }

    /// Whether to give up on a message that has crashed its handler this many times.
    #[must_use]
    pub fn is_due(&self, crashes: u32) -> bool {
        self.attempts > 0 && crashes >= self.attempts
    }

    /// Stores a message, or logs it if it can never be stored. The caller then acknowledges it.
    ///
    /// # Errors
    /// If the store is full or cannot be written. The message must not be acknowledged.
    pub fn add<'a>(&'a self, message: &'a Message) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let Message { topic, payload, .. } = message;
            let outcome = match self.store(topic, payload).await {
                Ok(()) => format!("stored it in {}", self.path),
                Err(error) if !is_permanent(&error) => {
                    let path = &self.path;
                    return Err(Error::Other(format!(
                        "failed to set aside an MQTT message in {path}: {error}"
                    )));
                }
                Err(error) => {
                    self.logged.fetch_add(1, Ordering::Relaxed);
                    let start = Bytes::copy_from_slice(&payload[..payload.len().min(LOGGED_BYTES_MAX)]);
                    let record = Record { topic: topic.clone(), payload: start, stored_at: queue::now() };
                    format!("failed to store it in {}: {error}: {}", self.path, to_json(&record))
                }
            };
            let subject = format!("an MQTT message of {} bytes on topic {topic:?}", payload.len());
            self.container
                .log(format!("set aside {subject} after {} attempts, and {outcome}\n", self.attempts));
            Ok(())
        })
    }

    async fn store(&self, topic: &str, payload: &[u8]) -> Result<(), PushError> {
        if topic.len() + payload.len() > MESSAGE_BYTES_MAX {
            let reason = format!("the message exceeds {MESSAGE_BYTES_MAX} bytes");
            return Err(io::Error::new(io::ErrorKind::Unsupported, reason).into());
        }
        let payload = Bytes::copy_from_slice(payload);
        let record = Record { topic: topic.to_owned(), payload, stored_at: queue::now() };
        self.queue().await?.push(record, CAPACITY_BYTES).await
    }

    /// Passes each stored message to `print` as a line of JSON, oldest first.
    ///
    /// # Errors
    /// If the messages cannot be read, or `print` fails.
    pub fn list<'a>(
        &'a self,
        print: &'a (dyn Fn(String) -> BoxFuture<'a, io::Result<()>> + Sync),
    ) -> BoxFuture<'a, Result<(), Error>> {
        let list = async move {
            let queue = self.queue().await?;
            let _turn = queue.become_consumer().await;
            let mut position = Position::default();
            loop {
                let batch = queue.read(position, BATCH_MESSAGES, |_| true).await?;
                if batch.records.is_empty() {
                    return io::Result::Ok(());
                }
                for record in &batch.records {
                    let mut line = to_json(record);
                    line["id"] = id_of(record).into();
                    print(format!("{line}\n")).await?;
                }
                position = batch.end;
            }
        };
        Box::pin(async move {
            let failed =
                |error| Error::Other(format!("failed to list the messages in {}: {error}", self.path));
            list.await.map_err(failed)
        })
    }

    /// Deletes the messages that [`Self::list`] has printed with these IDs.
    ///
    /// # Errors
    /// If the messages cannot be read, or an ID is unknown. Other messages may have been deleted.
    pub fn delete<'a>(&'a self, ids: &'a [String]) -> BoxFuture<'a, Result<(), Error>> {
        let delete = async move {
            let queue = self.queue().await?;
            let _turn = queue.become_consumer().await;
            let mut unknown: BTreeSet<String> = ids.iter().cloned().collect();
            let wanted = Arc::new(unknown.clone());
            let mut position = Position::default();
            loop {
                let wanted = Arc::clone(&wanted);
                let select = move |record: &Record| wanted.contains(&id_of(record));
                let batch = queue.read(position, BATCH_MESSAGES, select).await?;
                if batch.records.is_empty() {
                    break;
                }
                for record in &batch.records {
                    unknown.remove(&id_of(record));
                }
                position = batch.end;
                queue.remove(batch, position).await?;
            }
            match unknown.first() {
                Some(id) => Err(io::Error::other(format!("no message has the ID {id:?}"))),
                None => io::Result::Ok(()),
            }
        };
        Box::pin(async move {
            let failed = |error| Error::Other(format!("failed to delete messages in {}: {error}", self.path));
            delete.await.map_err(failed)
        })
    }

    /// The state of the queue, in which logged messages count too.
    pub(super) fn stats(&self) -> Stats {
        let stored = self.queue.get().map(Queue::stats).unwrap_or_default();
        Stats { messages: stored.messages + self.logged.load(Ordering::Relaxed), ..stored }
    }

    async fn queue(&self) -> io::Result<&Queue> {
        self.queue.get_or_try_init(|| Queue::open(&self.container, &self.path)).await
    }
}

/// Whether the message is too large or there is no volume. Errors of the operating system can pass.
fn is_permanent(error: &PushError) -> bool {
    let PushError::Io(error) = error else { return false };
    error.kind() == io::ErrorKind::Unsupported && error.raw_os_error().is_none()
}

/// Identifies a message by its time and content, since its position can change.
fn id_of(record: &Record) -> String {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(record.topic.as_bytes());
    hasher.update(&[0]);
    hasher.update(&record.payload);
    format!("{:x}{:08x}", record.stored_at, hasher.finalize())
}

fn to_json(record: &Record) -> serde_json::Value {
    let time = i64::try_from(record.stored_at).ok().and_then(|time| jiff::Timestamp::from_second(time).ok());
    let mut line = json!({"time": time.unwrap_or_default().to_string(), "topic": record.topic});
    match str::from_utf8(&record.payload) {
        Ok(text) => line["payload"] = text.into(),
        Err(_) => line["payloadBase64"] = BASE64_STANDARD.encode(&record.payload).into(),
    }
    line
}

#[cfg(test)]
mod tests {
    use rustix::io::Errno;

    use super::*;

    #[test]
    fn full_or_failing_disk_is_not_permanent() {
        assert!(!is_permanent(&PushError::Full));
        for errno in [Errno::NOSPC, Errno::ROFS, Errno::IO, Errno::NOSYS] {
            assert!(!is_permanent(&PushError::from(io::Error::from(errno))), "{errno}");
        }
        assert!(is_permanent(&PushError::from(io::Error::from(io::ErrorKind::Unsupported))));
    }
}
