//! The operations that every blob back end provides, and how names are stored.

use std::io;
use std::ops::Range;

use async_trait::async_trait;
use bytes::Bytes;
use coracle_util::budget::Exhausted;
use futures::stream::BoxStream;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};

use crate::config::{self, ConfigError};

/// Maximum length of a name in bytes, which is that of an S3 key. A longer name is an error.
pub(super) const NAME_BYTES_MAX: usize = 1024;
/// The names that are listed or deleted in one step.
pub(super) const NAMES_PER_PAGE: usize = 256;
/// The directory for unfinished objects. No result of [`encode_name`] starts with a dot.
pub(super) const STAGING_DIRECTORY: &str = ".staging";
/// The ASCII characters that [`encode_name`] escapes.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'/').add(b'%');

pub(super) type Result<T> = std::result::Result<T, Error>;
/// Object names. A page can be empty even if more follow.
pub(super) type Pages = BoxStream<'static, Result<Vec<String>>>;
/// The content of an object.
pub(super) type Chunks = BoxStream<'static, io::Result<Bytes>>;

/// Collections of objects. Times are in seconds since the Unix epoch.
#[async_trait]
pub(super) trait Store: Send + Sync {
    /// Creates a collection, unless it exists.
    async fn create_collection(&self, name: &str) -> Result<()>;

    /// Returns `None` if the collection does not exist.
    async fn collection_created_at(&self, name: &str) -> Result<Option<u64>>;

    /// Removes an empty collection.
    async fn remove_collection(&self, name: &str) -> Result<()>;

    async fn list(&self, collection: &str) -> Result<Pages>;

    /// Returns `None` if the object does not exist.
    async fn info(&self, id: &ObjectId) -> Result<Option<ObjectInfo>>;

    /// Returns the size and content of the part of `range` that the object has.
    async fn read(&self, id: &ObjectId, range: Range<u64>) -> Result<(u64, Chunks)>;

    /// Starts a new object.
    fn writer(&self) -> Box<dyn Writer>;

    /// Deletes those of the objects that exist.
    async fn delete(&self, collection: &str, names: &[String]) -> Result<()>;

    /// Copies an object to a different name.
    async fn copy(&self, from: &ObjectId, to: &ObjectId) -> Result<()>;

    /// Moves an object to a different name.
    async fn rename(&self, from: &ObjectId, to: &ObjectId) -> Result<()>;
}

/// An unfinished object, which is invisible. Dropping it discards the content.
#[async_trait]
pub(super) trait Writer: Send {
    /// Appends bytes that are already charged. Guests can write before they choose the `destination`.
    async fn write(&mut self, bytes: Bytes, destination: Option<&ObjectId>) -> Result<()>;

    /// Creates or replaces `destination`, atomically and durably.
    async fn commit(&mut self, destination: &ObjectId) -> Result<()>;
}

/// The valid names of an object and its collection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ObjectId {
    pub(super) collection: String,
    pub(super) name: String,
}

impl ObjectId {
    pub(super) fn new(collection: String, name: String) -> Result<Self> {
        check_name(&collection)?;
        check_name(&name)?;
        Ok(Self { collection, name })
    }

    /// The error for when this object does not exist.
    pub(super) fn missing(&self) -> Error {
        Error::NoSuchObject(self.name.clone())
    }
}

pub(super) struct ObjectInfo {
    pub(super) size: u64,
    pub(super) created_at: u64,
}

/// A blob operation failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error(
        "no blob store is configured: mount a volume at /data, or add a [blob_store] table to {}",
        config::PATH
    )]
    NotConfigured,
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("container {0:?} does not exist")]
    NoSuchCollection(String),
    #[error("object {0:?} does not exist")]
    NoSuchObject(String),
    #[error("{0}")]
    Invalid(&'static str),
    #[error(transparent)]
    Exhausted(#[from] Exhausted),
    #[error("failed to access the blob store: {0}")]
    Io(#[from] io::Error),
    #[error("failed to access the blob store: {0}")]
    S3(#[from] object_store::Error),
    #[error("{0}")]
    Other(String),
}

pub(super) fn check_name(name: &str) -> Result<()> {
    match name.len() {
        1..=NAME_BYTES_MAX => Ok(()),
        _ => Err(Error::Invalid("invalid name: expected 1 to 1024 bytes")),
    }
}

/// Percent-encodes a name as one path segment that does not start with a dot.
pub(super) fn encode_name(name: &str) -> String {
    let (start, rest) = name.strip_prefix('.').map_or(("", name), |rest| ("%2E", rest));
    format!("{start}{}", utf8_percent_encode(rest, ESCAPED))
}

/// Returns `None` unless `segment` is a result of [`encode_name`].
pub(super) fn decode_name(segment: &str) -> Option<String> {
    let name = percent_decode_str(segment).decode_utf8().ok()?;
    (encode_name(&name) == segment).then(|| name.into_owned())
}

/// A new name in [`STAGING_DIRECTORY`].
pub(super) fn staging_name() -> String {
    format!("{STAGING_DIRECTORY}/{:032x}", rand::random::<u128>())
}
