//! Storage: serialized objects with their selection attributes, in the store and in the watch cache.
//!
//! | concern | module |
//! |---|---|
//! | storage keys | [`key`] |
//! | the storage format | [`envelope`] |
//! | encryption at rest | [`encryption`] |
//! | compare and swap | [`transaction`] |
//! | the watch cache | [`cache`] |
//! | get and list, from the cache or the store | [`interface`], [`predicate`] |
//! | the per-kind decoder | [`codec`] |
//! | store latency and object counts | [`metrics`] |
//!
//! Nothing here depends on a specific kind or on HTTP.

mod cache;
mod codec;
pub(crate) mod encryption;
pub(crate) mod envelope;
mod error;
mod interface;
pub(crate) mod key;
mod metrics;
mod names;
mod predicate;
mod transaction;

pub(crate) use cache::{
    Attached, Caches, Event, EventType, KeyScope, KindCache, Object, OnCorrupt, Resume, Subscription,
    frame_of, protobuf_frame_of,
};
pub(crate) use codec::{Codec, SelectionAttributes};
pub(crate) use encryption::Keyring;
pub use encryption::{Encryption, EncryptionError};
pub use envelope::EnvelopeError;
pub(crate) use envelope::Stored;
pub(crate) use error::CORRUPT_OBJECTS_MAX;
pub use error::{CorruptObject, StorageError};
#[cfg(test)]
pub(crate) use interface::RANGE_SPAN_KEYS;
pub(crate) use interface::{ReadSource, Storage, VersionMatch};
pub(crate) use key::ObjectKey;
pub(crate) use metrics::{StoreRequestMetrics, UsageMetrics};
pub(crate) use names::{generated_name, random_suffix};
pub(crate) use predicate::SelectionPredicate;
pub(crate) use transaction::{Transaction, TxnOutcome, get, put};
