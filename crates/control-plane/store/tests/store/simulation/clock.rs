//! Clocks of the simulated members: they run at their own speed and jump forward.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use coracle_store::clock::Clock;
use futures::future::BoxFuture;

/// How often a sleeper checks whether its clock has jumped.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The simulation's reference time, advanced in steps.
#[derive(Debug, Clone, Default)]
pub(crate) struct TrueTime {
    ms: Arc<AtomicU64>,
}

impl TrueTime {
    pub(crate) fn set(&self, now: Duration) {
        self.ms.store(now.as_millis() as u64, Ordering::Relaxed);
    }

    pub(crate) fn ms(&self) -> u64 {
        self.ms.load(Ordering::Relaxed)
    }
}

/// A member's clock, shared by its clones. It survives restarts.
#[derive(Debug, Clone)]
pub(crate) struct SimClock {
    model: TrueTime,
    /// The clock rate, in thousandths of the reference rate.
    permille: u64,
    ahead_ms: Arc<AtomicU64>,
}

impl SimClock {
    pub(crate) fn new(model: &TrueTime, permille: u64) -> Self {
        Self { model: model.clone(), permille, ahead_ms: Arc::default() }
    }

    /// Jumps forward by `ms`.
    pub(crate) fn jump(&self, ms: u64) {
        self.ahead_ms.fetch_add(ms, Ordering::Relaxed);
    }

    pub(crate) fn ms(&self) -> u64 {
        self.model.ms() * self.permille / 1_000 + self.ahead_ms.load(Ordering::Relaxed)
    }
}

impl Clock for SimClock {
    fn now(&self) -> Duration {
        Duration::from_millis(self.ms())
    }

    fn sleep_until(&self, deadline: Duration) -> BoxFuture<'static, ()> {
        let clock = self.clone();
        Box::pin(async move {
            loop {
                let left = deadline.saturating_sub(clock.now());
                if left.is_zero() {
                    return;
                }
                tokio::time::sleep(left.clamp(Duration::from_millis(1), POLL_INTERVAL)).await;
            }
        })
    }
}
