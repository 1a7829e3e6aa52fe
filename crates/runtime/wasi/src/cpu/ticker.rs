//! The epoch ticker that makes guests yield: a thread that increments the engine's epoch while any guest is
//! running, and parks otherwise.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use wasmtime::{Engine, EngineWeak};

/// A guest's time slice. Also bounds the time to kill a guest that never calls the host.
const TICK: Duration = Duration::from_millis(10);
/// The tick while a guest with a quota is running, since a long tick would overrun the quota, and while a
/// container is being profiled.
pub(crate) const FINE_TICK: Duration = Duration::from_millis(1);
/// How long ticking continues after the last guest yielded, so that steady traffic does not unpark the thread
/// for every request.
const LINGER: Duration = Duration::from_millis(200);

thread_local! {
    /// The number of ticks when the guest on this thread resumed or was last interrupted.
    static TICKS_SEEN: Cell<u64> = const { Cell::new(0) };
    /// Until when the guest on this thread does not yield.
    static PROTECTED_UNTIL: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Whether the guest on this thread has run long enough to yield. A tick while it was waiting also interrupts it, and
/// yielding then would put a short request behind every guest that computes.
pub(crate) fn has_used_time_slice() -> bool {
    PROTECTED_UNTIL.get().is_none_or(|until| Instant::now() >= until)
}

/// Tracks running guests. Dropping it stops the ticker thread.
#[derive(Debug)]
pub(crate) struct Ticker {
    shared: Arc<Shared>,
    thread: Thread,
}

#[derive(Debug, Default)]
struct Shared {
    running: AtomicUsize,
    /// Running guests that have a quota.
    limited: AtomicUsize,
    ticks: AtomicU64,
    parked: AtomicBool,
    stopped: AtomicBool,
}

/// Guard that marks a guest as running.
#[derive(Debug)]
pub(crate) struct RunningGuest<'a> {
    shared: &'a Shared,
    is_limited: bool,
}

/// Keeps the ticker running at [`FINE_TICK`], so that ticks do not depend on when guests run.
#[derive(Debug)]
pub(super) struct TickWatch(Arc<Shared>);

impl Ticker {
    pub(crate) fn start(engines: &[&Engine]) -> std::io::Result<Self> {
        let shared = Arc::new(Shared::default());
        let clock = Arc::clone(&shared);
        let engines: Vec<_> = engines.iter().map(|engine| engine.weak()).collect();
        let thread =
            thread::Builder::new().name("guest-epoch".to_owned()).spawn(move || clock.run(&engines))?;
        Ok(Self { shared, thread: thread.thread().clone() })
    }

    /// Call before polling a guest, and hold the guard until it yields.
    pub(crate) fn enter(&self, is_limited: bool) -> RunningGuest<'_> {
        PROTECTED_UNTIL.set(Some(Instant::now() + if is_limited { FINE_TICK } else { TICK } / 4));
        TICKS_SEEN.set(self.shared.ticks.load(Ordering::SeqCst));
        self.shared.running.fetch_add(1, Ordering::SeqCst);
        if is_limited {
            self.shared.limited.fetch_add(1, Ordering::SeqCst);
        }
        if self.shared.parked.load(Ordering::SeqCst) {
            self.thread.unpark();
        }
        RunningGuest { shared: &self.shared, is_limited }
    }

    pub(super) fn watch(&self) -> TickWatch {
        self.shared.running.fetch_add(1, Ordering::SeqCst);
        self.shared.limited.fetch_add(1, Ordering::SeqCst);
        self.thread.unpark();
        TickWatch(Arc::clone(&self.shared))
    }
}

impl TickWatch {
    /// Whether there has been a tick since the guest on this thread resumed, and since the last call.
    pub(super) fn has_ticked_while_running(&self) -> bool {
        let ticks = self.0.ticks.load(Ordering::SeqCst);
        TICKS_SEEN.replace(ticks) != ticks
    }
}

impl Drop for TickWatch {
    fn drop(&mut self) {
        self.0.running.fetch_sub(1, Ordering::SeqCst);
        self.0.limited.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Drop for RunningGuest<'_> {
    fn drop(&mut self) {
        self.shared.running.fetch_sub(1, Ordering::SeqCst);
        if self.is_limited {
            self.shared.limited.fetch_sub(1, Ordering::SeqCst);
        }
    }
}

impl Drop for Ticker {
    fn drop(&mut self) {
        self.shared.stopped.store(true, Ordering::SeqCst);
        self.thread.unpark();
    }
}

impl Shared {
    fn run(&self, engines: &[EngineWeak]) {
        let mut last_seen = Instant::now();
        while !self.stopped.load(Ordering::SeqCst) {
            if self.running.load(Ordering::SeqCst) > 0 {
                last_seen = Instant::now();
            } else if last_seen.elapsed() > LINGER {
                self.park();
                last_seen = Instant::now();
            }
            let is_fine = self.limited.load(Ordering::SeqCst) > 0;
            thread::sleep(if is_fine { FINE_TICK } else { TICK });
            self.ticks.fetch_add(1, Ordering::SeqCst);
            engines.iter().filter_map(EngineWeak::upgrade).for_each(|engine| engine.increment_epoch());
        }
    }

    /// Sets `parked` before rechecking `running`, so that no wake-up is lost.
    fn park(&self) {
        self.parked.store(true, Ordering::SeqCst);
        while self.running.load(Ordering::SeqCst) == 0 && !self.stopped.load(Ordering::SeqCst) {
            thread::park();
        }
        self.parked.store(false, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guest_that_has_just_resumed_does_not_yield() {
        let ticker = Ticker { shared: Arc::default(), thread: thread::current() };
        let resumed_at = Instant::now();
        let _running = ticker.enter(false);
        while !has_used_time_slice() {}
        assert!(resumed_at.elapsed() >= TICK / 4);
    }

    #[test]
    fn ticks_while_a_guest_waits_are_not_sampled() {
        let ticker = Ticker { shared: Arc::default(), thread: thread::current() };
        let watch = ticker.watch();
        let tick = || ticker.shared.ticks.fetch_add(1, Ordering::SeqCst);
        tick();
        let running = ticker.enter(false);
        assert!(!watch.has_ticked_while_running());
        tick();
        assert_eq!([watch.has_ticked_while_running(), watch.has_ticked_while_running()], [true, false]);
        drop((running, watch));
        assert_eq!(ticker.shared.running.load(Ordering::SeqCst), 0, "the ticker should be able to park");
    }
}
