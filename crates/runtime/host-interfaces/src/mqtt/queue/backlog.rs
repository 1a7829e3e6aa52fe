//! The messages that an earlier version has left at a queue's path. They precede those in the log.

use std::io;

use coracle_local_migration::format2::outbox::{Message, Span, SqliteOutbox};
use coracle_util::budget::Resource;

use super::log::{Batch, Position, Stats};
use super::record::Record;
use crate::sqlite::PrivateDatabase;

/// Shared by the containers that use a queue. Each passes its own access to the database.
pub(super) struct Backlog {
    outbox: SqliteOutbox,
    /// Stands in for the time at which the messages were stored, which is unknown.
    opened_at: u64,
}

impl Backlog {
    /// Returns `None` if there are no such messages.
    pub(super) async fn open(database: &PrivateDatabase, now: u64) -> io::Result<Option<Self>> {
        Ok(SqliteOutbox::open(database).await?.map(|outbox| Self { outbox, opened_at: now }))
    }

    /// Adds the backlog to the statistics of the log.
    pub(super) fn add_to(&self, stats: &mut Stats) {
        let usage = self.outbox.usage();
        if usage.messages > 0 {
            stats.messages = stats.messages.saturating_add(usage.messages);
            stats.bytes = stats.bytes.saturating_add(usage.bytes);
            stats.oldest = Some(stats.oldest.unwrap_or(u64::MAX).min(self.opened_at));
        }
    }

    /// The bytes that count against the queue's capacity.
    pub(super) fn bytes(&self) -> u64 {
        self.outbox.usage().bytes
    }

    /// Returns `false` if the record belongs in the log instead.
    pub(super) async fn push(&self, database: &PrivateDatabase, record: &Record) -> io::Result<bool> {
        self.outbox.push(database, &record.topic, &record.payload).await
    }

    /// Returns `None` if no message is selected. The reader stays at `start` in the log.
    pub(super) async fn read(
        &self,
        database: &PrivateDatabase,
        start: Position,
        count: usize,
        select: &(dyn Fn(&Record) -> bool + Sync),
    ) -> io::Result<Option<Batch>> {
        let is_selected = |message: &Message| select(&self.to_record(message.clone()));
        let Some((messages, span)) = self.outbox.read(database, count, &is_selected).await? else {
            return Ok(None);
        };

        let records: Vec<Record> = messages.into_iter().map(|message| self.to_record(message)).collect();
        let bytes: usize = records.iter().map(Record::size).sum();
        let memory = database.container.budget().reserve(Resource::Memory, bytes as u64);
        Ok(Some(Batch::of_backlog(records, start, span, memory.map_err(io::Error::other)?)))
    }

    pub(super) async fn remove(&self, database: &PrivateDatabase, span: Span) {
        self.outbox.remove(database, span).await;
    }

    fn to_record(&self, message: Message) -> Record {
        Record { topic: message.topic, payload: message.payload.into(), stored_at: self.opened_at }
    }
}
