//! The operations that every key-value back end provides.

use async_trait::async_trait;
use coracle_util::budget::{Exhausted, Reservation};

/// A key-value store. Each operation is atomic.
///
/// Operations that return data first add its size to `memory`.
#[async_trait]
pub trait Store: Send + Sync {
    /// Returns the value of a key, or `None` if it does not exist.
    async fn get(&self, key: &str, memory: &mut Reservation) -> Result<Option<Vec<u8>>, Error>;

    /// Whether a key exists.
    async fn exists(&self, key: &str) -> Result<bool, Error>;

    /// Creates or replaces a key.
    async fn set(&self, key: &str, value: Vec<u8>) -> Result<(), Error>;

    /// Deletes a key. Deleting a missing key succeeds.
    async fn delete(&self, key: &str) -> Result<(), Error>;

    /// Returns the first page of keys, or the page that `cursor` identifies.
    async fn keys(&self, cursor: Option<&str>, memory: &mut Reservation) -> Result<KeyPage, Error>;

    /// Adds `delta` to a counter and returns the sum. Counters are decimal text, and a missing key counts as 0.
    async fn increment(&self, key: &str, delta: i64) -> Result<i64, Error>;

    /// Sets a key if its value is `expected`, where `None` means missing. Returns whether it did.
    async fn swap(&self, key: &str, expected: Option<Vec<u8>>, value: Vec<u8>) -> Result<bool, Error>;
}

/// Some of a store's keys.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct KeyPage {
    /// The keys. This can be empty even if more pages follow.
    pub keys: Vec<String>,
    /// Identifies the next page; `None` after the last.
    pub cursor: Option<String>,
}

/// A key-value operation failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// No store has this name.
    #[error("no such store")]
    NoSuchStore,
    /// The guest may not use the store in this way.
    #[error("access denied")]
    AccessDenied,
    /// Any other failure. A write may have taken effect.
    #[error("{0}")]
    Other(String),
}

impl Error {
    /// Returns [`Error::Other`] with the message of `cause`.
    pub fn other(cause: impl ToString) -> Self {
        Self::Other(cause.to_string())
    }
}

impl From<Exhausted> for Error {
    fn from(error: Exhausted) -> Self {
        Self::other(error)
    }
}
