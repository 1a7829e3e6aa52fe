//! Storage errors. `resources::failure` maps them to API statuses.

use coracle_store::KeyValue;

use crate::storage::envelope::EnvelopeError;

/// Maximum number of corrupt objects that a failed list names, as in kube-apiserver. The rest are omitted.
pub(crate) const CORRUPT_OBJECTS_MAX: usize = 100;

/// Why a read or a write failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum StorageError {
    /// A store request failed.
    #[error(transparent)]
    Store(#[from] coracle_store::Error),
    /// A stored value cannot be read, or a new one cannot be encrypted.
    #[error(transparent)]
    Envelope(#[from] EnvelopeError),
    /// The requested object exists but cannot be read.
    #[error(transparent)]
    Corrupt(#[from] CorruptObject),
    /// A list covers objects that cannot be read.
    #[error("failed to read one or more objects under {prefix}")]
    CorruptList {
        /// The kind's key prefix.
        prefix: String,
        /// The first of those objects, in key order.
        objects: Vec<CorruptObject>,
    },
    /// A read requested a future revision.
    #[error("Too large resource version: {requested}, current: {current}")]
    TooLargeResourceVersion {
        /// The resourceVersion that the client names.
        requested: i64,
        /// The store's current revision.
        current: i64,
    },
}

impl StorageError {
    /// Fails a list of the kind with this key prefix if it found any corrupt `objects`.
    pub(crate) fn check_list(prefix: &str, objects: Vec<CorruptObject>) -> Result<(), Self> {
        if objects.is_empty() {
            Ok(())
        } else {
            Err(Self::CorruptList { prefix: prefix.to_owned(), objects })
        }
    }
}

/// A stored object that cannot be decrypted or decoded. The message matches kube-apiserver's.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "StorageError: corrupt object, Code: 7, Key: {key}, ResourceVersion: 0, AdditionalErrorMsg: {}: {cause}",
    self.summary()
)]
pub struct CorruptObject {
    pub(crate) key: String,
    revision: i64,
    cause: EnvelopeError,
}

impl CorruptObject {
    /// Describes the failure to read `kv`.
    pub(crate) fn new(kv: &KeyValue, cause: EnvelopeError) -> Self {
        Self { key: String::from_utf8_lossy(&kv.key).into_owned(), revision: kv.mod_revision, cause }
    }

    fn summary(&self) -> String {
        match self.cause {
            EnvelopeError::Key(_) => "data from the storage is not transformable revision=0".to_owned(),
            _ => format!("object not decodable revision={}", self.revision),
        }
    }
}
