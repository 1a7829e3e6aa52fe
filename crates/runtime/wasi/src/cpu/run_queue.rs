//! Decides who runs when more guests compute than there are threads: those with the least virtual runtime, which is
//! their container's CPU time divided by its shares, as in Linux's CFS. Guests that mostly wait, as servers do, are not
//! queued.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;

/// Hands out time slices on a fixed number of threads.
#[derive(Debug)]
pub(crate) struct RunQueue {
    pub(super) threads: usize,
    queue: Mutex<QueueState>,
}

#[derive(Debug, Default)]
struct QueueState {
    /// Guests that hold a time slice.
    running: usize,
    /// By virtual runtime, then by order of arrival.
    waiting: BTreeMap<(u64, u64), Waker>,
    sequence: u64,
    /// A guest that wakes starts from here, so that sleeping earns no credit.
    min_vruntime: u64,
}

/// A guest's entry. Dropping it yields the time slice.
#[derive(Debug)]
pub(super) struct QueuePosition<'a> {
    run_queue: &'a RunQueue,
    state: TaskState,
}

#[derive(Debug, Clone, Copy)]
enum TaskState {
    Sleeping,
    Running,
    /// Holds the guest's key in the queue. Once the key is dequeued, the guest holds a time slice.
    Waiting((u64, u64)),
}

impl RunQueue {
    pub(crate) fn new(threads: usize) -> Self {
        Self { threads, queue: Mutex::default() }
    }

    pub(super) fn position(&self) -> QueuePosition<'_> {
        QueuePosition { run_queue: self, state: TaskState::Sleeping }
    }
}

impl QueuePosition<'_> {
    /// Ready when the guest may compute for another time slice. `cost` is added to its container's `vruntime` for the
    /// slice that ends now.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>, vruntime: &AtomicU64, cost: u64) -> Poll<()> {
        let queue = &mut *self.run_queue.queue.lock();
        match self.state {
            TaskState::Sleeping => {
                let mine = vruntime.fetch_max(queue.min_vruntime, Ordering::Relaxed).max(queue.min_vruntime);
                if queue.running >= self.run_queue.threads {
                    self.state = queue.wait(mine, cx);
                    return Poll::Pending;
                }
                queue.running += 1;
            }
            TaskState::Waiting(key) => {
                if let Some(waker) = queue.waiting.get_mut(&key) {
                    waker.clone_from(cx.waker());
                    return Poll::Pending;
                }
            }
            TaskState::Running => match queue.waiting.first_key_value() {
                // An uncontended time slice is not charged.
                None => vruntime.store(queue.min_vruntime, Ordering::Relaxed),
                Some((&(first, _), _)) => {
                    let mine = vruntime.fetch_add(cost, Ordering::Relaxed).saturating_add(cost);
                    queue.min_vruntime = queue.min_vruntime.max(first.min(mine));
                    if first < mine {
                        self.state = queue.wait(mine, cx);
                        queue.wake_next();
                        return Poll::Pending;
                    }
                }
            },
        }
        self.state = TaskState::Running;
        Poll::Ready(())
    }

    /// Yields the time slice, or stops waiting for one.
    pub(super) fn leave(&mut self) {
        let state = std::mem::replace(&mut self.state, TaskState::Sleeping);
        if matches!(state, TaskState::Sleeping) {
            return;
        }
        let queue = &mut *self.run_queue.queue.lock();
        if let TaskState::Waiting(key) = state
            && queue.waiting.remove(&key).is_some()
        {
            return;
        }
        queue.wake_next();
    }
}

impl Drop for QueuePosition<'_> {
    fn drop(&mut self) {
        self.leave();
    }
}

impl QueueState {
    fn wait(&mut self, vruntime: u64, cx: &Context<'_>) -> TaskState {
        self.sequence += 1;
        let key = (vruntime, self.sequence);
        self.waiting.insert(key, cx.waker().clone());
        TaskState::Waiting(key)
    }

    /// Gives a freed thread to the guest with the least virtual runtime.
    fn wake_next(&mut self) {
        match self.waiting.pop_first() {
            Some((_, waker)) => waker.wake(),
            None => self.running -= 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates CPU-bound guests and returns the number of time slices each got.
    fn shares(threads: usize, shares: &[u64]) -> Vec<usize> {
        let run_queue = RunQueue::new(threads);
        let mut positions: Vec<_> = shares.iter().map(|_| run_queue.position()).collect();
        let vruntime: Vec<_> = shares.iter().map(|_| AtomicU64::new(0)).collect();
        let mut counts = vec![0; shares.len()];
        let mut cx = Context::from_waker(Waker::noop());
        for _ in 0..10_000 {
            let mut ran = 0;
            for (at, place) in positions.iter_mut().enumerate() {
                let cost = 1_000_000 / shares[at];
                if place.poll(&mut cx, &vruntime[at], cost).is_ready() {
                    counts[at] += 1;
                    ran += 1;
                }
            }
            // A guest may have handed its slice to one that was already polled.
            assert!(ran <= 2 * threads);
        }
        counts
    }

    // Threat model: Guest code
    #[test]
    fn time_slices_are_proportional_to_shares() {
        for (threads, given) in [(1, &[1024, 512, 256][..]), (2, &[1024, 1024, 512, 512]), (1, &[100, 100])] {
            let counts = shares(threads, given);
            let all = counts.iter().sum::<usize>() as f64;
            let sum = given.iter().sum::<u64>() as f64;
            for (count, share) in counts.iter().zip(given) {
                let got = *count as f64 / all;
                let due = *share as f64 / sum;
                assert!((got - due).abs() < 0.05 * due, "{threads} threads, {given:?}: {counts:?}");
            }
        }
    }

    #[test]
    fn guests_never_wait_needlessly_and_no_slice_is_lost() {
        let run_queue = RunQueue::new(1);
        let mut cx = Context::from_waker(Waker::noop());
        let vruntime = [AtomicU64::new(0), AtomicU64::new(0)];
        let mut one = run_queue.position();
        let mut other = run_queue.position();
        for _ in 0..100 {
            assert!(one.poll(&mut cx, &vruntime[0], 10).is_ready());
        }
        assert!(other.poll(&mut cx, &vruntime[1], 0).is_pending());
        one.leave();
        assert!(other.poll(&mut cx, &vruntime[1], 0).is_ready());
        assert!(one.poll(&mut cx, &vruntime[0], 0).is_pending());
        drop(one);
        drop(other);
        assert!(run_queue.position().poll(&mut cx, &vruntime[0], 0).is_ready());
    }
}
