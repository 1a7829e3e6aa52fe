//! The response data that a connection has yet to send.
//!
//! hyper does not expose its buffers, but it drops each chunk once that is written. So a chunk is counted from
//! when it leaves its body until it is dropped. This covers both a full socket and a closed HTTP/2 window.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use coracle_util::fair::Share;
use http_body::{Frame, SizeHint};
use parking_lot::Mutex;
use tokio::time::Instant;

/// How long a client may take to accept a chunk. After that, its connection is closed.
pub(crate) const SEND_TIMEOUT: Duration = Duration::from_secs(300);
/// A connection may hold this many bytes free of charge, so that small responses reach a client that reads.
const FREE_BYTES_MAX: usize = 32 << 10;

/// The unsent chunks of one connection.
#[derive(Debug, Default)]
pub(crate) struct Outbox(Mutex<Unsent>);

#[derive(Debug, Default)]
struct Unsent {
    next_id: u64,
    /// The size of the chunks that are free of charge.
    free_bytes: usize,
    /// When each chunk is overdue, oldest first.
    deadlines: BTreeMap<u64, Instant>,
}

/// Why a response was aborted.
#[derive(Debug, thiserror::Error)]
#[error("the client has too much unread data")]
struct TooMuchUnread;

impl Outbox {
    /// Counts the chunks of `body`, and calls `charge` with the size of those that are not free. The body fails if
    /// that does.
    pub(crate) fn track<F>(self: &Arc<Self>, body: Body, charge: Option<F>) -> Body
    where
        F: Fn(usize) -> Option<Share> + Send + Unpin + 'static,
    {
        Body::new(Tracked { body, outbox: Arc::clone(self), charge })
    }

    /// Waits until a chunk has been unsent for [`SEND_TIMEOUT`].
    pub(crate) async fn overdue(&self) {
        loop {
            let oldest = self.0.lock().deadlines.values().next().copied();
            let now = Instant::now();
            if oldest.is_some_and(|deadline| deadline <= now) {
                return;
            }
            tokio::time::sleep_until(oldest.unwrap_or(now + SEND_TIMEOUT)).await;
        }
    }

    /// Counts a chunk until it is dropped.
    fn add(self: &Arc<Self>, bytes: Bytes) -> Chunk {
        let mut unsent = self.0.lock();
        let id = unsent.next_id;
        let is_free = unsent.free_bytes + bytes.len() <= FREE_BYTES_MAX;
        unsent.next_id += 1;
        unsent.free_bytes += if is_free { bytes.len() } else { 0 };
        unsent.deadlines.insert(id, Instant::now() + SEND_TIMEOUT);
        Chunk { id, bytes, is_free, outbox: Arc::clone(self), share: None }
    }
}

struct Tracked<F> {
    body: Body,
    outbox: Arc<Outbox>,
    charge: Option<F>,
}

impl<F: Fn(usize) -> Option<Share>> Tracked<F> {
    fn count(&self, frame: Frame<Bytes>) -> Result<Frame<Bytes>, axum::Error> {
        let mut chunk = match frame.into_data() {
            Ok(bytes) => self.outbox.add(bytes),
            Err(trailers) => return Ok(trailers),
        };
        if let Some(charge) = self.charge.as_ref().filter(|_| !chunk.is_free) {
            chunk.share = Some(charge(chunk.bytes.len()).ok_or_else(|| axum::Error::new(TooMuchUnread))?);
        }
        Ok(Frame::data(Bytes::from_owner(chunk)))
    }
}

impl<F: Fn(usize) -> Option<Share> + Unpin> http_body::Body for Tracked<F> {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        Poll::Ready(frame.map(|frame| self.count(frame?)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

struct Chunk {
    id: u64,
    bytes: Bytes,
    is_free: bool,
    outbox: Arc<Outbox>,
    share: Option<Share>,
}

impl AsRef<[u8]> for Chunk {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Chunk {
    fn drop(&mut self) {
        let mut unsent = self.outbox.0.lock();
        unsent.free_bytes -= if self.is_free { self.bytes.len() } else { 0 };
        unsent.deadlines.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use coracle_util::fair::Quota;
    use http_body_util::BodyExt as _;
    use tokio::time::timeout;

    use super::*;

    /// Takes a chunk of this size from a body, as a connection would.
    async fn take(outbox: &Arc<Outbox>, quota: &Quota, bytes: usize) -> Option<Frame<Bytes>> {
        let quota = quota.clone();
        let charge = move |bytes| quota.try_take("tenant", bytes);
        outbox.track(vec![0; bytes].into(), Some(charge)).frame().await?.ok()
    }

    #[tokio::test]
    async fn charges_unsent_chunks_beyond_the_free_amount() {
        let outbox = Arc::default();
        let quota = Quota::new(100);
        let _free = take(&outbox, &quota, FREE_BYTES_MAX).await.unwrap();
        let charged = take(&outbox, &quota, 50).await.unwrap();
        assert!(take(&outbox, &quota, 1).await.is_none());
        assert!(take(&Arc::default(), &quota, 1).await.is_some(), "another connection is unaffected");
        drop(charged);
        assert!(take(&outbox, &quota, 50).await.is_some());
    }

    // Threat model: Slow API clients
    #[tokio::test(start_paused = true)]
    async fn one_unsent_chunk_is_overdue_even_if_others_are_sent() {
        let outbox = Arc::default();
        let quota = Quota::new(0);
        drop(take(&outbox, &quota, 1).await);
        assert!(timeout(3 * SEND_TIMEOUT, outbox.overdue()).await.is_err());
        let _stalled = take(&outbox, &quota, 1).await;
        let began = Instant::now();
        assert!(timeout(SEND_TIMEOUT / 2, outbox.overdue()).await.is_err());
        drop(take(&outbox, &quota, 1).await);
        outbox.overdue().await;
        assert_eq!(began.elapsed(), SEND_TIMEOUT);
    }
}
