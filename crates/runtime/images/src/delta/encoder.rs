//! Encodes segments on a server, one at a time. Recent results are cached, since a fleet requests the same ones.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coracle_util::fair::Turns;
use coracle_util::io::guarded;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio_util::task::AbortOnDropHandle;

use super::{Content, encode};
use crate::Digest;

/// Maximum bytes of segments that are cached or being sent. The oldest cached ones are evicted first. If that is not
/// enough, the encoder is busy.
const MEMORY_BYTES_MAX: usize = 128 << 20;
/// The least that a segment is charged, which bounds their number.
const CHARGE_BYTES_MIN: usize = 32 << 10;
/// A segment needs this many times its size in free memory. Large segments on slow links thus leave room for small
/// deltas, which save the most.
const HEADROOM_FACTOR: usize = 8;
/// How long a request waits for its turn before the encoder counts as busy. Agents wait longer for a response.
const WAIT_MAX: Duration = Duration::from_secs(40);
/// The cache is emptied this long after the last addition.
const CACHED_FOR: Duration = Duration::from_secs(600);

/// The scope, the content, the offset and the base.
type Key = (String, Digest, u64, Option<Digest>);

/// Encodes segments with bounded memory and CPU.
pub struct Encoder {
    turns: Turns,
    memory: Arc<Semaphore>,
    cache: Arc<Mutex<VecDeque<(Key, Bytes)>>>,
    expiry: Mutex<Option<AbortOnDropHandle<()>>>,
}

impl Default for Encoder {
    fn default() -> Self {
        let (cache, expiry) = Default::default();
        Self { turns: Turns::new(1, 1), memory: Arc::new(Semaphore::new(MEMORY_BYTES_MAX)), cache, expiry }
    }
}

impl Encoder {
    /// Returns the response body for `offset`, or `None` if the encoder is busy. Results are shared only within
    /// `scope`. They reveal parts of `base`, so the client must be authorized to read it.
    ///
    /// # Errors
    /// If a file cannot be read.
    pub async fn segment(
        &self,
        scope: &str,
        content: Content,
        offset: u64,
        base: Option<Content>,
    ) -> io::Result<Option<Bytes>> {
        let key = (scope.to_owned(), content.name, offset, base.as_ref().map(|base| base.name));
        if let Some(frame) = self.cached(&key) {
            return Ok(Some(frame));
        }
        // Namespaces take turns, so that the requests of one cannot make the others time out.
        let namespace = scope.split_once('/').map_or(scope, |(namespace, _)| namespace);
        let turn = tokio::time::timeout(WAIT_MAX, self.turns.wait(namespace)).await;
        match (self.cached(&key), turn) {
            (None, Ok(turn)) => {
                // The thread keeps the turn if the request is canceled.
                let work = move || (encode(&content, offset, base.as_ref()), turn);
                let (frame, _turn) = tokio::task::spawn_blocking(work).await?;
                Ok(self.insert(key, frame?.into()))
            }
            (cached, _) => Ok(cached),
        }
    }

    fn cached(&self, key: &Key) -> Option<Bytes> {
        self.cache.lock().iter().find(|(known, _)| known == key).map(|(_, frame)| frame.clone())
    }

    fn insert(&self, key: Key, frame: Box<[u8]>) -> Option<Bytes> {
        let charge = frame.len().max(CHARGE_BYTES_MIN);
        let mut cache = self.cache.lock();
        while self.memory.available_permits() < charge * HEADROOM_FACTOR {
            cache.pop_front()?;
        }
        let permit = Arc::clone(&self.memory).try_acquire_many_owned(u32::try_from(charge).ok()?).ok()?;
        let frame = guarded(frame, permit);
        cache.push_back((key, frame.clone()));
        let shared = Arc::clone(&self.cache);
        *self.expiry.lock() = Some(AbortOnDropHandle::new(tokio::spawn(async move {
            tokio::time::sleep(CACHED_FOR).await;
            shared.lock().clear();
        })));
        Some(frame)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn large_unsent_responses_leave_room_for_deltas() {
        let encoder = Encoder { memory: Arc::new(Semaphore::new(4 << 20)), ..Encoder::default() };
        let insert = |bytes| encoder.insert((String::new(), Digest::of(b""), 0, None), vec![0; bytes].into());
        let unsent: Vec<_> = std::iter::from_fn(|| insert(256 << 10)).collect();
        assert!(!unsent.is_empty() && insert(1000).is_some());
    }

    #[tokio::test]
    async fn unsent_responses_count_against_the_memory_limit() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "content").unwrap();
        let content = Content::open(Digest::of(b""), file.path(), 0).unwrap();
        let encoder = Encoder {
            memory: Arc::new(Semaphore::new(CHARGE_BYTES_MIN * HEADROOM_FACTOR)),
            ..Encoder::default()
        };
        let segment = async |offset| encoder.segment("", content.clone(), offset, None).await.unwrap();
        let unsent = segment(0).await.unwrap();
        assert_eq!(segment(0).await.unwrap().as_ptr(), unsent.as_ptr());
        assert_eq!(segment(1).await, None);
        drop(unsent);
        assert!(segment(u64::MAX).await.is_some());
    }
}
