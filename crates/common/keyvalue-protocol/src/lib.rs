//! The protocol between nodes and servers for applications' key-value stores, and the rules that all back ends share.
//! This crate does no I/O.
//!
//! A node sends `POST /coracle/v1/keyvalue/{namespace}/{pod}/{pod UID}` with a protobuf [`Request`]. The server derives
//! the application from the pod, so a node reaches only the stores of its own pods.
//!
//! | status | meaning |
//! |---|---|
//! | 200 | the body is a [`Response`] |
//! | 403 | the caller may not use stores |
//! | 404, 429, 503 | nothing was changed, and the request can be repeated |
//! | 502 | from the node itself: it is offline |
//! | any other | the body explains the failure |

use bytes::Bytes;

/// The path below which servers handle requests.
pub const PATH_PREFIX: &str = "/coracle/v1/keyvalue/";
/// The default for the total size of all stores, in bytes.
pub const KEY_VALUE_QUOTA_BYTES: u64 = 256 << 20;
/// Maximum length of a key in every back end, in bytes. Longer keys are errors.
pub const KEY_BYTES_MAX: usize = 1024;
/// Maximum size of a value, in bytes. Larger ones are errors.
pub const VALUE_BYTES_MAX: usize = 1 << 20;
/// Maximum length of a store's name, in bytes.
const NAME_BYTES_MAX: usize = 128;

/// One operation.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Request {
    /// The name of the store.
    #[prost(string, tag = "1")]
    pub store: String,
    /// The key, or the first key to list.
    #[prost(string, tag = "2")]
    pub key: String,
    /// What to do. `None` if this version does not know the operation.
    #[prost(oneof = "Operation", tags = "3, 4, 5, 6, 7, 8, 9")]
    pub operation: Option<Operation>,
}

/// The operations on a store.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum Operation {
    /// Returns [`Response::value`].
    #[prost(message, tag = "3")]
    Get(()),
    /// Returns [`Response::is_true`].
    #[prost(message, tag = "4")]
    Exists(()),
    /// Returns [`Response::keys`] and [`Response::next_key`].
    #[prost(message, tag = "5")]
    List(()),
    /// Stores this value.
    #[prost(bytes, tag = "6")]
    Set(Bytes),
    /// Deletes the key.
    #[prost(message, tag = "7")]
    Delete(()),
    /// Adds this number, and returns [`Response::sum`].
    #[prost(sint64, tag = "8")]
    Increment(i64),
    /// Performs a compare-and-swap. [`Response::is_true`] reports whether the value was replaced.
    #[prost(message, tag = "9")]
    Swap(Swap),
}

/// The arguments of a compare-and-swap.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Swap {
    /// The value that the key must have; `None` if it must not exist.
    #[prost(bytes = "bytes", optional, tag = "1")]
    pub expected: Option<Bytes>,
    /// The new value.
    #[prost(bytes = "bytes", tag = "2")]
    pub value: Bytes,
}

/// The result of an [`Operation`], which sets only its own fields.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Response {
    /// The value, if the key exists.
    #[prost(bytes = "bytes", optional, tag = "1")]
    pub value: Option<Bytes>,
    /// Whether the key exists, or whether it was swapped.
    #[prost(bool, tag = "2")]
    pub is_true: bool,
    /// The counter after an increment.
    #[prost(sint64, tag = "3")]
    pub sum: i64,
    /// A page of keys, in ascending order.
    #[prost(string, repeated, tag = "4")]
    pub keys: Vec<String>,
    /// The first key of the next page, if there is one.
    #[prost(string, optional, tag = "5")]
    pub next_key: Option<String>,
}

impl Operation {
    /// Whether it can change the store.
    #[must_use]
    pub fn is_write(&self) -> bool {
        !matches!(self, Self::Get(()) | Self::Exists(()) | Self::List(()))
    }

    /// The size of the value that it stores, in bytes.
    #[must_use]
    pub fn value_bytes(&self) -> usize {
        match self {
            Self::Set(value) | Self::Swap(Swap { value, .. }) => value.len(),
            _ => 0,
        }
    }
}

/// Whether `name` can name a store: 1 to 128 letters, digits, `-`, `_` and `.`.
#[must_use]
pub fn is_valid_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed)
}

/// A counter cannot be incremented.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CounterError {
    /// The stored value is not a decimal integer.
    #[error("the value is not an integer")]
    NotAnInteger,
    /// The sum does not fit in 64 bits.
    #[error("the counter would overflow")]
    Overflow,
}

/// Adds `delta` to a stored counter. Counters are decimal text, and a missing one counts as 0.
///
/// # Errors
/// See [`CounterError`].
pub fn add_to_counter(value: Option<&[u8]>, delta: i64) -> Result<i64, CounterError> {
    let parse = |text| std::str::from_utf8(text).ok()?.trim().parse::<i64>().ok();
    let count = value.map_or(Some(0), parse).ok_or(CounterError::NotAnInteger)?;
    count.checked_add(delta).ok_or(CounterError::Overflow)
}
