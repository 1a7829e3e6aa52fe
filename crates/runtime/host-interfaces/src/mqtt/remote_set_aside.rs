//! Stores set-aside messages in one of the application's key-value stores, for containers without a volume.
//!
//! A key is a message's ID and size, so a list of the keys shows how full the store is. A value is a line of JSON.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use coracle_util::budget::Resource;

use crate::Container;
use crate::keyvalue::{Error, Store};

pub(super) const STORE: &str = "coracle.set-aside";
/// What a message counts as at least, in bytes. This bounds the number of keys.
const MESSAGE_BYTES_MIN: u64 = 4 << 10;

pub(super) struct RemoteSetAside {
    container: Arc<dyn Container>,
    /// The number of messages when this container last accessed the store.
    messages: AtomicU64,
}

/// A stored message.
pub(super) struct Entry {
    pub(super) id: String,
    bytes: u64,
}

impl Entry {
    fn key(&self) -> String {
        format!("{}-{}", self.id, self.bytes)
    }
}

impl RemoteSetAside {
    pub(super) fn new(container: Arc<dyn Container>) -> Self {
        Self { container, messages: AtomicU64::new(0) }
    }

    pub(super) fn count(&self) -> u64 {
        self.messages.load(Ordering::Relaxed)
    }

    /// Stores a message durably, unless the store would then exceed `capacity_bytes`.
    pub(super) async fn add(&self, id: String, line: String, capacity_bytes: u64) -> Result<(), Error> {
        let mut entries = self.entries().await?;
        // Equal messages can arrive within a second, and each needs a key.
        let copies = entries.iter().filter(|entry| entry.id.starts_with(&id)).count();
        let id = if copies == 0 { id } else { format!("{id}{:08x}", rand::random::<u32>()) };
        let entry = Entry { id, bytes: line.len() as u64 };
        let key = entry.key();
        entries.push(entry);

        let used_bytes: u64 = entries.iter().map(|entry| entry.bytes.max(MESSAGE_BYTES_MIN)).sum();
        if used_bytes > capacity_bytes {
            return Err(Error::other("the store is full"));
        }
        self.open().await?.set(&key, line.into_bytes()).await?;
        self.messages.store(entries.len() as u64, Ordering::Relaxed);
        Ok(())
    }

    /// Lists the messages, oldest first.
    pub(super) async fn entries(&self) -> Result<Vec<Entry>, Error> {
        let store = self.open().await?;
        let mut memory = self.container.budget().empty(Resource::Memory);
        let mut entries = Vec::new();
        let mut cursor: Option<String> = None;
        loop {
            let page = store.keys(cursor.as_deref(), &mut memory).await?;
            for key in &page.keys {
                if let Some((id, bytes)) = key.split_once('-')
                    && let Ok(bytes) = bytes.parse::<u32>()
                {
                    entries.push(Entry { id: id.to_owned(), bytes: bytes.into() });
                }
            }
            cursor = page.cursor;
            if cursor.is_none() {
                break;
            }
        }

        entries.sort_by(|left, right| left.id.cmp(&right.id));
        self.messages.store(entries.len() as u64, Ordering::Relaxed);
        Ok(entries)
    }

    /// Returns `None` if the message has been deleted.
    pub(super) async fn read(
        &self,
        entry: &Entry,
    ) -> Result<Option<serde_json::Map<String, serde_json::Value>>, Error> {
        let mut memory = self.container.budget().empty(Resource::Memory);
        let line = self.open().await?.get(&entry.key(), &mut memory).await?;
        line.map(|line| serde_json::from_slice(&line)).transpose().map_err(Error::other)
    }

    pub(super) async fn delete(&self, entry: &Entry) -> Result<(), Error> {
        self.open().await?.delete(&entry.key()).await?;
        self.messages.store(self.count().saturating_sub(1), Ordering::Relaxed);
        Ok(())
    }

    async fn open(&self) -> Result<Arc<dyn Store>, Error> {
        self.container.open_default_store(STORE).await
    }
}
