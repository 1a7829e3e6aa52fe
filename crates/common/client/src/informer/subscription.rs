//! A subscriber's queue of undelivered changes, coalesced per object.
//!
//! A slow subscriber costs at most one entry per object, and always receives the latest state. An object that
//! is created and deleted between two deliveries is still reported, because a controller may have created it or
//! read it from the cache in the meantime. Only a subscriber that is thousands of such objects behind misses some.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::store::{ErasedObject, Filter, downcast_filtered};
use super::{Object, ObjectKey};

/// How many objects a queue retains that were deleted before their first delivery. The size of the cache bounds
/// all other entries. On overflow, the older half is never reported, as if a watch had been interrupted.
pub(super) const UNDELIVERED_MAX: usize = 4096;

/// How an object changed since it was last delivered to this subscriber.
#[derive(Debug)]
pub enum Delta<K> {
    /// The object is new.
    Added(Arc<K>),
    /// The object changed and has the same UID.
    Updated {
        /// The last delivered state.
        old: Arc<K>,
        /// The current state.
        new: Arc<K>,
    },
    /// The object was deleted; holds its last delivered state.
    Deleted(Arc<K>),
}

impl<K> Delta<K> {
    /// The newest value known: of a deleted object, the last one.
    #[must_use]
    pub fn object(&self) -> &Arc<K> {
        match self {
            Delta::Added(object) | Delta::Deleted(object) => object,
            Delta::Updated { new, .. } => new,
        }
    }

    /// The value before the change, unless the object is new.
    #[must_use]
    pub fn old(&self) -> Option<&Arc<K>> {
        match self {
            Delta::Added(_) => None,
            Delta::Updated { old, .. } | Delta::Deleted(old) => Some(old),
        }
    }
}

struct PendingDelta {
    /// The last delivered state.
    old: Option<ErasedObject>,
    /// The current state.
    new: Option<ErasedObject>,
    /// The final state of an object that was deleted before it was first delivered.
    undelivered: Option<ErasedObject>,
}

impl PendingDelta {
    fn new(old: Option<ErasedObject>, new: Option<ErasedObject>) -> Self {
        Self { old, new, undelivered: None }
    }
}

struct State {
    order: VecDeque<Arc<ObjectKey>>,
    deltas: HashMap<Arc<ObjectKey>, PendingDelta>,
    /// The number of `deltas` that have an `undelivered` object.
    undelivered_count: usize,
    closed: bool,
}

impl State {
    /// Drops many entries at once, so that a stalled subscriber does not cost a scan per deletion.
    fn drop_oldest_undelivered(&mut self) {
        for key in std::mem::take(&mut self.order) {
            let is_undelivered = self.deltas.get(&key).is_some_and(|delta| delta.undelivered.is_some());
            if is_undelivered && self.undelivered_count > UNDELIVERED_MAX / 2 {
                self.deltas.remove(&key);
                self.undelivered_count -= 1;
            } else {
                self.order.push_back(key);
            }
        }
    }
}

/// The shared half of a subscription.
pub(super) struct DeltaQueue {
    state: Mutex<State>,
    wake: Notify,
}

impl DeltaQueue {
    pub(super) fn new() -> Self {
        let state =
            State { order: VecDeque::new(), deltas: HashMap::new(), undelivered_count: 0, closed: false };
        DeltaQueue { state: Mutex::new(state), wake: Notify::new() }
    }

    pub(super) fn push(&self, key: Arc<ObjectKey>, old: Option<ErasedObject>, new: Option<ErasedObject>) {
        let mut guard = self.state.lock();
        let state = &mut *guard;
        match state.deltas.entry(key) {
            Entry::Occupied(mut known) => {
                // The subscriber was notified when this entry was added.
                let known = known.get_mut();
                state.undelivered_count -= usize::from(known.undelivered.is_some());
                known.undelivered = old.filter(|_| known.old.is_none() && new.is_none());
                known.new = new;
                state.undelivered_count += usize::from(known.undelivered.is_some());
                if state.undelivered_count > UNDELIVERED_MAX {
                    state.drop_oldest_undelivered();
                    drop(guard);
                    tracing::warn!(
                        "dropped changes of short-lived objects for a stalled informer subscriber"
                    );
                }
                return;
            }
            Entry::Vacant(free) => {
                state.order.push_back(Arc::clone(free.key()));
                free.insert(PendingDelta::new(old, new));
            }
        }
        drop(guard);
        self.wake.notify_one();
    }

    pub(super) fn close(&self) {
        self.state.lock().closed = true;
        self.wake.notify_one();
    }

    /// Pops the next `(old, new)` pair, of which at least one is set. If the queue is empty, the error
    /// indicates whether it is closed.
    fn pop(&self) -> Result<(Option<ErasedObject>, Option<ErasedObject>), bool> {
        let mut state = self.state.lock();
        while let Some(key) = state.order.pop_front() {
            let Some(delta) = state.deltas.remove(&key) else { continue };
            match (delta.old, delta.new) {
                (None, None) => {
                    let Some(object) = delta.undelivered else { continue };
                    state.undelivered_count -= 1;
                    state.order.push_front(key.clone());
                    state.deltas.insert(key, PendingDelta::new(Some(Arc::clone(&object)), None));
                    return Ok((None, Some(object)));
                }
                // Recreated under the same name: deliver the deletion first.
                (Some(old), Some(new)) if old.metadata().uid != new.metadata().uid => {
                    state.order.push_front(key.clone());
                    state.deltas.insert(key, PendingDelta::new(None, Some(new)));
                    return Ok((Some(old), None));
                }
                change => return Ok(change),
            }
        }
        Err(state.closed)
    }
}

/// The changes of an informer, each object's coalesced until taken. Dropping it unsubscribes.
///
/// Keep reading it, or drop it: it retains up to a few thousand short-lived objects until then, even those that
/// its filter rejects.
pub struct Subscription<K: Object> {
    pending: Arc<DeltaQueue>,
    filter: Filter<K>,
}

impl<K: Object> Subscription<K> {
    pub(super) fn new(pending: Arc<DeltaQueue>, filter: Filter<K>) -> Self {
        Subscription { pending, filter }
    }

    /// Pops the next change that passes the filter. If there is none, the error indicates whether the
    /// informer has stopped.
    fn pop(&self) -> Result<Delta<K>, bool> {
        loop {
            let (old, new) = self.pending.pop()?;
            let seen = |erased: Option<ErasedObject>| downcast_filtered(erased?, &self.filter);
            match (seen(old), seen(new)) {
                (Some(old), Some(new)) => return Ok(Delta::Updated { old, new }),
                (Some(old), None) => return Ok(Delta::Deleted(old)),
                (None, Some(new)) => return Ok(Delta::Added(new)),
                (None, None) => {}
            }
        }
    }

    /// Waits for the next change; `None` once the informer has been shut down. Cancel-safe.
    pub async fn next(&mut self) -> Option<Delta<K>> {
        loop {
            match self.pop() {
                Ok(change) => return Some(change),
                Err(true) => return None,
                Err(false) => self.pending.wake.notified().await,
            }
        }
    }

    /// The next change, without waiting.
    pub fn try_next(&mut self) -> Option<Delta<K>> {
        self.pop().ok()
    }
}
