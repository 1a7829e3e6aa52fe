//! Encodes segments on a server, one at a time. Recent results are cached, since a fleet requests the same ones.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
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
/// How long a request waits for its turn before the encoder counts as busy. Agents wait longer for a response.
const WAIT_MAX: Duration = Duration::from_secs(40);
/// The cache is emptied this long after the last addition.
const CACHED_FOR: Duration = Duration::from_secs(600);

/// The scope, the content, the offset and the base.
type Key = (String, Digest, u64, Option<Digest>);

/// Encodes segments with bounded memory and CPU.
pub struct Encoder {
    turn: Arc<tokio::sync::Mutex<()>>,
    memory: Arc<Semaphore>,
    cache: Arc<Mutex<VecDeque<(Key, Bytes)>>>,
    expiry: Mutex<Option<AbortOnDropHandle<()>>>,
}

impl Default for Encoder {
    fn default() -> Self {
        let (turn, cache, expiry) = Default::default();
        Self { turn, memory: Arc::new(Semaphore::new(MEMORY_BYTES_MAX)), cache, expiry }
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
        let turn = tokio::time::timeout(WAIT_MAX, Arc::clone(&self.turn).lock_owned()).await;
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
        let charge = u32::try_from(frame.len().max(CHARGE_BYTES_MIN)).ok()?;
        let mut cache = self.cache.lock();
        let permit = loop {
            match Arc::clone(&self.memory).try_acquire_many_owned(charge) {
                Ok(permit) => break permit,
                Err(_) => drop(cache.pop_front()?),
            }
        };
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
    async fn unsent_responses_count_against_the_memory_limit() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "content").unwrap();
        let content = Content::open(Digest::of(b""), file.path(), 0).unwrap();
        let encoder = Encoder { memory: Arc::new(Semaphore::new(CHARGE_BYTES_MIN)), ..Encoder::default() };
        let segment = async |offset| encoder.segment("", content.clone(), offset, None).await.unwrap();
        let unsent = segment(0).await.unwrap();
        assert_eq!(segment(0).await.unwrap().as_ptr(), unsent.as_ptr());
        assert_eq!(segment(1).await, None);
        drop(unsent);
        assert!(segment(u64::MAX).await.is_some());
    }
}
