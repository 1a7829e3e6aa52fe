//! The client of the default store, which the cluster's servers hold. See [`coracle_keyvalue_protocol`].

use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use async_trait::async_trait;
use bytes::Bytes;
use coracle_keyvalue_protocol::{
    Operation, PATH_PREFIX, Request, Response, Swap, VALUE_BYTES_MAX, is_valid_name,
};
use coracle_util::backoff::Backoff;
use coracle_util::budget::Reservation;
use http::StatusCode;
use prost::Message as _;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout_at};

use super::{Error, KeyPage, Store};

/// Requests of one container in flight. Further ones wait.
const REQUESTS_MAX: usize = 16;
/// How long an operation may take, including retries. It covers the election of a new leader.
const TIMEOUT: Duration = Duration::from_secs(15);
/// The first and the longest delay between attempts.
const RETRY_DELAYS: (Duration, Duration) = (Duration::from_millis(5), Duration::from_millis(500));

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
