//! The clock of the server that is handling the current request.
//!
//! It is task-local, because timestamps are set at many call depths and several servers may share a process.
//! Outside a request it is the system clock. Credentials and the audit log never use it.

use coracle_util::clock::Clock;
use jiff::Timestamp;

tokio::task_local! {
    static CLOCK: Clock;
}

/// Runs `request` with `clock` as the current clock.
pub(crate) fn scope<F: Future>(clock: Clock, request: F) -> impl Future<Output = F::Output> {
    CLOCK.scope(clock, request)
}

/// The current time, for object timestamps.
pub(crate) fn now() -> Timestamp {
    CLOCK.try_with(Clock::now).unwrap_or_else(|_| Timestamp::now())
}
