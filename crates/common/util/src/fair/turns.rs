//! A semaphore that no owner can monopolize.
//!
//! An owner has a fixed number of places in the queue, so however much work it submits, another owner waits for at
//! most that many of its turns.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Limits concurrent operations, in total and for each owner, such as a namespace.
#[derive(Debug)]
pub struct Turns {
    total: Arc<Semaphore>,
    per_owner: usize,
    places: Mutex<HashMap<String, Weak<Semaphore>>>,
}

/// The right to run one operation, until it is dropped.
#[derive(Debug)]
pub struct Turn {
    _permits: [Option<OwnedSemaphorePermit>; 2],
}

impl Turns {
    /// Allows `total` operations at a time, of which each owner can have `per_owner`.
    #[must_use]
    pub fn new(total: usize, per_owner: usize) -> Self {
        Self { total: Arc::new(Semaphore::new(total)), per_owner, places: Mutex::default() }
    }

    /// Waits until `owner` may start an operation. Cancel safe.
    pub async fn wait(&self, owner: &str) -> Turn {
        // Acquiring fails only if a semaphore is closed, and these never are.
        let place = self.places_of(owner).acquire_owned().await.ok();
        Turn { _permits: [Arc::clone(&self.total).acquire_owned().await.ok(), place] }
    }

    fn places_of(&self, owner: &str) -> Arc<Semaphore> {
        let mut places = self.places.lock();
        if let Some(existing) = places.get(owner).and_then(Weak::upgrade) {
            return existing;
        }
        places.retain(|_, places| places.strong_count() > 0);
        let created = Arc::new(Semaphore::new(self.per_owner));
        places.insert(owner.to_owned(), Arc::downgrade(&created));
        created
    }
}

#[cfg(test)]
mod tests {
    use futures::poll;

    use super::*;

    // Threat model: Image pulls and external name lookups; Probes
    #[tokio::test]
    async fn a_busy_owner_leaves_turns_for_others() {
        let turns = Turns::new(3, 2);
        let busy = [turns.wait("busy").await, turns.wait("busy").await];
        let mut queued = Box::pin(turns.wait("busy"));
        assert!(poll!(&mut queued).is_pending());
        let _other = turns.wait("other").await;
        let mut late = Box::pin(turns.wait("late"));
        assert!(poll!(&mut late).is_pending());
        let [first, _second] = busy;
        drop(first);
        assert!(poll!(&mut queued).is_pending() && poll!(&mut late).is_ready());
    }
}
