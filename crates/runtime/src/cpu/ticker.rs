//! The clock that makes guests yield: one thread that advances the engine's epoch while
//! any guest is on a thread, and sleeps when none is.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use wasmtime::{Engine, EngineWeak};

/// How long a guest keeps a thread before others get their turn, and so the longest that
/// a kill waits for one that never calls the host.
const TICK: Duration = Duration::from_millis(10);
/// How long it is while a guest has a quota, which a long tick would overrun.
const FINE_TICK: Duration = Duration::from_millis(1);
/// The clock runs on for this long after the last guest yielded, so that a server with
/// steady traffic does not wake a thread for every request.
const LINGER: Duration = Duration::from_millis(200);

/// Counts the guests on threads. Dropping it ends the clock.
#[derive(Debug)]
pub(crate) struct Ticker {
    shared: Arc<Shared>,
    thread: Thread,
}

#[derive(Debug, Default)]
struct Shared {
    running: AtomicUsize,
    /// Those of them that have a quota.
    limited: AtomicUsize,
    parked: AtomicBool,
    stopped: AtomicBool,
}

/// A guest on a thread.
#[derive(Debug)]
pub(crate) struct RunningGuest<'a> {
    shared: &'a Shared,
    is_limited: bool,
}

impl Ticker {
    pub(crate) fn start(engine: &Engine) -> std::io::Result<Self> {
        let shared = Arc::new(Shared::default());
        let clock = Arc::clone(&shared);
        let engine = engine.weak();
        let thread =
            thread::Builder::new().name("guest-epoch".to_owned()).spawn(move || clock.run(&engine))?;
        Ok(Self { shared, thread: thread.thread().clone() })
    }

    /// To be called before a guest runs, and held until it yields.
    pub(crate) fn enter(&self, is_limited: bool) -> RunningGuest<'_> {
        self.shared.running.fetch_add(1, Ordering::SeqCst);
        if is_limited {
            self.shared.limited.fetch_add(1, Ordering::SeqCst);
        }
        if self.shared.parked.load(Ordering::SeqCst) {
            self.thread.unpark();
        }
        RunningGuest { shared: &self.shared, is_limited }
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
    fn run(&self, engine: &EngineWeak) {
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
            match engine.upgrade() {
                Some(engine) => engine.increment_epoch(),
                None => return,
            }
        }
    }

    /// Says that it sleeps before it looks once more, so that no guest is missed.
    fn park(&self) {
        self.parked.store(true, Ordering::SeqCst);
        while self.running.load(Ordering::SeqCst) == 0 && !self.stopped.load(Ordering::SeqCst) {
            thread::park();
        }
        self.parked.store(false, Ordering::SeqCst);
    }
}
