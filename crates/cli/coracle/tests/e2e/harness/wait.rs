//! Blocking retries. Asynchronous tests use `coracle_testkit::eventually`, which has the same timeout.

use std::time::{Duration, Instant};

use anyhow::Result;

/// Default timeout for these tests.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(120);

/// Repeats `attempt` until it succeeds. Panics after [`TIMEOUT`].
pub(crate) fn retry<T>(what: &str, mut attempt: impl FnMut() -> Result<T>) -> T {
    retry_within(TIMEOUT, Duration::from_millis(50), what, &mut attempt)
}

/// Like [`retry`], with a custom timeout and pause between attempts.
pub(crate) fn retry_within<T>(
    timeout: Duration,
    pause: Duration,
    what: &str,
    attempt: &mut dyn FnMut() -> Result<T>,
) -> T {
    let started_at = Instant::now();
    loop {
        match attempt() {
            Ok(value) => return value,
            Err(error) => assert!(started_at.elapsed() < timeout, "waited {timeout:?} for {what}: {error:#}"),
        }
        std::thread::sleep(pause);
    }
}
