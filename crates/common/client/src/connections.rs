//! A pool of HTTP/2 connections that grows with the number of in-flight requests.
//!
//! A server limits the streams per connection, and hyper queues further requests. Watches never end, so many
//! of them would block all other requests. Like client-go, this opens another connection instead.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// In-flight requests per connection: the minimum that servers should allow (RFC 9113, section 6.5.2).
const STREAMS_MAX: usize = 100;
/// Maximum connections per client. A request fails if all are full.
const CONNECTIONS_MAX: usize = 100;

/// One client's pool of connections of type `C`.
pub(crate) struct Connections<C> {
    connect: Box<dyn Fn() -> C + Send + Sync>,
    /// Each connection with its remaining stream permits.
    open: Mutex<Vec<(C, Arc<Semaphore>)>>,
}

/// All streams of all connections are in use.
#[derive(Debug, thiserror::Error)]
#[error("client has reached its limit of {} in-flight requests", STREAMS_MAX * CONNECTIONS_MAX)]
pub(crate) struct Exhausted;

impl<C: Clone> Connections<C> {
    pub(crate) fn new(connect: impl Fn() -> C + Send + Sync + 'static) -> Self {
        Self { connect: Box::new(connect), open: Mutex::default() }
    }

    /// Reserves a stream on the first connection with capacity. Dropping the permit releases it.
    pub(crate) fn acquire(&self) -> Result<(C, OwnedSemaphorePermit), Exhausted> {
        let mut open = self.open.lock();
        let is_full = open.iter().all(|(_, streams)| streams.available_permits() == 0);
        if is_full && open.len() < CONNECTIONS_MAX {
            open.push(((self.connect)(), Arc::new(Semaphore::new(STREAMS_MAX))));
        }
        let free = open.iter().find_map(|(connection, streams)| {
            Arc::clone(streams).try_acquire_owned().ok().map(|stream| (connection.clone(), stream))
        });
        free.ok_or(Exhausted)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[test]
    fn connections_are_filled_in_order_up_to_the_limit() {
        let count = AtomicUsize::new(0);
        let connections = Connections::new(move || count.fetch_add(1, Ordering::Relaxed));
        let mut streams: Vec<_> = std::iter::from_fn(|| connections.acquire().ok()).collect();
        assert_eq!(streams.len(), STREAMS_MAX * CONNECTIONS_MAX);
        assert_eq!([streams[STREAMS_MAX - 1].0, streams[STREAMS_MAX].0], [0, 1]);
        drop(streams.remove(STREAMS_MAX));
        assert_eq!(connections.acquire().unwrap().0, 1);
    }
}
