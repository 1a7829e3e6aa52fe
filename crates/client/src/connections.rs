//! As many HTTP/2 connections as the requests under way need.
//!
//! A server bounds the streams of a connection, and hyper lets further requests wait for one to end. Watches do not
//! end, so a client with many of them could ask for nothing else. Like client-go, this opens another connection.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Requests under way on one connection: what every server should allow (RFC 9113, section 6.5.2).
const STREAMS_MAX: usize = 100;
/// Connections of one client. A request that finds them all full fails.
const CONNECTIONS_MAX: usize = 100;

/// The connections of one client, of which each is a `C`.
pub(crate) struct Connections<C> {
    connect: Box<dyn Fn() -> C + Send + Sync>,
    /// With the streams that are left on each.
    open: Mutex<Vec<(C, Arc<Semaphore>)>>,
}

/// All streams of all connections are in use.
#[derive(Debug, thiserror::Error)]
#[error("this client has {} requests under way already", STREAMS_MAX * CONNECTIONS_MAX)]
pub(crate) struct Exhausted;

impl<C: Clone> Connections<C> {
    pub(crate) fn new(connect: impl Fn() -> C + Send + Sync + 'static) -> Self {
        Self { connect: Box::new(connect), open: Mutex::default() }
    }

    /// The first connection that has room, and a stream on it, which is free again when the permit is dropped.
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
