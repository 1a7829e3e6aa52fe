//! The default store, which the cluster's servers hold: its protocol and its client.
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

use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use async_trait::async_trait;
use bytes::Bytes;
use coracle_util::backoff::Backoff;
use coracle_util::budget::Reservation;
use http::StatusCode;
use prost::Message as _;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout_at};

use super::{Error, KeyPage, Store};

/// The path below which servers handle requests.
pub const PATH_PREFIX: &str = "/coracle/v1/keyvalue/";
/// The default for the total size of all stores, in bytes.
pub const KEY_VALUE_QUOTA_BYTES: u64 = 256 << 20;
/// Maximum size of a value, in bytes. Larger ones are errors.
pub const VALUE_BYTES_MAX: usize = 1 << 20;
/// Maximum length of a store's name, in bytes.
const NAME_BYTES_MAX: usize = 128;
/// Requests of one container in flight. Further ones wait.
const REQUESTS_MAX: usize = 16;
/// How long an operation may take, including retries. It covers the election of a new leader.
const TIMEOUT: Duration = Duration::from_secs(15);
/// The first and the longest delay between attempts.
const RETRY_DELAYS: (Duration, Duration) = (Duration::from_millis(5), Duration::from_millis(500));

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

/// The operations of [`Store`].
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

/// Sends requests to a server with the node's credentials.
#[async_trait]
pub trait Transport: fmt::Debug + Send + Sync {
    /// Posts `body` to `path` and returns the response.
    ///
    /// # Errors
    /// If there was no response. The server may have received the request.
    async fn post(&self, path: &str, body: Bytes) -> io::Result<(StatusCode, Bytes)>;
}

/// A container's client. Clones share its limit on requests.
#[derive(Clone)]
pub struct Client(Arc<Connection>);

struct Connection {
    transport: Arc<dyn Transport>,
    path: String,
    requests: Semaphore,
}

struct ClusterStore {
    client: Client,
    name: String,
}

impl Client {
    /// Creates the client of a pod.
    pub fn new(transport: Arc<dyn Transport>, namespace: &str, pod: &str, uid: &str) -> Self {
        let path = format!("{PATH_PREFIX}{namespace}/{pod}/{uid}");
        Self(Arc::new(Connection { transport, path, requests: Semaphore::new(REQUESTS_MAX) }))
    }

    /// Opens a store without contacting a server.
    ///
    /// # Errors
    /// [`Error::NoSuchStore`] if the name is [not valid](is_valid_name).
    pub fn open(&self, name: &str) -> Result<Arc<dyn Store>, Error> {
        if !is_valid_name(name) {
            return Err(Error::NoSuchStore);
        }
        Ok(Arc::new(ClusterStore { client: self.clone(), name: name.to_owned() }))
    }
}

impl ClusterStore {
    /// Sends an operation. A write is repeated only if it is known to have had no effect.
    async fn call(&self, key: &str, operation: Operation) -> Result<Response, Error> {
        if operation.value_bytes() > VALUE_BYTES_MAX {
            return Err(Error::other(format!("the value exceeds the limit of {VALUE_BYTES_MAX} bytes")));
        }
        let Connection { transport, path, requests } = &*self.client.0;
        let is_write = operation.is_write();
        let deadline = Instant::now() + TIMEOUT;
        let unavailable =
            |cause: &dyn fmt::Display| Error::other(format!("failed to reach the key-value store: {cause}"));
        let _permit =
            timeout_at(deadline, requests.acquire()).await.map_err(|_| unavailable(&"timed out"))?;
        let request = Request { store: self.name.clone(), key: key.to_owned(), operation: Some(operation) };
        let request = Bytes::from(request.encode_to_vec());
        let mut backoff = Backoff::new(RETRY_DELAYS.0, RETRY_DELAYS.1);
        let mut timed_out = "timed out".to_owned();
        loop {
            let sent = timeout_at(deadline, transport.post(path, request.clone())).await;
            let (error, is_retryable) = match sent.map_err(|_| unavailable(&timed_out))? {
                Ok((StatusCode::OK, body)) => return Response::decode(body).map_err(Error::other),
                Ok((StatusCode::FORBIDDEN, _)) => return Err(Error::AccessDenied),
                Ok((status, body)) => {
                    let reason = String::from_utf8_lossy(&body);
                    timed_out = format!("timed out after an earlier attempt failed: {reason}");
                    (Error::other(reason), matches!(status.as_u16(), 404 | 429 | 503))
                }
                Err(error) => (unavailable(&error), !is_write),
            };
            let delay = backoff.next_delay();
            if !is_retryable || Instant::now() + delay + RETRY_DELAYS.1 > deadline {
                return Err(error);
            }
            sleep(delay).await;
        }
    }
}

#[async_trait]
impl Store for ClusterStore {
    async fn get(&self, key: &str, memory: &mut Reservation) -> Result<Option<Vec<u8>>, Error> {
        let value = self.call(key, Operation::Get(())).await?.value;
        memory.grow(value.as_ref().map_or(0, Bytes::len) as u64)?;
        Ok(value.map(Vec::from))
    }

    async fn exists(&self, key: &str) -> Result<bool, Error> {
        Ok(self.call(key, Operation::Exists(())).await?.is_true)
    }

    async fn set(&self, key: &str, value: Vec<u8>) -> Result<(), Error> {
        self.call(key, Operation::Set(value.into())).await.map(drop)
    }

    async fn delete(&self, key: &str) -> Result<(), Error> {
        self.call(key, Operation::Delete(())).await.map(drop)
    }

    async fn keys(&self, cursor: Option<&str>, memory: &mut Reservation) -> Result<KeyPage, Error> {
        let page = self.call(cursor.unwrap_or_default(), Operation::List(())).await?;
        memory.grow(page.encoded_len() as u64)?;
        Ok(KeyPage { keys: page.keys, cursor: page.next_key })
    }

    async fn increment(&self, key: &str, delta: i64) -> Result<i64, Error> {
        Ok(self.call(key, Operation::Increment(delta)).await?.sum)
    }

    async fn swap(&self, key: &str, expected: Option<Vec<u8>>, value: Vec<u8>) -> Result<bool, Error> {
        let swap = Swap { expected: expected.map(Bytes::from), value: value.into() };
        Ok(self.call(key, Operation::Swap(swap)).await?.is_true)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    /// Fails with a status, or without a response if it has none, and counts the attempts.
    #[derive(Debug)]
    struct Failing(Option<u16>, AtomicUsize);

    #[async_trait]
    impl Transport for Failing {
        async fn post(&self, _: &str, _: Bytes) -> io::Result<(StatusCode, Bytes)> {
            self.1.fetch_add(1, Ordering::Relaxed);
            let status = self.0.ok_or(io::ErrorKind::ConnectionReset)?;
            Ok((StatusCode::from_u16(status).unwrap(), Bytes::from_static(b"reason")))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn repeats_only_operations_that_had_no_effect() {
        for (status, is_write, is_repeated) in [
            (None, false, true),
            (None, true, false),
            (Some(429), true, true),
            (Some(503), true, true),
            (Some(500), true, false),
            (Some(502), false, false),
            (Some(403), false, false),
        ] {
            let transport = Arc::new(Failing(status, AtomicUsize::new(0)));
            let store = Client::new(transport.clone(), "default", "pod", "uid").open("default").unwrap();
            let has_failed = if is_write {
                store.increment("key", 1).await.is_err()
            } else {
                store.exists("key").await.is_err()
            };
            assert!(has_failed);
            assert_eq!(transport.1.load(Ordering::Relaxed) > 1, is_repeated, "{status:?} {is_write}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn timeout_during_a_retry_keeps_the_reason() {
        #[derive(Debug)]
        struct Slow;

        #[async_trait]
        impl Transport for Slow {
            async fn post(&self, _: &str, _: Bytes) -> io::Result<(StatusCode, Bytes)> {
                sleep(TIMEOUT * 2 / 3).await;
                Ok((StatusCode::TOO_MANY_REQUESTS, Bytes::from_static(b"over quota")))
            }
        }

        let store = Client::new(Arc::new(Slow), "default", "pod", "uid").open("default").unwrap();
        let error = format!("{:?}", store.delete("key").await);
        assert!(error.contains("timed out") && error.contains("over quota"), "{error}");
    }

    #[test]
    fn request_encoding_is_stable() {
        let request =
            Request { store: "s".into(), key: "k".into(), operation: Some(Operation::Increment(-1)) };
        assert_eq!(request.encode_to_vec(), b"\x0a\x01s\x12\x01k\x40\x01");
    }
}
