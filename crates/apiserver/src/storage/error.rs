//! Storage errors. `resources::failure` maps them to API statuses.

use crate::storage::envelope::EnvelopeError;

/// Why a read or a write failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum StorageError {
    /// A store request failed.
    #[error(transparent)]
    Store(#[from] coracle_store::Error),
    /// A stored value cannot be read, or a new one cannot be encrypted.
    #[error(transparent)]
    Envelope(#[from] EnvelopeError),
    /// A read requested a future revision.
    #[error("Too large resource version: {requested}, current: {current}")]
    TooLargeResourceVersion {
        /// The resourceVersion that the client names.
        requested: i64,
        /// The store's current revision.
        current: i64,
    },
}
