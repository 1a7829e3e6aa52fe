//! A bounded cache of the responses that endpoints mark as public, such as the files of static sites.
//!
//! The proxy consults it after routing and access control. A response's memory counts against the capacity from its first
//! byte until the last client has received it, so slow clients cannot make the cache exceed its bound.

mod rules;

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use coracle_util::lru::{self, LruCache};
use http::header::{AGE, CONTENT_ENCODING, CONTENT_LENGTH};
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

pub(crate) use self::rules::{CACHE_CONTROL, Key};
use crate::upstream::Endpoint;

/// The capacity per gateway. The least recently used responses are evicted.
const BYTES_MAX: usize = 32 << 20;
/// Larger responses are not stored.
const RESPONSE_BYTES_MAX: usize = 4 << 20;
/// An estimate of the memory that an entry and each of its headers take, in addition to their text.
const ENTRY_OVERHEAD_BYTES: usize = 512;
const HEADER_OVERHEAD_BYTES: usize = 256;
/// How often expired responses are freed.
const SWEEP_PERIOD: Duration = Duration::from_secs(10);

/// One gateway's cache.
#[derive(Debug)]
pub(crate) struct Cache {
    state: Mutex<State>,
    free_bytes: Arc<Semaphore>,
}

#[derive(Debug)]
struct State {
    entries: LruCache<Key, Arc<Entry>>,
    has_sweeper: bool,
}

/// A stored response.
#[derive(Debug)]
pub(crate) struct Entry {
    /// Its origin, whose NetworkPolicies apply to it.
    pub(crate) endpoint: Arc<Endpoint>,
    headers: HeaderMap,
    body: Bytes,
    received_at: Instant,
    lifetime: Duration,
}

/// Copies a response into the cache while it is forwarded. Dropping it before the end stores nothing.
pub(crate) struct Fill {
    cache: Arc<Cache>,
    key: Key,
    entry: Entry,
    buffer: Buffer,
    length: usize,
    _slot: OwnedSemaphorePermit,
}

/// A body, with its entry's share of the capacity.
struct Buffer {
    bytes: Vec<u8>,
    _permit: OwnedSemaphorePermit,
}

impl Default for Cache {
    fn default() -> Self {
        let state = State { entries: lru::new(usize::MAX), has_sweeper: false };
        Self { state: Mutex::new(state), free_bytes: Arc::new(Semaphore::new(BYTES_MAX)) }
    }
}

impl Cache {
    /// Returns a response unless it has expired.
    pub(crate) fn get(&self, key: &Key) -> Option<Arc<Entry>> {
        self.state.lock().entries.get(key).filter(|entry| entry.is_fresh()).cloned()
    }

    /// Starts to store a response, and holds `slot` until it is complete.
    ///
    /// Returns `None` if it may not be stored, has no declared length, or does not fit.
    pub(crate) fn begin_fill(
        self: &Arc<Self>,
        slot: OwnedSemaphorePermit,
        key: Key,
        endpoint: &Arc<Endpoint>,
        status: StatusCode,
        headers: &HeaderMap,
    ) -> Option<Box<Fill>> {
        let lifetime = rules::lifetime(status, headers)?;
        let length: usize = headers.get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok()?;
        if length == 0 || length > RESPONSE_BYTES_MAX {
            return None;
        }

        let mut copies = HeaderMap::new();
        let mut bytes = ENTRY_OVERHEAD_BYTES + key.bytes() + length;
        for (name, value) in headers.iter().filter(|(name, _)| **name != CACHE_CONTROL) {
            // A clone would keep the connection's whole read buffer alive.
            copies.append(name, HeaderValue::from_bytes(value.as_bytes()).ok()?);
            bytes += HEADER_OVERHEAD_BYTES + name.as_str().len() + value.len();
        }

        let permit = self.reserve(u32::try_from(bytes).ok()?)?;
        let endpoint = Arc::clone(endpoint);
        Some(Box::new(Fill {
            cache: Arc::clone(self),
            key,
            entry: Entry {
                endpoint,
                headers: copies,
                body: Bytes::new(),
                received_at: Instant::now(),
                lifetime,
            },
            buffer: Buffer { bytes: Vec::with_capacity(length), _permit: permit },
            length,
            _slot: slot,
        }))
    }

    /// Evicts responses until `bytes` are free. Returns `None` if responses in transfer hold too much.
    fn reserve(&self, bytes: u32) -> Option<OwnedSemaphorePermit> {
        loop {
            if let Ok(permit) = Arc::clone(&self.free_bytes).try_acquire_many_owned(bytes) {
                return Some(permit);
            }
            self.state.lock().entries.remove_lru()?;
        }
    }

    fn insert(self: &Arc<Self>, key: Key, entry: Entry) {
        let mut state = self.state.lock();
        state.entries.insert(key, Arc::new(entry));
        let had_sweeper = std::mem::replace(&mut state.has_sweeper, true);
        // A runtime that is shutting down drops the sweeper at once, which takes the lock.
        drop(state);
        if !had_sweeper {
            tokio::spawn(Sweeper(Arc::downgrade(self)).run());
        }
    }
}

/// Frees expired responses for as long as there are any. It also ends with its thread, if the gateway closes its ports.
struct Sweeper(Weak<Cache>);

impl Sweeper {
    async fn run(self) {
        loop {
            tokio::time::sleep(SWEEP_PERIOD).await;
            let Some(cache) = self.0.upgrade() else { return };
            let mut state = cache.state.lock();
            state.entries.retain(|_, entry| entry.is_fresh());
            if state.entries.is_empty() {
                return;
            }
        }
    }
}

impl Drop for Sweeper {
    fn drop(&mut self) {
        if let Some(cache) = self.0.upgrade() {
            *cache.state.lock() = State { entries: lru::new(usize::MAX), has_sweeper: false };
        }
    }
}

impl Entry {
    /// The response to a request with these headers.
    pub(crate) fn respond(&self, request: &HeaderMap) -> Response<Bytes> {
        let mut response = Response::new(Bytes::new());
        *response.headers_mut() = self.headers.clone();
        response.headers_mut().insert(AGE, self.received_at.elapsed().as_secs().into());
        if rules::is_not_modified(request, &self.headers) {
            *response.status_mut() = StatusCode::NOT_MODIFIED;
            response.headers_mut().remove(CONTENT_LENGTH);
            response.headers_mut().remove(CONTENT_ENCODING);
        } else {
            *response.body_mut() = self.body.clone();
        }
        response
    }

    fn is_fresh(&self) -> bool {
        self.received_at.elapsed() < self.lifetime
    }
}

impl Fill {
    /// Adds the next part of the body. Returns `None` once the response is stored, or has exceeded its length.
    pub(crate) fn append(mut self: Box<Self>, data: &[u8]) -> Option<Box<Self>> {
        let remaining = (self.length - self.buffer.bytes.len()).checked_sub(data.len())?;
        self.buffer.bytes.extend_from_slice(data);
        if remaining > 0 {
            return Some(self);
        }

        let Self { cache, key, entry, buffer, .. } = *self;
        cache.insert(key, Entry { body: Bytes::from_owner(buffer), ..entry });
        None
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::upstream::Endpoints;

    fn key(number: usize) -> Key {
        let (head, ()) = http::Request::get(format!("/{number}")).body(()).unwrap().into_parts();
        Key::of(&head, 0, 0).unwrap()
    }

    fn begin_fill(cache: &Arc<Cache>, number: usize, length: usize) -> Option<Box<Fill>> {
        let directives = HeaderValue::from_static("public, max-age=15");
        let headers = HeaderMap::from_iter([(CACHE_CONTROL, directives), (CONTENT_LENGTH, length.into())]);
        cache.begin_fill(
            Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap(),
            key(number),
            &Endpoints::from_host("a", 80, false).usable[0],
            StatusCode::OK,
            &headers,
        )
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_complete_response_is_served_and_only_until_it_expires() {
        let cache = Arc::<Cache>::default();
        assert!(begin_fill(&cache, 0, 2).unwrap().append(b"abc").is_none());
        let fill = begin_fill(&cache, 0, 2).unwrap().append(b"a").unwrap();
        assert!(cache.get(&key(0)).is_none());
        assert!(fill.append(b"b").is_none());
        assert_eq!(cache.get(&key(0)).unwrap().body, "ab");

        tokio::time::sleep(Duration::from_secs(16)).await;
        assert!(cache.get(&key(0)).is_none());
        tokio::time::sleep(SWEEP_PERIOD).await;
        assert_eq!(cache.free_bytes.available_permits(), BYTES_MAX);
    }

    #[tokio::test]
    async fn responses_that_slow_clients_hold_count_against_the_capacity() {
        let cache = Arc::<Cache>::default();
        let body = vec![0; RESPONSE_BYTES_MAX];
        assert!(begin_fill(&cache, 0, body.len() + 1).is_none());
        let store = |number| {
            begin_fill(&cache, number, body.len())?.append(&body);
            Some(cache.get(&key(number))?.respond(&HeaderMap::new()))
        };

        let held: Vec<_> = (0..20).filter_map(store).collect();
        assert_eq!(held.len(), BYTES_MAX / RESPONSE_BYTES_MAX - 1);
        drop(held);
        assert!((0..20).all(|number| store(number).is_some()));
        assert!(cache.get(&key(0)).is_none());
    }
}
