//! Who runs when more guests compute than there are threads: always those that have had the least, for
//! their container's share. Guests that mostly wait, as servers do, are not asked to stand in line.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;

/// The turns of a number of threads.
#[derive(Debug)]
pub(crate) struct RunQueue {
    threads: usize,
    queue: Mutex<QueueState>,
}

#[derive(Debug, Default)]
struct QueueState {
    /// Guests that have a turn.
    running: usize,
    /// By what their containers have had; and a number, which tells guests apart.
    waiting: BTreeMap<(u64, u64), Waker>,
    sequence: u64,
    /// What those have had that have had the least: where a newcomer begins, so that nobody can save up
    /// turns by resting.
    min_vruntime: u64,
}

/// A guest's place. It gives up its turn when dropped.
#[derive(Debug)]
pub(super) struct QueuePosition<'a> {
    run_queue: &'a RunQueue,
    state: TaskState,
}

#[derive(Debug, Clone, Copy)]
enum TaskState {
    Sleeping,
    Running,
    /// Unless its key is no longer in the line: then it has got a turn.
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
    /// Ready when a guest that wants to go on computing may. `vruntime` is what its container has had, in time
    /// by share; to which `cost` comes for the turn that ends now.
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
                // A turn that nobody waited for costs nothing.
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

    /// Gives up the turn, or the place in the line.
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

    /// A turn that ends goes to the first in the line.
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

    /// Lets guests that always want to compute run for many turns; how many each has had.
    fn shares(threads: usize, shares: &[u64]) -> Vec<usize> {
        let run_queue = RunQueue::new(threads);
        let mut places: Vec<_> = shares.iter().map(|_| run_queue.position()).collect();
        let vruntime: Vec<_> = shares.iter().map(|_| AtomicU64::new(0)).collect();
        let mut counts = vec![0; shares.len()];
        let mut cx = Context::from_waker(Waker::noop());
        for _ in 0..10_000 {
            let mut ran = 0;
            for (at, place) in places.iter_mut().enumerate() {
                let cost = 1_000_000 / shares[at];
                if place.poll(&mut cx, &vruntime[at], cost).is_ready() {
                    counts[at] += 1;
                    ran += 1;
                }
            }
            // Some may have passed their turn on to one that was asked before.
            assert!(ran <= 2 * threads);
        }
        counts
    }

    #[test]
    fn turns_go_by_shares() {
        for (threads, given) in [(1, &[1024, 512, 256][..]), (2, &[1024, 1024, 512, 512]), (1, &[100, 100])] {
            let counts = shares(threads, given);
            let (all, sum) = (counts.iter().sum::<usize>() as f64, given.iter().sum::<u64>() as f64);
            for (count, share) in counts.iter().zip(given) {
                let (got, due) = (*count as f64 / all, *share as f64 / sum);
                assert!((got - due).abs() < 0.05 * due, "{threads} threads, {given:?}: {counts:?}");
            }
        }
    }

    #[test]
    fn nobody_waits_without_need_and_no_turn_is_lost() {
        let run_queue = RunQueue::new(1);
        let mut cx = Context::from_waker(Waker::noop());
        let vruntime = [AtomicU64::new(0), AtomicU64::new(0)];
        let (mut one, mut other) = (run_queue.position(), run_queue.position());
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
