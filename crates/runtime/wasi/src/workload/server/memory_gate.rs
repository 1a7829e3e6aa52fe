//! Delays new instances while they would not fit the container's memory limit.
//!
//! An instance grows after it has started, and a failed allocation fails its request. So the gate leaves each running
//! instance as much memory as recent ones needed, and leaves room for a probe.

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::process::Process;

/// How often a waiting request checks the memory, which can also be released outside the server.
const POLL_PERIOD: Duration = Duration::from_millis(20);
/// Until an instance has finished, this many start one poll period apart, to observe how large they become.
const OBSERVED_INSTANCES: u64 = 16;
/// How long the size of finished instances takes precedence over that of running ones.
const HISTORY_TTL: Duration = Duration::from_secs(10);

pub(super) struct MemoryGate {
    process: Arc<Process>,
    /// Held by the first waiting request, so that requests start in order.
    turn: tokio::sync::Mutex<()>,
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Debug, Default)]
struct State {
    instances: u64,
    last_admitted: Option<Instant>,
    /// The moving average of the final size of instances in bytes, and when it was updated.
    history: Option<(u64, Instant)>,
}

/// The memory of a container, in bytes.
#[derive(Debug, Clone, Copy)]
struct Usage {
    limit: u64,
    total: u64,
    /// The part of `total` that belongs to individual instances.
    of_instances: u64,
}

/// Counts an instance until dropped.
pub(super) struct Admission(Arc<MemoryGate>);

/// What a request gets to run in.
pub(super) enum Granted<T> {
    Existing(T),
    New(Admission),
}

impl MemoryGate {
    pub(super) fn new(process: Arc<Process>) -> Arc<Self> {
        Arc::new(Self { process, turn: Default::default(), state: Mutex::default(), changed: Notify::new() })
    }

    /// Waits until `reuse` finds an instance, or a new one fits. Its argument is whether one does.
    pub(super) async fn wait<T>(self: &Arc<Self>, mut reuse: impl FnMut(bool) -> Option<T>) -> Granted<T> {
        let _turn = self.turn.lock().await;
        loop {
            let changed = pin!(self.changed.notified());
            let fits = self.usage().is_none_or(|usage| self.state.lock().fits(usage, Instant::now()));
            match reuse(fits) {
                Some(existing) => return Granted::Existing(existing),
                None if fits => return Granted::New(self.admit()),
                None => _ = tokio::time::timeout(POLL_PERIOD, changed).await,
            }
        }
    }

    /// Admits an instance whether or not it fits.
    pub(super) fn admit(self: &Arc<Self>) -> Admission {
        let mut state = self.state.lock();
        state.instances += 1;
        state.last_admitted = Some(Instant::now());
        Admission(Arc::clone(self))
    }

    /// Waits briefly for other instances to release their resources. Returns `false` if there are none.
    pub(super) async fn wait_for_others(&self) -> bool {
        let has_others = self.state.lock().instances > 0;
        if has_others {
            tokio::time::sleep(POLL_PERIOD).await;
        }
        has_others
    }

    /// Wakes the first waiting request, since an instance has become available.
    pub(super) fn notify(&self) {
        self.changed.notify_waiters();
    }

    fn usage(&self) -> Option<Usage> {
        let account = &self.process.account;
        Some(Usage {
            limit: account.memory_limit()?,
            total: account.memory_bytes(),
            of_instances: self.process.memory_bytes(),
        })
    }
}

impl State {
    fn fits(&self, usage: Usage, now: Instant) -> bool {
        let Some(mean) = usage.of_instances.checked_div(self.instances) else { return true };
        let is_observing = self.instances < OBSERVED_INSTANCES
            && self.last_admitted.is_some_and(|at| now < at + POLL_PERIOD);
        let each = match self.history {
            Some((bytes, at)) if now < at + HISTORY_TTL => bytes,
            Some((bytes, _)) => bytes.min(mean),
            None if is_observing => return false,
            None => mean,
        };
        let growth = (self.instances * each).saturating_sub(usage.of_instances);
        usage.total + growth + 2 * each <= usage.limit
    }
}

impl Admission {
    /// Records the size that the instance has reached.
    pub(super) fn record(&self, bytes: u64) {
        let mut state = self.0.state.lock();
        let average = state.history.map_or(bytes, |(average, _)| (3 * average + bytes) / 4);
        state.history = Some((average, Instant::now()));
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        self.0.state.lock().instances -= 1;
        self.0.notify();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leaves_memory_for_running_instances_to_grow() {
        let then = Instant::now();
        for (instances, of_instances, history, age, fits) in [
            (0, 0, Some(500), Duration::ZERO, true),
            (6, 6, Some(10), Duration::ZERO, true),
            (7, 7, Some(10), Duration::ZERO, false),
            (7, 7, Some(10), HISTORY_TTL, true),
            (1, 70, Some(2), HISTORY_TTL, true),
            (2, 40, None, POLL_PERIOD, true),
            (3, 60, None, POLL_PERIOD, false),
            (1, 1, None, Duration::ZERO, false),
        ] {
            let state =
                State { instances, last_admitted: Some(then), history: history.map(|bytes| (bytes, then)) };
            let usage = Usage { limit: 100, total: 20 + of_instances, of_instances };
            assert_eq!(state.fits(usage, then + age), fits, "{state:?} {usage:?} {age:?}");
        }
    }
}
