//! Stores the messages that keep crashing a trigger's handler, so that later messages can be handled.
//!
//! ```toml
//! [mqtt_set_aside]
//! attempts = 10
//! path = "/data/mqtt-set-aside"
//! ```
//!
//! Without a volume, the messages go to a [key-value store](super::remote_set_aside). Listing and deleting also cover
//! the messages that the outbox has set aside.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use futures::future::BoxFuture;
use serde::Deserialize;
use serde_json::json;
use tokio::sync::OnceCell;

use super::queue::{self, Position, Queue, Record, Stats};
use super::remote_set_aside::{self, RemoteSetAside};
use super::{Error, MESSAGE_BYTES_MAX, Message, Outbox};
use crate::{Container, Context, config};

/// With the delays between attempts, this takes more than a minute, in which a failed release is rolled back.
const ATTEMPTS_DEFAULT: u32 = 10;
const PATH_DEFAULT: &str = "/data/mqtt-set-aside";
/// Maximum size of the stored messages. Further ones stay on the broker.
const CAPACITY_BYTES: u64 = 16 << 20;
/// How long a starting trigger waits for the number of messages in the key-value store. It then reports none.
const COUNT_TIMEOUT: Duration = Duration::from_secs(2);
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
    remote: RemoteSetAside,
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
            remote: RemoteSetAside::new(Arc::clone(&context.container)),
        };
        // This counts the messages of earlier containers. A failure is reported when the queue is needed.
        if matches!(store.queue().await, Ok(None)) {
            let _ = tokio::time::timeout(COUNT_TIMEOUT, store.remote.entries()).await;
        }
        Ok(Arc::new(store))
    }

    /// Whether to give up on a message that has crashed its handler this many times.
    #[must_use]
    pub fn is_due(&self, crashes: u32) -> bool {
        self.attempts > 0 && crashes >= self.attempts
    }

    /// Stores a message durably. The caller then acknowledges it.
    ///
    /// # Errors
    /// If the message is too large, or the store is full or cannot be written. The message must not be acknowledged.
    pub fn add<'a>(&'a self, message: &'a Message) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let Message { topic, payload, .. } = message;
            let subject = format!("an MQTT message of {} bytes on topic {topic:?}", payload.len());
            let place = self.store(topic, payload).await.map_err(|error| {
                Error::Other(format!("failed to set aside {subject}, which stays on the broker: {error}"))
            })?;

            let attempts = self.attempts;
            self.container
                .log(format!("set aside {subject} after {attempts} attempts, and stored it in {place}\n"));
            Ok(())
        })
    }

    /// Returns where the message is stored.
    async fn store(&self, topic: &str, payload: &[u8]) -> io::Result<String> {
        if topic.len() + payload.len() > MESSAGE_BYTES_MAX {
            return Err(io::Error::other(format!("the message exceeds {MESSAGE_BYTES_MAX} bytes")));
        }
        let payload = Bytes::copy_from_slice(payload);
        let record = Record { topic: topic.to_owned(), payload, stored_at: queue::now() };
        if let Some(queue) = self.queue().await? {
            queue.push(record, CAPACITY_BYTES).await.map_err(io::Error::other)?;
            return Ok(self.path.clone());
        }

        let line = to_json(&record).to_string();
        self.remote.add(id_of(&record), line, CAPACITY_BYTES).await.map_err(io::Error::other)?;
        Ok(format!("the key-value store {}", remote_set_aside::STORE))
    }

    /// Passes each stored message to `print` as a line of JSON: first those of the outbox, and oldest first.
    ///
    /// # Errors
    /// If the messages cannot be read, or `print` fails.
    pub fn list<'a>(
        &'a self,
        context: &'a Context,
        print: &'a Print<'a>,
    ) -> BoxFuture<'a, Result<(), Error>> {
        let list = async move {
            if let Some(outbox) = Outbox::of(context).await.map_err(io::Error::other)? {
                list_queue(outbox.rejected().await.map_err(io::Error::other)?, "outbox", print).await?;
            }
            if let Some(queue) = self.queue().await? {
                return list_queue(queue, "trigger", print).await;
            }

            for entry in self.remote.entries().await.map_err(io::Error::other)? {
                if let Some(line) = self.remote.read(&entry).await.map_err(io::Error::other)? {
                    print(labeled(line.into(), entry.id, "trigger")).await?;
                }
            }
            io::Result::Ok(())
        };
        Box::pin(async move {
            list.await
                .map_err(|error| Error::Other(format!("failed to list the set-aside messages: {error}")))
        })
    }

    /// Deletes the messages that [`Self::list`] has printed with these IDs.
    ///
    /// # Errors
    /// If the messages cannot be read, or an ID is unknown. Other messages may have been deleted.
    pub fn delete<'a>(&'a self, context: &'a Context, ids: &'a [String]) -> BoxFuture<'a, Result<(), Error>> {
        let delete = async move {
            let mut unknown: BTreeSet<String> = ids.iter().cloned().collect();
            if let Some(outbox) = Outbox::of(context).await.map_err(io::Error::other)? {
                delete_from_queue(outbox.rejected().await.map_err(io::Error::other)?, &mut unknown).await?;
            }
            if let Some(queue) = self.queue().await? {
                delete_from_queue(queue, &mut unknown).await?;
            } else if !unknown.is_empty() {
                for entry in self.remote.entries().await.map_err(io::Error::other)? {
                    if unknown.remove(&entry.id) {
                        self.remote.delete(&entry).await.map_err(io::Error::other)?;
                    }
                }
            }

            match unknown.first() {
                Some(id) => Err(io::Error::other(format!("no message has the ID {id:?}"))),
                None => io::Result::Ok(()),
            }
        };
        Box::pin(async move {
            delete
                .await
                .map_err(|error| Error::Other(format!("failed to delete set-aside messages: {error}")))
        })
    }

    /// The state of the queue, in which the messages in the key-value store count too.
    pub(super) fn stats(&self) -> Stats {
        let stored = self.queue.get().map(Queue::stats).unwrap_or_default();
        Stats { messages: stored.messages + self.remote.count(), ..stored }
    }

    /// Returns `None` if the path is not on a volume.
    async fn queue(&self) -> io::Result<Option<&Queue>> {
        match self.queue.get_or_try_init(|| Queue::open(&self.container, &self.path)).await {
            Ok(queue) => Ok(Some(queue)),
            Err(error) if lacks_volume(&error) => Ok(None),
            Err(error) => Err(io::Error::other(format!("failed to open {}: {error}", self.path))),
        }
    }
}

/// Writes a line of output.
type Print<'a> = dyn Fn(String) -> BoxFuture<'a, io::Result<()>> + Sync + 'a;

async fn list_queue(queue: &Queue, source: &str, print: &Print<'_>) -> io::Result<()> {
    let _turn = queue.become_consumer().await;
    let mut position = Position::default();
    loop {
        let batch = queue.read(position, BATCH_MESSAGES, |_| true).await?;
        if batch.records.is_empty() {
            return Ok(());
        }
        for record in &batch.records {
            print(labeled(to_json(record), id_of(record), source)).await?;
        }
        position = batch.end;
    }
}

/// Deletes the messages with these IDs, and removes the IDs that it finds from the set.
async fn delete_from_queue(queue: &Queue, ids: &mut BTreeSet<String>) -> io::Result<()> {
    let _turn = queue.become_consumer().await;
    let wanted = Arc::new(ids.clone());
    let mut position = Position::default();
    loop {
        let wanted = Arc::clone(&wanted);
        let select = move |record: &Record| wanted.contains(&id_of(record));
        let batch = queue.read(position, BATCH_MESSAGES, select).await?;
        if batch.records.is_empty() {
            return Ok(());
        }
        for record in &batch.records {
            ids.remove(&id_of(record));
        }
        position = batch.end;
        queue.remove(batch, position).await?;
    }
}

/// Whether there is no volume. Errors of the operating system can pass.
fn lacks_volume(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::Unsupported && error.raw_os_error().is_none()
}

/// The line of output for a message, which is a JSON object.
fn labeled(mut message: serde_json::Value, id: String, source: &str) -> String {
    message["id"] = id.into();
    message["source"] = source.into();
    format!("{message}\n")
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
    fn full_or_failing_disk_is_still_a_volume() {
        for errno in [Errno::NOSPC, Errno::ROFS, Errno::IO, Errno::NOSYS] {
            assert!(!lacks_volume(&io::Error::from(errno)), "{errno}");
        }
        assert!(lacks_volume(&io::Error::from(io::ErrorKind::Unsupported)));
    }
}
