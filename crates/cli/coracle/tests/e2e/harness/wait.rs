//! Blocking waits. Asynchronous tests use `coracle_testkit::eventually`, which has the same timeout and also backs off.

use std::time::{Duration, Instant};

use anyhow::Result;

/// Default timeout for these tests.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(120);
const PAUSE_MIN: Duration = Duration::from_millis(10);
/// Pauses grow up to this, unless the caller requests longer ones.
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Repeats `attempt` until it succeeds. Panics after [`TIMEOUT`].
pub(crate) fn retry<T>(what: &str, mut attempt: impl FnMut() -> Result<T>) -> T {
    retry_within(TIMEOUT, PAUSE_MIN, what, &mut attempt)
}

/// Like [`retry`], with a custom timeout and minimum pause between attempts.
pub(crate) fn retry_within<T>(
    timeout: Duration,
    pause_min: Duration,
    what: &str,
    attempt: &mut dyn FnMut() -> Result<T>,
) -> T {
    let started_at = Instant::now();
    loop {
        let attempted_at = Instant::now();
        match attempt() {
            Ok(value) => return value,
            Err(error) => assert!(started_at.elapsed() < timeout, "waited {timeout:?} for {what}: {error:#}"),
        }

        // A long wait, or an expensive attempt, must leave CPU time to the cluster.
        let pause = attempted_at.elapsed().max(started_at.elapsed() / 10);
        std::thread::sleep(pause.min(PAUSE_MAX).max(pause_min));
    }
}

/// Runs `work` to completion on a separate thread, so that callers may be inside a runtime.
pub(super) fn block_on<T: Send>(work: impl AsyncFnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| {
        let thread = scope.spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(work())
        });
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}
