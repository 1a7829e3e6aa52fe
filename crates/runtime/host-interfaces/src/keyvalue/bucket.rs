//! A guest's handle to a store. It checks keys and charges arguments and results to the container.

use std::sync::Arc;

use coracle_keyvalue_protocol::KEY_BYTES_MAX;
use coracle_util::budget::Reservation;

use super::{Error, KeyPage, Store, open_store};
use crate::trace::TracedCall;
use crate::{Context, Grants};

/// The memory of an open store or a running operation besides its data, in bytes.
const OVERHEAD_BYTES: usize = 4096;
/// The memory of an element of a list besides its key and value, in bytes.
pub(super) const ITEM_BYTES: usize = 96;

/// An open store.
#[derive(Clone)]
pub struct Bucket(Arc<Inner>);

struct Inner {
    store: Arc<dyn Store>,
    name: String,
    context: Arc<Context>,
    _memory: Reservation,
}

/// A key and the value that it had, for a compare-and-swap.
pub struct Snapshot {
    bucket: Bucket,
    key: String,
    pub(super) value: Option<Vec<u8>>,
    _memory: Reservation,
}

impl Bucket {
    pub(super) async fn open(context: &Arc<Context>, grants: &Grants, name: &str) -> Result<Self, Error> {
        let name = if name.is_empty() { "default" } else { name };
        if !grants.allows_store(name) {
            return Err(Error::AccessDenied);
        }
        let _memory = context.reserve(OVERHEAD_BYTES + name.len())?;
        let store = open_store(context, name).await?;
        Ok(Self(Arc::new(Inner { store, name: name.to_owned(), context: Arc::clone(context), _memory })))
    }

    pub(super) async fn get(&self, key: &str) -> Result<Option<Vec<u8>>, Error> {
        self.trace("get").end(self.0.store.get(key, &mut self.begin(key, 0)?).await)
    }

    pub(super) async fn exists(&self, key: &str) -> Result<bool, Error> {
        let _memory = self.begin(key, 0)?;
        self.trace("exists").end(self.0.store.exists(key).await)
    }

    pub(super) async fn set(&self, key: &str, value: Vec<u8>) -> Result<(), Error> {
        let _memory = self.begin(key, value.len())?;
        self.trace("set").end(self.0.store.set(key, value).await)
    }

    pub(super) async fn delete(&self, key: &str) -> Result<(), Error> {
        let _memory = self.begin(key, 0)?;
        self.trace("delete").end(self.0.store.delete(key).await)
    }

    pub(super) async fn increment(&self, key: &str, delta: i64) -> Result<i64, Error> {
        let _memory = self.begin(key, 0)?;
        self.trace("increment").end(self.0.store.increment(key, delta).await)
    }

    pub(super) async fn keys(&self, cursor: Option<&str>) -> Result<KeyPage, Error> {
        let mut memory = self.begin(cursor.unwrap_or_default(), 0)?;
        self.trace("list-keys").end(self.0.store.keys(cursor, &mut memory).await)
    }

    /// Returns every key, and the reservation for them.
    pub(super) async fn all_keys(&self) -> Result<(Vec<String>, Reservation), Error> {
        let mut keys = Vec::new();
        let mut cursor = None;
        let mut memory = self.begin("", 0)?;
        let call = self.trace("list-keys");
        loop {
            let page = self.0.store.keys(cursor.as_deref(), &mut memory).await?;
            memory.grow((ITEM_BYTES * page.keys.len()) as u64)?;
            keys.extend(page.keys);
            cursor = page.cursor;
            if cursor.is_none() {
                // Redis can return a key more than once.
                keys.sort_unstable();
                keys.dedup();
                return call.end(Ok((keys, memory)));
            }
        }
    }

    /// Reads keys one by one.
    pub(super) async fn get_many(&self, keys: Vec<String>) -> Result<Vec<(String, Option<Vec<u8>>)>, Error> {
        let mut memory = self.begin_batch(keys.iter().map(|key| (key, 0)))?;
        let call = self.trace("get-many");
        let mut pairs = Vec::with_capacity(keys.len());
        for key in keys {
            let value = self.0.store.get(&key, &mut memory).await?;
            pairs.push((key, value));
        }
        call.end(Ok(pairs))
    }

    /// Writes keys in order, up to the first failure.
    pub(super) async fn set_many(&self, pairs: Vec<(String, Vec<u8>)>) -> Result<(), Error> {
        let _memory = self.begin_batch(pairs.iter().map(|(key, value)| (key, value.len())))?;
        let call = self.trace("set-many");
        for (key, value) in pairs {
            self.0.store.set(&key, value).await?;
        }
        call.end(Ok(()))
    }

    /// Deletes keys in order, up to the first failure.
    pub(super) async fn delete_many(&self, keys: Vec<String>) -> Result<(), Error> {
        let _memory = self.begin_batch(keys.iter().map(|key| (key, 0)))?;
        let call = self.trace("delete-many");
        for key in keys {
            self.0.store.delete(&key).await?;
        }
        call.end(Ok(()))
    }

    pub(super) async fn snapshot(&self, key: String) -> Result<Snapshot, Error> {
        let mut memory = self.begin(&key, 0)?;
        let value = self.trace("get").end(self.0.store.get(&key, &mut memory).await)?;
        Ok(Snapshot { bucket: self.clone(), key, value, _memory: memory })
    }

    fn trace(&self, operation: &str) -> TracedCall {
        TracedCall::start(&self.0.context, "coracle.keyvalue", operation, Some(&self.0.name))
    }

    fn begin(&self, key: &str, value_bytes: usize) -> Result<Reservation, Error> {
        check_key(key)?;
        Ok(self.0.context.reserve(OVERHEAD_BYTES + key.len() + value_bytes)?)
    }

    fn begin_batch<'a>(
        &self,
        mut items: impl Iterator<Item = (&'a String, usize)>,
    ) -> Result<Reservation, Error> {
        let bytes = items.try_fold(0, |sum, (key, value_bytes)| {
            check_key(key).map(|()| sum + ITEM_BYTES + key.len() + value_bytes)
        })?;
        self.begin("", bytes)
    }
}

impl Snapshot {
    /// Replaces the value if it has not changed. If it has, returns a snapshot of the new one.
    pub(super) async fn swap(self, value: Vec<u8>) -> Result<Option<Self>, Error> {
        let Self { bucket, key, value: expected, _memory } = self;
        let _value_memory = bucket.begin(&key, value.len())?;
        if bucket.trace("swap").end(bucket.0.store.swap(&key, expected, value).await)? {
            return Ok(None);
        }
        bucket.snapshot(key).await.map(Some)
    }
}

fn check_key(key: &str) -> Result<(), Error> {
    if key.len() > KEY_BYTES_MAX {
        return Err(Error::other(format!("the key exceeds the limit of {KEY_BYTES_MAX} bytes")));
    }
    Ok(())
}
