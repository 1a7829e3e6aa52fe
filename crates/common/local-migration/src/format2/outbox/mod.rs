//! The MQTT outbox of the earlier build: an SQLite database at the outbox's path.
//!
//! Its messages are not copied. The database is the head of the queue until the broker has acknowledged all of them, and
//! is then removed. That needs no free space, and lets the earlier build take over at any time: it finds exactly the
//! messages that still wait, including those that were added meanwhile.
//!
//! A message's `position` is the total `size` of all messages up to and including it.
//!
//! A tenant can put any database there, so a [`Database`] must restrict statements as it does a guest's.

#[cfg(test)]
mod tests;

use std::io::{self, ErrorKind};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use rusqlite::types::Value;

/// What a message counts for besides its topic and payload.
const ROW_BYTES: usize = 32;
/// Maximum size of a topic and payload together. A larger message is corrupt.
const MESSAGE_BYTES_MAX: usize = 1 << 20;

/// Counts the tables of messages, and whatever does not belong to an outbox.
const SCHEMA: &str = "SELECT count(*) FILTER (WHERE name = 'messages_v1' AND type = 'table'),
    count(*) FILTER (WHERE tbl_name NOT IN ('messages_v1', 'usage_v1', 'reserve_v1', 'sqlite_sequence'))
    FROM sqlite_schema";
/// Each statement reads a limited number of rows, so that it meets its deadline on a slow device.
const COUNT: &str = "SELECT count(*), sum(size), max(position)
    FROM (SELECT position, size FROM messages_v1 WHERE position > ?1 ORDER BY position LIMIT 1000)";
/// Returns at most 64 KiB after the first message.
const SELECT: &str = "SELECT position, CAST(topic AS BLOB), CAST(payload AS BLOB) FROM messages_v1
    WHERE position > ?1 AND position <= (SELECT min(position) FROM messages_v1 WHERE position > ?1) + 65536
    ORDER BY position LIMIT 256";
const INSERT: &str = "INSERT INTO messages_v1 SELECT coalesce(max(seq), 0) + ?1, ?1, ?2, ?3
    FROM sqlite_sequence WHERE name = 'messages_v1'";
const DELETE: &str = "DELETE FROM messages_v1 WHERE position > ?1 AND position <= ?2";

/// The result of a statement.
pub type Rows = Vec<Vec<Value>>;
/// Messages in order, and their rows.
pub type Batch = (Vec<Message>, Span);

/// The database file at an outbox's path. Methods fail with [`ErrorKind::InvalidData`] if it is corrupt.
pub trait Database: Send + Sync {
    /// Whether the file exists.
    fn exists(&self) -> BoxFuture<'_, io::Result<bool>>;

    /// Runs one statement, and commits it durably.
    fn execute(&self, sql: &'static str, parameters: Vec<Value>) -> BoxFuture<'_, io::Result<Rows>>;

    /// Removes the file and its journal.
    fn remove(&self) -> BoxFuture<'_, io::Result<()>>;

    /// Writes a line, which ends with a newline, to the container's log.
    fn log(&self, line: String);
}

/// A queued message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    /// At most 65535 bytes.
    pub topic: String,
    /// The content.
    pub payload: Vec<u8>,
}

/// Consecutive rows, for [`SqliteOutbox::remove`].
#[derive(Debug, Default)]
pub struct Span {
    /// The position before the first row, and that of the last.
    after: i64,
    last: i64,
    usage: Usage,
    corrupt_rows: u64,
}

/// An amount of messages.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    /// Their number.
    pub messages: u64,
    /// What they count for against the outbox's capacity.
    pub bytes: u64,
}

/// The state of one database, which all of its users in the process must share.
#[derive(Debug)]
pub struct SqliteOutbox {
    /// Held during each operation, so that no message is added to a file that is being removed.
    state: tokio::sync::Mutex<State>,
    usage: Mutex<Usage>,
}

#[derive(Debug)]
struct State {
    /// The position up to which messages are delivered. It advances even if a full disk prevents their deletion.
    head: i64,
    /// Whether the file has nothing but the outbox.
    is_dedicated: bool,
    /// Whether a part cannot be read, so that a new message might never be reached.
    is_corrupt: bool,
    is_closed: bool,
}

impl SqliteOutbox {
    /// Returns `None` unless the database is an outbox with messages.
    ///
    /// # Errors
    /// If it cannot be read for now. Corruption is logged instead, and the file is retained.
    pub fn open(database: &dyn Database) -> BoxFuture<'_, io::Result<Option<Self>>> {
        Box::pin(async move {
            match Self::try_open(database).await {
                Err(error) if is_corruption(&error) => {
                    log_abandoned(database, &error);
                    Ok(None)
                }
                opened => opened,
            }
        })
    }

    /// The messages that wait.
    #[must_use]
    pub fn usage(&self) -> Usage {
        *self.usage.lock()
    }

    /// Appends a message. Returns `false` if it belongs in the current format instead.
    ///
    /// # Errors
    /// If the message may not be stored.
    pub fn push<'a>(
        &'a self,
        database: &'a dyn Database,
        topic: &'a str,
        payload: &'a [u8],
    ) -> BoxFuture<'a, io::Result<bool>> {
        Box::pin(async move {
            let mut state = self.state.lock().await;
            if state.is_closed || state.is_corrupt || self.usage().messages == 0 {
                return Ok(false);
            }

            let size = topic.len() + payload.len() + ROW_BYTES;
            let row = vec![
                Value::Integer(size as i64),
                Value::Text(topic.to_owned()),
                Value::Blob(payload.to_vec()),
            ];
            match database.execute(INSERT, row).await {
                Ok(_) => self.usage.lock().add(1, size as u64),
                Err(error) if is_corruption(&error) => state.is_corrupt = true,
                Err(error) => return Err(error),
            }
            Ok(!state.is_corrupt)
        })
    }

    /// Returns up to `count` of the oldest messages that `select` accepts, or `None` if there are none. Removes the file
    /// once no message is left.
    ///
    /// # Errors
    /// If the database cannot be read for now.
    pub fn read<'a>(
        &'a self,
        database: &'a dyn Database,
        count: usize,
        select: &'a (dyn Fn(&Message) -> bool + Sync),
    ) -> BoxFuture<'a, io::Result<Option<Batch>>> {
        Box::pin(async move {
            let mut state = self.state.lock().await;
            if state.is_closed {
                return Ok(None);
            }

            match scan(database, state.head, count, select).await {
                Ok((messages, span)) if !messages.is_empty() => return Ok(Some((messages, span))),
                // The remaining messages are not selected.
                Ok((_, span)) if span.after > state.head => return Ok(None),
                Ok((_, span)) => {
                    log_skipped(database, &span);
                    remove_file(database, &state).await;
                }
                Err(error) if is_corruption(&error) => log_abandoned(database, &error),
                Err(error) => return Err(error),
            }
            state.is_closed = true;
            *self.usage.lock() = Usage::default();
            Ok(None)
        })
    }

    /// Removes delivered messages. If the disk cannot be written, they return after a restart.
    pub fn remove<'a>(&'a self, database: &'a dyn Database, span: Span) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let mut state = self.state.lock().await;
            if state.is_closed {
                return;
            }

            let is_at_head = span.after == state.head;
            if is_at_head {
                state.head = span.last;
            }
            let range = vec![Value::Integer(span.after), Value::Integer(span.last)];
            let is_deleted = database.execute(DELETE, range).await.is_ok();
            if is_at_head || is_deleted {
                log_skipped(database, &span);
                let mut usage = self.usage.lock();
                usage.messages = usage.messages.saturating_sub(span.usage.messages);
                usage.bytes = usage.bytes.saturating_sub(span.usage.bytes);
            }
        })
    }

    async fn try_open(database: &dyn Database) -> io::Result<Option<Self>> {
        if !database.exists().await? {
            return Ok(None);
        }
        let schema = database.execute(SCHEMA, Vec::new()).await?;
        let Some([Value::Integer(1), Value::Integer(others)]) = schema.first().map(Vec::as_slice) else {
            return Ok(None);
        };
        let mut state = State { head: 0, is_dedicated: *others == 0, is_corrupt: false, is_closed: false };

        let mut usage = Usage::default();
        match count(database, &mut usage).await {
            Ok(()) if usage.messages == 0 => {
                remove_file(database, &state).await;
                return Ok(None);
            }
            Ok(()) => {}
            // The messages before the corruption can still be delivered.
            Err(error) if is_corruption(&error) => state.is_corrupt = true,
            Err(error) => return Err(error),
        }
        Ok(Some(Self { state: tokio::sync::Mutex::new(state), usage: Mutex::new(usage) }))
    }
}

impl Usage {
    fn add(&mut self, messages: u64, bytes: u64) {
        self.messages = self.messages.saturating_add(messages);
        self.bytes = self.bytes.saturating_add(bytes);
    }
}

async fn count(database: &dyn Database, usage: &mut Usage) -> io::Result<()> {
    let mut position = 0;
    loop {
        let rows = database.execute(COUNT, vec![Value::Integer(position)]).await?;
        match rows.first().map(Vec::as_slice) {
            Some([Value::Integer(0), ..]) => return Ok(()),
            Some([Value::Integer(messages), Value::Integer(bytes), Value::Integer(last)])
                if *last > position =>
            {
                usage.add(messages.unsigned_abs(), bytes.unsigned_abs());
                position = *last;
            }
            _ => return Err(invalid_row()),
        }
    }
}

/// Returns the first run of selected messages after `head`. The span also covers corrupt rows in and before that run.
async fn scan(
    database: &dyn Database,
    head: i64,
    count: usize,
    select: &(dyn Fn(&Message) -> bool + Sync),
) -> io::Result<Batch> {
    let mut messages = Vec::new();
    let mut span = Span { after: head, last: head, ..Span::default() };
    while messages.is_empty() {
        let rows = database.execute(SELECT, vec![Value::Integer(span.last)]).await?;
        if rows.is_empty() {
            break;
        }

        for row in rows {
            let Ok([Value::Integer(position), topic, payload]) = <[Value; 3]>::try_from(row) else {
                return Err(invalid_row());
            };
            if position <= span.last {
                return Err(invalid_row());
            }
            match parse(topic, payload) {
                None => {
                    span.corrupt_rows += 1;
                    span.usage.add(1, 0);
                }
                Some(message) if select(&message) => {
                    span.usage.add(1, (message.topic.len() + message.payload.len() + ROW_BYTES) as u64);
                    messages.push(message);
                }
                Some(_) if messages.is_empty() => span = Span { after: position, ..Span::default() },
                Some(_) => break,
            }
            span.last = position;
            if messages.len() >= count.max(1) {
                break;
            }
        }
    }
    Ok((messages, span))
}

fn parse(topic: Value, payload: Value) -> Option<Message> {
    let Value::Blob(topic) = topic else { return None };
    let Value::Blob(payload) = payload else { return None };
    let topic = String::from_utf8(topic).ok()?;
    let fits = (1..=usize::from(u16::MAX)).contains(&topic.len())
        && topic.len() + payload.len() <= MESSAGE_BYTES_MAX;
    fits.then_some(Message { topic, payload })
}

/// A failure only wastes space until the next start.
async fn remove_file(database: &dyn Database, state: &State) {
    if state.is_dedicated
        && let Err(error) = database.remove().await
    {
        database.log(format!("failed to remove the empty MQTT outbox of an earlier version: {error}\n"));
    }
}

fn log_skipped(database: &dyn Database, span: &Span) {
    if span.corrupt_rows > 0 {
        database.log(format!("skipped {} corrupt MQTT messages of an earlier version\n", span.corrupt_rows));
    }
}

fn log_abandoned(database: &dyn Database, error: &io::Error) {
    database.log(format!("skipped the rest of the MQTT outbox of an earlier version: {error}\n"));
}

fn is_corruption(error: &io::Error) -> bool {
    error.kind() == ErrorKind::InvalidData
}

fn invalid_row() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, "a row is corrupt")
}
