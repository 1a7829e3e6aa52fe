//! A CPU quota shared by several guests: a container's or a pod's.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use super::bandwidth::{Bandwidth, Throttling};

/// The default period, as in Linux.
const PERIOD_DEFAULT: Duration = Duration::from_millis(100);

/// A thread-safe CPU quota; unlimited by default.
#[derive(Debug, Default)]
pub(crate) struct Quota {
    bandwidth: Mutex<Bandwidth>,
    /// Whether there is a limit, readable without taking the lock.
    is_limited: AtomicBool,
}

impl Quota {
    /// Sets the CPU time per period; a `quota` of `None` removes the limit.
    pub(crate) fn set(&self, quota: Option<Duration>, period: Option<Duration>) {
        let mut bandwidth = self.bandwidth.lock();
        bandwidth.set(quota, period.unwrap_or(PERIOD_DEFAULT));
        self.is_limited.store(bandwidth.is_limited(), Ordering::Relaxed);
    }

    /// Returns the quota, if any, and the period.
    pub(super) fn get(&self) -> (Option<Duration>, Duration) {
        self.bandwidth.lock().get().map_or((None, PERIOD_DEFAULT), |(quota, period)| (Some(quota), period))
    }

    pub(super) fn is_limited(&self) -> bool {
        self.is_limited.load(Ordering::Relaxed)
    }

    pub(super) fn throttling(&self) -> Throttling {
        self.bandwidth.lock().throttling()
    }

    /// Returns how long a guest must wait before running, or `None` if it may run now.
    pub(super) fn throttle_delay(&self, now: impl FnOnce() -> Duration) -> Option<Duration> {
        if self.is_limited() { self.bandwidth.lock().throttle_delay(now()) } else { None }
    }

    pub(super) fn spend(&self, time: Duration) {
        if self.is_limited() {
            self.bandwidth.lock().spend(time);
        }
    }

    pub(super) fn record_throttled(&self, time: Duration) {
        self.bandwidth.lock().record_throttled(time);
    }
}
